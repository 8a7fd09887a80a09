//! Several nodes as processes, killed, frozen and started again while clients write.
//!
//! With a majority there, nothing that was acknowledged may be lost, nothing that was sent again may be there twice, and
//! no read may go back in time. Figures: `cargo test --workspace --test cluster -- --nocapture`.

#![expect(clippy::disallowed_methods, reason = "a test gives up by the clock of the machine")]
#![expect(clippy::print_stderr, reason = "a failed test shows its output")]

mod balance;
mod calls;
mod catalogue;
mod chaos;
mod clean;
#[expect(dead_code, reason = "the tests of one node use all of it")]
#[path = "../kill/clients.rs"]
mod clients;
mod consistency;
mod dev;
mod drained;
mod elsewhere;
mod failover;
mod frozen;
mod groups;
mod growth;
mod history;
mod identity;
mod joining;
mod kafka;
mod kills;
mod late;
mod layout;
#[expect(dead_code, reason = "the tests of one node use all of it")]
#[path = "../kill/ledger.rs"]
mod ledger;
mod levels;
mod links;
mod moved;
#[path = "../kill/moves.rs"]
mod moves;
mod names;
mod nodes;
mod old_version;
mod once;
mod outage;
mod quotas;
mod ranges;
#[path = "../../src/admin/test_calls.rs"]
mod raw_calls;
#[path = "../kill/readers.rs"]
mod readers;
mod recover;
mod relay;
mod repair;
mod reshape;
mod restores;
mod round_trips;
mod runbooks;
mod scaling;
mod security;
mod settled;
mod shell;
mod snapshots;
mod spare;
mod splits;
mod standbys;
mod start;
mod sync;
mod transactions;
mod watch;
mod wires;
#[path = "../kill/writers.rs"]
mod writers;
