//! The reason for a shard without a leader: which collections it holds, and what brings it back.
//!
//! A node cannot tell lost voters from its own broken links, so it never suggests a recovery. It sets `lacks_voters`, and
//! `prkdb status` adds that suggestion after it has tried to reach those voters itself.

use prkdb_proto::tally::is_quorum;
use prkdb_proto::v1;
use prkdb_storage::dir::BIRTH;
use prkdb_types::shell::quoted;

use super::MaySee;
use crate::{Node, cluster::shard_list::Voters};

/// Collections in one message; the others are counted.
const NAMES_MAX: usize = 5;

/// Returns the step for a directory that was moved.
pub(crate) fn after_a_move(node: &Node) -> String {
    let file = node.config().data_dir.join(BIRTH);
    let file = std::path::absolute(&file).unwrap_or(file);
    format!(
        "if the files were moved, and the node has not run on the originals since, start it again after: rm {}",
        quoted(file.as_os_str())
    )
}

const WAIT: &str = "wait for the election; if no leader is elected, read the logs of the nodes";

/// Returns the hint for a replica that an operator has truncated or copied.
pub(super) fn after_truncation(node: &Node) -> String {
    let start = "start the nodes that are down, so that a voter with a complete log can lead";
    if node.is_copy() {
        format!("{}. Otherwise {start}", after_a_move(node))
    } else {
        start.to_owned()
    }
}

/// Returns the reason of a shard that has no leader.
pub(super) fn of_leaderless(node: &Node, shard: u32, may_see: MaySee<'_>) -> v1::Reason {
    describe(node, shard, ("leaderless_shard", format!("shard {shard} has no leader")), may_see)
}

/// Returns the reason of a shard whose leader, this node, has no quorum.
pub(super) fn of_lost_quorum(node: &Node, shard: u32, may_see: MaySee<'_>) -> v1::Reason {
    let stalled = stalled(node, &node.cluster().reported_voters(shard));
    let finding = if stalled.is_empty() {
        format!("shard {shard}: a majority of its voters does not respond")
    } else {
        format!("shard {shard} has no quorum, and waits for the disk of {}", nodes(&stalled))
    };
    describe(node, shard, ("no_quorum", finding), may_see)
}

/// Adds to a finding about a shard what is unavailable with it, and what to do.
fn describe(
    node: &Node,
    shard: u32,
    (code, finding): (&str, String),
    may_see: MaySee<'_>,
) -> v1::Reason {
    let message = match held(node, shard, may_see) {
        Some(held) => format!("{finding}; it holds {held}"),
        None => finding,
    };
    let (hint, lacks_voters) = remedy_of(node, shard).unwrap_or_else(|| (WAIT.to_owned(), false));
    let reason = node.reason(v1::Severity::Critical, code, Some(shard), message, &hint);
    v1::Reason { lacks_voters, ..reason }
}

/// Returns why a starting node waits for a shard without a leader.
pub(crate) fn of_leaderless_start(node: &Node, shard: u32) -> String {
    match remedy_of(node, shard) {
        None => format!("shard {shard} has no leader"),
        Some((remedy, _)) => format!("shard {shard} has no leader: {remedy}; see prkdb status"),
    }
}

/// Returns the reason of a recovery that has not ended.
pub(super) fn of_recovery(node: &Node) -> Option<v1::Reason> {
    (node.is_recovering() && node.check_leads(0).is_ok()).then(|| {
        let message =
            "a recovery has not finished: its shards do not accept records, and collections cannot be changed";
        node.reason(v1::Severity::Critical, "recovering", None, message.to_owned(), &repeat_recovery(node))
    })
}

fn repeat_recovery(node: &Node) -> String {
    let lost: Vec<u64> = node.fencing().get().lost.iter().map(|it| it.node).collect();
    let declared = if lost.is_empty() {
        String::new()
    } else {
        format!(", which has declared {} lost,", nodes(&lost))
    };
    format!("if the command prkdb recover{declared} is no longer running, repeat it")
}

/// Returns what an operator must do, and whether the shard lacks voters; `None` if the voters can elect a leader.
fn remedy_of(node: &Node, shard: u32) -> Option<(String, bool)> {
    let voters = node.cluster().reported_voters(shard);
    if node.is_recovering_shard(shard) {
        return Some((format!("a recovery has not finished; {}", repeat_recovery(node)), false));
    }
    if node.cluster().has_truncated_replica(shard) {
        return Some((after_truncation(node), true));
    }
    if let Some(remedy) = remedy(&voters) {
        return Some((remedy, true));
    }
    let mut full = voters.up.clone();
    full.retain(|id| node.cluster().has_full_disk(*id));
    Some((disk_remedy(&stalled(node, &voters), &full)?, false))
}

fn stalled(node: &Node, voters: &Voters) -> Vec<u64> {
    voters.up.iter().copied().filter(|id| node.cluster().has_stalled_disk(*id)).collect()
}

/// Returns what to do about the disks of running voters; `None` if all of them work.
fn disk_remedy(stalled: &[u64], full: &[u64]) -> Option<String> {
    if !stalled.is_empty() {
        return Some(format!("check the disk of {}", nodes(stalled)));
    }
    (!full.is_empty()).then(|| format!("free disk space on {}, or enlarge the disk", nodes(full)))
}

fn held(node: &Node, shard: u32, may_see: MaySee<'_>) -> Option<String> {
    if shard == 0 {
        return Some("the catalogue of all collections".to_owned());
    }
    let catalog = node.catalog();
    let rows = catalog.live().filter(|row| row.partitions.iter().any(|place| place.shard == shard));
    let (own, of_users): (Vec<_>, Vec<_>) = rows.partition(|row| row.name.is_hidden());
    let seen = of_users.iter().map(|row| row.name.as_str()).filter(|name| may_see(name));
    let mut names: Vec<String> = seen.clone().take(NAMES_MAX).map(str::to_owned).collect();
    let more = seen.count() - names.len();
    names.extend((more > 0).then(|| format!("{more} more")));
    let has_groups = own.iter().any(|row| row.name.as_str() == crate::groups::COLLECTION);
    let parts = [
        (!names.is_empty()).then(|| format!("partitions of {}", names.join(", "))),
        has_groups.then(|| "offsets of groups".to_owned()),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(", and "))
}

/// Returns how to restore a majority of the voters; `None` if a majority is running.
fn remedy(Voters { up, down, empty }: &Voters) -> Option<String> {
    let all = up.len() + down.len() + empty.len();
    if all == 0 || is_quorum(up.len(), all) {
        return None;
    }
    if is_quorum(up.len() + down.len(), all) {
        return Some(format!(
            "start {} with the old data directory, or repair the links",
            nodes(down)
        ));
    }
    if up.is_empty() && !down.is_empty() {
        return Some(format!(
            "start {} first, because the shard is lost on {} and no running voter has a copy",
            nodes(down),
            nodes(empty)
        ));
    }
    let mut left = [up.as_slice(), down].concat();
    left.sort_unstable();
    let left =
        if left.is_empty() { "no voter".to_owned() } else { format!("only {}", nodes(&left)) };
    Some(format!(
        "the shard is lost on {} and left on {left}, so waiting does not help. Bring the old disks back",
        nodes(empty)
    ))
}

fn nodes(ids: &[u64]) -> String {
    let listed = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    if ids.len() == 1 { format!("node {listed}") } else { format!("nodes {listed}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_for_disks_lists_the_stalled_nodes_or_else_the_full_ones() {
        let listed = |stalled: &[u64], full: &[u64]| {
            disk_remedy(stalled, full)
                .map(|hint| hint.matches(char::is_numeric).collect::<String>())
        };
        assert_eq!(listed(&[], &[]), None);
        assert_eq!(listed(&[1], &[]).unwrap(), "1");
        assert_eq!(listed(&[], &[2, 3]).unwrap(), "23");
        assert_eq!(listed(&[1], &[2, 3]).unwrap(), "1");
    }

    #[test]
    fn the_remedy_is_the_mildest_that_can_give_a_majority() {
        let begins = |[up, down, empty]: [&[u64]; 3], words: &str| {
            let hint =
                remedy(&Voters { up: up.to_vec(), down: down.to_vec(), empty: empty.to_vec() });
            let hint = hint.as_deref().unwrap_or(WAIT);
            assert!(hint.starts_with(words), "{hint}");
        };
        begins([&[1, 2], &[], &[3]], "wait for the election");
        begins([&[1], &[2, 3], &[]], "start nodes 2, 3 with");
        begins([&[1], &[2], &[3]], "start node 2 with");
        begins([&[], &[1], &[2, 3]], "start node 1 first");
        begins([&[1], &[], &[2, 3]], "the shard is lost on nodes 2, 3 and left on only node 1");
        begins([&[], &[], &[3]], "the shard is lost on node 3 and left on no voter");
    }
}
