//! Resets the offsets of consumer groups. The server makes a plan, and carries it out with one entry, which is refused
//! if the offsets have changed since.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1::{
    self,
    plan_offset_reset_request::{Destination, Scope, Target},
};
use prkdb_storage::Bounds;
use prkdb_types::{ErrorCode, limits::CLOCK_LEAD_MAX_MS};

use super::{
    Change, CommitKey, Edit, Group, ResetOffset, ResetRow, RowEdit,
    commits::{admit, catch_up, check_inactive, committed_to, not_found, read, write},
    describe::{offsets_of, state},
    is_visible,
    lag::vacant,
    plan::{Wanted, add_note, plan},
    start::{Start, first_offset},
    store, visible_part,
};
use crate::{
    Node,
    context::Context,
    forward::figures::{self, resolve_all},
    outcome::{Failure, invalid},
    read::{Position, is_in_range},
    router::Route,
    rows::Attempts,
    security::{Action, Resource},
    transactions::Holders,
};

/// Largest number of partitions of a plan.
const PARTITIONS_MAX: usize = 4096;

/// Longest reason of a reset in bytes.
const REASON_MAX: usize = 1024;

/// The state that a plan is computed from.
struct Planner<'a> {
    context: &'a Context,
    holders: Holders,
    group: Group,
    offsets: BTreeMap<(String, u32), v1::PlannedOffset>,
    /// The partitions with records in which neither this group nor the copied group has an offset.
    omitted: Vec<String>,
}

/// Plans a reset.
///
/// # Errors
/// The errors of missing groups, collections and partitions, and [`ErrorCode::ResetRefused`].
pub async fn plan_reset(
    context: &Context,
    request: v1::PlanOffsetResetRequest,
) -> Result<v1::PlanOffsetResetReply, Failure> {
    admit(context, Action::Observe, &request.group)?;
    if request.strict {
        let hint = "remove it, and check clamped_from in the output of --dry-run -o json";
        return Err(invalid("this node does not support --strict").with_hint(hint));
    }
    context.node.catch_up_catalog().await?;
    if let Some(Destination::GroupLike(other)) = &request.destination {
        context.authorise(Action::Observe, Resource::Group(other))?;
    }
    let node = &context.node;
    let group = read(node, &request.group).await?;
    let state = state(node, &group).to_owned();
    if group.version.is_none() && !request.allow_new {
        return Err(not_found(&request.group).with_hint("--allow-new creates it"));
    }
    let created_ms = group.created_ms;
    let kafka_members = u32::try_from(group.roster.kafka_members().count()).unwrap_or(u32::MAX);
    let has_hidden_offsets = super::visible::has_hidden_offsets(context, &group);
    let group = visible_part(context, group);
    let mut planner = Planner {
        context,
        holders: Holders::default(),
        group,
        offsets: BTreeMap::new(),
        omitted: Vec::new(),
    };
    let destination = request.destination.ok_or_else(|| invalid("a destination is missing"))?;
    let timestamp_ms = time_of(node, &destination);
    let is_shift = matches!(destination, Destination::Shift(_));
    if let Destination::Targets(targets) = destination {
        planner.add_targets(targets.targets).await?;
    } else {
        let mut named = request.scopes;
        if let Destination::GroupLike(other) = &destination
            && named.is_empty()
            && request.allow_new
        {
            named = scopes_of(context, other).await?;
        }
        let scopes = planner.scopes(&named)?;
        if !request.allow_new {
            planner.check_known(&request.group, &scopes)?;
        }
        if is_shift {
            Box::pin(super::deletions::check_copy(context, &request.group, &scopes)).await?;
        }
        planner.add_scopes(scopes, &destination, timestamp_ms).await?;
    }
    let warnings = Vec::from_iter(warning_of_omitted(&request.group, &planner.omitted));
    let mut offsets: Vec<_> = planner.offsets.into_values().collect();
    Box::pin(note_expiring(node, &mut offsets)).await?;
    if is_shift {
        Box::pin(note_vacant(node, &mut offsets)).await?;
    }
    Box::pin(count_vacant(node, &mut offsets, figures::COUNTED_BYTES_MAX / 2)).await?;
    Ok(v1::PlanOffsetResetReply {
        state,
        created_ms,
        offsets,
        timestamp_ms,
        kafka_members,
        has_hidden_offsets,
        warnings,
    })
}

/// Returns the time that a destination means, if it is a time.
fn time_of(node: &Node, destination: &Destination) -> Option<i64> {
    match destination {
        Destination::TimestampMs(time_ms) => Some(*time_ms),
        Destination::BackMs(back_ms) => {
            let back_ms = i64::try_from(*back_ms).unwrap_or(i64::MAX);
            Some(node.clock().wall_ms().saturating_sub(back_ms))
        }
        _ => None,
    }
}

fn warning_of_omitted(group: &str, partitions: &[String]) -> Option<String> {
    let (first, others) = partitions.split_first()?;
    let more =
        if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(format!(
        "group '{group}' gets no offset in {first}{more}, because the other group has none there; by default, a Kafka consumer \
         then skips the stored records"
    ))
}

/// Keeps `is_expiring` only for partitions that have reached half of their retention. In the others, a truncation has removed the
/// first records, or the retention has been raised since.
async fn note_expiring(node: &Node, offsets: &mut [v1::PlannedOffset]) -> Result<(), Failure> {
    let (mut requests, mut candidates) = (Vec::new(), Vec::new());
    for planned in offsets.iter_mut().filter(|it| it.is_expiring) {
        let route = node.route(&planned.collection)?;
        let place = route.place(planned.partition)?;
        let (partition, offset) = (place.partition, Some(planned.log_start));
        requests.push((
            place.shard,
            v1::figures_request::Item { partition, offset, ..Default::default() },
        ));
        candidates.push((planned, partition, route.collection.settings.retention));
    }
    let (found, now_ms) = (figures::look_up(node, requests, &mut 0).await, node.log_wall_ms());
    for (planned, partition, retention) in candidates {
        planned.is_expiring = found.get(&partition).is_none_or(|oldest| {
            let appended_ms = oldest.appended_ms.or(oldest.timestamp_ms).unwrap_or(0);
            let age_ms = u64::try_from(now_ms.saturating_sub(appended_ms)).unwrap_or(0);
            retention.bytes.is_some_and(|limit| oldest.size_bytes >= limit / 2)
                || retention.ms.is_some_and(|limit| age_ms >= limit / 2)
        });
        if planned.is_expiring {
            add_note(&mut planned.note, "the retention removes this offset next");
        }
    }
    Ok(())
}

/// Notes where a shift passes offsets without a record, because it then skips or repeats fewer records than it was asked to.
async fn note_vacant(node: &Node, offsets: &mut [v1::PlannedOffset]) -> Result<(), Failure> {
    // Compacted records are not counted: that needs reads, whose limit would make the two counts incomparable.
    count_vacant(node, offsets, 0).await?;
    for planned in offsets.iter_mut().filter(|it| it.vacant_before != it.vacant_after) {
        add_note(&mut planned.note, "the shift counts offsets that have no record");
    }
    Ok(())
}

/// Counts the offsets without a record after the old and the new position. Each count may read `bytes_max` of compacted batches.
async fn count_vacant(
    node: &Node,
    offsets: &mut [v1::PlannedOffset],
    bytes_max: usize,
) -> Result<(), Failure> {
    let (mut from, mut to) = (Vec::new(), Vec::new());
    for planned in &*offsets {
        let place = node.route(&planned.collection)?.place(planned.partition)?;
        from.push((place, planned.current.unwrap_or(0)));
        to.push((place, planned.new.unwrap_or(0)));
    }
    let before = vacant(node, from, &mut { bytes_max }).await;
    let after = vacant(node, to.clone(), &mut { bytes_max }).await;
    for (planned, (place, _)) in offsets.iter_mut().zip(to) {
        if let Some((before, after)) = before.get(&place.partition).zip(after.get(&place.partition))
        {
            (planned.vacant_before, planned.vacant_after) = (*before, *after);
        }
    }
    Ok(())
}

/// Returns the collections in which a group has committed offsets, as far as the caller may see them.
async fn scopes_of(context: &Context, group: &str) -> Result<Vec<Scope>, Failure> {
    let offsets = offsets_of(context, group).await?;
    let ids: BTreeSet<u32> = offsets.keys().map(|key| key.collection).collect();
    let catalog = context.node.catalog();
    let visible = ids.into_iter().filter(|id| is_visible(context, *id));
    let rows = visible.filter_map(|id| catalog.collections.get(&id)).filter(|row| !row.is_dropped);
    Ok(rows.map(|row| Scope { collection: row.name.to_string(), partitions: Vec::new() }).collect())
}

impl Planner<'_> {
    /// Plans partitions that each have a target of their own.
    async fn add_targets(&mut self, targets: Vec<Target>) -> Result<(), Failure> {
        let mut wanted = Vec::with_capacity(targets.len());
        for Target { collection, partition, offset } in targets {
            let route = self.context.route(Action::Observe, &collection)?;
            wanted.push((route, partition, offset.map_or(Wanted::Nothing, Wanted::Offset)));
        }
        catch_up(&self.context.node, wanted.iter().map(|(route, number, _)| (route, *number)))
            .await?;
        for (route, partition, wanted) in wanted {
            self.add(&route, partition, wanted, None)?;
        }
        Ok(())
    }

    /// Plans the same destination for all partitions. `time_ms` is the time that the destination means.
    async fn add_scopes(
        &mut self,
        scopes: Vec<(Arc<Route>, u32)>,
        destination: &Destination,
        time_ms: Option<i64>,
    ) -> Result<(), Failure> {
        let node = &self.context.node;
        let resolve = async |position: Position| {
            let places = scopes.iter().map(|(route, number)| Ok((route.place(*number)?, position)));
            resolve_all(node, &places.collect::<Result<Vec<_>, Failure>>()?).await
        };
        let found = resolve(time_ms.map_or(Position::Latest, Position::Time)).await?;
        if time_ms > Some(node.clock().wall_ms().saturating_add(CLOCK_LEAD_MAX_MS))
            && found.iter().all(|it| it.timestamp_ms.is_none())
        {
            let message =
                "the time is in the future, and no record has reached it; nothing was changed";
            let hint = "check the time and its zone, or reset to the latest offset to skip all records (--to-latest)";
            return Err(Failure::new(ErrorCode::ResetRefused, message).with_hint(hint));
        }
        let oldest =
            if time_ms.is_some() { resolve(Position::Time(i64::MIN)).await? } else { Vec::new() };
        let mut oldest = oldest.into_iter();
        let like = match destination {
            Destination::GroupLike(name) => {
                Some(Box::pin(self.offsets_to_copy(name, &scopes)).await?)
            }
            _ => None,
        };
        for ((route, partition), found) in scopes.into_iter().zip(found) {
            let wanted = match destination {
                Destination::Earliest(_) => Wanted::Earliest,
                Destination::Latest(_) => Wanted::Latest,
                Destination::Current(_) => Wanted::Current,
                Destination::Offset(offset) => Wanted::Offset(*offset),
                Destination::Shift(by) => Wanted::Shift(*by),
                // Times behind an open transaction are not searched, so no record there is skipped.
                Destination::TimestampMs(_) | Destination::BackMs(_) if found.held > 0 => {
                    Wanted::Time(Some(found.offset))
                }
                Destination::TimestampMs(_) | Destination::BackMs(_) => {
                    Wanted::Time(found.timestamp_ms.map(|_| found.offset))
                }
                Destination::GroupLike(_) | Destination::Targets(_) => {
                    let key = CommitKey { collection: route.collection.id, partition };
                    let commit = like.as_ref().and_then(|like| like.get(&key));
                    let Some(commit) = commit else {
                        if self.group.commits.contains_key(&key) {
                            let remark = "the other group has no offset here";
                            self.add(&route, partition, Wanted::Current, Some(remark))?;
                        } else if found.bounds.log_start < found.bounds.high_watermark {
                            self.omitted
                                .push(format!("{}/{partition}", route.collection.name.as_str()));
                        }
                        continue;
                    };
                    match Start::of(&route.collection, partition, *commit, true) {
                        Some(Start::Offset(offset)) => Wanted::Offset(offset),
                        Some(Start::Earliest) | None => Wanted::Earliest,
                    }
                }
            };
            let is_cut_off = oldest.next().is_some_and(|oldest| oldest.timestamp_ms > time_ms)
                && has_lost_records(&route, partition, found.bounds);
            let remark = is_cut_off.then_some("older records were removed");
            self.add(&route, partition, wanted, remark)?;
        }
        Ok(())
    }

    async fn offsets_to_copy(
        &self,
        group: &str,
        scopes: &[(Arc<Route>, u32)],
    ) -> Result<BTreeMap<CommitKey, Option<u64>>, Failure> {
        let offsets = offsets_of(self.context, group).await?;
        super::deletions::check_copy(self.context, group, scopes).await.map(|()| offsets)
    }

    /// Returns the named partitions; without names, those of all collections with committed offsets of the group.
    fn scopes(&self, scopes: &[Scope]) -> Result<Vec<(Arc<Route>, u32)>, Failure> {
        let mut named = Vec::new();
        if scopes.is_empty() {
            for route in committed_to(&self.context.node, &self.group)? {
                named.extend(
                    (0..route.table.partitions()).map(|number| (Arc::clone(&route), number)),
                );
            }
        }
        for Scope { collection, partitions } in scopes {
            let route = self.context.route(Action::Observe, collection)?;
            let all: Vec<u32> = (0..route.table.partitions()).collect();
            let partitions = if partitions.is_empty() { &all } else { partitions };
            for number in partitions {
                route.place(*number)?;
                named.push((Arc::clone(&route), *number));
            }
        }
        Ok(named)
    }

    /// Refuses collections without committed offsets of the group.
    fn check_known(&self, group: &str, scopes: &[(Arc<Route>, u32)]) -> Result<(), Failure> {
        let is_known = |route: &Route| {
            self.group.commits.keys().any(|key| key.collection == route.collection.id)
        };
        match scopes.iter().find(|(route, _)| !is_known(route)) {
            None => Ok(()),
            Some((route, _)) => {
                let name = route.collection.name.as_str();
                let message = format!("group '{group}' has never committed to collection '{name}'");
                Err(Failure::new(ErrorCode::ResetRefused, message)
                    .with_hint("--allow-new commits to it anyway"))
            }
        }
    }

    fn add(
        &mut self,
        route: &Route,
        partition: u32,
        wanted: Wanted,
        remark: Option<&str>,
    ) -> Result<(), Failure> {
        let name = route.collection.name.as_str();
        let collection_id = route.collection.id;
        let (node, place) = (&self.context.node, route.place(partition)?);
        let bounds = figures::all_bounds(node, place)?;
        let key = CommitKey { collection: collection_id, partition };
        let current = self.group.commits.get(&key).map(|commit| commit.offset);
        let next = Start::of_group(&self.group, &route.collection, partition)
            .map(|start| start.offset(bounds));
        let called = format!("{name}/{partition}");
        if wanted == Wanted::Current && next.is_none() {
            return Ok(());
        }
        let mut planned = plan(&called, wanted, next, bounds)?;
        if let Some(remark) = remark {
            add_note(&mut planned.note, remark);
        }
        let is_expiring = !route.collection.settings.retention.is_none()
            && planned.new == Some(bounds.log_start)
            && bounds.log_start < bounds.high_watermark
            && has_lost_records(route, partition, bounds);
        let readable = figures::of(node, place);
        if readable.held > 0 && planned.new >= Some(readable.log_end) {
            planned.note_transaction(
                &self.holders.name(self.context, collection_id, partition),
                readable.log_end,
            );
        }
        let offset = v1::PlannedOffset {
            collection: name.to_owned(),
            collection_id,
            partition,
            current,
            new: planned.new,
            log_start: bounds.log_start,
            log_end: bounds.high_watermark,
            clamped_from: planned.clamped_from,
            note: planned.note,
            is_expiring,
            ..Default::default()
        };
        if self.offsets.len() >= PARTITIONS_MAX {
            let message = format!("more than {PARTITIONS_MAX} partitions (reset-partitions)");
            return Err(Failure::new(ErrorCode::MessageTooLarge, message));
        }
        match self.offsets.insert((name.to_owned(), partition), offset.clone()) {
            Some(other) if other.new != offset.new => {
                Err(invalid(format!("{called} is named twice, with two offsets")))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether a retention or a truncation has removed the first records of a partition.
fn has_lost_records(route: &Route, partition: u32, bounds: Bounds) -> bool {
    first_offset(&route.collection, partition).is_some_and(|first| first < bounds.log_start)
}

/// Carries out a plan completely, or not at all.
///
/// # Errors
/// [`ErrorCode::OffsetsMoved`] if the group or one of its offsets has changed since the plan.
pub async fn reset(
    context: &Context,
    request: v1::ResetConsumerOffsetRequest,
) -> Result<v1::ResetConsumerOffsetReply, Failure> {
    admit(context, Action::Reset, &request.group)?;
    context.node.catch_up_catalog().await?;
    if request.reason.len() > REASON_MAX {
        return Err(invalid(format!("the reason is longer than {REASON_MAX} bytes")));
    }
    let node = &context.node;
    let mut attempts = Attempts::default();
    loop {
        let group = read(node, &request.group).await?;
        super::commits::check_none_pending(&request.group, &group)?;
        if !request.force {
            check_inactive(&request.group, &group)?;
        }
        if request.created_ms.is_some_and(|planned| planned != group.created_ms) {
            let message =
                format!("group '{}' is not the group for which the plan was made", request.group);
            return Err(moved(&message));
        }
        let mut routes = Vec::with_capacity(request.offsets.len());
        for planned in &request.offsets {
            let route = context.route(Action::Read, &planned.collection)?;
            route.check_id(planned.collection_id)?;
            routes.push((route, planned));
        }
        catch_up(node, routes.iter().map(|(route, planned)| (route, planned.partition))).await?;
        let (mut keys, mut changes, mut before) = (Vec::new(), Vec::new(), Vec::new());
        for (route, planned) in &routes {
            let key = CommitKey { collection: route.collection.id, partition: planned.partition };
            let current = group.commits.get(&key).map(|commit| commit.offset);
            if !request.force {
                check_current(route, planned, current)?;
            }
            let planned = &follow_log_start(node, route, planned)?;
            keys.push(key);
            let is_symbolic =
                group.commits.get(&key).is_some_and(|commit| commit.note.is_symbolic());
            let new = new_offset(planned, current);
            if new != current || is_symbolic {
                changes.push(Change { key, offset: new });
            }
            before.push(v1::PlannedOffset { current, new, ..planned.clone() });
        }
        Box::pin(count_vacant(node, &mut before, figures::COUNTED_BYTES_MAX / 2)).await?;
        let reply = v1::ResetConsumerOffsetReply {
            changed: u32::try_from(changes.len()).unwrap_or(u32::MAX),
            offsets: before,
            removed_kafka_members: u32::try_from(group.roster.kafka_members().count()).ok(),
        };
        // Members must not commit the offsets that they have read: they are removed, and own no partitions.
        let is_active = !group.roster.members.is_empty();
        super::audit::offsets(context, changes.iter().map(|it| (it.key, it.offset)));
        if is_active {
            context.changes(format_args!("removed members {}", group.roster.members.len()));
        }
        context.note_changed(!changes.is_empty() || is_active);
        if changes.is_empty() && !is_active {
            return Ok(reply);
        }
        let row = if is_active { RowEdit::Dismiss } else { RowEdit::Keep };
        let reset = reset_row(node, &request.reason, &group, &changes);
        let forgotten = group.emptied_by(&changes);
        let edit = Edit { commits: changes, row, reset, forgotten, ..Edit::default() };
        // After a conflict, the next attempt finds its reason, or finds that the offsets are the same.
        if attempts.is_applied(write(node, &request.group, (&group, &keys), edit).await)? {
            if is_active {
                Box::pin(node.coordinator().dismiss(node, &request.group)).await?;
            }
            return Ok(reply);
        }
    }
}

/// Returns the offset to store. If the target was beyond the end, a group that has advanced towards it since the plan is not
/// moved back to the former end.
fn new_offset(planned: &v1::PlannedOffset, current: Option<u64>) -> Option<u64> {
    let has_advanced = current > planned.current && planned.current <= planned.new;
    if has_advanced { planned.new.max(current.min(planned.clamped_from)) } else { planned.new }
}

/// Returns the row for the history of resets; `None` if no offset changes.
fn reset_row(node: &Node, reason: &str, group: &Group, changes: &[Change]) -> Option<ResetRow> {
    let offset = |Change { key, offset }: &Change| ResetOffset {
        collection: key.collection,
        partition: key.partition,
        before: group.commits.get(key).map(|commit| commit.offset),
        after: *offset,
    };
    (!changes.is_empty()).then(|| ResetRow {
        time_ms: node.clock().wall_ms(),
        reason: reason.to_owned(),
        offsets: changes.iter().map(offset).collect(),
    })
}

/// Returns the stored history of resets of a group.
///
/// # Errors
/// [`ErrorCode::GroupNotFound`].
pub async fn list_resets(context: &Context, name: &str) -> Result<v1::ListResetsReply, Failure> {
    admit(context, Action::Observe, name)?;
    context.node.catch_up_catalog().await?;
    let node = &context.node;
    if store::read_commits(node, name, &[]).await?.version.is_none() {
        return Err(not_found(name));
    }
    let catalog = node.catalog();
    let offset = |of: ResetOffset| {
        let row = catalog.collections.get(&of.collection);
        v1::offset_reset::Offset {
            collection: row.map_or_default(|row| row.name.as_str().to_owned()),
            partition: of.partition,
            before: of.before,
            after: of.after,
        }
    };
    let reset = |row: ResetRow| v1::OffsetReset {
        time_ms: row.time_ms,
        reason: row.reason,
        offsets: row.offsets.into_iter().map(offset).collect(),
    };
    let mut rows = store::resets(node, name).await?;
    rows.retain_mut(|row| {
        row.offsets.retain(|of| is_visible(context, of.collection));
        !row.offsets.is_empty()
    });
    Ok(v1::ListResetsReply { resets: rows.into_iter().map(reset).collect() })
}

fn moved(message: &str) -> Failure {
    Failure::new(ErrorCode::OffsetsMoved, format!("{message}; nothing was changed"))
        .with_hint("plan it again")
}

/// Refuses an offset whose partition has another committed offset than in the plan.
fn check_current(
    route: &Route,
    planned: &v1::PlannedOffset,
    current: Option<u64>,
) -> Result<(), Failure> {
    if current == planned.current {
        return Ok(());
    }
    let shown = |offset: Option<u64>| offset.map_or("no commit".to_owned(), |o| o.to_string());
    let (before, now) = (shown(planned.current), shown(current));
    let called = format!("{}/{}", route.collection.name.as_str(), planned.partition);
    Err(moved(&format!("offset of {called} moved from {before} to {now} since the plan"))
        .with_hint("plan it again; if a reader keeps committing, stop it or pass --force-active"))
}

/// Returns a plan whose target is still valid. A target that was planned as the log start moves with it, because a retention
/// advances the log start while the operator reads the plan. Any other offset whose record was removed is refused.
fn follow_log_start(
    node: &Node,
    route: &Route,
    planned: &v1::PlannedOffset,
) -> Result<v1::PlannedOffset, Failure> {
    let Bounds { log_start, high_watermark } =
        figures::all_bounds(node, route.place(planned.partition)?)?;
    match planned.new.filter(|new| !is_in_range(*new, log_start, high_watermark)) {
        None => Ok(planned.clone()),
        Some(new) if new == planned.log_start && new < log_start => {
            let log_end = planned.log_end.max(log_start);
            Ok(v1::PlannedOffset { new: Some(log_start), log_start, log_end, ..planned.clone() })
        }
        Some(new) => {
            let called = format!("{}/{}", route.collection.name.as_str(), planned.partition);
            Err(moved(&format!("{called} has no offset {new} any more")))
        }
    }
}
