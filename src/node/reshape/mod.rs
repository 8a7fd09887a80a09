//! The work of a shard's leader in splits and moves, and what keeps readers and writers right meanwhile.
//!
//! - `steps`: the steps that the leader of the catalogue asks for. Each can be repeated, also by another leader.
//! - `lineage`: what retention, truncation and compaction mean for the parent and the child of a split.
//! - `pace`: the limit on the bytes that a node receives for moves.
//!
//! Does not know which step comes next: `catalog/mover.rs` decides that.

pub mod lineage;
mod pace;
mod steps;

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::{ErrorCode, command::PartitionPlace};

pub use self::pace::Pace;
pub(crate) use self::steps::{answer, ask};
use crate::{Node, forward::batches::InFlight, outcome::Failure, router::Route};

/// The refusal of a partition that its shard does not serve at present. Clients of every release try again.
pub fn not_served(place: PartitionPlace) -> Failure {
    let PartitionPlace { number, shard, .. } = place;
    let message = format!(
        "shard {shard} does not serve partition {number} at present: it is being created or moved"
    );
    Failure::new(ErrorCode::NoLeader, message)
}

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
        if !route.collection.can_reshape() {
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
