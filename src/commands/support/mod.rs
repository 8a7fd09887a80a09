//! What commands share: settings and connection, input and output, signals.

pub(crate) mod child_node;
pub mod collection_arg;
pub mod complete;
pub mod config;
pub mod confirm;
pub(crate) mod diagnosis;
pub mod global;
pub mod input;
pub(crate) mod interrupt;
pub(crate) mod job;
pub(crate) mod log;
pub(crate) mod logging;
pub(crate) mod moment;
pub mod output;
pub mod panic;
pub(crate) mod repeat;
pub mod runtime;
pub mod session;
pub(crate) mod settings;
pub mod stderr;
pub(crate) mod token_expiry;
pub(crate) mod unix_time;
pub(crate) mod usage;
pub(crate) mod warnings;
pub mod writer;
pub(crate) mod zone;
