//! The repairs of a node: those in progress, those that have ended, and how many there were in the last day.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice},
    path::Path,
    sync::Mutex,
};

use prkdb_driver::signal::lock;
use prkdb_storage::disk::{Access, Disk};
use tracing::{info, warn};

use crate::{
    Node,
    shards::{Cause, Finding, ShardHandle},
};

/// The file in the data directory that has the times of the last day's repairs, in milliseconds since 1970.
const HISTORY: &str = "REPAIRS";
/// So much of it is read: thousands of repairs.
const HISTORY_BYTES_MAX: usize = 64 << 10;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Debug, Default)]
pub(crate) struct Repairs(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    open: BTreeMap<u32, Repair>,
    /// How many have ended since the start.
    ended: BTreeMap<(u32, Cause), u64>,
    /// When those that have ended began. Shards that one start has found lost have one time, and count once.
    history: BTreeSet<i64>,
    /// The time under which all missing replicas count, whenever they are noticed.
    missing_since_ms: Option<i64>,
}

/// A repair that has not ended.
#[derive(Clone, Debug)]
pub(crate) struct Repair {
    pub(crate) finding: Finding,
    /// Why it does not go on, and what helps.
    pub(crate) obstacle: Option<String>,
    /// The id of the new replica, once there is one.
    new: Option<u64>,
    began_ms: i64,
}

impl Known {
    /// Returns the time under which a repair counts towards the daily limit.
    fn counted_ms(&self, repair: &Repair) -> i64 {
        let missing = self.missing_since_ms.filter(|_| repair.finding.cause == Cause::Missing);
        missing.unwrap_or(repair.began_ms)
    }
}

fn write_history(disk: &dyn Disk, data_dir: &Path, text: &str) -> io::Result<()> {
    let path = data_dir.join(HISTORY);
    let _missing = disk.remove(&path);
    disk.create(&path)?.write_at(0, &[IoSlice::new(text.as_bytes())])
}

fn read_history(disk: &dyn Disk, data_dir: &Path) -> io::Result<String> {
    let mut bytes = vec![0; HISTORY_BYTES_MAX];
    let read = disk.open(&data_dir.join(HISTORY), Access::Read)?.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    String::from_utf8(bytes).map_err(io::Error::other)
}

impl Repairs {
    /// Notes that a shard needs a repair, unless it has one.
    pub(crate) fn begin(&self, shard: u32, finding: &Finding, began_ms: i64) {
        lock(&self.0).open.entry(shard).or_insert_with(|| {
            if finding.cause != Cause::Moved {
                let (cause, detail) = (finding.cause.name(), &finding.detail);
                warn!(shard, cause, detail, "a replica needs a repair");
            }
            Repair { finding: finding.clone(), obstacle: None, new: None, began_ms }
        });
    }

    /// Forgets a repair whose cause has gone, if there is no new replica yet.
    pub(super) fn forget_unbegun(&self, shard: u32, cause: Cause) {
        let is_unbegun = |it: &Repair| it.new.is_none() && it.finding.cause == cause;
        lock(&self.0).open.retain(|number, repair| *number != shard || !is_unbegun(repair));
    }

    /// Forgets the repair of a shard that has left the node, or needs none any more.
    pub(crate) fn cancel(&self, shard: u32) {
        lock(&self.0).open.remove(&shard);
    }

    /// Notes the new replica of a repair. A repair that was forgotten while the replica started is open again.
    pub(crate) fn fills(&self, new: &ShardHandle) {
        let (began_ms, mut known) = (new.log_time.now().ms, lock(&self.0));
        if let Some(finding) = &new.begun_for {
            let repair =
                || Repair { finding: finding.clone(), obstacle: None, new: None, began_ms };
            known.open.entry(new.number).or_insert_with(repair);
        }
        if let Some(repair) = known.open.get_mut(&new.number) {
            (repair.new, repair.obstacle) = (Some(new.group.replica()), None);
        }
    }

    /// Sets why a repair does not go on; `None` if it does.
    pub(super) fn block(&self, shard: u32, obstacle: Option<String>) {
        if let Some(repair) = lock(&self.0).open.get_mut(&shard) {
            // Free space changes all the time.
            let words = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "");
            let known = repair.obstacle.as_deref().map(words);
            if let Some(reason) = obstacle.as_ref().filter(|it| known != Some(words(it))) {
                warn!(shard, reason, "a new replica has to wait");
            }
            repair.obstacle = obstacle;
        }
    }

    /// Ends a repair, and stores its time. Blocks.
    pub(super) fn finish(&self, node: &Node, shard: u32) {
        let (mut known, now_ms) = (lock(&self.0), node.clock().wall_ms());
        let Some(repair) = known.open.remove(&shard) else { return };
        let counted_ms = known.counted_ms(&repair);
        let Repair { finding, began_ms, .. } = repair;
        if finding.cause == Cause::Moved {
            return info!(shard, ms = now_ms - began_ms, "a replica has moved here");
        }
        *known.ended.entry((shard, finding.cause)).or_default() += 1;
        known.history.retain(|at| at.abs_diff(now_ms) < DAY_MS);
        known.history.extend((finding.cause != Cause::NoRoom).then_some(counted_ms));
        let lines: Vec<String> = known.history.iter().map(i64::to_string).collect();
        drop(known);
        info!(shard, cause = finding.cause.name(), ms = now_ms - began_ms, "a replica is repaired");
        // Not synced: to forget a repair only allows one more.
        if let Err(error) =
            write_history(node.disk(), &node.config().data_dir, &(lines.join("\n") + "\n"))
        {
            warn!(%error, "the next start will not count this repair");
        }
    }

    /// Reads the times of the repairs before the start.
    pub(super) fn load_history(&self, disk: &dyn Disk, data_dir: &Path) {
        let text = read_history(disk, data_dir).unwrap_or_default();
        lock(&self.0).history = text.lines().filter_map(|line| line.parse().ok()).collect();
    }

    /// Records the start of the node, and when its data directory was created. A node notices its missing replicas one by
    /// one, and perhaps across restarts, but a new disk is a single repair.
    pub(super) fn note_start(&self, now_ms: i64, created_ms: Option<i64>) {
        let of_new_disk = created_ms.filter(|at| at.abs_diff(now_ms) < DAY_MS);
        lock(&self.0).missing_since_ms = Some(of_new_disk.unwrap_or(now_ms));
    }

    /// Returns the number of repairs in the last 24 hours, without the one that a shard has now.
    pub(super) fn earlier_today(&self, shard: u32, now_ms: i64) -> u32 {
        let known = lock(&self.0);
        let own = known.open.get(&shard).map(|repair| known.counted_ms(repair));
        let earlier =
            known.history.iter().filter(|at| at.abs_diff(now_ms) < DAY_MS && Some(**at) != own);
        u32::try_from(earlier.count()).unwrap_or(u32::MAX)
    }

    /// Returns whether any replica is being repaired, or is moving here.
    pub(crate) fn is_any_open(&self) -> bool {
        !lock(&self.0).open.is_empty()
    }

    /// Returns the shards whose replicas are being repaired, or are moving here.
    pub(crate) fn open_shards(&self) -> BTreeSet<u32> {
        lock(&self.0).open.keys().copied().collect()
    }

    /// Returns the repair of a shard, if it has one.
    pub(crate) fn of(&self, shard: u32) -> Option<Repair> {
        lock(&self.0).open.get(&shard).filter(|it| it.finding.cause != Cause::Moved).cloned()
    }

    /// Returns whether a replica of a shard is moving to this node.
    pub(crate) fn is_moving_here(&self, shard: u32) -> bool {
        self.finding(shard).is_some_and(|finding| finding.cause == Cause::Moved)
    }

    /// Returns why a replica that is moving here does not go on.
    pub(crate) fn obstacle_of_move(&self, shard: u32) -> Option<String> {
        lock(&self.0)
            .open
            .get(&shard)
            .filter(|it| it.finding.cause == Cause::Moved)?
            .obstacle
            .clone()
    }

    pub(crate) fn finding(&self, shard: u32) -> Option<Finding> {
        lock(&self.0).open.get(&shard).map(|repair| repair.finding.clone())
    }

    /// Returns whether a replica is the new one of a repair that has not ended.
    pub(crate) fn is_filling(&self, handle: &ShardHandle) -> bool {
        let known = lock(&self.0);
        known.open.get(&handle.number).is_some_and(|it| it.new == Some(handle.group.replica()))
    }

    /// Returns how many repairs of a shard have ended since the start.
    pub(crate) fn count(&self, shard: u32, cause: Cause) -> u64 {
        lock(&self.0).ended.get(&(shard, cause)).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_replicas_of_a_new_disk_count_once_across_restarts() {
        let (repairs, dir) = (Repairs::default(), tempfile::tempdir().unwrap());
        std::fs::write(dir.path().join(HISTORY), "1000\n").unwrap();
        repairs.load_history(&prkdb_storage::disk::RealDisk, dir.path());
        repairs.note_start(4000, Some(1000));
        repairs.begin(1, &Finding::new(Cause::Missing, &""), 5000);
        repairs.begin(2, &Finding::new(Cause::DamagedRecord, &""), 5000);
        assert_eq!([1, 2].map(|shard| repairs.earlier_today(shard, 6000)), [0, 1]);
    }

    #[test]
    fn the_shards_of_one_start_count_once_and_for_a_day() {
        let (repairs, dir) = (Repairs::default(), tempfile::tempdir().unwrap());
        std::fs::write(dir.path().join(HISTORY), "1000\nd\u{e4}maged\n2000\n5000\n").unwrap();
        repairs.load_history(&prkdb_storage::disk::RealDisk, dir.path());
        repairs.begin(1, &Finding::new(Cause::Missing, &""), 5000);
        assert_eq!([1, 2].map(|shard| repairs.earlier_today(shard, 6000)), [2, 3]);
        assert_eq!(repairs.earlier_today(2, 2000 + DAY_MS.cast_signed()), 1);
    }
}
