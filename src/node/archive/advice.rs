//! Compares the plan of a recovery with the archive.

use std::{collections::BTreeMap, time::Duration};

use chrono::{DateTime, SecondsFormat};
use prkdb_archive::Page;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;
use tokio::time::timeout;

use super::settings::Settings;
use crate::{Node, outcome::Failure};

/// An archive that does not respond within this time must not delay a recovery.
const TIME_MAX: Duration = Duration::from_secs(3);

/// Returns the first shard of which the archive has a write beyond its last index in `ends`.
fn first_shard_ahead(page: &Page, ends: &BTreeMap<u32, u64>) -> Option<u32> {
    ends.iter().find_map(|(shard, end)| {
        let mark = page.shards.get(*shard as usize)?.as_ref()?.mark?;
        (mark.witness.map_or(mark.index, |(index, _)| index) > *end).then_some(*shard)
    })
}

/// Checks a recovery that continues each shard of `ends` from that index. Returns a warning if it may lose archived writes.
///
/// # Errors
/// [`ErrorCode::MemberRefused`] if the archive has writes beyond them, unless the operator `accepts_loss`.
pub(crate) async fn check_recovery(
    node: &Node,
    ends: &BTreeMap<u32, u64>,
    accepts_loss: bool,
) -> Result<Option<String>, Failure> {
    let (own, stored) = (Settings::own(node), Settings::stored(node));
    let Some(url) = own.url().or(stored.url()).filter(|_| !ends.is_empty()) else {
        return Ok(None);
    };
    let cluster = ClusterId(node.cluster_id());
    let newest = async {
        let folder = node.config().archive.archive()?.folder(cluster);
        let page = timeout(TIME_MAX, folder.newest_page()).await.ok()?.ok()?;
        let time = DateTime::from_timestamp_millis(page.newest?.clock_ms())?;
        Some((page, time.to_rfc3339_opts(SecondsFormat::Millis, true)))
    };
    let Some((page, time)) = newest.await else {
        return Ok(Some(format!(
            "the archive may have writes that this recovery loses. To see its restore points: prkdb archive list {url}"
        )));
    };
    let Some(shard) = first_shard_ahead(&page, ends) else { return Ok(None) };
    let message = format!(
        "the archive has writes of shard {shard} that no remaining replica has; its newest restore point is from {time}"
    );
    let restore =
        format!("prkdb archive restore {url} --cluster {cluster} --at {time} --data-dir DIR");
    if accepts_loss {
        return Ok(Some(format!("{message}. To restore it: {restore}")));
    }
    Err(Failure::new(ErrorCode::MemberRefused, message).with_hint(format!(
        "to keep those writes, run: {restore}; to recover without them, add --ignore-archive"
    )))
}

#[cfg(test)]
mod tests {
    use prkdb_archive::{Mark, Row};

    use super::*;

    #[test]
    fn only_archived_records_beyond_a_replica_count() {
        let row = |witness| {
            Some(Row { mark: Some(Mark { term: 1, index: 9, witness }), ..Row::default() })
        };
        let page = Page { shards: vec![row(Some((7, 0))), None, row(None)], ..Page::default() };
        let ahead = |ends: &[(u32, u64)]| first_shard_ahead(&page, &ends.iter().copied().collect());
        assert_eq!(ahead(&[(0, 7), (1, 0), (2, 9), (3, 0)]), None);
        assert_eq!([ahead(&[(0, 6)]), ahead(&[(0, 7), (2, 8)])], [Some(0), Some(2)]);
    }
}
