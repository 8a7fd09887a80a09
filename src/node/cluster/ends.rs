//! Tracks the log ends of replicas, to recognise an outdated copy of a data directory.
//!
//! A replica whose log ends before an entry that it has acknowledged may have forgotten votes, too.

use futures_util::future::join_all;
use prkdb_proto::v1;

use super::{
    Cluster,
    join::{
        admission::mismatch,
        bootstrap::{refuse, refuse_twin},
        joining::Answer,
    },
};
use crate::{
    Node, NodeError,
    outcome::Failure,
    raft::Replica,
    shards::recovery::{Found, Open},
};

/// A log that lacks entries which its replica has acknowledged.
#[derive(Debug)]
pub(crate) struct Short {
    pub(crate) shard: u32,
    pub(crate) replica: u64,
    pub(crate) failure: Failure,
}

impl Short {
    /// Returns the error that ends a node which does not repair it.
    pub(crate) fn error(&self) -> NodeError {
        let Failure { code, message, hint, .. } = &self.failure;
        refuse(*code, message.to_string(), hint.to_string())
    }
}

/// Returns the logs of a starting node that end before the entries in `known`.
pub(super) fn short_logs(asks: &v1::AdmitRequest, known: &[v1::ReplicaEnd]) -> Vec<Short> {
    let node_id = asks.from.as_ref().map_or(0, |from| from.node_id);
    let short = asks.logs.iter().copied().filter_map(|log| {
        let v1::ReplicaEnd { shard, replica, entry: last } = log;
        let ends = known.iter().filter(|end| (end.shard, end.replica) == (shard, replica));
        let acknowledged = ends.map(|end| end.entry).max().filter(|end| *end > last)?;
        let message = format!(
            "the data directory of node {node_id} is an old copy: shard {shard} ends at entry {last}, and the node has \
             acknowledged entry {acknowledged}"
        );
        let failure = mismatch(message).with_hint(format!("prkdb member replace {node_id}"));
        Some(Short { shard, replica, failure })
    });
    short.collect()
}

/// Asks the other nodes, before this one votes, whether it is still a member, and which of its logs are too short.
///
/// # Errors
/// [`NodeError::Cluster`].
pub(crate) async fn check_directory(
    node: &Node,
    others: &[String],
    opened: &[Found<Open>],
) -> Result<Vec<Short>, NodeError> {
    let mut request = node.cluster().asks();
    let log = |found: &Found<Open>| v1::ReplicaEnd {
        shard: found.dir.shard(),
        replica: found.id,
        entry: found.log.shard.log_state().last.map_or(0, |last| last.index),
    };
    request.logs = opened.iter().map(log).collect();
    if request.logs.iter().all(|log| log.entry == 0) {
        return Ok(Vec::new());
    }
    request.replica =
        request.logs.first().filter(|log| log.shard == 0).map_or(0, |log| log.replica);
    match node.cluster().ask_for_admission(others.to_vec(), request).await {
        Answer::Refused(error) => Err(error),
        Answer::Short(short) => {
            // The original of an outdated copy may run at an address that the copy's log does not have.
            let cluster = node.cluster();
            let replies = join_all(others.iter().map(|address| cluster.introduce(address))).await;
            refuse_twin(node, replies.iter().flatten()).await?;
            Ok(short)
        }
        Answer::Member(_) | Answer::Nobody(_) => Ok(Vec::new()),
    }
}

impl Cluster<'_> {
    /// Returns how far the replicas of a starting node have come, as this node knows from leading or from a leader.
    pub(super) fn acknowledged(self, asks: &v1::AdmitRequest) -> Vec<v1::ReplicaEnd> {
        let known = asks.logs.iter().copied().filter_map(|log| {
            let own = self.node.shards().get(log.shard);
            let replicas = own.map_or_default(|handle| handle.group.replicas());
            let matched = replicas.iter().find(|it| it.id == log.replica).and_then(|it| it.matched);
            Some(v1::ReplicaEnd {
                entry: matched.max(self.known_end(log.shard, log.replica))?,
                ..log
            })
        });
        known.collect()
    }

    /// Returns the last entry that a replica is known to have in a shard, as its leader last reported.
    pub fn known_end(self, shard: u32, replica: u64) -> Option<u64> {
        self.candidates.known().ends.get(&(shard, replica)).copied()
    }

    /// Returns the last committed entry of each replica, for the shards that this node leads.
    pub(super) fn replica_ends(self) -> Vec<v1::ReplicaEnd> {
        let led = self.node.shards().local().filter(|handle| handle.leads_group());
        let ends = led.flat_map(|handle| {
            let (shard, committed) = (handle.number, handle.shard.revision());
            let end = move |replica: Replica| {
                // Uncommitted entries may be replaced.
                let entry = replica.matched?.min(committed);
                Some(v1::ReplicaEnd { shard, replica: replica.id, entry })
            };
            handle.group.replicas().into_iter().filter_map(end)
        });
        ends.collect()
    }
}
