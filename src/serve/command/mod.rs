//! The work of `prkdb serve`: turns options into a configuration, runs the node, and announces it.

mod announce;
mod archive;
mod check;
mod config;
mod files;
mod in_effect;
mod logging;
mod memory;
mod recent;
mod security;
mod start;
mod supervisor;

use prkdb_commands::serve::Server;

/// The functions that the command line needs of the node.
pub(crate) const SERVER: Server = Server {
    serve: start::run,
    check_file: start::check_file,
    check_fence: check::fence,
    read_logs: check::read_logs,
};
