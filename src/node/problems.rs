//! The problems of a node. `prkdb status` and the metric `prkdb_problem` report the same reasons.

mod health;
mod members;
mod outage;
mod space;

use std::{cell::LazyCell, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::{
    self,
    Severity::{Critical, Degraded},
};

pub(crate) use self::outage::{after_a_move, of_leaderless_start};
pub use super::security::MaySee;
use super::{
    Node,
    cluster::{
        NO_LEADER_FOR_REPAIR, Repair,
        voters::{faults_of, matters},
    },
    condition::lacks_room,
    shards::{Cause, ShardHandle},
};
use crate::health::DOWN_AFTER;

/// `status` reports a clock that is ahead of a shard's time by more than this.
const CLOCK_SKEW_MS: i64 = 1000;

/// The reasons that only a client can find.
pub(super) const FOUND_BY_CLIENTS: [&str; 2] = ["leader_unreachable", "kafka_missing"];

/// A kind of reason.
#[derive(Debug)]
pub struct Problem {
    /// Its name in `status`, and the label `code`.
    pub code: &'static str,
    /// The severities that it can have.
    pub severities: &'static [&'static str],
    /// Its meaning and remedy.
    pub advice: &'static str,
}

const fn critical(code: &'static str, advice: &'static str) -> Problem {
    Problem { code, severities: &["critical"], advice }
}

const fn degraded(code: &'static str, advice: &'static str) -> Problem {
    Problem { code, severities: &["degraded"], advice }
}

/// Every kind of reason.
#[rustfmt::skip]
pub const PROBLEMS: &[Problem] = &[
    critical("no_quorum", "Writes need a quorum. Start the nodes that are down."),
    critical("leaderless_shard", "Wait for the election. If no leader is elected, `prkdb status` lists the affected collections and what to do."),
    critical("recovering", "A [recovery](../guide/recover.md) was interrupted: run its command again."),
    critical("leader_unreachable", "Clients cannot reach a leader: check `serve --advertise`. Only `status` reports this."),
    critical("another_cluster", "A node of another cluster has the address of a member, or an address of `--server`. Correct that option, or stop the node."),
    critical("damaged", "A log is damaged, and [cannot be repaired](../guide/repair.md#when-a-repair-waits) at present: `prkdb status` says why."),
    Problem {
        code: "disk_full",
        severities: &["critical", "degraded"],
        advice: "Free space on the node's disk. It is critical only if a shard refuses writes.",
    },
    Problem {
        code: "disk_stalled",
        severities: &["critical", "degraded"],
        advice: "A sync has taken more than five seconds: [check the node's disk](../guide/runbooks.md#a-disk-hangs). It is critical only while a shard needs the node.",
    },
    degraded("repairing", "Wait while the node [rebuilds a replica](../guide/repair.md). `prkdb status` reports the cause."),
    degraded("no_room", "There is not enough disk space for [a new copy of a shard](../guide/repair.md#when-two-copies-do-not-fit). Free disk space, or fix the cause that `prkdb status` reports."),
    degraded("under_replicated", "Start the node that is down, or restart the node that has stopped replicating. After `serve --replace-after`, [other nodes get its replicas](../guide/grow.md#when-a-node-dies)."),
    degraded("rack_majority", "The loss of one rack would stop a shard. [Spread the voters](../guide/grow.md#racks) over three racks."),
    degraded("move_stuck", "A replica [cannot move](../guide/grow.md#when-a-move-is-stuck). `prkdb status` reports why, and what to do."),
    degraded("cut_tail", "This node's log was truncated after a power cut or by `prkdb wal`, so it [does not vote](../guide/repair.md#after-a-power-cut) until other voters respond. Start the nodes that are down."),
    degraded("disk_low", "Free disk space is below `serve --disk-low-percent`, which is 10 % by default. Free disk space."),
    degraded("node_down", "Start the node. In the metrics, the leaders that cannot reach the node report this reason."),
    degraded("duplicate_address", "Two members have the same address. [Remove the member](../guide/runbooks.md#two-members-have-the-same-address) that `prkdb status` reports."),
    degraded("link_down", "The [link between two running nodes](../guide/runbooks.md#a-link-is-broken) is broken, perhaps only in one direction or for large packets. Check firewalls and the MTU."),
    degraded("kafka_missing", "Restart the node with `serve --kafka`, like the others. Only `status` reports this."),
    degraded("partition_stuck", "A [split or a move of a partition](../guide/ranges.md#move-a-partition) is blocked or falls behind. Fix the cause that `prkdb status` reports, or cancel the move."),
    degraded("transaction_stuck", "A [Kafka transaction](../guide/exactly-once.md#operate) is still open after its timeout. Fix the shard that `prkdb status` reports."),
    degraded("task_failing", "A [background task](../guide/runbooks.md#a-background-task-fails) has been failing for 30 seconds. Fix the cause that `prkdb status` reports."),
    degraded("archive_behind", "The [archive](../guide/archive.md#when-the-archive-is-behind) gets no new restore points. Fix the cause that `prkdb status` reports."),
    degraded("archive_conflict", "Nodes differ in `serve --archive`, or [a copy of the cluster](../guide/archive.md#conflicts) uses the archive."),
    degraded("archive_damaged", "The archive's [folder](../guide/archive.md#the-archive-is-missing) or [one of its objects](../guide/archive.md#damage) is missing or damaged: follow the hint of `prkdb status`."),
    degraded("archive_failing", "A [base backup or the deletion of old objects](../guide/archive.md#background-work-fails) keeps failing: fix the cause that `prkdb status` reports."),
    degraded("clean_overdue", "A [sweep](../guide/erase.md) has been incomplete for a day, so deleted data stays on the node's disk. Fix the cause that `prkdb status` reports."),
    degraded("mirror_stalled", "A [mirror](mirror.md#errors) has stopped copying. Start `prkdb mirror run`, or fix the error that `prkdb mirror list` shows."),
    degraded("drained", "Run `prkdb drain NODE --undo` after the maintenance."),
    degraded("index_memory", "The key index uses 80 % of its memory limit. Delete keys, or raise `serve --index-memory`."),
    degraded("memory", "Keys, producers and streams use 80 % of their memory limit. Delete keys, move shards away, or raise `serve --memory`."),
    degraded("memory_maps", "Segments use 80 % of the available memory mappings. Raise `vm.max_map_count`, and restart the node."),
    degraded("open_files", "The node uses 80 % of its limit of open files. Raise `LimitNOFILE=` or `ulimit -n`."),
    degraded("partitions", "The cluster has reached 80 % of its limit of one million partitions. Drop collections."),
    degraded("partition_numbers", "The cluster has used 80 % of its internal partition IDs, which are never reused. Plan a migration to a new cluster."),
    degraded("clock_skew", "Check the machine's clock. [Values expire on time](../guide/expiry.md#what-you-can-rely-on)."),
    degraded("certificate_expiring", "Renew the certificate that `prkdb status` reports."),
    degraded("certificate_refused", "A replaced key or certificate file is unusable, or clients would reject the chain of `serve --tls-cert`. `prkdb status` reports why."),
    degraded("insecure_callers", "Give every client a token and every node the cluster key, and then remove `allow_insecure`."),
    degraded("audit_lines_lost", "Check the file of `serve --audit-log` and its disk. The reason stays until the node restarts."),
];

/// Another replica of a shard that this node leads.
pub(super) struct Follower {
    pub(super) shard: u32,
    pub(super) node: u64,
    /// Entries that it has not confirmed; `None` if it has answered no leader.
    pub(super) lag: Option<u64>,
    /// The time since it last answered, or since this node began to lead if it never has.
    pub(super) silence: Option<Duration>,
    pub(super) is_down: bool,
}

pub(super) fn followers(node: &Node) -> Vec<Follower> {
    let mut followers = Vec::new();
    for handle in node.shards().local().filter(|handle| handle.leads_group()) {
        for replica in handle.replicas().into_iter().filter(|it| node.is_other(&it.member)) {
            let matched =
                replica.matched.or_else(|| node.cluster().known_end(handle.number, replica.id));
            followers.push(Follower {
                shard: handle.number,
                node: replica.member.node_id,
                lag: matched.map(|matched| handle.group.last_index().saturating_sub(matched)),
                silence: replica
                    .silence
                    .or_else(|| Some(handle.group.led_since.load().as_ref()?.elapsed())),
                is_down: !replica.is_getting_snapshot
                    && replica.silence.is_none_or(|it| it > node.timeouts().of(DOWN_AFTER)),
            });
        }
    }
    followers
}

/// Returns the problem of a serving node that refuses clients, because another cluster expects a member at its address.
pub fn of_claimed_address(node: &Node) -> Option<v1::Reason> {
    let refusal = node.cluster().check_unclaimed().err()?;
    let message = "this node has bootstrapped a second cluster, and refuses clients".to_owned();
    (node.phase() == crate::core::Phase::Serving)
        .then(|| node.reason(Critical, "another_cluster", None, message, &refusal.message))
}

/// Returns why a starting node cannot catch up with a shard, if it cannot store the entries.
pub(crate) fn of_full_start(handle: &ShardHandle) -> Option<String> {
    let hint =
        if handle.shard.lacks_files() { crate::budget::FILES_HINT } else { space::FREE_SPACE };
    lacks_room(handle).map(|message| format!("{message}; {hint}"))
}

/// Returns the problems that a node finds with itself. `space` has the free and the total bytes of its disk.
pub fn reasons(node: &Node, space: Option<(u64, u64)>, may_see: MaySee<'_>) -> Vec<v1::Reason> {
    let space_hint = LazyCell::new(|| space::hint(node, may_see));
    let mut reasons = Vec::from_iter(of_claimed_address(node));
    for handle in node.shards().local() {
        let shard = Some(handle.number);
        let number = handle.number;
        // A replica that is being filled learns of the present leader last.
        if node.leader_of_shard(number).is_none() && !node.cluster().repairs.is_filling(&handle) {
            reasons.push(outage::of_leaderless(node, number, may_see));
        }
        // A former leader whose disk hangs cannot store that it was replaced.
        if handle.lacks_quorum() && node.leader_elsewhere(number).is_none() {
            reasons.push(outage::of_lost_quorum(node, number, may_see));
        }
        if let Some(message) = lacks_room(&handle) {
            // Only the leader knows whether the shard needs a full follower.
            let is_needed = handle.is_leading()
                || (handle.group.has_vote() && node.leader_of_shard(number).is_none());
            let severity = if is_needed { Critical } else { Degraded };
            let hint =
                if handle.shard.lacks_files() { crate::budget::FILES_HINT } else { &space_hint };
            reasons.push(node.reason(severity, "disk_full", shard, message, hint));
        }
        reasons.extend(members::full_quorum(node, &handle));
        reasons.extend(members::blocked_quorum(node, &handle));
        let mut stalled = lock(&handle.stalls).nodes();
        stalled.retain(|it| {
            !node.cluster().has_stalled_disk(*it) && !node.cluster().has_bad_link_to(*it)
        });
        for other in stalled {
            let message = format!(
                "node {other} responds, but has not accepted entries of shard {number} for 30 seconds"
            );
            let hint = format!(
                "fix the other problems first; then read the logs of both nodes, and restart node {other}"
            );
            reasons.push(node.reason(Degraded, "under_replicated", shard, message, &hint));
        }
        let skew_ms = handle.clock_skew_ms();
        if skew_ms.abs() >= CLOCK_SKEW_MS {
            let side = if skew_ms > 0 { "behind" } else { "ahead of" };
            let message = format!(
                "the clock was set: the time of shard {number} is {} ms {side} it. Values still expire on time",
                skew_ms.abs()
            );
            let hint = "check the machine's clock. To make the shard adopt the clock's time, which shifts every expiry by the difference, stop the node, remove the file CLOCK in its data directory, and start it";
            reasons.push(node.reason(Degraded, "clock_skew", shard, message, hint));
        }
    }
    for usage in crate::budget::usages(node) {
        if let Some((message, hint)) = usage.warning() {
            reasons.push(node.reason(Degraded, usage.resource, None, message, hint));
        }
    }
    reasons.extend(health::stalled_disk(node));
    reasons.extend(health::bad_links(node));
    report_node(node, space, &mut reasons);
    report_tasks(node, may_see, &mut reasons);
    report_layout(node, may_see, &mut reasons);
    reasons.extend(members::duplicate_addresses(node));
    reasons.extend(outage::of_recovery(node));
    reasons.extend(crate::transactions::stuck(node));
    reasons.extend(crate::archive::reasons(node));
    reasons.extend(crate::sweep::overdue(node));
    reasons.extend(crate::reshape::stuck(node, may_see));
    reasons.extend(crate::mirrors::stalled(node, may_see));
    let first = |shard| node.shards().both(shard).next();
    reasons.extend(
        node.shards().numbers().filter_map(|shard| of_log(node, shard, first(shard).as_deref())),
    );
    reasons
}

/// Returns the problems of the logs that keep a starting node from serving.
pub fn of_lost_logs(node: &Node) -> Vec<v1::Reason> {
    let is_lost = |handle: &ShardHandle| {
        handle.group.is_in_doubt()
            || node.cluster().repairs.is_filling(handle)
            || node
                .cluster()
                .repairs
                .finding(handle.number)
                .is_some_and(|it| it.cause == Cause::NoRoom)
    };
    let first = node.shards().numbers_everywhere().filter_map(|it| node.shards().both(it).next());
    first
        .filter(|handle| is_lost(handle))
        .filter_map(|handle| of_log(node, handle.number, Some(&handle)))
        .collect()
}

/// Returns what is wrong with the log of a replica, and what is done about it.
fn of_log(node: &Node, number: u32, handle: Option<&ShardHandle>) -> Option<v1::Reason> {
    let damage = handle.map_or_default(ShardHandle::damage);
    let places =
        || format!("shard {number} is damaged at {} places: {}", damage.places, damage.first);
    let (severity, code, message, hint) = match node.cluster().repairs.of(number) {
        Some(Repair { finding, obstacle: None, .. }) => {
            let message =
                format!("shard {number} is being rebuilt from the other nodes: {}", finding.detail);
            let verb = if finding.cause == Cause::NoRoom { "enlarge" } else { "replace" };
            let hint = format!("wait; if it happens repeatedly, {verb} the disk");
            (Degraded, "repairing", message, hint)
        }
        Some(Repair { finding, obstacle: Some(obstacle), .. })
            if finding.cause == Cause::NoRoom =>
        {
            let message =
                format!("shard {number} cannot catch up on this node: {}", finding.detail);
            (Degraded, "no_room", message, obstacle)
        }
        Some(Repair { finding, obstacle: Some(obstacle), .. }) => {
            let lost = || format!("shard {number} is lost on this node: {}", finding.detail);
            let message = if damage.places > 0 { places() } else { lost() };
            (Critical, "damaged", message, format!("it is not repaired: {obstacle}"))
        }
        None if damage.places > 0 => {
            let hint = "the log of the node lists the damaged places; other nodes, the archive or an earlier backup may have the lost records";
            (Critical, "damaged", places(), hint.to_owned())
        }
        None if handle.is_some_and(|it| it.group.is_truncated()) && node.is_copy() => {
            let message = format!(
                "the data directory is a copy: this node does not vote in shard {number} until a leader has brought it up to date"
            );
            (Degraded, "cut_tail", message, outage::after_truncation(node))
        }
        None if handle.is_some_and(|it| it.group.is_truncated()) => {
            let message = format!(
                "the log of shard {number} was truncated with prkdb wal: this node does not vote until a leader has sent it the removed entries"
            );
            (Degraded, "cut_tail", message, outage::after_truncation(node))
        }
        None if handle.is_some_and(|it| it.group.is_in_doubt() && !it.group.is_alone()) => {
            let message = format!(
                "an incomplete entry was truncated from the log of shard {number} at startup: this node votes again when a leader or all other voters have responded"
            );
            let hint = "start the nodes that are down; if one of them is permanently lost, start this node once with --trust-log";
            (Degraded, "cut_tail", message, hint.to_owned())
        }
        None => return None,
    };
    // Without a leader, neither a lost replica nor a truncated log gets its entries back. A starting node believes in its
    // last leader, so only the client can tell whether the shard has one.
    let lacks_voters = handle.is_some_and(|it| it.group.is_truncated())
        || node
            .cluster()
            .repairs
            .of(number)
            .is_some_and(|it| it.obstacle.as_deref() == Some(NO_LEADER_FOR_REPAIR));
    Some(v1::Reason { lacks_voters, ..node.reason(severity, code, Some(number), message, &hint) })
}

/// Reports the shards that are not where the layout wants them, and cannot get there at present.
fn report_layout(node: &Node, may_see: MaySee<'_>, reasons: &mut Vec<v1::Reason>) {
    let (cluster, layout) = (node.cluster(), node.shards().layout().unwrap_or_default());
    if node.check_leads(0).is_ok() {
        for message in cluster.rack_risks() {
            let hint = cluster.rack_remedy();
            reasons.push(node.reason(Degraded, "rack_majority", None, message, hint));
        }
    }
    for (shard, row) in &layout.rows {
        let mut report = |severity, code, message, hint: &str| {
            reasons.push(node.reason(severity, code, Some(*shard), message, hint));
        };
        if let Some(obstacle) = cluster.repairs.obstacle_of_move(*shard) {
            let message =
                format!("shard {shard} cannot move to node {}: {obstacle}", node.node_id());
            report(Degraded, "move_stuck", message, "or choose another node: prkdb shard move");
        }
        if node.check_leads(*shard).is_ok() {
            let voters = node.voters_of_shard(*shard);
            let (up, wanted) = (
                voters.iter().filter(|it| cluster.is_up(**it)).count(),
                row.nodes.len().max(layout.replicas as usize),
            );
            for down in row.nodes.difference(&voters).filter(|it| !cluster.is_up(**it)) {
                let message =
                    format!("shard {shard} is scheduled to move to node {down}, which is down");
                let hint = format!(
                    "start it, or choose another node: prkdb shard move {shard} --from {down} --to NODE"
                );
                report(Degraded, "move_stuck", message, &hint);
            }
            for arriving in row.nodes.difference(&voters).filter(|it| cluster.is_up(**it)) {
                if let Some(fault) = faults_of(node, *arriving, *shard).first(matters::TO_RECEIVE) {
                    let fault = fault.predicate();
                    let message = format!(
                        "shard {shard} is scheduled to move to node {arriving}, which {fault}"
                    );
                    let hint = format!(
                        "fix that, or choose another node: prkdb shard move {shard} --from {arriving} --to NODE"
                    );
                    report(Degraded, "move_stuck", message, &hint);
                }
            }
            if up < wanted && row.founder.is_none() {
                let message = format!("shard {shard} has {up} of its {wanted} replicas");
                let members = cluster.members();
                let is_member = |id: &u64| members.iter().any(|it| it.node_id == *id);
                let hint = if !row.nodes.iter().all(is_member) {
                    "start the node that was replaced; if it does not return, run: prkdb rebalance"
                } else if up < row.nodes.len() {
                    "start the nodes that are down, check the links of those that run, or wait until their replicas have been rebuilt on other nodes"
                } else {
                    "add nodes, or keep fewer replicas: prkdb rebalance --replicas N"
                };
                report(Degraded, "under_replicated", message, hint);
            }
        } else if node.check_leads(0).is_ok() && node.leader_of_shard(*shard).is_none() {
            // The nodes of the shard report this, too, but all of them may be down.
            match row.founder {
                Some(founder) if let Some(down) = cluster.awaited_by_new_shard(founder) => {
                    let message =
                        format!("the new shard {shard} waits for node {down}, which is down");
                    let hint = "start that node; if its data is lost, follow the hint of its problem node_down";
                    report(Degraded, "move_stuck", message, hint);
                }
                None if node.shards().get(*shard).is_none() => {
                    reasons.push(outage::of_leaderless(node, *shard, may_see));
                }
                _ => {}
            }
        }
    }
}

/// Reports the background tasks that keep failing.
fn report_tasks(node: &Node, may_see: MaySee<'_>, reasons: &mut Vec<v1::Reason>) {
    for (task, shard, failure) in node.failing_tasks.lasting() {
        let place = shard.map_or_default(|shard| format!(" of shard {shard}"));
        // The failure may name any collection.
        let cause = if may_see("*") { &failure } else { "see the log of the node for the cause" };
        let message = format!("node {} cannot {task}{place}: {cause}", node.node_id());
        let hint = "the node keeps retrying; fix the other problems first";
        reasons.push(node.reason(Degraded, "task_failing", shard, message, hint));
    }
}

/// Reports the problems that belong to no single shard.
fn report_node(node: &Node, space: Option<(u64, u64)>, reasons: &mut Vec<v1::Reason>) {
    if node.shards().local().any(|handle| handle.is_drained()) {
        let message = format!("node {} is drained: it does not lead any shard", node.node_id());
        let hint = format!("prkdb drain {} --undo", node.node_id());
        reasons.push(node.reason(Degraded, "drained", None, message, &hint));
    }
    if let Some((better, missed)) = node.cluster().better_connected() {
        let missed = missed.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let message = format!(
            "node {} cannot reach node {missed}, although node {better} can",
            node.node_id()
        );
        let hint = "check the network between the two nodes";
        reasons.push(node.reason(Degraded, "link_down", None, message, hint));
    }
    if let Some((free, total)) =
        space.filter(|space| is_low(*space, node.config().disk_low_percent))
    {
        let message = format!("{free} of {total} bytes are free on the disk of the data directory");
        let hint = "free space on it: writes are refused once it is full";
        reasons.push(node.reason(Degraded, "disk_low", None, message, hint));
    }
    for warning in node.security().warnings() {
        reasons.push(node.reason(Degraded, warning.code, None, warning.message, warning.hint));
    }
}

/// Returns whether so little of a disk is free that `status` reports it.
fn is_low((free, total): (u64, u64), percent: u8) -> bool {
    free < total / 100 * u64::from(percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_low_below_the_configured_percentage() {
        let are_low = |percent| [0, 9, 10].map(|free| is_low((free << 30, 100 << 30), percent));
        assert_eq!(are_low(10), [true, true, false]);
        assert_eq!(are_low(0), [false; 3]);
    }
}
