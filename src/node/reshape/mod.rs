//! Splits and moves of partitions, and what keeps readers and writers right meanwhile.
//!
//! - `begin`: stores a split or a move in the row of its collection.
//! - `mover`: the leader of the catalogue decides each next step. `backlog` and `stuck` say why it does not get on.
//! - `steps`: the steps that a data shard's leader takes. Each can be repeated, also by another leader.
//! - `lineage`: what retention, truncation and compaction mean for the parent and the child of a split.
//! - `pace`: the limit on the bytes that a node receives for moves.

mod backlog;
mod begin;
pub mod lineage;
mod mover;
mod pace;
mod steps;
mod stuck;

use std::{collections::BTreeMap, sync::Arc};

use prkdb_storage::bug::bug;
use prkdb_types::command::PartitionPlace;

use self::steps::ask;
pub use self::{
    begin::{move_partition, split_partition},
    pace::Pace,
};
pub(crate) use self::{
    mover::finish_splits_and_moves,
    steps::answer,
    stuck::{StuckJobs, stuck},
};
use crate::{
    Node,
    outcome::Failure,
    router::{Route, not_served},
};

impl Node {
    /// Refuses a read of this node's replica of a shard, unless the route is current and the replica serves those of
    /// the partitions that the route has there. Call it after reading a key, and before and after taking a snapshot.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`].
    pub fn check_served(
        &self,
        route: &Route,
        shard: u32,
        mut places: impl Iterator<Item = PartitionPlace>,
    ) -> Result<(), Failure> {
        if !route.collection.can_reshape() || bug!(OldShardServes) {
            return Ok(());
        }
        let catalog = self.shard(shard)?.shard.catalog();
        match places.find(|place| place.shard == shard && !catalog.serves(place.partition)) {
            Some(place) => Err(not_served(place)),
            None => self.check_route(route, shard),
        }
    }

    /// Returns the limit on the bytes that this node receives for moves.
    pub fn move_pace(&self) -> &Pace {
        &self.move_pace
    }
}

/// Keeps a partition's route until the batch is answered.
pub(crate) type InFlight = Arc<()>;

/// The shards that have the unanswered batches of one stream, by partition.
///
/// After a move, the new shard would refuse a batch for its gap before the old one has refused the batch before it, and
/// the client would give up.
#[derive(Debug, Default)]
pub(crate) struct ShardPins(BTreeMap<u32, (u32, InFlight)>);

impl ShardPins {
    /// Returns what a batch holds until it is answered. Refuses it while another shard has earlier ones.
    pub(crate) fn pin(
        &mut self,
        route: &Route,
        place: PartitionPlace,
    ) -> Result<Option<InFlight>, Failure> {
        if !route.collection.is_movable() {
            return Ok(None);
        }
        let (shard, in_flight) = self.0.entry(place.number).or_default();
        if *shard != place.shard && Arc::strong_count(in_flight) > 1 {
            return Err(not_served(place));
        }
        *shard = place.shard;
        Ok(Some(Arc::clone(in_flight)))
    }
}
