//! The reason for a shard without a leader: which collections it holds, and what brings it back.

use super::MaySee;
use crate::{Node, cluster::shard_list::Voters};

/// Collections in one message; the others are counted.
const NAMES_MAX: usize = 5;

/// The last resort, as in the runbooks.
const RESTORE: &str = "restore a backup of what is left as a new cluster: prkdb backup create FILE --consistency stale, \
                       then prkdb backup restore FILE --data-dir DIR";

/// Adds to a finding about a shard what is unavailable with it. Returns that message, and the hint.
pub(super) fn describe(
    node: &Node,
    shard: u32,
    finding: &str,
    may_see: MaySee<'_>,
) -> (String, String) {
    let message = match held(node, shard, may_see) {
        Some(held) => format!("{finding}; it holds {held}"),
        None => finding.to_owned(),
    };
    (message, remedy(&node.cluster().reported_voters(shard)))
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

fn remedy(Voters { up, down, empty }: &Voters) -> String {
    let all = up.len() + down.len() + empty.len();
    if all == 0 || up.len() > all / 2 {
        return "wait for the election; if it lasts, read the logs of the nodes".to_owned();
    }
    if up.len() + down.len() > all / 2 {
        return format!(
            "start {} with the old data directory. If that is gone for good, {RESTORE}",
            nodes(down)
        );
    }
    let mut left = [up.as_slice(), down].concat();
    left.sort_unstable();
    let left =
        if left.is_empty() { "no voter".to_owned() } else { format!("only {}", nodes(&left)) };
    format!(
        "the shard is lost on {} and left on {left}, so waiting does not help. Bring the old disks back, or {RESTORE}",
        nodes(empty)
    )
}

fn nodes(ids: &[u64]) -> String {
    let listed = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    if ids.len() == 1 { format!("node {listed}") } else { format!("nodes {listed}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_is_the_mildest_that_can_give_a_majority() {
        let begins = |[up, down, empty]: [&[u64]; 3], words: &str| {
            let hint =
                remedy(&Voters { up: up.to_vec(), down: down.to_vec(), empty: empty.to_vec() });
            assert!(hint.starts_with(words), "{hint}");
        };
        begins([&[1, 2], &[], &[3]], "wait for the election");
        begins([&[1], &[2, 3], &[]], "start nodes 2, 3 with");
        begins([&[1], &[2], &[3]], "start node 2 with");
        begins([&[], &[1], &[2, 3]], "the shard is lost on nodes 2, 3 and left on only node 1");
        begins([&[], &[], &[3]], "the shard is lost on node 3 and left on no voter");
    }
}
