//! Problems of a cluster: those that its nodes report, and those that only appear when all nodes are asked.

use prkdb_client::wire;
use prkdb_proto::tally::is_quorum;

use super::{Asked, State, tolerance, views};

/// Code of the problem that too few nodes run.
pub(super) const NO_QUORUM: &str = "no_quorum";
/// Codes of problems that follow from others.
pub(super) const SYMPTOMS: [&str; 2] = ["leaderless_shard", "leader_unreachable"];

/// Returns the reply with the most reliable roles of the members.
fn roles(asked: &[Asked]) -> Option<&wire::StatusReply> {
    let replies = asked.iter().filter_map(|it| it.answer.as_ref().ok());
    let leads = |reply: &&wire::StatusReply| {
        reply.node.as_ref().is_some_and(|it| it.role() == wire::Role::Leader)
    };
    replies.filter(|reply| !reply.voters.is_empty()).max_by_key(leads)
}

/// The voters of a cluster that has lost its majority. If no node reports the roles, all nodes count.
pub(super) struct LostMajority<'a> {
    pub(super) down: Vec<&'a Asked>,
    /// How many respond, as in "1 of 3 nodes".
    pub(super) share: String,
}

impl<'a> LostMajority<'a> {
    pub(super) fn of(asked: &'a [Asked]) -> Option<Self> {
        let roles = roles(asked);
        let voters =
            asked.iter().filter(|it| roles.is_none_or(|roles| roles.voters.contains(&it.id)));
        let (up, down): (Vec<_>, Vec<_>) =
            voters.partition(|it| it.answer.is_ok() || it.reached.is_some() || it.is_overloaded());
        let all = up.len() + down.len();
        let kind = if all == asked.len() { "nodes" } else { "voters" };
        let share = format!("{} of {all} {kind}", up.len());
        (!down.is_empty() && !is_quorum(up.len(), all)).then_some(Self { down, share })
    }
}

/// Returns what to do if a node has lost its data. That depends on its role, and on whether the other voters are a quorum.
fn remedy_for_loss(node: &Asked, asked: &[Asked]) -> String {
    let is_down = |it: &&Asked| it.answer.is_err() && !it.is_working() && !it.is_starting();
    let down: Vec<u64> = asked.iter().filter(is_down).map(|it| it.id).collect();
    match roles(asked) {
        Some(reply) if reply.standbys.contains(&node.id) => format!(
            "start it with --standby and an empty data directory, and run: prkdb replication add {}",
            node.address
        ),
        Some(reply)
            if !is_quorum(
                reply.voters.iter().filter(|id| !down.contains(id)).count(),
                reply.voters.len(),
            ) =>
        {
            format!("run: {}", views::RECOVER)
        }
        // `member replace` is refused while a shard needs the node.
        Some(reply) if reply.reasons.iter().any(says_no_leader) => {
            "follow the hint of the shard that has no leader".to_owned()
        }
        _ if tolerance::shards(asked).any(|shard| is_needed_for_removal(shard, node.id)) => {
            "fix the other problems first".to_owned()
        }
        None if asked.iter().any(Asked::is_starting) => {
            format!("wait for the starting nodes; if they find no leader, run: {}", views::RECOVER)
        }
        _ => format!("run: prkdb member replace {}", node.id),
    }
}

/// Returns whether the other voters of a shard cannot remove one of them.
fn is_needed_for_removal(shard: &wire::ShardVoters, node: u64) -> bool {
    let votes = shard.voters.iter().any(|it| it.node == node);
    votes && !shard.tally(shard.voters.len() - 1, |other| other != node).has_quorum()
}

/// Returns whether `drain` would refuse a node, because too few other voters work.
fn is_needed_for_quorum(node: &Asked, asked: &[Asked]) -> bool {
    let voters = roles(asked).map_or(&[][..], |reply| &reply.voters);
    let is_faulty = |other: &Asked| {
        let mut reasons = other.answer.iter().flat_map(|reply| &reply.reasons);
        reasons.any(|it| {
            ["drained", "disk_stalled", "disk_full"].contains(&it.code.as_str())
                && it.node == Some(other.id)
        })
    };
    let others = asked.iter().filter(|it| it.id != node.id && voters.contains(&it.id));
    let others = others.filter(|it| it.is_working() && !is_faulty(it));
    voters.len() > 2 && !is_quorum(others.count(), voters.len())
}

/// Returns what to do about a node that runs, but does not serve this client.
fn remedy_for_clients(node: &Asked, asked: &[Asked]) -> String {
    let remedy = if node.is_overloaded() {
        "find the application that holds the connections with prkdb client list, or raise serve --max-connections".to_owned()
    } else {
        format!(
            "make {} reachable for clients: check firewalls, the MTU and serve --advertise",
            node.address
        )
    };
    match node.reached {
        Some(reached) if reached.leads && !is_needed_for_quorum(node, asked) => {
            format!(
                "{remedy}. Until then, move its shards to other leaders: prkdb drain {}",
                node.id
            )
        }
        _ => remedy,
    }
}

/// Returns the problem of a node that is not running, or is still starting.
fn node_down(node: &Asked, failure: &crate::failure::Failure, asked: &[Asked]) -> wire::Reason {
    let (state, hint) = if node.is_starting() {
        ("is not ready", "if this lasts, fix what the node waits for, or read its log".to_owned())
    } else if node.is_overloaded() {
        ("is running, but refuses this client", remedy_for_clients(node, asked))
    } else if node.is_working() {
        ("is running, but does not respond to this client", remedy_for_clients(node, asked))
    } else {
        (
            "does not respond",
            format!("start the node; if its data is lost, {}", remedy_for_loss(node, asked)),
        )
    };
    wire::Reason {
        severity: wire::Severity::Degraded.into(),
        code: "node_down".to_owned(),
        node: Some(node.id),
        message: format!("node {} ({}) {state}: {}", node.id, node.address, failure.message()),
        hint,
        ..Default::default()
    }
}

/// Returns the problems that nodes report, and the nodes that do not answer, without duplicates. The worst come
/// first, and among them causes before their symptoms.
pub fn reasons(asked: &[Asked]) -> Vec<wire::Reason> {
    let mut all: Vec<wire::Reason> = Vec::new();
    for node in asked {
        let found = match &node.answer {
            Ok(reply) => reply.reasons.iter().filter_map(|it| views::correct(it.clone(), node, asked)).collect(),
            Err(failure) if node.is_foreign => vec![wire::Reason {
                severity: wire::Severity::Critical.into(),
                code: "another_cluster".to_owned(),
                node: Some(node.id),
                message: format!("the node at {} is not node {}: {}", node.address, node.id, failure.message()),
                hint: "stop it before clients write there; then start it with an empty directory and --join".to_owned(),
                ..Default::default()
            }],
            Err(failure) => vec![views::of_cut_off_start(node, asked).unwrap_or_else(|| node_down(node, failure, asked))],
        };
        for reason in found {
            if !all.contains(&reason) {
                all.push(reason);
            }
        }
    }
    let replies: Vec<_> = asked.iter().flat_map(|node| &node.answer).collect();
    let mut fenced = views::of_fenced(&replies);
    fenced.retain(|reason| !all.contains(reason));
    all.extend(fenced);
    // The hint for a node that is down would be wrong while another member has its address.
    let displaced = all.iter().filter(|reason| reason.code == "duplicate_address");
    let displaced: Vec<Option<u64>> = displaced.map(|reason| reason.node).collect();
    all.retain(|reason| reason.code != "node_down" || !displaced.contains(&reason.node));
    let is_reported = all.iter().any(|reason| reason.code == NO_QUORUM);
    // A leader proves that a majority of the voters runs; standbys do not count.
    let leads = |node: &Asked| {
        let status = node.answer.as_ref().ok().and_then(|reply| reply.node.as_ref());
        status.is_some_and(|status| status.role() == wire::Role::Leader)
    };
    let has_leader = asked.iter().any(leads);
    if let Some(lost) = LostMajority::of(asked).filter(|_| !is_reported && !has_leader) {
        all.push(wire::Reason {
            severity: wire::Severity::Critical.into(),
            code: NO_QUORUM.to_owned(),
            message: format!("{} respond, which is not a majority", lost.share),
            hint: "start the nodes that are down".to_owned(),
            ..Default::default()
        });
    }
    if let Some(reason) = unled(asked).filter(|_| all.iter().all(|known| !says_no_leader(known))) {
        all.push(reason);
    }
    // A node with an intact log does not know why the other nodes do not vote.
    let causes: Vec<_> = all.iter().filter(|reason| reason.code == "cut_tail").cloned().collect();
    for symptom in all.iter_mut().filter(|reason| says_no_leader(reason)) {
        let cause = causes.iter().find(|cause| cause.shard == symptom.shard);
        if let Some(node) = cause.and_then(|cause| cause.node) {
            symptom.hint = format!(
                "node {node} does not vote, so first follow the hint of its problem cut_tail; {}",
                symptom.hint
            );
        }
    }
    all.extend(tolerance::of_lagging_voters(asked, &all));
    all.extend(without_kafka(asked));
    all.sort_by_key(|reason| {
        let is_symptom = SYMPTOMS.contains(&reason.code.as_str());
        (std::cmp::Reverse(State::of(reason.severity())), is_symptom, reason.code != NO_QUORUM)
    });
    all
}

/// Returns a problem for each voter without a Kafka listener, if another node has one.
fn without_kafka(asked: &[Asked]) -> Vec<wire::Reason> {
    let answers = asked.iter().filter_map(|node| node.answer.as_ref().ok()?.node.as_ref());
    let (without, with): (Vec<_>, Vec<_>) =
        answers.partition(|status| status.kafka_address.is_empty());
    let missing =
        without.iter().filter(|status| !with.is_empty() && status.role() != wire::Role::Learner);
    let reasons = missing.map(|status| wire::Reason {
        severity: wire::Severity::Degraded.into(),
        code: "kafka_missing".to_owned(),
        node: Some(status.id),
        message: format!(
            "node {} has no Kafka listener: Kafka clients stall while it is a leader",
            status.id
        ),
        hint: "restart it with --kafka ADDR".to_owned(),
        ..Default::default()
    });
    reasons.collect()
}

/// Returns whether a reason reports a shard without a working leader.
pub fn says_no_leader(reason: &wire::Reason) -> bool {
    [NO_QUORUM, "leaderless_shard"].contains(&reason.code.as_str())
}

/// Returns a problem if none of the answering nodes leads some shard: then the nodes may know the leader, but clients
/// cannot reach it.
fn unled(asked: &[Asked]) -> Option<wire::Reason> {
    let answers = asked.iter().filter_map(|node| node.answer.as_ref().ok()?.node.as_ref());
    let of_cluster = asked.iter().filter_map(|node| Some(node.answer.as_ref().ok()?.shards));
    let shards = answers.clone().map(|status| status.shards).chain(of_cluster).max()?;
    let led: u32 = answers.map(|status| status.leads).sum();
    let silent: Vec<&str> = asked
        .iter()
        .filter(|node| node.answer.is_err())
        .map(|node| node.address.as_str())
        .collect();
    if silent.is_empty() || led >= shards {
        return None;
    }
    let (count, silent) = (shards - led, silent.join(", "));
    let hint = match asked.iter().find(|node| node.reached.is_some_and(|it| it.leads)) {
        Some(leader) => remedy_for_clients(leader, asked),
        None => {
            format!("start the nodes that are down, or make them reachable for clients: {silent}")
        }
    };
    Some(wire::Reason {
        severity: wire::Severity::Critical.into(),
        code: "leader_unreachable".to_owned(),
        message: format!(
            "{count} of {shards} shards have no reachable leader: clients cannot use them"
        ),
        hint,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use prkdb_client::ErrorCode;

    use super::{
        super::{NODES, row},
        *,
    };
    use crate::{cell::Cell, failure::Failure};

    fn node(id: u64, reasons: Vec<wire::Reason>) -> Asked {
        let answer = wire::StatusReply { reasons, ..Default::default() };
        Asked::new(id, format!("n{id}:9090"), Ok(answer))
    }

    fn reason(severity: wire::Severity, code: &str) -> wire::Reason {
        wire::Reason { severity: severity.into(), code: code.into(), ..Default::default() }
    }

    #[test]
    fn a_reason_that_two_nodes_give_is_told_once_and_the_worst_comes_first() {
        let low = reason(wire::Severity::Degraded, "disk_low");
        let full = reason(wire::Severity::Critical, "disk_full");
        let found =
            reasons(&[node(1, vec![low.clone()]), node(2, vec![low.clone(), full.clone()])]);
        assert_eq!(found, vec![full, low]);
    }

    #[test]
    fn there_is_a_majority_where_somebody_leads_whoever_else_is_down() {
        let down = |id| {
            let answer = Err(Failure::unhealthy("connection refused"));
            Asked::new(id, format!("n{id}:9090"), answer)
        };
        let mut asked = [node(1, vec![]), down(2), down(3)];
        let codes = |asked: &[Asked]| -> Vec<String> {
            reasons(asked).into_iter().map(|reason| reason.code).collect()
        };
        assert_eq!(codes(&asked), [NO_QUORUM, "node_down", "node_down"]);
        // The others are standbys.
        let status = wire::NodeStatus { role: wire::Role::Leader.into(), ..Default::default() };
        asked[0].answer = Ok(wire::StatusReply { node: Some(status), ..Default::default() });
        assert_eq!(codes(&asked), ["node_down", "node_down"]);
    }

    #[test]
    fn a_leader_that_clients_do_not_reach_is_critical_though_the_nodes_find_it() {
        let status = |id, leads| {
            let status = wire::NodeStatus { id, shards: 2, leads, ..Default::default() };
            let reply = wire::StatusReply { node: Some(status), ..Default::default() };
            Asked::new(id, format!("n{id}:9090"), Ok(reply))
        };
        let answer = Err(Failure::unhealthy("connection refused"));
        let down = Asked::new(3, "n3:9090".into(), answer);
        let found = reasons(&[status(1, 0), status(2, 1), down]);
        assert_eq!(found[0].code, "leader_unreachable");
        assert_eq!(found[0].severity(), wire::Severity::Critical);
        assert!(found[0].hint.contains("n3:9090"), "{found:?}");
        assert_eq!(reasons(&[status(1, 0), status(2, 1)]), vec![], "an election is under way");
    }

    #[test]
    fn the_hint_for_a_node_that_is_down_follows_its_role() {
        let hint = |voters: &[u64], standbys: &[u64]| {
            let reply = wire::StatusReply {
                voters: voters.to_vec(),
                standbys: standbys.to_vec(),
                ..Default::default()
            };
            let down =
                Asked::new(2, "n2:9090".into(), Err(Failure::unhealthy("connection refused")));
            let asked = [Asked::new(1, "n1:9090".into(), Ok(reply)), down, node(3, vec![])];
            reasons(&asked).into_iter().find(|reason| reason.code == "node_down").unwrap().hint
        };
        assert!(hint(&[1], &[2, 3]).ends_with("prkdb replication add n2:9090"));
        assert!(hint(&[2], &[1, 3]).ends_with("prkdb recover --dry-run"));
        assert!(hint(&[1, 2, 3], &[]).ends_with("prkdb member replace 2"));
    }

    /// Node 1 reports the roles and some reasons. The nodes from 2 on fail with these codes.
    fn cluster(voters: &[u64], reasons: Vec<wire::Reason>, others: &[ErrorCode]) -> Vec<Asked> {
        let reply = wire::StatusReply { voters: voters.to_vec(), reasons, ..Default::default() };
        let failures = others.iter().map(|code| Err(Failure::of(*code, "failed")));
        let answers = (1..).zip([Ok(reply)].into_iter().chain(failures));
        answers.map(|(id, answer)| Asked::new(id, format!("n{id}:9090"), answer)).collect()
    }

    #[test]
    fn only_voters_count_for_the_majority() {
        let first =
            |voter| reasons(&cluster(&[voter], vec![], &[ErrorCode::Unreachable])).remove(0);
        assert_eq!(first(1).code, "node_down");
        assert_eq!(first(2).message, "0 of 1 voters respond, which is not a majority");
    }

    #[test]
    fn hints_do_not_suggest_what_would_be_refused_or_never_happen() {
        let others = [ErrorCode::Replaying, ErrorCode::Unreachable, ErrorCode::Unreachable];
        let last = reasons(&cluster(&[2, 3, 4], vec![], &others)).pop().unwrap();
        assert!(last.hint.ends_with("prkdb recover --dry-run"), "{last:?}");

        let hinted = |code, hint: &str| wire::Reason {
            node: Some(1),
            shard: Some(1),
            hint: hint.to_owned(),
            ..reason(wire::Severity::Critical, code)
        };
        let found = vec![hinted("leaderless_shard", "wait"), hinted("cut_tail", "recover")];
        let mut asked = cluster(&[1, 2, 3], found, &[ErrorCode::Unreachable]);
        asked.push(node(3, vec![]));
        let hints: Vec<_> = reasons(&asked).into_iter().map(|reason| reason.hint).collect();
        let first = "node 1 does not vote, so first follow the hint of its problem cut_tail; wait";
        assert_eq!(hints[..2], ["recover", first]);
        assert!(hints[2].ends_with("the shard that has no leader"), "{hints:?}");
    }

    #[test]
    fn a_node_that_does_not_answer_is_a_reason_and_a_row() {
        let answer = Err(Failure::unhealthy("connection refused"));
        let down = Asked::new(2, "n2:9090".into(), answer);
        let asked = [node(1, vec![]), down, node(3, vec![])];
        let found = reasons(&asked);
        assert_eq!(found.len(), 1, "two of three are a majority: {found:?}");
        assert_eq!(found[0].code, "node_down");
        assert!(found[0].message.contains("n2:9090"));
        assert!(found[0].hint.ends_with("prkdb member replace 2"));
        let cells = row(&asked[1], &found);
        assert_eq!(cells.len(), NODES.columns.len());
        assert_eq!(cells[3], Cell::from("down"));
        assert_eq!(row(&asked[0], &found).len(), NODES.columns.len());
    }
}
