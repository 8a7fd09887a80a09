//! Checks the machine before a node starts: files, clock, user, file system.
//!
//! Too low a limit of open files ends the start; other problems are only logged.

use std::path::Path;

use prkdb_storage::{clock::Clock, disk::raise_files};
use rustix::{fs::statfs, process::geteuid};
use tracing::{info, warn};

use crate::{
    Config, NodeError,
    config::{MAPS_DEFAULT, WINDOW_BYTES},
};

/// The lowest limit of open files with which a node starts: it needs them for segments, sockets and runtimes.
const FILES_MIN: u64 = 256;
/// Earliest plausible time of the clock: 1 January 2020.
const CLOCK_MS_MIN: i64 = 1_577_836_800_000;

impl Config {
    /// Takes the limits of open files and of maps from the machine, and lowers the number of connections to fit.
    pub fn follow_machine(&mut self) {
        let files = raise_files();
        let maps = std::fs::read_to_string("/proc/sys/vm/max_map_count").ok();
        self.files_max = Some(files);
        self.maps_max = maps.and_then(|text| text.trim().parse().ok()).unwrap_or(MAPS_DEFAULT);
        let half = usize::try_from(files / 2).unwrap_or(usize::MAX);
        self.max_connections = self.max_connections.min(half.max(1));
    }
}

/// Checks limits, clock and user, and logs the node's settings.
///
/// # Errors
/// [`NodeError::FewFiles`].
pub(super) fn check(config: &Config, clock: &dyn Clock) -> Result<(), NodeError> {
    let needed = FILES_MIN.saturating_add(config.max_connections as u64);
    let limit = raise_files();
    if limit < FILES_MIN {
        return Err(NodeError::FewFiles { limit, needed: FILES_MIN });
    }
    if limit < needed {
        warn!(limit, needed, "the limit of open files is below what all connections need");
    }
    let now_ms = clock.wall_ms();
    if is_clock_wrong(now_ms) {
        warn!(now_ms, "the machine's clock is set before 2020");
    }
    if geteuid().is_root() && !is_container() {
        warn!("running as root: a dedicated user is safer");
    }
    info!(
        node = config.node_id,
        listen = %config.listen,
        http = %config.http,
        data_dir = %config.data_dir.display(),
        segment_bytes = config.segment_bytes,
        direct_writes = config.writes_directly,
        max_key = config.max_key,
        max_value = config.max_value,
        max_message = config.max_message,
        max_connections = config.max_connections,
        window_bytes_max = u64::from(WINDOW_BYTES).saturating_mul(config.max_connections as u64),
        memory = config.memory,
        index_memory = config.index_memory,
        open_segments = config.open_segments_max(),
        "configuration"
    );
    Ok(())
}

fn is_clock_wrong(now_ms: i64) -> bool {
    now_ms < CLOCK_MS_MIN
}

fn is_container() -> bool {
    ["/.dockerenv", "/run/.containerenv"].iter().any(|mark| Path::new(mark).exists())
        || std::process::id() == 1
}

/// Warns of a file system that does not keep data, or room for it, as a local disk does.
pub(super) fn check_file_system(dir: &Path) {
    let Ok(found) = statfs(dir) else { return };
    let dir = dir.display();
    if let Some(kind) = unfit(found.f_type) {
        warn!(%dir, kind, "the data directory is not on a local disk");
    }
    if let Some(kind) = copies_on_write(found.f_type) {
        warn!(%dir, kind, "the file system does not support preallocation, so the node exits if the disk becomes full; keep free disk space");
    }
}

/// Returns the name of a file system that writes each block elsewhere, whatever was reserved.
fn copies_on_write(kind: impl TryInto<i64>) -> Option<&'static str> {
    match kind.try_into().ok()? & 0xffff_ffff {
        0x2fc1_2fc1 => Some("zfs"),
        0xca45_1a4e => Some("bcachefs"),
        _ => None,
    }
}

/// Returns the name of a file system that loses data with the machine, or syncs over a network.
fn unfit(kind: impl TryInto<i64>) -> Option<&'static str> {
    match kind.try_into().ok()? & 0xffff_ffff {
        0x0102_1994 => Some("tmpfs"),
        0x8584_58f6 => Some("ramfs"),
        0x794c_7630 => Some("overlay"),
        0x6969 => Some("nfs"),
        0x517b | 0xff53_4d42 | 0xfe53_4d42 => Some("smb"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_before_2020_is_wrong() {
        assert!(is_clock_wrong(0) && is_clock_wrong(-1) && is_clock_wrong(CLOCK_MS_MIN - 1));
        assert!(!is_clock_wrong(CLOCK_MS_MIN));
    }

    #[test]
    fn file_systems_that_are_no_disk_have_a_name() {
        assert_eq!(unfit(0x0102_1994_i64), Some("tmpfs"));
        assert_eq!(unfit(0x6969_i64), Some("nfs"));
        // ext4
        assert_eq!(unfit(0xef53_i64), None);
    }
}
