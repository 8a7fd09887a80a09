//! Apache Kafka 3.1 or later as the source.
//!
//! The client is our own, because the libraries return records, and a mirror needs the batches. It uses one version of each
//! request. Every response is untrusted, so `shapes` checks its lengths before it is decoded.

#[doc(hidden)]
pub mod committed;
mod config;
mod connection;
#[doc(hidden)]
pub mod fuzz;
mod login;
mod shapes;
mod source;

pub use self::{config::Config, source::KafkaSource};
