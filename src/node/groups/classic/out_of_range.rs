//! Handles the commits with which Kafka consumers continue after their records were removed.

use std::collections::BTreeMap;

use prkdb_types::command::PartitionPlace;

use super::Offset;
use crate::{
    Node,
    forward::figures,
    groups::{CommitKey, Group, start::Start},
    outcome::Failure,
    read::Position,
};

fn place_of(node: &Node, key: CommitKey) -> Option<PartitionPlace> {
    let catalog = node.catalog();
    catalog.collections.get(&key.collection)?.partitions.get(key.partition as usize).copied()
}

/// Turns the removal of a commit in an added partition into a commit of its end, which Kafka clients get back as "no offset".
///
/// `KafkaJS` applies `latest` by removing its commit and fetching the offset again. An added partition without a commit
/// starts at its first offset, which is the offset that was just refused. All offsets of `group` must have been read.
pub(super) async fn keep_unset(
    node: &Node,
    group: &Group,
    offsets: &mut BTreeMap<CommitKey, Offset>,
) -> Result<(), Failure> {
    let emptied = group.emptied_by(&super::offsets::changes_of(offsets));
    let unset = offsets.iter_mut().filter(|(key, (offset, _))| {
        offset.is_none() && group.is_later(**key) && !emptied.contains(&key.collection)
    });
    let (places, unset): (Vec<_>, Vec<_>) = unset
        .filter_map(|(key, offset)| Some(((place_of(node, *key)?, Position::Latest), offset)))
        .unzip();
    for ((offset, note), end) in unset.into_iter().zip(figures::resolve_all(node, &places).await?) {
        *offset = Some(end.offset);
        note.is_unset = true;
    }
    Ok(())
}

/// Returns the log start of those partitions that have lost records, as far as this node knows.
pub(super) fn log_starts(
    node: &Node,
    keys: impl Iterator<Item = CommitKey>,
) -> BTreeMap<CommitKey, u64> {
    let starts =
        keys.filter_map(|key| Some((key, figures::of(node, place_of(node, key)?).log_start)));
    starts.filter(|(_, log_start)| *log_start > 0).collect()
}

/// Counts and logs each commit that has replaced an offset below the log start, because nothing shows the loss afterwards.
/// `before` has the previous offsets of the partitions in `log_starts`.
pub(super) fn report_skips(
    node: &Node,
    (name, before): (&str, &Group),
    log_starts: &BTreeMap<CommitKey, u64>,
    offsets: &BTreeMap<CommitKey, Offset>,
) {
    let catalog = node.catalog();
    for (key, &log_start) in log_starts {
        let Some(row) = catalog.collections.get(&key.collection) else { continue };
        // If the client committed "earliest" or "no offset", the stored offset is not a position that it has read.
        let is_symbolic = before.commits.get(key).is_some_and(|it| it.note.is_symbolic());
        let previous = Start::of(row, key.partition, before.committed(*key), before.is_later(*key));
        let Some(Start::Offset(previous)) = previous.filter(|_| !is_symbolic) else { continue };
        let Some((next, _)) = offsets.get(key) else { continue };
        if previous < log_start && next.is_none_or(|next| next >= log_start) {
            node.metrics().group_skips.inc();
            tracing::warn!(
                group = name,
                collection = row.name.as_str(),
                partition = key.partition,
                previous,
                log_start,
                next,
                "a Kafka consumer may have skipped records: they were removed before it had committed them"
            );
        }
    }
}
