//! The real binary, killed and cut off from its clients.
//!
//! Nothing that was acknowledged may be lost, and nothing that was sent again may be there twice. The
//! tests know the binary and the client crate. Figures: `cargo test --test kill -- --nocapture`; more
//! kills: `PRKDB_KILLS=100` before it; other moments: `PRKDB_SEED=N`.

mod away;
mod clients;
mod confirmations;
mod direct;
mod files;
mod groups;
mod handles;
mod ledger;
mod lost;
mod members;
mod moves;
mod once;
mod proxy;
mod readers;
mod rounds;
mod server;
mod streams;
mod transactions;
mod workers;
mod writers;
