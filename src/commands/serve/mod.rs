//! `prkdb serve`: runs a node.
//!
//! This module turns options into a configuration and announces the node. Everything else is done by the node itself.

mod announce;
mod args;
mod check;
mod config;
mod files;
#[doc(hidden)]
pub mod fuzz;
mod memory;
mod security;
mod start;
mod supervisor;

pub use args::{Args, LogFormat};
pub(super) use check::read_logs;
pub(super) use start::{check_file, named_config_file};
pub use start::{config_file, run};
