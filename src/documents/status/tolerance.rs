//! How many nodes may fail, and whether some nodes may stop. Both follow from the available voters of each shard.

use prkdb_client::{ClientOptions, ErrorCode, wire};

use super::{Asked, connect};
use crate::failure::Failure;

/// During these problems, a voter that responds to the leader of shard 0 may still be useless for a quorum.
const DOUBTS: [&str; 2] = ["link_down", "another_cluster"];

fn doubt(reasons: &[wire::Reason]) -> Option<&wire::Reason> {
    reasons.iter().find(|reason| DOUBTS.contains(&reason.code.as_str()))
}

/// Asks a node for the voters of all shards, if its status shows that it leads shard 0.
pub(super) async fn ask_leader(
    options: &ClientOptions,
    address: &str,
    status: &wire::StatusReply,
) -> Option<Vec<wire::ShardVoters>> {
    status.node.as_ref().filter(|node| node.role() == wire::Role::Leader)?;
    connect(options, address).await.ok()?.list_voters().await.ok()
}

/// Returns how many more nodes may fail, or `None` if no leader has reported the voters.
pub fn failure_tolerance(asked: &[Asked], reasons: &[wire::Reason]) -> Option<u64> {
    let shards = asked.iter().filter_map(|node| node.shard_voters.as_ref()).flatten();
    let lowest =
        shards.map(|shard| shard.tally(shard.voters.len(), |_| true).spare().unwrap_or(0)).min()?;
    Some(if doubt(reasons).is_some() { 0 } else { lowest as u64 })
}

/// Returns "node 2" or "nodes 2, 3".
pub fn node_list(nodes: &[u64]) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// Checks that every shard keeps a quorum without all these nodes.
///
/// # Errors
/// `member_refused`, with the first shard that does not, and its unavailable voters.
pub fn check_safe_to_stop(
    shards: &[wire::ShardVoters],
    reasons: &[wire::Reason],
    nodes: &[u64],
) -> Result<(), Failure> {
    let refused = |message| Failure::of(ErrorCode::MemberRefused, message);
    for shard in shards {
        let (stopped, others): (Vec<_>, Vec<_>) =
            shard.voters.iter().partition(|voter| nodes.contains(&voter.node));
        let needed: Vec<u64> = stopped.iter().map(|voter| voter.node).collect();
        let (number, names) = (shard.shard, node_list(&needed));
        if let Some(reason) = doubt(reasons).filter(|_| !needed.is_empty()) {
            let message = format!("shard {number} may need {names}: {}", reason.message);
            return Err(refused(message).hint("fix that problem first: prkdb status"));
        }
        if shard.is_changing && !needed.is_empty() {
            let message = format!("shard {number} may need {names}: its voters are changing");
            return Err(refused(message).hint("start the nodes that are down, and wait until the change has ended: prkdb shard list"));
        }
        let all = shard.voters.len();
        let Some(shortfall) = shard.tally(all, |node| !nodes.contains(&node)).shortfall("are")
        else {
            continue;
        };
        let subject = match needed.len() {
            0 => format!("shard {number} cannot accept writes:"),
            1 => format!("shard {number} needs {names}: without it,"),
            _ => format!("shard {number} needs {names}: without them,"),
        };
        let failure = refused(format!("{subject} {shortfall}"));
        return Err(failure.hint(if others.len() > all / 2 {
            "fix the unavailable voters first: prkdb status"
        } else if needed.len() > 1 && all > 2 {
            "stop fewer nodes at a time"
        } else {
            "a shard needs three voters to stay available while one is stopped: prkdb shard list"
        }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a shard whose voters are the nodes from 1 on. The bits of `down` mark those that do not respond.
    fn shard(voters: u64, down: u64) -> wire::ShardVoters {
        let voter = |node: u64| wire::ShardVoter {
            node,
            fault: if down >> (node - 1) & 1 == 1 { "does not respond" } else { "" }.to_owned(),
        };
        wire::ShardVoters {
            shard: 1,
            voters: (1..=voters).map(voter).collect(),
            is_changing: false,
        }
    }

    fn tolerance(shards: &[wire::ShardVoters], reasons: &[wire::Reason]) -> Option<u64> {
        let leader = Asked::new(1, String::new(), Ok(wire::StatusReply::default()));
        failure_tolerance(&[Asked { shard_voters: Some(shards.to_vec()), ..leader }], reasons)
    }

    #[test]
    fn tolerance_is_the_largest_number_of_any_nodes_that_are_safe_to_stop() {
        for (voters, down) in (1..=5).flat_map(|all| (0..1 << all).map(move |down| (all, down))) {
            let shards = [shard(5, 0), shard(voters, down)];
            let smallest_refused = (0..32_u64).filter(|set| {
                let nodes: Vec<u64> = (1..=5).filter(|node| set >> (node - 1) & 1 == 1).collect();
                check_safe_to_stop(&shards, &[], &nodes).is_err()
            });
            let count = smallest_refused.map(u64::count_ones).min().unwrap();
            assert_eq!(tolerance(&shards, &[]), Some(count.saturating_sub(1).into()), "{shards:?}");
        }
    }

    #[test]
    fn refusal_names_the_shard_and_its_unavailable_voters() {
        let refusal = check_safe_to_stop(&[shard(3, 0b100)], &[], &[2, 101]).unwrap_err();
        let expected = "shard 1 needs node 2: without it, 1 of 3 voters are available, which is not a quorum; node 3 does not respond";
        assert_eq!((refusal.message().as_str(), refusal.exit()), (expected, 7));
    }

    #[test]
    fn refusal_refers_to_status_only_if_healthy_voters_would_allow_the_stop() {
        for (voters, stopped) in (1..=5).flat_map(|all| (1..=all).map(move |count| (all, count))) {
            let nodes: Vec<u64> = (1..=stopped).collect();
            let check = |down| check_safe_to_stop(&[shard(voters, down)], &[], &nodes);
            let hint = check(u64::MAX).unwrap_err().hint_text().unwrap();
            assert_eq!(hint.contains("prkdb status"), check(0).is_ok(), "{stopped} of {voters}");
        }
    }

    #[test]
    fn no_voter_is_safe_to_stop_while_the_voters_change() {
        let shards = [wire::ShardVoters { is_changing: true, ..shard(4, 0) }];
        assert!(check_safe_to_stop(&shards, &[], &[4]).is_err());
        assert!(check_safe_to_stop(&shards, &[], &[101]).is_ok(), "a standby does not vote");
    }

    #[test]
    fn no_voter_is_safe_to_stop_while_a_link_is_down() {
        let reasons = [wire::Reason { code: "link_down".to_owned(), ..Default::default() }];
        let shards = [shard(5, 0)];
        assert_eq!(tolerance(&shards, &reasons), Some(0));
        assert!(check_safe_to_stop(&shards, &reasons, &[1]).is_err());
        assert!(check_safe_to_stop(&shards, &reasons, &[101]).is_ok(), "a standby does not vote");
    }
}
