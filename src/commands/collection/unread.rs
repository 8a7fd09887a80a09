//! Finds the records of a collection that consumer groups have not read, before a command deletes them.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{
    Client, ClientError, ErrorCode, ErrorKind,
    wire::{GroupDescription, GroupPartition, list_offsets_request::Item},
};
use tokio::time::timeout;

use crate::{consume::At, support::stderr::Stderr};

/// A warning must not delay a command for long, for example while the groups have no coordinator.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of groups that messages list.
const LISTED_MAX: usize = 10;

/// The offsets that a truncation removes from a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) partition: u32,
    pub(super) start: u64,
    /// The first offset that stays.
    pub(super) end: u64,
}

/// A group that has an offset in a collection, or a member that reads it.
#[derive(Debug)]
pub(super) struct Reader {
    name: String,
    partitions: BTreeMap<u32, GroupPartition>,
}

impl Reader {
    fn of(group: GroupDescription, collection: &str) -> Option<Self> {
        let is_read = |name: &String| name.eq_ignore_ascii_case(collection);
        let own = group.partitions.into_iter().filter(|it| is_read(&it.collection));
        let partitions: BTreeMap<_, _> = own.map(|it| (it.partition, it)).collect();
        // The node also describes the partitions that Kafka members own.
        let counts = !partitions.is_empty()
            || group.members.iter().any(|it| it.collections.iter().any(is_read));
        counts.then(|| Self { name: group.group.unwrap_or_default().name, partitions })
    }

    /// Returns the group's offset in a partition, if it is valid.
    fn offset(&self, partition: u32) -> Option<u64> {
        self.partitions
            .get(&partition)
            .filter(|it| !it.out_of_range && !it.missing_offset)?
            .committed
    }

    /// Returns the first offset of a cut that the group has not committed, or the end of the cut.
    fn first_uncommitted(&self, cut: &Cut) -> u64 {
        self.offset(cut.partition).unwrap_or(0).clamp(cut.start, cut.end)
    }

    /// Returns the part of a cut that the group has not read, unless that part is known to contain no record.
    fn unread(&self, cut: &Cut) -> Option<Cut> {
        let has_no_record = self.partitions.get(&cut.partition).is_some_and(|it| {
            let has_no_lag = it.lag == Some(0) && self.offset(cut.partition).is_some();
            (it.is_empty || has_no_lag) && cut.end <= it.log_end
        });
        let start = self.first_uncommitted(cut);
        (start < cut.end && !has_no_record).then_some(Cut { start, ..*cut })
    }
}

/// Returns the groups of a collection that the user may see.
pub(super) async fn readers(client: &Client, collection: &str) -> Result<Vec<Reader>, ClientError> {
    let groups = client.describe_groups(Vec::new()).await?;
    Ok(groups.into_iter().filter_map(|group| Reader::of(group, collection)).collect())
}

/// Returns a list of the groups of a collection for a warning; `None` if there are none, or they cannot be listed in time.
pub(crate) async fn reader_names(client: &Client, collection: &str) -> Option<String> {
    let found = timeout(LOOKUP_TIME_MAX, Box::pin(readers(client, collection))).await.ok()?.ok()?;
    (!found.is_empty()).then(|| listed(found.iter().map(|it| format!("'{}'", it.name)).collect()))
}

/// Returns what a truncation before a position would remove from one partition, or from all.
pub(super) async fn cuts(
    client: &Client,
    collection: &str,
    partition: Option<u32>,
    before: At,
) -> Result<Vec<Cut>, ClientError> {
    let numbers = match partition {
        Some(number) => vec![number],
        None => (0..client.partitions(collection).await?.count()).collect(),
    };
    let item = |partition| Item { partition, position: Some(before.position()) };
    let found = client.list_offsets(collection, numbers.into_iter().map(item).collect()).await?;
    let cuts = found.iter().map(|it| Cut {
        partition: it.partition,
        start: it.log_start,
        end: it.offset.min(it.log_end).max(it.log_start),
    });
    Ok(cuts.collect())
}

/// Shortens the cuts to the records that all groups have committed. Returns a notice if that keeps any.
pub(super) fn keep(readers: &[Reader], cuts: &mut [Cut]) -> Option<String> {
    let holds_back = |reader: &&Reader| cuts.iter().any(|cut| reader.unread(cut).is_some());
    let names: Vec<_> =
        readers.iter().filter(holds_back).map(|it| format!("'{}'", it.name)).collect();
    for cut in cuts {
        cut.end =
            readers.iter().map(|reader| reader.first_uncommitted(cut)).min().unwrap_or(cut.start);
    }
    (!names.is_empty())
        .then(|| format!("keeping the records that these groups have not read: {}", listed(names)))
}

fn listed(mut names: Vec<String>) -> String {
    if names.len() > LISTED_MAX {
        let more = names.split_off(LISTED_MAX).len();
        names.push(format!("and {more} more"));
    }
    names.join(", ")
}

/// Returns each group with the parts of the cuts that it has not read. A failed lookup only causes a warning.
async fn look_up(
    stderr: Stderr,
    client: &Client,
    collection: &str,
    cuts: impl AsyncFnOnce(&Client) -> Result<Vec<Cut>, ClientError>,
) -> Vec<(String, Vec<Cut>)> {
    let client = client.with_deadline(None);
    let lookup = async {
        let readers = readers(&client, collection).await?;
        let user = client.who_am_i().await?;
        let sees_all =
            |role: &String| matches!(role.as_str(), "admin" | "monitor") || role.ends_with(":*");
        if !user.roles.iter().any(sees_all) {
            stderr.warning(&format!(
                "groups that you may not see were not checked for unread records of '{collection}'; the role monitor sees all groups"
            ));
        }
        let cuts = if readers.is_empty() { Vec::new() } else { cuts(&client).await? };
        let unread = |reader: Reader| {
            let parts: Vec<Cut> = cuts.iter().filter_map(|cut| reader.unread(cut)).collect();
            (!parts.is_empty()).then_some((reader.name, parts))
        };
        Ok::<Vec<_>, ClientError>(readers.into_iter().filter_map(unread).collect())
    };
    let why = match timeout(LOOKUP_TIME_MAX, Box::pin(lookup)).await {
        Ok(Ok(found)) => return found,
        // The change itself fails with these errors.
        Ok(Err(error))
            if error.kind() == ErrorKind::NotFound
                || matches!(
                    error.code(),
                    ErrorCode::PermissionDenied | ErrorCode::Unauthenticated
                ) =>
        {
            return Vec::new();
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {}", humantime::format_duration(LOOKUP_TIME_MAX)),
    };
    stderr.warning(&format!(
        "cannot check whether consumer groups have read the records of '{collection}': {why}"
    ));
    Vec::new()
}

/// Warns of each group that has not read the records which a truncation removes.
pub(super) async fn warn_before_truncation(
    stderr: Stderr,
    client: &Client,
    collection: &str,
    partition: Option<u32>,
    before: At,
) {
    let (mut has_ranges, mut parent) = (false, None);
    let planned = async |client: &Client| {
        has_ranges = client.partitions(collection).await?.has_ranges();
        if let Some(number) = partition.filter(|_| has_ranges) {
            let described = client.describe_collection(collection).await?;
            let ranges = described.collection.unwrap_or_default().ranges;
            parent = ranges.get(number as usize).and_then(|range| range.parent);
        }
        cuts(client, collection, partition, before).await
    };
    let groups = look_up(stderr, client, collection, planned).await;
    if let Some(parent) = parent {
        stderr.warning(&format!(
            "the truncation can also remove older records from {collection}/{parent} and its ancestors; \
             check with prkdb consumer lag that the groups have read them"
        ));
    }
    let advice = if has_ranges { "" } else { "; to keep them, add --keep-unread" };
    for (group, parts) in groups.iter().take(LISTED_MAX) {
        let [first, others @ ..] = parts.as_slice() else { continue };
        let offsets = match (first.start, first.end - 1) {
            (from, to) if from == to => format!("offset {from}"),
            (from, to) => format!("offsets {from} to {to}"),
        };
        let others = match others.len() {
            0 => String::new(),
            1 => ", and records of 1 more partition".to_owned(),
            count => format!(", and records of {count} more partitions"),
        };
        stderr.warning(&format!(
            "group '{group}' has not read {offsets} of {collection}/{}{others}{advice}",
            first.partition
        ));
    }
    if groups.len() > LISTED_MAX {
        let count = groups.len();
        stderr.warning(&format!(
            "{count} groups in total have not read these records; see prkdb consumer lag"
        ));
    }
}

/// Warns of the groups that have a lag in a collection whose retention is about to be shortened.
pub(super) async fn warn_before_retention(stderr: Stderr, client: &Client, collection: &str) {
    let everything = async |client: &Client| cuts(client, collection, None, At::Latest).await;
    let groups = look_up(stderr, client, collection, everything).await;
    if !groups.is_empty() {
        let names = listed(groups.iter().map(|(name, _)| format!("'{name}'")).collect());
        stderr.warning(&format!(
            "the new retention of '{collection}' may remove records that these groups have not read: {names}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use prkdb_client::wire::GroupMember;

    use super::*;

    const CUT: Cut = Cut { partition: 0, start: 2, end: 8 };

    fn at(committed: Option<u64>) -> GroupPartition {
        GroupPartition { collection: "Events".into(), committed, log_end: 10, ..Default::default() }
    }

    fn reader(partition: GroupPartition) -> Reader {
        Reader::of(GroupDescription { partitions: vec![partition], ..Default::default() }, "events")
            .unwrap()
    }

    fn end_with(readers: &[Reader]) -> u64 {
        let mut cuts = [CUT];
        keep(readers, &mut cuts);
        cuts[0].end
    }

    #[test]
    fn cut_ends_at_the_lowest_offset_within_its_bounds() {
        for (offsets, end) in [([5, 7], 5), ([9, 10], 8), ([1, 7], 2)] {
            assert_eq!(end_with(&offsets.map(|offset| reader(at(Some(offset))))), end);
        }
    }

    #[test]
    fn group_without_a_valid_offset_keeps_the_whole_partition() {
        let beyond_end = GroupPartition { out_of_range: true, lag: Some(0), ..at(Some(99)) };
        let unset = GroupPartition { missing_offset: true, ..at(Some(5)) };
        for partition in [at(None), beyond_end, unset] {
            let group = reader(partition);
            assert_eq!(group.unread(&CUT), Some(CUT));
            assert_eq!(end_with(&[group]), CUT.start);
        }
    }

    #[test]
    fn group_counts_only_if_it_has_an_offset_in_the_collection_or_a_member_reads_it() {
        let lists: [(&[&str], bool); 5] = [
            (&[], false),
            (&["other"], false),
            (&["Events"], true),
            (&["other", "events"], true),
            (&["events", "other"], true),
        ];
        let member = |names: &[&str]| GroupMember {
            collections: names.iter().map(|name| (*name).to_owned()).collect(),
            ..Default::default()
        };
        let offset = |name: &&str| GroupPartition { collection: (*name).into(), ..at(Some(5)) };
        for (committed, has_offset) in lists {
            for (first, first_reads) in lists {
                for (second, second_reads) in lists {
                    let subscribed = [first, second].into_iter().filter(|it| !it.is_empty());
                    let group = GroupDescription {
                        partitions: committed.iter().map(offset).collect(),
                        members: subscribed.map(member).collect(),
                        ..Default::default()
                    };
                    let end = if has_offset { 5 } else { CUT.start };
                    assert_eq!(
                        Reader::of(group, "events").map(|reader| end_with(&[reader])),
                        (has_offset || first_reads || second_reads).then_some(end),
                        "offsets in {committed:?}, members of {first:?} and {second:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn uncommitted_offsets_are_unread_unless_they_are_known_to_have_no_record() {
        let without_lag = GroupPartition { lag: Some(0), ..at(Some(5)) };
        let empty = GroupPartition { is_empty: true, ..at(None) };
        for (partition, start) in [
            (GroupPartition { lag: Some(1), ..at(Some(7)) }, Some(7)),
            (GroupPartition { lag: Some(2), ..at(Some(8)) }, None),
            // Records may have been appended after the group was described.
            (GroupPartition { log_end: 7, ..without_lag.clone() }, Some(5)),
            (GroupPartition { log_end: 7, ..empty.clone() }, Some(CUT.start)),
            (GroupPartition { log_end: 8, ..without_lag }, None),
            (empty, None),
        ] {
            let unread = reader(partition.clone()).unread(&CUT);
            assert_eq!(unread, start.map(|start| Cut { start, ..CUT }), "{partition:?}");
        }
    }
}
