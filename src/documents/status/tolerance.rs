//! How many nodes may fail, and whether some nodes may stop. Both follow from the available voters of each shard.

use prkdb_client::{ClientOptions, ErrorCode, wire};
use prkdb_proto::tally::is_quorum;

use super::{Asked, connect};
use crate::failure::Failure;

/// The faults that only the survey of the leader finds, so that no node reports them as a problem.
const SURVEYED_FAULTS: [&str; 2] = ["lagging", "not_replicating"];

/// Returns a problem during which a voter may be useless for a quorum, although the leader of shard 0 counts it. During an upgrade
/// from version 0.1.9, the leader does not count the broken links.
fn doubt<'a>(shard: &wire::ShardVoters, reasons: &'a [wire::Reason]) -> Option<&'a wire::Reason> {
    reasons
        .iter()
        .find(|it| it.code == "another_cluster" || (it.code == "link_down" && !shard.has_links))
}

/// Returns the voters of all shards, if the leader of shard 0 has listed them.
pub(super) fn shards(asked: &[Asked]) -> impl Iterator<Item = &wire::ShardVoters> {
    asked.iter().filter_map(|node| node.shard_voters.as_ref()).flatten()
}

/// Returns a problem for each voter that does not keep up with its leader, unless a known problem of that node explains it.
pub(super) fn of_lagging_voters(asked: &[Asked], known: &[wire::Reason]) -> Vec<wire::Reason> {
    let voters = shards(asked).flat_map(|shard| shard.voters.iter().map(|it| (shard.shard, it)));
    let lagging = voters.filter(|(_, voter)| {
        voter.faults.iter().any(|it| SURVEYED_FAULTS.contains(&it.as_str()))
            && known.iter().all(|it| it.node != Some(voter.node))
    });
    let reasons = lagging.map(|(shard, wire::ShardVoter { node, fault, .. })| wire::Reason {
        severity: wire::Severity::Degraded.into(),
        code: "under_replicated".to_owned(),
        node: Some(*node),
        shard: Some(shard),
        message: format!("node {node} {fault}, so it does not count towards the quorum of shard {shard}"),
        hint: format!("if this lasts, check the bandwidth of the links and the disk of node {node}; prkdb member list shows its lag"),
        ..Default::default()
    });
    reasons.collect()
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
    let tolerance = |shard: &wire::ShardVoters| {
        if doubt(shard, reasons).is_some() { 0 } else { shard.tolerance() as u64 }
    };
    shards(asked).map(tolerance).min()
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
        if let Some(reason) = doubt(shard, reasons).filter(|_| !needed.is_empty()) {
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
        return Err(failure.hint(if is_quorum(others.len(), all) {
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
            ..Default::default()
        };
        wire::ShardVoters {
            shard: 1,
            voters: (1..=voters).map(voter).collect(),
            ..Default::default()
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
    fn broken_link_makes_only_the_voters_unsafe_that_the_rest_needs() {
        let reasons = [wire::Reason { code: "link_down".to_owned(), ..Default::default() }];
        let broken = |voters, other| {
            let mut shard = wire::ShardVoters { has_links: true, ..shard(voters, 0) };
            shard.voters[1].unlinked = vec![other];
            [shard]
        };
        let are_safe =
            |shards: &[_]| [1, 2, 3].map(|it| check_safe_to_stop(shards, &reasons, &[it]).is_ok());
        assert_eq!(are_safe(&broken(3, 3)), [false, true, true]);
        assert_eq!(are_safe(&broken(3, 101)), [true; 3], "a standby does not vote");
        assert_eq!(tolerance(&broken(3, 3), &reasons), Some(0));
        assert_eq!(tolerance(&broken(5, 3), &reasons), Some(2), "a third voter reaches both");
    }

    #[test]
    fn lagging_voter_is_a_problem_unless_its_node_has_another_one() {
        let mut shard = shard(3, 0b100);
        shard.voters[2].faults = vec!["lagging".to_owned()];
        let leader = Asked::new(1, String::new(), Ok(wire::StatusReply::default()));
        let asked = [Asked { shard_voters: Some(vec![shard]), ..leader }];
        let found = super::super::reasons(&asked);
        let places: Vec<_> = found.iter().map(|it| (it.code.as_str(), it.node, it.shard)).collect();
        assert_eq!(places, [("under_replicated", Some(3), Some(1))]);
        assert_eq!(of_lagging_voters(&asked, &found), []);
    }

    #[test]
    fn no_voter_is_safe_to_stop_while_the_voters_change() {
        let shards = [wire::ShardVoters { is_changing: true, ..shard(4, 0) }];
        assert!(check_safe_to_stop(&shards, &[], &[4]).is_err());
        assert!(check_safe_to_stop(&shards, &[], &[101]).is_ok(), "a standby does not vote");
    }

    #[test]
    fn no_voter_is_safe_to_stop_while_a_link_is_down_during_an_upgrade() {
        let reasons = [wire::Reason { code: "link_down".to_owned(), ..Default::default() }];
        let shards = [shard(5, 0)];
        assert_eq!(tolerance(&shards, &reasons), Some(0));
        assert!(check_safe_to_stop(&shards, &reasons, &[1]).is_err());
        assert!(check_safe_to_stop(&shards, &reasons, &[101]).is_ok(), "a standby does not vote");
    }
}
