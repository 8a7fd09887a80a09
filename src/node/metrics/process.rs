//! Figures of this process. Those from `/proc` are `None` if it is not mounted.

use std::{fs, sync::OnceLock, time::Duration};

use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};

use crate::Node;

pub(crate) fn cpu_time() -> Option<Duration> {
    clock_gettime(ClockId::ProcessCPUTime).try_into().ok()
}

pub(crate) fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib: u64 = status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

pub(crate) fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

pub(crate) fn max_files() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns the time of the start since 1970. It is computed once, because alerts take each change for a restart.
pub(crate) fn start_time(node: &Node) -> Duration {
    static START: OnceLock<Duration> = OnceLock::new();
    let now = || Duration::from_millis(node.clock().wall_ms().try_into().unwrap_or_default());
    *START.get_or_init(|| now().saturating_sub(node.uptime()))
}
