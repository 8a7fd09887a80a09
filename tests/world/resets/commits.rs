//! Commits of several partitions, against a model. Each partition is changed, unchanged or refused, and a commit stores all of
//! its offsets or none.

use prkdb_client::{Client, ErrorCode, wire};

use super::{append, create};
use crate::{chance, groups::Offsets, run::Run};

/// The name of a collection, and of the group that reads it.
const NAME: &str = "several";
const PARTITIONS: u32 = 3;
/// The end of each partition.
const END: u64 = 10;
const COMMITS: usize = 24;

/// Draws the offsets of one to three partitions, in any rotation.
fn draw(stored: &Offsets) -> Vec<wire::CommittedOffset> {
    let first = chance::one_of(&[0, 1, 2]);
    let partitions = (first..first + chance::one_of(&[1, 2, 3, 3])).map(|it: u32| it % PARTITIONS);
    let item = |partition: u32| {
        let right = stored.get(&partition).copied();
        let current = right.unwrap_or_default();
        let offset = match chance::below(12) {
            0 => END + 1,
            1..=4 => current,
            _ => chance::below(END + 1),
        };
        let continues =
            chance::one_of(&[None, right, right, right, Some(current), Some(current + 1)]);
        wire::CommittedOffset { partition, offset, continues }
    };
    partitions.map(item).collect()
}

/// Returns the error that a commit must get, if any, and the name of its situation.
fn expected(
    stored: &Offsets,
    offsets: &[wire::CommittedOffset],
) -> (Option<ErrorCode>, &'static str) {
    let is_fenced =
        |item: &wire::CommittedOffset| item.continues != stored.get(&item.partition).copied();
    let unchanged =
        offsets.iter().filter(|item| stored.get(&item.partition) == Some(&item.offset)).count();
    if offsets.iter().any(|item| item.offset > END) {
        (Some(ErrorCode::OffsetOutOfRange), "commits_beyond_the_end")
    } else if unchanged == offsets.len() {
        // It may be the retry of a commit that has moved the offsets, so `continues` does not matter.
        (None, "unchanged_commits")
    } else {
        match (offsets.iter().any(is_fenced), unchanged) {
            (true, 0) => (Some(ErrorCode::OffsetsMoved), "outdated_commits"),
            (true, _) => (Some(ErrorCode::OffsetsMoved), "partly_outdated_commits"),
            (false, 0) => (None, "changed_commits"),
            (false, _) => (None, "partly_changed_commits"),
        }
    }
}

pub(super) async fn check_several_partitions(run: &Run, client: &Client) {
    create(client, NAME, PARTITIONS).await;
    append(client, NAME, 0..PARTITIONS, END).await;
    let mut stored = Offsets::new();
    for _ in 0..COMMITS {
        let offsets = draw(&stored);
        let (refusal, situation) = expected(&stored, &offsets);
        let request = wire::CommitOffsetsRequest {
            group: NAME.to_owned(),
            collection: NAME.to_owned(),
            offsets: offsets.clone(),
            ..Default::default()
        };
        let result = client.commit_offsets(request).await;
        assert_eq!(
            result.err().map(|error| error.code()),
            refusal,
            "a commit has the wrong result: {offsets:?} after {stored:?}"
        );
        if refusal.is_none() {
            stored.extend(offsets.iter().map(|item| (item.partition, item.offset)));
        }
        let fetched = client.fetch_offsets(NAME, NAME).await.unwrap().offsets;
        let found: Offsets = fetched.iter().map(|item| (item.partition, item.offset)).collect();
        assert_eq!(found, stored, "the group has the wrong offsets after {offsets:?}");
        run.count(situation);
    }
}
