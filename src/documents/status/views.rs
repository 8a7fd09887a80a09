//! Compares what the nodes know about each other, because one node's view is not the cluster's.

use std::time::Duration;

use futures_util::future::join_all;
use prkdb_client::{ClientError, ClientOptions, ErrorCode, wire};

use super::{Asked, ask_with, check_sender, connect, node_list, says_no_leader};
use crate::failure::Failure;

/// The first step of a recovery. It does not fill in `--lost`, because only the operator knows which nodes will never return.
pub(super) const RECOVER: &str = "prkdb recover --dry-run";
/// How long `recover` waits for a node that is said to be lost.
const LOST_TIME_MAX: Duration = Duration::from_secs(3);

impl Asked {
    fn view(&self) -> Option<&wire::NodeView> {
        self.answer.as_ref().map_or(self.starting.as_ref(), |reply| reply.view.as_ref())
    }

    pub(super) fn is_starting(&self) -> bool {
        self.answer.as_ref().is_err_and(|failure| failure.code() == ErrorCode::Replaying.name())
    }

    /// Returns whether the node has responded, but has no capacity for this client.
    pub(super) fn is_overloaded(&self) -> bool {
        self.answer.as_ref().is_err_and(|failure| failure.code() == ErrorCode::Overloaded.name())
    }

    /// Returns the working nodes that this one cannot reach.
    fn unreached(&self, asked: &[Self]) -> Vec<u64> {
        let is_missed = |id| self.view().is_some_and(|view| view.unreached.contains(id));
        asked.iter().filter(|it| it.is_working() && is_missed(&it.id)).map(|it| it.id).collect()
    }

    /// Returns whether the node runs with its data, even if only other nodes reach it.
    pub(super) fn is_working(&self) -> bool {
        self.reached.is_some()
            || self.is_overloaded()
            || self.starting.as_ref().is_some_and(|view| view.has_data)
            || self.answer.as_ref().is_ok_and(has_data)
    }

    /// Returns whether the node leads a shard with a quorum.
    fn vouches_for(&self, shard: u32) -> bool {
        self.view().is_some_and(|view| view.led_shards.contains(&shard))
    }
}

fn has_data(reply: &wire::StatusReply) -> bool {
    reply.view.as_ref().is_some_and(|view| view.has_data)
}

/// Asks the nodes that are starting for their views.
pub(super) async fn ask_starting(options: &ClientOptions, asked: &mut [Asked]) {
    let asking = asked.iter_mut().filter(|it| it.is_starting()).map(async |node| {
        let request = wire::StatusRequest { probe: Vec::new(), even_if_starting: true };
        let answer = ask_with(options, &node.address, request).await.ok().map(|(_, reply)| reply);
        node.starting =
            answer.filter(|it| check_sender(node.id, it).is_ok()).and_then(|it| it.view);
    });
    join_all(asking).await;
}

fn check_links(id: u64, others: &[u64]) -> String {
    format!("check the firewalls and the MTU between node {id} and {}", node_list(others))
}

/// Replaces the error of each node whose start waits for working nodes, because its own message treats them as lost.
pub(super) fn correct_cut_off_starts(asked: &mut [Asked]) {
    let unreached: Vec<_> = asked.iter().map(|node| node.unreached(asked)).collect();
    for (node, unreached) in asked.iter_mut().zip(unreached) {
        if node.is_starting() && !unreached.is_empty() {
            let message = format!("it has no contact with {}", node_list(&unreached));
            node.answer = Err(Failure::of(ErrorCode::Replaying, message));
        }
    }
}

/// Returns the problem of a node whose start waits for working nodes.
pub(super) fn of_cut_off_start(node: &Asked, asked: &[Asked]) -> Option<wire::Reason> {
    let (id, unreached) = (node.id, node.unreached(asked));
    (node.is_starting() && !unreached.is_empty()).then(|| wire::Reason {
        severity: wire::Severity::Degraded.into(),
        code: "node_down".to_owned(),
        node: Some(id),
        shard: None,
        message: format!(
            "node {id} ({}) is not ready: it has no contact with {}",
            node.address,
            node_list(&unreached)
        ),
        hint: format!("if this lasts, {}", check_links(id, &unreached)),
        ..Default::default()
    })
}

/// Finds out which of the nodes that the client cannot reach respond to other nodes.
pub(super) async fn probe_silent(options: &ClientOptions, asked: &mut [Asked]) {
    let is_silent = |it: &&Asked| !it.is_foreign && it.answer.is_err() && !it.is_starting();
    let probe: Vec<u64> = asked.iter().filter(is_silent).map(|it| it.id).collect();
    if probe.is_empty() {
        return;
    }
    let request = wire::StatusRequest { probe, even_if_starting: false };
    let probes = asked
        .iter()
        .filter(|it| it.answer.is_ok() && it.view().is_some())
        .map(|it| ask_with(options, &it.address, request.clone()));
    let views = join_all(probes).await.into_iter().filter_map(|answer| answer.ok()?.1.view);
    for reached in views.flat_map(|view| view.reached) {
        asked
            .iter_mut()
            .filter(|it| it.id == reached.node)
            .for_each(|it| it.reached = Some(reached));
    }
}

/// Corrects a node's reason about a shard without a leader by what the other nodes know. Returns `None` if another reason has
/// the cause.
pub(super) fn correct(
    reason: wire::Reason,
    reporter: &Asked,
    asked: &[Asked],
) -> Option<wire::Reason> {
    let Some(shard) = reason.shard.filter(|_| says_no_leader(&reason)) else {
        return Some(with_recovery(reason, reporter, asked));
    };
    let id = reporter.id;
    let leader = asked.iter().find(|it| it.vouches_for(shard));
    let unreached = reporter.unreached(asked);
    match leader {
        Some(leader) if leader.id == id => Some(reason),
        Some(leader) => {
            let is_stalled = reporter
                .answer
                .iter()
                .flat_map(|it| &it.reasons)
                .any(|it| it.code == "disk_stalled");
            let others = if unreached.is_empty() { vec![leader.id] } else { unreached };
            (!is_stalled).then(|| wire::Reason {
                severity: wire::Severity::Degraded.into(),
                code: "link_down".to_owned(),
                node: Some(id),
                shard: None,
                message: format!("node {id} has no contact with {}, although the cluster has a quorum without it", node_list(&others)),
                hint: format!("if this lasts, {}", check_links(id, &others)),
                ..Default::default()
            })
        }
        None if unreached.is_empty() => Some(with_recovery(reason, reporter, asked)),
        None => {
            let hint = format!(
                "node {id} cannot reach a node that is running; if this lasts, {}, and the load of their hosts",
                check_links(id, &unreached)
            );
            Some(wire::Reason { hint, ..reason })
        }
    }
}

/// Suggests a recovery for a shard that lacks voters, unless it has a leader, or the reporter misses a node that is running.
fn with_recovery(mut reason: wire::Reason, reporter: &Asked, asked: &[Asked]) -> wire::Reason {
    let has_leader = reason.shard.is_some_and(|shard| asked.iter().any(|it| it.vouches_for(shard)));
    if reason.lacks_voters && !has_leader && reporter.unreached(asked).is_empty() {
        reason.hint =
            format!("{}; if the shard cannot get a leader that way, run: {RECOVER}", reason.hint);
    }
    reason
}

/// Returns whether a recovery that `survivor` knows of has continued without a node.
fn is_fenced(node: &wire::StatusReply, survivor: &wire::StatusReply) -> bool {
    let id = node.node.as_ref().map_or(0, |it| it.id);
    node.view.as_ref().zip(survivor.view.as_ref()).is_some_and(|(own, other)| {
        own.has_data && own.fence < other.fence && !other.survivors.contains(&id)
    })
}

/// Returns a problem for each responding node that a recovery has declared lost. Such nodes may accept writes of their own.
pub(super) fn of_fenced(replies: &[&wire::StatusReply]) -> Vec<wire::Reason> {
    let reasons = replies.iter().filter_map(|reply| {
        let survivor = replies.iter().find(|it| it.cluster_id == reply.cluster_id && is_fenced(reply, it))?;
        let (node, other) = (reply.node.as_ref()?, survivor.node.as_ref()?.id);
        Some(wire::Reason {
            severity: wire::Severity::Critical.into(),
            code: "another_cluster".to_owned(),
            node: Some(node.id),
            message: format!("node {} ({}) is running, although node {other} was recovered without it", node.id, node.address),
            hint: "stop the nodes of one side before more clients write there, and keep their data directories".to_owned(),
            ..Default::default()
        })
    });
    reasons.collect()
}

/// Refuses to declare a node lost that responds to this client, unless its response shows that it does not have the member's
/// data. The remaining nodes cannot decide this, because they may be the ones that are partitioned.
///
/// # Errors
/// `member_refused`, or the failure of `survivor`.
pub async fn check_lost(
    options: &ClientOptions,
    survivor: &str,
    lost: &[u64],
) -> Result<(), Failure> {
    if lost.is_empty() {
        return Ok(());
    }
    let request = wire::StatusRequest { probe: Vec::new(), even_if_starting: true };
    let (_, survivor) = ask_with(options, survivor, request.clone()).await?;
    let members =
        survivor.nodes.iter().filter(|it| lost.contains(&it.id)).map(|it| it.address.clone());
    let addresses = members.chain(options.servers.iter().map(ToString::to_string));
    let impatient = ClientOptions {
        connect_timeout: LOST_TIME_MAX,
        timeout: Some(LOST_TIME_MAX),
        ..options.clone()
    };
    let asking = addresses.map(async |address| {
        let client = connect(&impatient, &address).await.ok()?;
        objection(&client.status_with(request.clone()).await, &address, &survivor, lost)
    });
    join_all(asking).await.into_iter().flatten().next().map_or(Ok(()), Err)
}

/// Returns why the response at an address forbids a recovery without the lost nodes.
fn objection(
    response: &Result<wire::StatusReply, ClientError>,
    address: &str,
    survivor: &wire::StatusReply,
    lost: &[u64],
) -> Option<Failure> {
    let member = survivor.nodes.iter().find(|it| it.address == address).map(|it| it.id);
    let (message, hint) = match (response, member) {
        (Ok(reply), _) => {
            let id = still_running(reply, survivor, lost)?;
            (
                format!("node {id} ({address}) responds and has its data, so it is not lost"),
                format!(
                    "repair the link to node {id}; to continue without its writes, stop that node first"
                ),
            )
        }
        (Err(ClientError::Refused(refusal)), Some(id)) if lost.contains(&id) => (
            format!("node {id} ({address}) responds, so it is not lost: {}", refusal.message),
            format!("fix that problem; to continue without the writes of node {id}, stop it first"),
        ),
        (Err(ClientError::Refused(refusal)), None) => (
            format!(
                "the node at {address} responds, and may be one of --lost: {}",
                refusal.message
            ),
            "fix that problem, or stop that node first".to_owned(),
        ),
        (Err(_), _) => return None,
    };
    Some(Failure::of(ErrorCode::MemberRefused, message).hint(hint))
}

/// Returns the ID of a responding node if it is one of the lost members.
fn still_running(
    reply: &wire::StatusReply,
    survivor: &wire::StatusReply,
    lost: &[u64],
) -> Option<u64> {
    let is_member =
        reply.cluster_id == survivor.cluster_id && has_data(reply) && !is_fenced(reply, survivor);
    reply.node.as_ref().map(|it| it.id).filter(|id| is_member && lost.contains(id))
}

#[cfg(test)]
mod tests {
    use super::{super::reasons, *};

    fn reply(id: u64, view: wire::NodeView, codes: &[&str]) -> wire::StatusReply {
        let reason = |code: &&str| wire::Reason {
            severity: wire::Severity::Critical.into(),
            code: (*code).to_owned(),
            node: Some(id),
            shard: Some(0),
            lacks_voters: true,
            ..Default::default()
        };
        wire::StatusReply {
            node: Some(wire::NodeStatus { id, ..Default::default() }),
            reasons: codes.iter().map(reason).collect(),
            voters: vec![1, 2, 3],
            view: Some(view),
            ..Default::default()
        }
    }

    fn view(led_shards: &[u32], unreached: &[u64]) -> wire::NodeView {
        let (led_shards, unreached) = (led_shards.to_vec(), unreached.to_vec());
        wire::NodeView { led_shards, unreached, has_data: true, ..Default::default() }
    }

    fn recovered(survivors: &[u64]) -> wire::NodeView {
        wire::NodeView { fence: 7, survivors: survivors.to_vec(), ..view(&[], &[]) }
    }

    /// Returns the code of each reason, and whether it suggests a recovery.
    fn found(first: wire::NodeView, second: wire::NodeView, codes: &[&str]) -> Vec<(String, bool)> {
        let asked = [(1, reply(1, first, &[])), (2, reply(2, second, codes))];
        let asked = asked.map(|(id, reply)| Asked::new(id, String::new(), Ok(reply)));
        reasons(&asked).into_iter().map(|it| (it.code, it.hint.contains("recover"))).collect()
    }

    #[test]
    fn missing_leader_is_a_broken_link_if_another_node_leads_that_shard() {
        let only = |code: &str, suggests_recovery| vec![(code.to_owned(), suggests_recovery)];
        let both = ["no_quorum", "leaderless_shard"];
        assert_eq!(found(view(&[0], &[]), view(&[], &[1]), &both), only("link_down", false));
        assert_eq!(found(view(&[0], &[]), view(&[], &[]), &both), only("link_down", false));
        assert_eq!(
            found(view(&[0], &[]), view(&[], &[]), &["no_quorum", "disk_stalled"]),
            only("disk_stalled", false)
        );
        assert_eq!(
            found(view(&[], &[]), view(&[0], &[]), &["no_quorum"]),
            only("no_quorum", false)
        );
        assert_eq!(found(view(&[], &[]), view(&[], &[3]), &["damaged"]), only("damaged", true));
        assert_eq!(found(view(&[], &[]), view(&[], &[1]), &["damaged"]), only("damaged", false));
        assert_eq!(
            found(view(&[1], &[]), view(&[], &[3]), &["no_quorum"]),
            only("no_quorum", true)
        );
        assert_eq!(
            found(view(&[1], &[]), view(&[], &[1]), &["no_quorum"]),
            only("no_quorum", false)
        );
        let empty = wire::NodeView::default();
        assert_eq!(found(empty, view(&[], &[1]), &["no_quorum"]), only("no_quorum", true));
    }

    #[test]
    fn start_that_waits_for_working_nodes_does_not_call_them_lost() {
        let hints = |unreached: &[u64]| {
            let waiting = Failure::of(ErrorCode::Replaying, "run: prkdb recover --lost 1");
            let starting = Some(view(&[], unreached));
            let second = Asked { starting, ..Asked::new(2, String::new(), Err(waiting)) };
            let first = Asked::new(1, String::new(), Ok(reply(1, view(&[0], &[]), &[])));
            let third = Asked::new(3, String::new(), Ok(reply(3, view(&[], &[]), &[])));
            let mut asked = [first, second, third];
            correct_cut_off_starts(&mut asked);
            let [reason] = &reasons(&asked)[..] else { panic!("one reason") };
            let error = asked[1].answer.as_ref().unwrap_err().message();
            assert_eq!(error.contains("recover"), reason.message.contains("recover"));
            (reason.message.contains("recover"), reason.hint.contains("firewalls"))
        };
        assert_eq!(hints(&[1]), (false, true));
        assert_eq!(hints(&[4]), (true, false));
    }

    #[test]
    fn running_node_that_a_recovery_has_left_out_is_another_cluster() {
        assert_eq!(
            found(recovered(&[1]), view(&[], &[]), &[]),
            [("another_cluster".to_owned(), false)]
        );
        assert_eq!(
            found(recovered(&[1, 2]), view(&[], &[]), &[]),
            [],
            "it has not stored the fence yet"
        );
        assert_eq!(found(recovered(&[1]), recovered(&[1]), &[]), [], "it has joined since");
        assert_eq!(found(recovered(&[1]), wire::NodeView::default(), &[]), [], "it is empty");
    }

    #[test]
    fn node_that_only_the_client_cannot_reach_is_neither_lost_nor_missing_from_the_quorum() {
        let silent = |id, leads| Asked {
            reached: Some(wire::node_view::Reached { node: id, leads }),
            ..Asked::new(id, String::new(), Err(Failure::unhealthy("no response")))
        };
        let first = wire::StatusReply { shards: 1, ..reply(1, view(&[], &[]), &[]) };
        let found =
            reasons(&[Asked::new(1, String::new(), Ok(first)), silent(2, true), silent(3, false)]);
        let drains: Vec<_> =
            found.iter().map(|it| (it.code.as_str(), it.hint.contains("prkdb drain 2"))).collect();
        assert_eq!(
            drains,
            [("leader_unreachable", true), ("node_down", true), ("node_down", false)]
        );
        assert!(
            found.iter().all(|it| !it.hint.contains("replace") && !it.hint.contains("recover"))
        );
    }

    #[test]
    fn only_an_unfenced_member_with_its_data_prevents_a_recovery() {
        let (survivor, running) = (reply(1, view(&[], &[]), &[]), reply(2, view(&[], &[]), &[]));
        assert_eq!(still_running(&running, &survivor, &[2, 3]), Some(2));
        assert_eq!(still_running(&running, &survivor, &[3]), None);
        assert_eq!(still_running(&running, &reply(1, recovered(&[1]), &[]), &[2]), None);
        assert_eq!(still_running(&reply(2, wire::NodeView::default(), &[]), &survivor, &[2]), None);
        let foreign = wire::StatusReply { cluster_id: vec![1].into(), ..running };
        assert_eq!(still_running(&foreign, &survivor, &[2]), None);
    }
}
