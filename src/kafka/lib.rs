//! The Kafka listener: Kafka's wire protocol on the same log and the same groups as gRPC.
//!
//! - `listener`, `connection`: sockets, frames, and the order of answers. `login`: SASL.
//! - `requests`: the one table of supported requests. `shape`, `shapes`: the check of a request before it is decoded.
//! - `call`, `errors`: what every handler works with, and Kafka's error codes.
//! - One file of handlers for each subject: `metadata`, `produce`, `fetch`, `list_offsets`, `members`, `polled`, `commits`,
//!   `groups`, `topics`, `configs`, `records`, `access`, `operations`, `quorum`, `quotas`, `transactions`.
//! - `stalls`: wakes a producer that waits for a former coordinator.
//!
//! Does not know: gRPC, consensus, terminals.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]
// The streams of entries between nodes have deeply nested types.
#![recursion_limit = "256"]

mod access;
mod call;
mod commits;
mod configs;
mod connection;
mod errors;
mod fetch;
mod fetch_response;
mod frame;
#[doc(hidden)]
pub mod fuzz;
mod groups;
mod list_offsets;
mod listener;
mod login;
mod members;
mod metadata;
mod operations;
mod pattern;
mod polled;
mod produce;
mod quorum;
mod quotas;
mod records;
mod requests;
mod sequences;
mod settings;
mod shapes;
mod stalls;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;

pub use listener::serve;
pub use requests::reference_page;
