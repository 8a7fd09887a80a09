//! Starts and stops the work of a node: its shards, and the tasks that maintain the cluster.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arc_swap::ArcSwap;
use prkdb_storage::dir::DataDir;
use tokio::runtime::Handle;

use super::{copied, sync_time, time_jump};
use crate::{
    Node, NodeError,
    catalog::{
        self,
        levels::{level_of, required_level},
    },
    clock_offset, cluster,
    fatal::Fatal,
    scrub::Scrubber,
    security,
    shards::{
        Host, own_replica,
        recovery::{Found, Open},
    },
    tasks::Tasks,
    threads::off_runtime,
};

/// The background work of a node.
pub(crate) struct Booted {
    node: Arc<Node>,
    tasks: Tasks,
    scrubber: Scrubber,
}

/// Starts the shards and the tasks. With `begins` the node's replicas are the first ones of the cluster.
pub(crate) async fn start(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    opened: Vec<Found<Open>>,
    begins: bool,
    consensus: &Handle,
    fatal: &Fatal,
) -> Result<Booted, NodeError> {
    let metadata = opened.first().expect("a data directory has the metadata shard");
    cluster::check_stored_level(&metadata.log.shard.catalog())?;
    let level = level_of(&metadata.log.shard.catalog());
    if node.config().trusts_log {
        tracing::warn!(
            "--trust-log: this node votes even if its logs have lost entries; remove the option after this start"
        );
    }
    // Initialise a shard that a crash or a repair left empty, unless another replica has it.
    let (is_only_member, is_only_voter) = is_alone(node, metadata)?;
    let is_alone = is_only_member && !node.config().has_other_peers();
    if node.config().pauses_retention && !is_alone {
        let hint = if is_only_member {
            "remove --peers and --join for this start, and start the other nodes only after you have removed --pause-retention"
        } else {
            "in a cluster, raise the retention with: prkdb collection alter"
        };
        let problems = vec!["--pause-retention is for a single node that has data".to_owned()];
        return Err(NodeError::Config { problems, hint });
    }
    if let Some(offset_ms) = directory.clock_offset_ms(node.disk()) {
        // Reports of other nodes take precedence.
        let _known = node.clock_ahead_ms.set(offset_ms);
    }
    if is_only_voter && (!is_alone || node.fencing().number() > 0) {
        // It commits writes without waiting for a peer, so a later report of the time would make values expire early.
        let _known = node.clock_ahead_ms.set(0);
    }
    let election_timeout = if is_alone {
        // No other replica votes before the next start.
        node.config().election_timeout
    } else {
        let (place, owner) = (directory.path().to_owned(), Arc::clone(node));
        let configured = node.config().election_timeout;
        let measure = move || sync_time::election_timeout(configured, &place, &owner);
        off_runtime("sync", measure).await?
    };
    node.timeouts().follow(election_timeout.1);
    let host = Host {
        directory: Arc::clone(directory),
        consensus: consensus.clone(),
        fatal: fatal.clone(),
        wake: node.wake.clone(),
        metadata: Arc::new(ArcSwap::new(Arc::clone(&metadata.log.shard))),
        is_alone,
        election_timeout,
        start_janitors: crate::janitor::start,
        limit_purge: crate::archive::keep_backlog,
    };
    let awaits_level = level < required_level() && !begins && !is_only_member;
    node.shards().start_all(node, host, opened, awaits_level).await?;
    node.doubts_time.store(false, Ordering::Relaxed);
    time_jump::record(node).await;
    crate::budget::warn_at_start(node);
    if begins || is_alone {
        for handle in node.shards().local().filter(|it| !it.group.is_truncated()) {
            handle.group.initialize().await?;
        }
    }
    node.cluster().resume_repairs();
    let mut tasks = start_tasks(node, directory, fatal, election_timeout);
    sync_time::watch_disk(&mut tasks, fatal.clone())
        .map_err(NodeError::io("start a thread that measures", directory.path()))?;
    let scrubber = Scrubber::start(node)
        .map_err(NodeError::io("start a thread that reads logs of", directory.path()))?;
    Ok(Booted { node: Arc::clone(node), tasks, scrubber })
}

fn start_tasks(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    fatal: &Fatal,
    election_timeout: (Duration, Duration),
) -> Tasks {
    let mut tasks =
        Tasks::new(Arc::clone(node), Arc::clone(&node.failing_tasks), node.wake.clone());
    tasks.spawn(|node, stop| cluster::keep_replicas_sound(node, fatal.clone(), stop));
    cluster::watch_replicas(&mut tasks);
    cluster::keep_layout(&mut tasks);
    cluster::announce_changes(&mut tasks);
    crate::groups::keep_remote_lags(&mut tasks);
    crate::groups::expire_idle(&mut tasks);
    cluster::admit_candidates(&mut tasks);
    cluster::keep_leaderships(&mut tasks);
    cluster::step_aside(&mut tasks, election_timeout);
    cluster::probe_links(&mut tasks);
    cluster::stay_member(&mut tasks, fatal.clone());
    cluster::probe_members(&mut tasks);
    tasks.spawn(|node, stop| cluster::reach_previous_level(node, fatal.clone(), stop));
    cluster::keep_level(&mut tasks);
    catalog::announce_renames(&mut tasks);
    tasks.spawn(crate::reshape::finish_splits_and_moves);
    crate::transactions::keep(&mut tasks);
    tasks.spawn(crate::archive::keep);
    copied::accept_when_confirmed(&mut tasks, Arc::clone(directory));
    time_jump::record_daily(&mut tasks);
    security::keep_secured(&mut tasks, fatal.clone());
    clock_offset::keep(&mut tasks, Arc::clone(directory), crate::archive::is_used);
    tasks
}

/// Returns whether the metadata shard has no replica but this node's, and whether it has no other voter.
fn is_alone(node: &Node, metadata: &Found<Open>) -> Result<(bool, bool), NodeError> {
    let membership = metadata.log.shard.applied().1.filter(|_| metadata.filling.is_none());
    let Some((_, bytes)) = membership else { return Ok((false, false)) };
    let own = own_replica(node, metadata.id);
    let set = own
        .membership(&bytes)
        .map_err(|error| NodeError::Consensus { shard: 0, reason: error.to_string() })?;
    Ok((set.nodes().all(|(id, _)| *id == own.id), set.voter_ids().eq([own.id])))
}

impl Booted {
    /// Ends the tasks, stops the shards, and releases the data directory.
    pub(crate) async fn stop(self) {
        self.tasks.stop().await;
        let _stopped = off_runtime("stop", move || self.scrubber.stop()).await;
        self.node.shards().stop_all().await;
    }
}
