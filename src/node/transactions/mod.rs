//! The transactions of Kafka clients, which may write to any shards.
//!
//! The leader of the metadata shard coordinates them. Each transactional id is a row there, so every node can read it.
//! The decision to commit or abort is one write of that row. Each shard then ends its part in one entry.
//!
//! - `row`: the state of an id, and how requests change it; pure. `store`: reads and writes rows.
//! - `coordinator`: applies a change, and sends a decision to the shards. `requests`: what clients and operators ask.
//! - `owners`: who may use an id. `memory`: removes idle ids beyond their limit.
//! - `connections`: refuses a request that arrives after its repeat.
//! - `batches`: checks records and offsets against the row, at the leader of their partition.
//! - `holders`: names the transaction that the readers of a partition wait for.
//! - `moves`: lets the end of a transaction follow a partition that moves.
//! - `upkeep`: timeouts, interrupted ends, and the reports of them.

mod batches;
mod connections;
mod coordinator;
mod holders;
mod memory;
mod moves;
mod owners;
mod requests;
mod row;
mod store;
mod upkeep;

pub use batches::{commit_offsets, pending_batch};
pub use connections::ClientConnection;
pub(crate) use coordinator::{Coordinator, end_here};
pub use coordinator::{Pause, pause};
pub(crate) use holders::Holders;
pub(crate) use owners::release;
pub use requests::{Producer, add_group, add_partitions, describe, end, init, list};
pub(crate) use requests::{abort, unfinished};
pub use row::{Partition, Phase, Refusal, Row};
pub(crate) use upkeep::{keep, oldest_age, stuck};
