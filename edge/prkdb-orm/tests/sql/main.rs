//! Runs on the SQL server that `PRKDB_SQL_URL` names. `edge/test.sh` starts the servers and a node.
#![expect(
    clippy::indexing_slicing,
    clippy::pedantic,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "the tests are written as users write programs"
)]

mod in_step;
mod rows;
mod servers;
mod shop;
