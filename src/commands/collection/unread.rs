//! Finds the records of a collection that consumer groups have not read, before a command deletes them.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ErrorCode, ErrorKind, wire::list_offsets_request::Item};
use prkdb_documents::failure::{Failure, Result};
pub(super) use prkdb_proto::unread::Cut;
use prkdb_proto::unread::Reader;
use tokio::time::timeout;

use crate::{consume::At, support::session};

/// An optional lookup must not delay a command for long, for example while the groups have no coordinator.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of groups that messages list.
const LISTED_MAX: usize = 10;

/// Returns the groups of a collection that the user may see.
pub(super) async fn readers(
    client: &Client,
    collection: &str,
) -> std::result::Result<Vec<Reader>, ClientError> {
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
) -> std::result::Result<Vec<Cut>, ClientError> {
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

/// Refuses a truncation of records that a visible group has not read. The node repeats this for all groups.
///
/// # Errors
/// Exit 7, and the errors of listing the groups.
pub(super) async fn check(client: &Client, collection: &str, cuts: &[Cut]) -> Result {
    if cuts.iter().all(|cut| cut.start == cut.end) {
        return Ok(());
    }
    let readers = readers(client, collection).await.map_err(|error| {
        let failure = session::failure(&error)
            .context("cannot check whether consumer groups have read the records");
        failure.hint("pass --drop-unread to delete them without this check")
    })?;
    let describe = |reader: &Reader| {
        let Cut { partition, start, .. } = cuts.iter().find_map(|cut| reader.unread(cut))?;
        Some(format!("'{}' (from offset {start} of partition {partition})", reader.name))
    };
    let behind: Vec<_> = readers.iter().filter_map(describe).collect();
    if behind.is_empty() {
        return Ok(());
    }
    let message = format!(
        "cannot truncate collection '{collection}', because these groups have not read the records: {}",
        listed(behind)
    );
    let hint = "pass --keep-unread to delete only what all groups have read, or --drop-unread to delete unread records too";
    Err(Failure::of(ErrorCode::AlterRefused, message).hint(hint).into())
}

/// Describes the groups that read a collection, or that may do so; `None` if there is certainly none.
pub(super) async fn possible_readers(client: &Client, collection: &str) -> Option<String> {
    let lookup = async {
        Ok::<_, ClientError>((readers(client, collection).await?, client.who_am_i().await?))
    };
    let sees_all =
        |role: &String| matches!(role.as_str(), "admin" | "monitor") || role.ends_with(":*");
    match timeout(LOOKUP_TIME_MAX, Box::pin(lookup)).await {
        Ok(Ok((found, _))) if !found.is_empty() => Some(format!(
            "these groups read: {}",
            listed(found.iter().map(|it| format!("'{}'", it.name)).collect())
        )),
        Ok(Ok((_, user))) if user.roles.iter().any(sees_all) => None,
        Ok(Ok(_)) => Some("groups that you may not see could read".to_owned()),
        // The change itself fails with this error.
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => None,
        _ => Some("groups could read, because they cannot be listed now".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use prkdb_client::wire::{GroupDescription, GroupMember, GroupPartition};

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
