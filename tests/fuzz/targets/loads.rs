//! The loads of the crash tests, as they are.
#![expect(dead_code, reason = "the crash tests use the rest")]
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in the crash tests")]
#![allow(missing_docs, unreachable_pub, reason = "as in the crash tests")]

#[path = "../../../src/storage/tests/crash/load.rs"]
pub mod load;
#[path = "../../../src/storage/tests/crash/model.rs"]
pub mod model;
#[path = "../../../src/storage/tests/crash/rig.rs"]
pub mod rig;
#[expect(unused_imports, reason = "the crash tests begin loads in more ways")]
#[path = "../../../src/storage/tests/crash/shard.rs"]
pub mod shard;
#[path = "../../../src/storage/tests/crash/state.rs"]
pub mod state;
