//! Ends mirrors, so that clients can write to them.
//!
//! With the source, a promotion copies the rest, and checks that nobody still uses the source. Without it, the offsets
//! continue after a gap.

mod refusals;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use tokio::time::{Instant, sleep_until};

use self::writes::Writes;
use crate::{
    Copier, Observer, Options, Patterns, Result, Source, Target,
    copier::{
        Scope,
        discovery::{check_cluster, is_promoted, nothing_matches, stored, topic_id},
        state::Copy,
    },
    errors::{is_passing, refused, timed_out},
    groups::{GroupCopier, GroupState},
    plan::{Action, Plan, Step},
    selection::is_internal,
    source::{Catalog, Offsets, Topic},
};

/// The source must be unchanged for this long.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// What no client may change during [`QUIET_TIME`].
#[derive(Debug, Default, PartialEq, Eq)]
struct Snapshot {
    /// The source's ends, by topic.
    ends: BTreeMap<String, Vec<u64>>,
    groups: BTreeMap<String, Offsets>,
}

/// A promotion whose plan is known.
#[derive(Debug)]
pub struct Promotion<'a> {
    copier: Copier<'a>,
    pub plan: Plan,
    before: (Instant, Snapshot),
}

fn request(
    mirror: &wire::Mirror,
    final_ends: Vec<u64>,
    needs_gap: bool,
) -> wire::PromoteMirrorRequest {
    let (collection, collection_id) = (mirror.collection.clone(), mirror.collection_id);
    wire::PromoteMirrorRequest { collection, collection_id, final_ends, source_lost: needs_gap }
}

/// Returns whether the source may append tombstones of its own after the promotion. A reader that gets them there would skip
/// the records at the same offsets here.
fn needs_gap(copy: &Copy) -> bool {
    copy.topic.as_ref().is_some_and(|topic| topic.deletes_keys)
        && (copy.retention().is_some() || copy.partitions.iter().any(|it| !it.keys_last))
}

/// Returns the failure of a call that is not repeated.
fn final_failure(failure: Failure) -> Failure {
    if is_passing(&failure) { timed_out(&failure) } else { failure }
}

/// Promotes mirrors one after the other. A request for a promoted one waits until all its shards accept writes.
async fn promote_all(
    target: &dyn Target,
    requests: Vec<(bool, wire::PromoteMirrorRequest)>,
) -> Result<Vec<String>> {
    let mut promoted = Vec::new();
    for (is_new, request) in requests {
        let name = request.collection.clone();
        if let Err(failure) = target.promote(request).await {
            let failure = failure.context(&name);
            if promoted.is_empty() {
                return Err(failure);
            }
            let done = format!("{} collections were promoted before it", promoted.len());
            return Err(failure
                .into_partial(done)
                .hint("run the command again to promote the rest"));
        }
        promoted.extend(is_new.then_some(name));
    }
    Ok(promoted)
}

/// Returns the first name whose value differs.
fn first_change<'a, T: PartialEq>(
    before: &'a BTreeMap<String, T>,
    after: &'a BTreeMap<String, T>,
) -> Option<&'a String> {
    before.keys().chain(after.keys()).find(|name| before.get(*name) != after.get(*name))
}

impl<'a> Promotion<'a> {
    /// Reads both sides, and changes nothing.
    pub async fn plan(
        source: &'a dyn Source,
        target: &'a dyn Target,
        observer: &'a dyn Observer,
        options: Options,
    ) -> Result<Self> {
        let mut copier =
            Copier::new(source, target, observer, Options { exits_at_end: true, ..options });
        copier.scope = Scope::ExistingMirrors;
        let groups = copier.survey().await?;
        copier.groups = GroupCopier::after_plan(&groups);
        let before = (Instant::now(), snapshot(&copier, &groups));
        Ok(Self { plan: plan(&copier, &groups).await?, copier, before })
    }

    /// Copies the rest, and promotes the mirrors. Returns the names of those that were not promoted before.
    pub async fn execute(mut self) -> Result<Vec<String>> {
        if let Some(refusal) = self.plan.refusals.into_iter().next() {
            return Err(refusal);
        }
        let (copier, (since, before)) = (&mut self.copier, self.before);
        if !copier.copies.is_empty() {
            // The copy comes last, so that it also gets the log starts and the settings of this time.
            sleep_until(since + QUIET_TIME).await;
            let copied = copier.run().await;
            // A promotion is all or nothing, so it does not end as a partial copy.
            copied.map_err(|failure| {
                copier.copies.values().find_map(Copy::failure).unwrap_or(failure)
            })?;
            let groups = copier.survey().await?;
            if let Some(refusal) = plan(copier, &groups).await?.refusals.into_iter().next() {
                return Err(refusal);
            }
            check_unchanged(copier, &before, &snapshot(copier, &groups)).await?;
            check_complete(copier, &before, &groups)?;
        }
        let selected = selected(copier).map(|mirror| match copier.copies.get(&mirror.collection) {
            Some(copy) => (true, request(mirror, copy.ends().collect(), needs_gap(copy))),
            None => (false, request(mirror, Vec::new(), false)),
        });
        promote_all(copier.target, selected.collect()).await
    }
}

/// Returns the selected mirrors, including the promoted ones.
fn selected<'c>(copier: &'c Copier<'_>) -> impl Iterator<Item = &'c wire::Mirror> {
    let all = copier
        .found
        .iter()
        .flat_map(|(catalog, listed)| listed.mirrors.iter().map(move |mirror| (catalog, mirror)));
    let is_selected = |(catalog, mirror): &(&Catalog, &wire::Mirror)| {
        // A promoted collection may have been renamed.
        let is_topic = |topic: &Rc<Topic>| {
            topic.id == topic_id(mirror) && copier.options.topics.has_topic(&topic.name)
        };
        copier.options.topics.has_topic(&mirror.collection)
            || (is_promoted(mirror) && catalog.topics.iter().any(is_topic))
    };
    all.filter(is_selected).map(|(_, mirror)| mirror)
}

fn snapshot(copier: &Copier<'_>, groups: &[GroupState]) -> Snapshot {
    let ends = copier.copies.iter().map(|(name, copy)| {
        (name.clone(), copy.partitions.iter().map(|it| it.source.end).collect())
    });
    let groups = groups.iter().filter(|it| !it.offsets.is_empty());
    Snapshot {
        ends: ends.collect(),
        groups: groups.map(|it| (it.group.name.clone(), it.offsets.clone())).collect(),
    }
}

/// Returns whether the source has appended nothing that the copy needs to a topic, which had these ends.
async fn is_quiet(copier: &Copier<'_>, copy: &Copy, ends: &[u64]) -> Result<bool> {
    let writes = Writes { source: copier.source, target: copier.target, collection: &copy.name };
    let places = copy.topic.iter().flat_map(Topic::places);
    for ((place, partition), &before) in places.zip(&copy.partitions).zip(ends) {
        let end = partition.source.end;
        if end < before || writes.are_within(&place, before..end).await.map_err(final_failure)? {
            return Ok(false);
        }
    }
    Ok(ends.len() == copy.partitions.len())
}

async fn check_unchanged(copier: &Copier<'_>, before: &Snapshot, after: &Snapshot) -> Result<()> {
    for name in before.ends.keys().chain(after.ends.keys()).collect::<BTreeSet<_>>() {
        if let Some((copy, ends)) = copier.copies.get(name).zip(before.ends.get(name))
            && is_quiet(copier, copy, ends).await?
        {
            continue;
        }
        let is_trimmed = copier.copies.get(name).is_some_and(|copy| {
            copy.retention().is_some() && copy.topic.as_ref().is_some_and(|it| it.deletes_keys)
        });
        let hint = if is_trimmed {
            "stop its producers, and run the command again; if its retention is deleting keys, remove that at the source, and set it here after the promotion"
        } else {
            "stop its producers, and run the command again"
        };
        return Err(refused(format!(
            "{name}: the topic has changed at the source during the promotion; nothing was promoted"
        ))
        .hint(hint));
    }
    match first_change(&before.groups, &after.groups) {
        Some(name) => Err(refused(format!(
            "group '{name}' has committed at the source during the promotion; nothing was promoted"
        ))
        .hint("stop its consumers, and run the command again")),
        None => Ok(()),
    }
}

/// Refuses if the target has lost something since the last copy.
fn check_complete(copier: &Copier<'_>, before: &Snapshot, groups: &[GroupState]) -> Result<()> {
    let behind = copier.copies.values().find(|copy| {
        let mut needed =
            copy.partitions.iter().zip(before.ends.get(&copy.name).into_iter().flatten());
        needed.any(|(it, end)| !(*end..=it.source.end).contains(&it.end))
    });
    let group =
        groups.iter().find(|state| !state.commits.is_empty()).map(|state| &state.group.name);
    match behind.map(|copy| &copy.name).or(group) {
        Some(name) => Err(refused(format!(
            "'{name}' has changed at the target during the promotion; nothing was promoted"
        ))
        .hint("run the command again")),
        None => Ok(()),
    }
}

async fn plan(copier: &Copier<'_>, groups: &[GroupState]) -> Result<Plan> {
    let mut plan = Plan::default();
    let Some((catalog, listed)) = &copier.found else { return Ok(plan) };
    for copy in copier.copies.values() {
        plan.add_copy(copy, Action::Promote);
        let open = copy.partitions.iter().position(|it| it.source.stable_end < it.source.end);
        plan.refusals.extend(open.filter(|_| copy.is_ready).map(|number| {
            refused(format!(
                "{}: a transaction is open in partition {number} of the source",
                copy.name
            ))
            .hint("stop its producer, and wait until the transaction has ended or timed out")
        }));
    }
    for mirror in selected(copier).filter(|mirror| is_promoted(mirror)) {
        add_promoted(&mut plan, copier, catalog, mirror).await?;
    }
    let mirror_of = |topic: &Topic| {
        let mut mirrors = listed.mirrors.iter();
        mirrors.find(|it| topic_id(it) == topic.id && check_cluster(it, catalog).is_ok())
    };
    let topics: BTreeMap<&str, _> =
        catalog.topics.iter().map(|topic| (topic.name.as_str(), mirror_of(topic))).collect();
    let patterns = &copier.options.topics;
    let moves_with_group = |topic: &str| {
        groups.iter().any(|it| !it.offsets.is_empty() && refusals::kept_by(it, topic).is_some())
    };
    for (name, mirror) in &topics {
        // An application that has run at the source since then would continue with an outdated state.
        if let Some(mirror) = mirror.filter(|it| is_promoted(it) && moves_with_group(name))
            && !selected(copier).any(|it| it.collection_id == mirror.collection_id)
        {
            let earlier = plan.refusals.len();
            add_promoted(&mut plan, copier, catalog, mirror).await?;
            let hint = "a Kafka Streams application with offsets in the selected topics needs this topic; if the application has not run at the target, drop its collection, and copy and promote it again";
            let own = plan.refusals.split_off(earlier);
            plan.refusals.extend(own.into_iter().map(|it| it.hint(hint)));
        }
        if patterns.has_topic(name) || is_internal(name) || mirror.is_some_and(is_promoted) {
            continue;
        }
        let skipped = Step::topic(name, Action::Skip);
        plan.steps.push(match mirror {
            _ if patterns.omits_topic(name) => Step::omitted(name),
            Some(_) => skipped.with_detail("its mirror is not selected"),
            None => skipped.with_detail("it has no mirror"),
        });
    }
    plan.add_groups(groups, copier);
    let is_kept = |(name, mirror): (_, Option<_>)| {
        (name, mirror.is_some_and(|it| is_promoted(it) || patterns.has_topic(name)))
    };
    let topics = topics.into_iter().map(is_kept).collect();
    plan.refusals.extend(groups.iter().filter_map(|state| refusals::of_group(state, &topics)));
    for copy in copier.copies.values().filter(|copy| copy.is_ready) {
        let added = refusals::add_retention(&mut plan, copier.target, copy, groups).await;
        added.map_err(|it| final_failure(it).context(&copy.name))?;
    }
    Ok(plan)
}

/// Adds a promoted collection, and refuses if a client has written to its topic beyond its final ends.
async fn add_promoted(
    plan: &mut Plan,
    copier: &Copier<'_>,
    catalog: &Catalog,
    mirror: &wire::Mirror,
) -> Result<()> {
    let (name, source) = (&mirror.collection, copier.source);
    let writes = Writes { source, target: copier.target, collection: name };
    let step = Step::topic(name, Action::Promoted);
    if let Err(failure) = check_cluster(mirror, catalog) {
        plan.steps.push(Step { action: Action::Refuse, ..step }.with_detail(failure.message()));
        plan.refusals.push(failure.context(name));
        return Ok(());
    }
    let original = catalog.topics.iter().find(|topic| topic.id == topic_id(mirror));
    // A forgotten producer may have created the topic again.
    let Some(topic) = original.or_else(|| catalog.topics.iter().find(|topic| topic.name == *name))
    else {
        // A source also omits a topic that the user may not see.
        let confirmed = source.confirm_deleted(name, topic_id(mirror)).await;
        confirmed.map_err(|it| final_failure(it).context(name))?;
        plan.warnings
            .push(format!("{name} is not checked, because the source no longer has its topic"));
        plan.steps.push(step.with_detail("the source no longer has the topic"));
        return Ok(());
    };
    let final_ends = mirror
        .final_ends
        .iter()
        .copied()
        .filter(|_| original.is_some())
        .chain(std::iter::repeat(0));
    let (mut ranges, mut lag) = (Vec::new(), 0_u64);
    let places: Vec<_> = topic.places().collect();
    let all_bounds = source.bounds(&places).await;
    for ((place, bounds), final_end) in places.iter().zip(all_bounds).zip(final_ends) {
        let (number, end) = (place.number, bounds.map_err(final_failure)?.end);
        if writes.are_within(place, final_end..end).await.map_err(final_failure)? {
            let more = if end - final_end > 1 { format!(" to {}", end - 1) } else { String::new() };
            ranges.push(format!("{final_end}{more} in partition {number}"));
            lag = lag.saturating_add(end - final_end);
        }
    }
    let detail = if ranges.is_empty() {
        String::new()
    } else {
        format!("not copied: offsets {}", ranges.join(", "))
    };
    if !ranges.is_empty() {
        let hint = "stop the producer that still writes to the source, and send these records to this cluster again";
        let hint = if topic.deletes_keys {
            format!(
                "{hint}; a truncation or a retention at the source also writes tombstones, and offsets that it has removed may have had only those"
            )
        } else {
            hint.to_owned()
        };
        let message = format!("{name}: the source has grown since the promotion; {detail}");
        plan.refusals.push(refused(message).hint(hint));
    }
    plan.steps.push(Step { lag: Some(lag), ..step }.with_detail(detail));
    Ok(())
}

/// A promotion that does not contact the source.
pub struct LostSource<'a> {
    target: &'a dyn Target,
    pub plan: Plan,
    mirrors: Vec<wire::Mirror>,
}

impl std::fmt::Debug for LostSource<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LostSource").field("plan", &self.plan).finish_non_exhaustive()
    }
}

impl<'a> LostSource<'a> {
    pub async fn plan(target: &'a dyn Target, patterns: &Patterns) -> Result<Self> {
        let mut mirrors = target.list().await?.mirrors;
        let omitted =
            mirrors.iter().filter(|it| !is_promoted(it) && patterns.omits_topic(&it.collection));
        let omitted: Vec<_> = omitted.map(|mirror| Step::omitted(&mirror.collection)).collect();
        mirrors.retain(|mirror| patterns.has_topic(&mirror.collection));
        if let Some(pattern) =
            patterns.unmatched(&mirrors.iter().map(|it| it.collection.as_str()).collect::<Vec<_>>())
        {
            return Err(nothing_matches("mirror", pattern).hint("prkdb mirror list"));
        }
        let mut plan = Plan::default();
        for mirror in &mirrors {
            if is_promoted(mirror) {
                plan.steps.push(Step::topic(&mirror.collection, Action::Promoted));
                continue;
            }
            let (stored, ends) = (stored(mirror, 0), Self::ends(target, mirror).await?);
            let is_synced = !stored.synced.ends.is_empty()
                && stored.synced.is_reached(ends.iter().map(|it| it.end));
            let added =
                refusals::add_retention_without_source(&mut plan, target, (&stored.id, &ends))
                    .await;
            added.map_err(|it| final_failure(it).context(&mirror.collection))?;
            let step = Step {
                lag: mirror.lag,
                synced_ms: is_synced.then_some(stored.synced.at_ms),
                ..Step::topic(&mirror.collection, Action::Promote)
            };
            plan.steps.push(step.with_detail(if is_synced {
                "records that the source got after SYNCED may be missing"
            } else {
                "no copy is known to be complete, so records of any age may be missing"
            }));
        }
        plan.steps.extend(omitted);
        let uncopied: BTreeSet<_> = mirrors.iter().flat_map(|it| &it.uncopied_groups).collect();
        for name in uncopied {
            let detail = "its offsets could not be copied, and may be missing or old";
            plan.steps.push(Step::group(name, Action::Skip).with_detail(detail));
            plan.warnings.push(format!(
                "group '{name}' was not copied; check its offsets before you start it"
            ));
        }
        Ok(Self { target, plan, mirrors })
    }

    async fn ends(target: &dyn Target, mirror: &wire::Mirror) -> Result<Vec<wire::MirrorEnd>> {
        let ends = target.ends(&stored(mirror, 0).id, mirror.partitions).await;
        ends.map_err(|it| final_failure(it).context(&mirror.collection))
    }

    /// Promotes the mirrors. Returns the names of those that were not promoted before.
    pub async fn execute(self) -> Result<Vec<String>> {
        let mut requests = Vec::new();
        for mirror in &self.mirrors {
            let ends = if is_promoted(mirror) {
                Vec::new()
            } else {
                Self::ends(self.target, mirror).await?.iter().map(|it| it.end).collect()
            };
            requests.push((!is_promoted(mirror), request(mirror, ends, true)));
        }
        promote_all(self.target, requests).await
    }
}
