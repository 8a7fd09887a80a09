//! Measures how long the disk takes for a sync: at the start, to set the election timeout, and then continuously, to
//! detect a stalled disk.
//!
//! A vote counts once it is synced, by the candidate and by the voters. With a slow disk and the
//! usual timeouts every candidate gives up before it can win.

use std::{
    future::ready,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use prkdb_driver::SyncTimes;
use prkdb_storage::{
    bug::bug,
    clock::Clock,
    disk::{Disk, DiskFile},
};
use tracing::{debug, info, warn};

use super::lock_file::LockFile;
use crate::{
    Node,
    fatal::Fatal,
    health::{DiskHealth, Health, RECOVERY_TIME, STALL_LIMIT},
    metrics::Metrics,
    tasks::{Next, Task, Tasks},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A longer time between two checks means that the process was paused, which is not the fault of its disk.
const PAUSED_AFTER: Duration = Duration::from_secs(2);
/// A node with peers syncs a file if its logs have not been synced for this long.
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);
/// The free disk space is measured at this interval.
const SPACE_INTERVAL: Duration = Duration::from_millis(500);
/// The file that is written for the measurement.
const NAME: &str = "SYNC.tmp";
/// Number of measurements; the median counts.
const TRIES: usize = 3;
/// How many syncs fit into the shortest time without a leader: a vote of the candidate, one of its voters, and as much
/// for the disk's other work.
const SYNCS: u32 = 4;

/// Returns the shortest and longest time without a leader before an election: as configured, or longer on a slow disk.
pub(super) fn election_timeout(
    (shortest, longest): (Duration, Duration),
    dir: &Path,
    node: &Node,
) -> (Duration, Duration) {
    let sync = match measure(dir, node) {
        Ok(sync) => sync,
        Err(error) => {
            warn!(%error, "cannot measure the sync time");
            return (shortest, longest);
        }
    };
    let slower = follow((shortest, longest), sync);
    if slower.0 > shortest {
        let (sync_ms, election_ms) = (sync.as_millis(), slower.1.as_millis());
        info!(sync_ms, election_ms, "the disk is slow: elections take longer");
    }
    slower
}

fn follow((shortest, longest): (Duration, Duration), sync: Duration) -> (Duration, Duration) {
    let spread = longest.saturating_sub(shortest);
    let slow = sync * SYNCS;
    if slow <= shortest { (shortest, longest) } else { (slow, slow + spread + 2 * sync) }
}

fn measure(dir: &Path, node: &Node) -> io::Result<Duration> {
    let (file, clock) = (create_unlinked(node.disk(), dir)?, node.clock());
    let mut times = Vec::with_capacity(TRIES);
    for _ in 0..TRIES {
        let began = clock.monotonic();
        file.write_at(file.len()?, &[IoSlice::new(&[0; 512])])?;
        file.sync_data()?;
        times.push(clock.monotonic().saturating_sub(began));
    }
    times.sort_unstable();
    Ok(times.get(TRIES / 2).copied().unwrap_or_default())
}

fn create_unlinked(disk: &dyn Disk, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let path = dir.join(NAME);
    // A process that was killed may have left it.
    let _missing = disk.remove(&path);
    let file = disk.create(&path)?;
    disk.remove(&path)?;
    Ok(file)
}

/// Starts the task that judges the disk, and the thread that makes its calls to the disk.
///
/// # Errors
/// The system cannot create a thread.
pub(super) fn watch_disk(tasks: &mut Tasks, fatal: Fatal) -> io::Result<()> {
    let node = &tasks.owner;
    let mut prober = Prober {
        disk: Arc::clone(&node.disk),
        clock: Arc::clone(&node.clock),
        metrics: Arc::clone(&node.metrics),
        health: Arc::clone(&node.health),
        dir: node.config().data_dir.clone(),
        file: None,
    };
    // A stop does not wait for the thread, which may hang. It ends after the task has dropped the sender.
    let (jobs, received) = mpsc::sync_channel(0);
    let lock = LockFile::find(Arc::clone(&prober.disk), &prober.dir);
    let work = move || {
        for must_sync in received {
            prober.run(must_sync);
            if let Some(Err(error)) = lock.as_ref().map(LockFile::check) {
                fatal.raise(error);
            }
        }
    };
    thread::Builder::new().name("disk-probe".to_owned()).spawn(work)?;
    let watch = DiskWatch { jobs, next_job: Duration::ZERO, stalls: StallDetector::default() };
    tasks.repeat(Task::new("measure the disk", CHECK_INTERVAL), watch, |node, watch| {
        watch.check(node);
        Box::pin(ready(Ok(Next::Pause)))
    });
    Ok(())
}

struct DiskWatch {
    /// Each job says whether to sync, besides measuring the free space.
    jobs: mpsc::SyncSender<bool>,
    next_job: Duration,
    stalls: StallDetector,
}

impl DiskWatch {
    fn check(&mut self, node: &Node) {
        let (now, times) = (node.clock().monotonic(), node.metrics.activities.syncs.times());
        let limit = node.timeouts().of(STALL_LIMIT);
        let (before, disk) = (node.health.disk(), self.stalls.check(now, times, limit));
        node.health.set_disk(disk);
        match (before.is_stalled, disk.is_stalled) {
            (false, true) => warn!(?limit, "the disk is stalled: a sync has exceeded the limit"),
            (true, false) => info!("the disk is no longer stalled"),
            _ => {}
        }
        let is_idle = times.running_since.is_none() && now >= times.last_end + IDLE_TIME_MAX;
        let must_sync = is_idle && !node.other_replicas().is_empty() && !bug!(IdleDiskNotProbed);
        if now >= self.next_job && self.jobs.try_send(must_sync).is_ok() {
            self.next_job = now + SPACE_INTERVAL;
        }
    }
}

/// Decides from the times of syncs whether a disk is stalled.
#[derive(Debug, Default)]
struct StallDetector {
    last_check: Duration,
    /// The end of the last pause of the process.
    awake_since: Duration,
    stalled_until: Duration,
}

impl StallDetector {
    fn check(&mut self, now: Duration, times: SyncTimes, limit: Duration) -> DiskHealth {
        if now > std::mem::replace(&mut self.last_check, now) + PAUSED_AFTER {
            self.awake_since = now;
        }
        let began = times.running_since.map_or(now, |began| began.max(self.awake_since));
        let current = now.saturating_sub(began);
        let is_hanging = current > limit;
        if is_hanging {
            self.stalled_until = now + RECOVERY_TIME;
        }
        let sync_time = current.max(times.recent);
        DiskHealth { sync_time, is_hanging, is_stalled: now < self.stalled_until }
    }
}

/// The calls to the disk that only measure it.
struct Prober {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    dir: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
}

impl Prober {
    fn run(&mut self, must_sync: bool) {
        let metrics = Arc::clone(&self.metrics);
        // It includes the free space, because a hang there would keep this thread from syncing.
        let call = metrics.activities.syncs.begin(self.clock.monotonic());
        if let Ok(space) = self.disk.space(&self.dir) {
            self.health.set_space((space.free, space.total));
        }
        if must_sync {
            match self.sync() {
                Ok(()) => call.synced(self.clock.monotonic()),
                // A full disk or a failed log has its own report.
                Err(error) => debug!(%error, "cannot measure the sync time"),
            }
        }
    }

    /// Overwrites and syncs the file. After an error, the next call creates another file.
    fn sync(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(|| create_unlinked(&*self.disk, &self.dir), Ok)?;
        file.write_at(0, &[IoSlice::new(&[0; 512])])?;
        file.sync_data()?;
        self.file = Some(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a disk at these seconds, while a sync runs from second 10 to `end`. Returns when it hangs, and when it is stalled.
    fn judge(seconds: impl Iterator<Item = u64>, end: u64) -> [Vec<u64>; 2] {
        let (mut detector, mut found) = (StallDetector::default(), [vec![], vec![]]);
        for second in seconds {
            let running_since = (10..end).contains(&second).then_some(Duration::from_secs(10));
            let times = SyncTimes { running_since, ..SyncTimes::default() };
            let disk = detector.check(Duration::from_secs(second), times, Duration::from_secs(5));
            found[0].extend(disk.is_hanging.then_some(second));
            found[1].extend(disk.is_stalled.then_some(second));
        }
        found
    }

    #[test]
    fn disk_is_stalled_from_the_limit_until_it_has_worked_for_30_seconds() {
        assert!(judge(0..99, 16).iter().all(Vec::is_empty));
        assert_eq!(judge(0..99, 18), [vec![16, 17], (16..47).collect()]);
    }

    #[test]
    fn pause_of_the_process_is_not_a_stall() {
        assert!(judge((0..11).chain(20..99), 22).iter().all(Vec::is_empty));
        assert_eq!(judge((0..11).chain(20..99), 27)[0], [26]);
    }

    #[test]
    fn sync_time_is_the_longer_of_the_current_and_the_recent_syncs() {
        let second = Duration::from_secs(1);
        let sync_time = |running_since, recent| {
            let times = SyncTimes { running_since, recent, ..SyncTimes::default() };
            StallDetector::default().check(2 * second, times, 5 * second).sync_time
        };
        assert_eq!(sync_time(Some(second), second / 2), second);
        assert_eq!(sync_time(Some(second), 3 * second), 3 * second);
        assert_eq!(sync_time(None, Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn elections_take_longer_on_a_slow_disk_alone() {
        let ms = Duration::from_millis;
        let usual = (ms(500), ms(800));
        assert_eq!(follow(usual, ms(5)), usual);
        assert_eq!(follow(usual, ms(125)), usual);
        assert_eq!(follow(usual, ms(600)), (ms(2400), ms(3900)));
    }
}
