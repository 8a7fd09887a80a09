//! Members that poll for their assignment with heartbeats: Kafka's clients with `group.protocol=consumer` (KIP-848).
//!
//! They are members of the same roster as PrkDB's own clients, and the same coordinator assigns their partitions. In
//! place of a stream, the group's rows store what each one was told and has reported, so the next coordinator continues.
//!
//! - `step`: the effect of one heartbeat on the roster; pure.

#[cfg(test)]
mod model;
mod step;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::{
    Assignor, CommitKey, Roster,
    classic::{Refusal, admit_member},
    collections_of, store,
};
use crate::context::Context;

/// The epoch with which a member joins.
pub const JOINS: i32 = 0;
/// The epoch with which a static member leaves and keeps its partitions for its session. Other negative ones leave.
const PAUSES: i32 = -2;

/// The stored state of such a member.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Polled {
    /// Taken from the group's counter whenever the member is told other partitions, or has released some.
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    /// The epoch before, which the member still has if it missed an answer; 0 for none.
    #[prost(int32, tag = "2")]
    previous_epoch: i32,
    /// Address that it connected from.
    #[prost(string, tag = "3")]
    pub host: String,
    /// The names of the topics that it subscribes to.
    #[prost(string, repeated, tag = "4")]
    pub topics: Vec<String>,
    /// A regular expression for further topics; may be empty.
    #[prost(string, tag = "5")]
    pub pattern: String,
    /// Time that it may take to release partitions, in milliseconds.
    #[prost(uint32, tag = "6")]
    rebalance_ms: u32,
    /// The partitions that it was told to read, in order, each as one number.
    #[prost(uint64, repeated, tag = "7")]
    assigned: Vec<u64>,
    /// Those of its partitions that it has reported to read, likewise.
    #[prost(uint64, repeated, tag = "8")]
    reported: Vec<u64>,
    /// Since when others wait for its partitions, in milliseconds since 1970.
    #[prost(int64, optional, tag = "9")]
    revoking_since_ms: Option<i64>,
    /// A static member has stopped, and its successor may join.
    #[prost(bool, tag = "10")]
    is_paused: bool,
    /// The epoch in which it was told each partition that it may be reading. Those from before level 4 are missing.
    #[prost(btree_map = "uint64, int32", tag = "11")]
    assigned_in: BTreeMap<u64, i32>,
    /// The number of the [`Assignor`] that it asks for.
    #[prost(int32, optional, tag = "12")]
    pub(super) assignor: Option<i32>,
}

impl Polled {
    fn is_assigned(&self, key: CommitKey) -> bool {
        self.assigned.binary_search(&key.number()).is_ok()
    }

    fn is_reported(&self, key: CommitKey) -> bool {
        self.reported.binary_search(&key.number()).is_ok()
    }

    /// Returns whether the member may be reading a partition.
    pub(super) fn may_read(&self, key: CommitKey) -> bool {
        self.is_assigned(key) || self.is_reported(key)
    }

    /// Returns whether the member reads just the partitions that it owns.
    pub fn is_settled(&self, owned: usize) -> bool {
        self.assigned == self.reported && self.assigned.len() == owned
    }

    /// A commit may have been sent before the last change of the assignment. It counts if the member has had its
    /// partitions ever since. As in Kafka, the current epoch counts for any partition: applications rely on that.
    pub(super) fn check_commit(
        &self,
        epoch: i32,
        mut keys: impl Iterator<Item = CommitKey>,
    ) -> Result<(), Refusal> {
        let is_kept = |key: CommitKey| {
            self.may_read(key)
                && self.assigned_in.get(&key.number()).is_none_or(|first| *first <= epoch)
        };
        let has_kept = (1..self.epoch).contains(&epoch) && keys.all(is_kept);
        if (epoch == self.epoch && !self.is_paused) || has_kept {
            Ok(())
        } else {
            Err(Refusal::StaleEpoch)
        }
    }
}

/// A heartbeat. A field that is `None` is unchanged since the last one.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// The member's id, which it chooses itself.
    pub member: String,
    /// The member's epoch, [`JOINS`], or a negative number to leave.
    pub epoch: i32,
    /// Instance id of a static member; otherwise empty.
    pub instance: String,
    pub client: String,
    pub host: String,
    pub rebalance_ms: Option<u32>,
    pub topics: Option<Vec<String>>,
    pub pattern: Option<String>,
    pub assignor: Option<Assignor>,
    /// The partitions that it reads.
    pub reported: Option<BTreeSet<CommitKey>>,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatAnswer {
    /// The member's epoch from now on.
    pub epoch: i32,
    /// The partitions that it is to read, in order.
    pub assigned: Vec<CommitKey>,
    /// No change of its partitions is under way.
    pub is_settled: bool,
}

/// Handles a heartbeat, and answers when its effect is stored. `subscribed` returns the ids of the collections that a
/// member's subscription covers now.
///
/// # Errors
/// A [`Refusal`].
pub async fn heartbeat(
    context: &Context,
    group: &str,
    heartbeat: &Heartbeat,
    subscribed: &(dyn Fn(&Polled) -> BTreeSet<u32> + Sync),
) -> Result<HeartbeatAnswer, Refusal> {
    let node = &context.node;
    admit_member(context, group).await?;
    let partitions = |roster: &Roster| collections_of(&node.catalog(), roster);
    let world =
        || step::World { now_ms: node.clock().wall_ms(), subscribed, partitions: &partitions };
    let without_news = |balanced: &_| step::without_news(balanced, heartbeat, &world()).map(Ok);
    let event = |roster: &mut Roster| {
        let deleted_epoch = if roster.epoch == 0 { store::deleted_epoch(node, group)? } else { 0 };
        step::step(roster, heartbeat, &world(), deleted_epoch)
    };
    node.coordinator().poll(node, (group, &heartbeat.member), without_news, event).await?
}
