//! The applied state of a shard: catalogue, producers' windows, and the key index, which has the log position of each
//! key's latest record. No value is kept in memory.

pub mod catalog;
pub mod compaction;
pub mod due;
pub mod layout;
pub mod lineage;
pub mod mirror;
pub mod note;
pub mod paged;
pub mod range;
pub mod removals;
pub mod role;
pub mod snapshot;
pub mod state;
pub mod transactions;
pub mod tree;
pub mod window;
