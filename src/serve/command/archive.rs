//! Turns the options of the archive into the configuration of a node.

use std::path::{Path, absolute};

use prkdb_archive::Location;
use prkdb_commands::serve::{ArchiveArgs, ArchiveUrl};
use prkdb_documents::failure::{Failure, Result};
use prkdb_node::config::{ArchiveConfig, Destination};

/// # Errors
/// 2 for an archive inside the data directory.
pub(super) fn config(args: &ArchiveArgs, data_dir: &Path) -> Result<ArchiveConfig> {
    let destination = match &args.archive {
        None => Destination::Unnamed,
        Some(ArchiveUrl(None)) => Destination::None,
        Some(ArchiveUrl(Some(Location::Directory(path))))
            if absolute(data_dir).is_ok_and(|data_dir| path.starts_with(data_dir)) =>
        {
            let message = format!("--archive: {} is inside the data directory", path.display());
            return Err(Failure::usage(message).hint("specify a directory on another disk").into());
        }
        Some(ArchiveUrl(Some(location))) => Destination::At(prkdb_s3::open(location)),
    };
    let defaults = ArchiveConfig::default();
    Ok(ArchiveConfig {
        destination,
        interval: args.archive_interval.unwrap_or(defaults.interval),
        window: args.archive_window,
        backlog_bytes: args.archive_backlog,
    })
}
