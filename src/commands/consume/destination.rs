//! Decides whether a group member may commit what it prints, and makes printed records durable before their commit.

use std::{
    fs::File,
    io,
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
};

use prkdb_documents::failure::{Failure, Result};
use rustix::fs::{OFlags, fcntl_getfl};

use super::args::Args;
use crate::support::template::Template;

const OPTIONS: &str = "pass --exec COMMAND --batch N to commit after a command has succeeded, --commit-on-write to \
commit each record once it is written, or --no-commit to only read";

/// The standard output of a group member.
pub(super) struct Destination {
    /// Set for a regular file.
    file: Option<File>,
}

impl Destination {
    /// Checks that a record counts as processed once it is in standard output.
    ///
    /// # Errors
    /// 2 for a pipe, a socket, a closed output and an empty format; 13 if the output cannot be examined.
    pub(super) fn of_member(args: &Args) -> Result<Self> {
        if args.format.as_ref().is_some_and(Template::is_empty) {
            let message = "--format is empty, so records would be committed without being printed";
            let hint =
                "to skip records, use prkdb reset-offset, or redirect the output to /dev/null";
            return Err(Failure::usage(message).hint(hint).into());
        }
        let failed = |error: io::Error| Failure::io("examine standard output", &error);
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(failed)?);
        let flags = fcntl_getfl(&stdout).map_err(|error| failed(error.into()))?;
        if !flags.intersects(OFlags::WRONLY | OFlags::RDWR) {
            let message =
                "consume --group: standard output is closed, so the records would be lost";
            return Err(Failure::usage(message)
                .hint("redirect it to a file, or pass --exec")
                .into());
        }
        let kind = stdout.metadata().map_err(failed)?.file_type();
        if (kind.is_fifo() || kind.is_socket()) && !args.commit_on_write {
            let message = "consume --group: standard output is a pipe or a socket, whose reader can lose committed records";
            return Err(Failure::usage(message).hint(OPTIONS).into());
        }
        Ok(Self { file: kind.is_file().then_some(stdout) })
    }

    /// Returns whether [`Self::sync`] waits for a disk.
    pub(super) fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// Makes the flushed output as durable as a commit.
    ///
    /// # Errors
    /// Exit 13.
    pub(super) fn sync(&self) -> Result {
        let synced = self.file.as_ref().map_or(Ok(()), File::sync_data);
        synced.map_err(|error| Failure::io("sync standard output", &error).into())
    }
}
