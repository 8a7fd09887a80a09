//! The targets of fuzzing as ordinary tests: each corpus is replayed, and mutated a little.
//!
//! The long run is libFuzzer's: `tests/long.sh fuzz`. `fuzz/README.md` says which entries a corpus keeps.
#![allow(clippy::indexing_slicing, reason = "an index out of bounds should stop the test")]
#![allow(unreachable_pub, reason = "the targets are a library of libFuzzer's too")]

mod corpus;
mod harness;
mod mutate;
mod planted;
mod targets;
