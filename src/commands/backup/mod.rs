//! `prkdb backup`: backs up a node to a file, and restores it.

mod archive;
#[cfg(test)]
mod archive_tests;
pub(crate) mod collection;
pub(crate) mod contents;
mod copy;
mod create;
pub(crate) mod directory;
mod extract;
#[doc(hidden)]
pub mod fuzz;
mod inspect;
mod records;
mod restore;
mod rotate;
mod scratch;
mod writeback;

use prkdb_documents::failure::Result;

use crate::support::{
    runtime::{block_on, threaded_runtime},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  prkdb backup create nightly.backup --compress zstd
  prkdb backup rotate ./backups --keep 7
  prkdb backup verify nightly.backup
  prkdb backup inspect nightly.backup
  prkdb backup restore nightly.backup --data-dir ./restored";

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Write a backup of a running node to a file
    Create(create::CreateArgs),
    /// Add a backup to a directory, verify it, and remove the oldest ones
    Rotate(rotate::RotateArgs),
    /// Check every file of a backup, and the records in it
    Verify(inspect::VerifyArgs),
    /// Check a backup, and list its files
    Inspect(inspect::InspectArgs),
    /// Restore a backup to a data directory, or restore one collection into a running cluster
    Restore(restore::RestoreArgs),
}

/// Runs `backup`.
///
/// # Errors
/// 7 if the file exists, 9 if the directory is not empty, 12 for a damaged backup, 14 for one of a newer version.
pub fn run(session: &mut Session, args: &Args) -> Result {
    // The package replaces this command while the old node still runs, and the nightly backup must continue.
    session.options.accepts_old_nodes =
        matches!(args.command, Command::Create(_) | Command::Rotate(_));
    match &args.command {
        // A slow reader of stdout must not block the connection, and a signal must end the command at any time.
        Command::Create(args) if args.is_stdout() => {
            threaded_runtime()?.block_on(create::run(session, args))
        }
        Command::Create(args) => {
            block_on(session, async |session| create::run(session, args).await)
        }
        Command::Rotate(args) => {
            block_on(session, async |session| rotate::run(session, args).await)
        }
        Command::Verify(args) => inspect::verify(session, args),
        Command::Inspect(args) => inspect::inspect(session, args),
        Command::Restore(args) => {
            block_on(session, async |session| restore::run(session, args).await)
        }
    }
}
