//! The options of `serve` for the archive.

use std::time::Duration;

use prkdb_archive::Location;
use prkdb_documents::values;

/// The value of `--archive`; `None` for the word `none`.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchiveUrl(pub Option<Location>);

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[expect(clippy::doc_markdown, reason = "the comments are the help, which is plain text")]
pub struct ArchiveArgs {
    /// URL of the archive for continuous backup: s3://BUCKET/PREFIX or file:///DIR. Must be the same on all nodes;
    /// 'none' stops archiving
    #[arg(long, value_name = "URL", env = "PRKDB_ARCHIVE", hide_env_values = true, value_parser = url)]
    pub archive: Option<ArchiveUrl>,
    /// Interval between restore points [default: 5s]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub archive_interval: Option<Duration>,
    /// How long restore points are kept [default: the window that the cluster has stored, or 7d]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub archive_window: Option<Duration>,
    /// Maximum size of the log that is retained for archiving while the archive is behind [default: 10 % of the disk]
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub archive_backlog: Option<u64>,
}

fn url(text: &str) -> Result<ArchiveUrl, String> {
    (text != "none").then(|| text.parse()).transpose().map(ArchiveUrl)
}

impl ArchiveArgs {
    /// Adds options from `other` that are not set.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            archive: self.archive.or(other.archive),
            archive_interval: self.archive_interval.or(other.archive_interval),
            archive_window: self.archive_window.or(other.archive_window),
            archive_backlog: self.archive_backlog.or(other.archive_backlog),
        }
    }
}
