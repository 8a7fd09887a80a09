//! The client against a scripted server in the same process.
#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]

mod proxy;
mod server;

mod batches;
mod blocks;
mod collections;
mod connects;
mod consumes;
mod errors;
mod get_runs;
mod produces;
mod reads;
mod runs;
mod shortcuts;
mod writes;
