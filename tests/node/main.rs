//! A whole node in this process, asked over its own ports.
//!
//! The tests know the wire, the configuration and how a node is run, and nothing that is inside. Every
//! node has a directory of its own and takes free ports.

mod rig;

mod batches;
mod cleaning;
mod collections;
mod combined_puts;
mod conditions;
mod exchange;
mod foreign;
mod get_runs;
mod groups;
mod http;
mod kv;
mod limits;
mod operators;
mod partition_errors;
mod producers;
mod replaced;
mod restart;
mod scan;
mod service;
mod start;
mod streams;
mod ttl;
