//! What the tests of PrkDB share: waits, a seeded generator, node processes, a fake server and a model of a collection.
//!
//! A test waits for a condition, and asserts nothing about the speed of the machine. Every function here panics if it
//! fails, which fails the test.
#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]
#![expect(clippy::missing_panics_doc, reason = "every function fails its test by a panic")]

pub mod fake;
pub mod model;
mod process;
mod rng;
mod stalls;
mod wait;

pub use process::{
    ENVIRONMENT, Process, command, free_addresses, print_log, private_ip, serve, signal,
};
pub use rng::{Rng, sweep};
pub use stalls::Stalls;
pub use wait::{TIME_LIMIT, speed_goal, wait_until, wait_until_async, within_limit};
