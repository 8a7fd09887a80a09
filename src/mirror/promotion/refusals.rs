//! Decides whether a group could continue at the target after a promotion.

use std::{collections::BTreeMap, ops::Range};

use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use prkdb_types::{ErrorCode, shell};

use crate::{
    Result, Target,
    copier::state::Copy,
    errors::{code, refused},
    groups::GroupState,
    plan::Plan,
    streams::{kept_by_streams, still_running},
    target::MirrorId,
};

/// The source's topics, and whether the target has each after the promotion.
pub(super) type Topics<'a> = BTreeMap<&'a str, bool>;

/// Returns what a group keeps in a topic, if the group is a Kafka Streams application and the topic is one of its internal topics.
pub(super) fn kept_by(state: &GroupState, topic: &str) -> Option<&'static str> {
    // The topics of the application `orders-eu` also begin with `orders-`.
    let is_own = state.namesakes.iter().all(|it| kept_by_streams(it, topic).is_none());
    kept_by_streams(&state.group.name, topic).filter(|_| is_own)
}

/// Returns why a group prevents a promotion.
pub(super) fn of_group(state: &GroupState, topics: &Topics<'_>) -> Option<Failure> {
    let name = &state.group.name;
    let internal: Vec<_> = topics
        .iter()
        .filter_map(|(topic, is_promoted)| Some((topic, kept_by(state, topic)?, *is_promoted)))
        .collect();
    if state.offsets.is_empty() && state.obstacle.is_none() {
        None
    } else if let Some((topic, kept, _)) = internal.iter().find(|(.., is_promoted)| !is_promoted)
        && !state.offsets.is_empty()
    {
        let message = format!(
            "group '{name}' is a Kafka Streams application, and would lose {kept}: topic '{topic}' would stay behind"
        );
        let patterns = if state.namesakes.is_empty() {
            format!("the pattern {}", shell::quoted(format!("{name}-*").as_ref()))
        } else {
            // The pattern would also select the topics of another application.
            let names = internal.iter().map(|(topic, ..)| shell::quoted(topic.as_ref()));
            names.collect::<Vec<_>>().join(" ")
        };
        Some(
            refused(message)
                .hint(format!("add {patterns} to prkdb mirror run and to this command")),
        )
    } else if let Some(obstacle) = &state.obstacle {
        Some(obstacle.hint_text().map_or_else(
            || refused(obstacle.message()),
            |hint| refused(obstacle.message()).hint(hint),
        ))
    } else if state.group.has_members && !internal.is_empty() {
        Some(still_running(name))
    } else if state.group.has_members {
        Some(refused(format!("group '{name}' has members at the source")).hint(
            "stop its consumers, and wait until they have left the group; or pass --skip-groups",
        ))
    } else if state.offsets.values().any(Option::is_none) {
        Some(
            refused(format!("group '{name}' has offsets in an open transaction at the source"))
                .hint("stop its producer, and wait until the transaction has ended or timed out"),
        )
    } else {
        None
    }
}

/// What the retention of a mirror would remove at its promotion. Kafka removes only whole segments, so it keeps more than PrkDB.
struct Removal<'a> {
    name: &'a str,
    /// By partition.
    offsets: Vec<Range<u64>>,
}

impl Removal<'_> {
    /// Returns a warning for the readers that store their offsets elsewhere, if any record is removed.
    fn warning(&self) -> Option<String> {
        let (number, offsets) = self.offsets.iter().enumerate().find(|it| !it.1.is_empty())?;
        Some(format!(
            "{}: its retention will remove old records after the promotion, such as those before offset {} of partition {number}; \
             check that readers without a group have read them",
            self.name, offsets.end
        ))
    }

    /// Refuses a group that has not read these offsets. It has read nothing in a partition without a position.
    fn refusal(&self, group: &str, positions: &BTreeMap<u32, u64>) -> Option<Failure> {
        if positions.is_empty() || bug!(MirrorIgnoresRetention) {
            return None;
        }
        (0..).zip(&self.offsets).find_map(|(number, offsets)| {
            let first = positions.get(&number).map_or(0, |it| *it).max(offsets.start);
            let last = offsets.end.checked_sub(1).filter(|last| first <= *last)?;
            Some(refused(format!(
                "{}: the retention would remove the offsets {first} to {last} of partition {number}, but group '{group}' has not read them",
                self.name
            )))
        })
    }
}

/// Refuses each group of the source that would lose unread records to the retention of a mirror.
pub(super) async fn add_retention(
    plan: &mut Plan,
    target: &dyn Target,
    copy: &Copy,
    groups: &[GroupState],
) -> Result<()> {
    let (Some(stored), Some(settings)) = (&copy.stored, copy.retention()) else { return Ok(()) };
    let starts = target.retained_from(&stored.id, stored.partitions, Some(settings)).await?;
    let offsets = copy.partitions.iter().zip(starts).map(|(it, start)| it.source.log_start..start);
    let removal = Removal { name: &copy.name, offsets: offsets.collect() };
    let refusal = |state: &GroupState| {
        let refusal = removal.refusal(&state.group.name, state.positions.get(&copy.name)?)?;
        Some(refusal.hint("raise the retention at the source, or wait until the group has read these records; if the group is no longer used, pass --skip-groups"))
    };
    plan.refusals.extend(groups.iter().filter_map(refusal));
    plan.warnings.extend(removal.warning());
    Ok(())
}

/// As [`add_retention`], for the groups of the target, if the source is lost.
pub(super) async fn add_retention_without_source(
    plan: &mut Plan,
    target: &dyn Target,
    (mirror, ends): (&MirrorId, &[wire::MirrorEnd]),
) -> Result<()> {
    let name = &mirror.name;
    let starts = target.retained_from(mirror, ends.len().try_into().unwrap_or(0), None).await?;
    let offsets = ends.iter().zip(starts).map(|(end, start)| end.log_start..start);
    let removal = Removal { name, offsets: offsets.collect() };
    let Some(warning) = removal.warning() else { return Ok(()) };
    plan.warnings.push(warning);
    for group in target.groups().await?.iter().filter(|it| it.collections.contains(name)) {
        let request =
            wire::ReadMirrorGroupRequest { group: group.name.clone(), collections: Vec::new() };
        let offsets = match target.read_group(request).await {
            Err(failure) if code(&failure) == Some(ErrorCode::PermissionDenied) => continue,
            read => read?.offsets,
        };
        let own = offsets.iter().filter(|it| it.collection_id == mirror.id);
        let positions = own.map(|it| (it.partition, it.offset)).collect();
        plan.refusals.extend(removal.refusal(&group.name, &positions).map(|refusal| {
            refusal.hint(format!(
                "let the group read the mirror first; or to give up these records, run: prkdb consumer delete-offsets {}",
                shell::name_with(&group.name, &format!("--topic={name}"))
            ))
        }));
    }
    Ok(())
}
