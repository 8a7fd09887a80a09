//! Reads of collections that have shards on other nodes. Each shard's part is read by the same call, here or at a node
//! that has it, and the parts are merged into the answer that one node with all shards would give.

pub(super) mod fetch;
pub(super) mod keys;
pub(super) mod scan;
pub(super) mod watch;
