//! The options of the archive.

use std::time::Duration;

use prkdb_archive::Archive;

const INTERVAL_BOUNDS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_hours(1));
const WINDOW_BOUNDS: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_hours(24 * 3650));

/// The value of `serve --archive`.
#[derive(Clone, Debug, Default)]
pub enum Destination {
    /// The option is missing. In a cluster with an archive, that is a conflict.
    #[default]
    Unnamed,
    /// `none`: the archive ends.
    None,
    At(Archive),
}

#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    pub destination: Destination,
    /// The time between two points. Default 5 s.
    pub interval: Duration,
    /// How far back a restore reaches; `None`: the window that the cluster has stored, or else [`Self::WINDOW_DEFAULT`].
    pub window: Option<Duration>,
    /// The log that is kept from cleaning while the archive is behind; `None`: a tenth of the disk.
    pub backlog_bytes: Option<u64>,
}

impl Default for ArchiveConfig {
    fn default() -> Self {
        Self {
            destination: Destination::Unnamed,
            interval: Duration::from_secs(5),
            window: None,
            backlog_bytes: None,
        }
    }
}

impl ArchiveConfig {
    /// The window of a cluster that was never given one.
    pub const WINDOW_DEFAULT: Duration = Duration::from_hours(7 * 24);

    pub fn archive(&self) -> Option<&Archive> {
        match &self.destination {
            Destination::At(archive) => Some(archive),
            Destination::Unnamed | Destination::None => None,
        }
    }

    /// Returns what is wrong with the options.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !(INTERVAL_BOUNDS.0..=INTERVAL_BOUNDS.1).contains(&self.interval) {
            problems.push("archive-interval must be from 100ms to 1h".to_owned());
        }
        if self.window.is_some_and(|it| !(WINDOW_BOUNDS.0..=WINDOW_BOUNDS.1).contains(&it)) {
            problems.push("archive-window must be from 1s to 3650d".to_owned());
        }
        problems
    }
}
