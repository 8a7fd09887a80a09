//! Scrubs the node's logs for damage: periodically at a limited rate, and soon after a read finds damage.
//!
//! Damage is logged, counted, and reported by `status`. In a cluster it begins a repair.

use std::{
    collections::BTreeSet,
    io,
    ops::ControlFlow,
    ops::Range,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use prkdb_driver::{
    Activity,
    signal::{Signal, Wake},
};
use prkdb_storage::{
    StorageError,
    log::{Damaged, Lost},
};
use prkdb_types::ErrorCode;
use tracing::{debug, error};

use super::{
    core::Node,
    outcome::{Failure, of_a_read},
    shards::{ShardDamage, ShardHandle},
};

/// Minimum pause between two scrubs.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// Maximum number of damaged places that are logged individually.
const PLACES_LOGGED_MAX: usize = 1000;
/// A scrub that takes less time always begins with the first segment.
const SHORT_SCRUB: Duration = Duration::from_mins(10);

/// Wakes the scrubber.
#[derive(Default)]
pub struct Damage {
    signal: Signal,
    /// A read found damage since the last scrub began.
    is_met: AtomicBool,
}

impl std::fmt::Debug for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Damage").finish_non_exhaustive()
    }
}

impl Damage {
    /// Schedules a scrub.
    pub(crate) fn scrub_soon(&self) {
        if !self.is_met.swap(true, Ordering::AcqRel) {
            self.signal.wake();
        }
    }
}

impl Node {
    /// Marks the replica in which a request has met damage, and returns it.
    pub(crate) fn note_failure(&self, failure: &Failure) -> Option<Arc<ShardHandle>> {
        let file = failure.damaged_file.as_ref()?;
        let replicas = self.shards().numbers().flat_map(|shard| self.shards().both(shard));
        let handle = replicas.into_iter().find(|handle| file.starts_with(handle.dir.path()))?;
        if handle.note_damage(|| failure.to_string()) {
            error!(%failure, "a read found damage");
        }
        self.damage.scrub_soon();
        Some(handle)
    }

    /// Marks a replica in whose log anything has met damage: a request of any protocol, a backup, or the node's own work.
    pub fn note_met_damage(&self, handle: &ShardHandle) {
        let Some(failure) = handle.shard.take_met_damage() else { return };
        self.damage.scrub_soon();
        if handle.note_damage(|| failure.clone()) {
            error!(%failure, "a read found damage");
        }
    }

    /// Returns the answer to a read that failed. If it has met damage and another replica is sound, the client is made
    /// to ask that one.
    pub(crate) fn read_failed(&self, failure: Failure) -> Failure {
        let damaged = self.note_failure(&failure);
        of_a_read(damaged.and_then(|it| self.cluster().read_elsewhere(&it)).unwrap_or(failure))
    }
}

/// Returns the failure of a reader that cannot read a batch. `place` has the collection and the number of the partition.
pub fn unreadable(place: (&str, u32), batch: Range<u64>, error: &StorageError) -> Failure {
    let failure = Failure::from(error);
    if failure.code != ErrorCode::Corrupt {
        return failure;
    }
    let (collection, number) = place;
    let Range { start: offset, end: next } = batch;
    let message = format!(
        "collection '{collection}', partition {number}: damaged at offset {offset}: {}",
        failure.message
    );
    let hint = format!("an earlier backup may have it; --from {next} continues after it");
    Failure { message: message.into(), ..failure }.with_hint(hint)
}

/// The thread that reads.
pub(super) struct Scrubber {
    node: Arc<Node>,
    thread: JoinHandle<()>,
}

impl Scrubber {
    /// Starts the thread, which begins to read at once.
    ///
    /// # Errors
    /// The system gives none.
    pub(super) fn start(node: &Arc<Node>) -> io::Result<Self> {
        let reading = Arc::clone(node);
        let thread =
            thread::Builder::new().name("scrub".to_owned()).spawn(move || run(&reading))?;
        Ok(Self { node: Arc::clone(node), thread })
    }

    /// Ends the thread.
    pub(super) fn stop(self) {
        self.node.damage.signal.stop();
        // A panic of the thread has ended the process already.
        let _ended = self.thread.join();
    }
}

/// The thread was asked to stop.
struct Stopped;

fn run(node: &Node) {
    let every = node.config().scrub_every;
    let signal = &node.damage.signal;
    let mut logged = BTreeSet::new();
    // The first reading begins at once.
    let mut limit = (!every.is_zero()).then_some(Duration::ZERO);
    let mut is_first = !every.is_zero();
    while signal.wait(limit) != Wake::Stop {
        let started = node.clock().monotonic();
        node.damage.is_met.store(false, Ordering::Release);
        if read_all(node, std::mem::take(&mut is_first), &mut logged).is_err() {
            return;
        }
        let pause = if every.is_zero() { PAUSE_MIN } else { every.min(PAUSE_MIN) };
        if signal.pause(pause) == Wake::Stop {
            return;
        }
        let took = node.clock().monotonic().saturating_sub(started);
        limit = if node.damage.is_met.load(Ordering::Acquire) {
            Some(Duration::ZERO)
        } else {
            (!every.is_zero()).then(|| every.saturating_sub(took))
        };
    }
}

fn read_all(node: &Node, is_first: bool, logged: &mut BTreeSet<String>) -> Result<(), Stopped> {
    let mut handles: Vec<_> = node.shards().local().collect();
    let sizes: Vec<u64> = handles.iter().map(|handle| handle.shard.written_bytes()).collect();
    let start = starting_place(&sizes, node.config().scrub_rate, node.clock().wall_ms());
    if let Some((at, skipped_bytes)) = start.filter(|_| is_first)
        && let Some(handle) = handles.get(at)
    {
        read(node, handle, skipped_bytes, logged)?;
        // That shard comes again at the end: only a whole reading shows that it is sound.
        handles.rotate_left(at + 1);
    }
    handles.iter().try_for_each(|handle| read(node, handle, 0, logged))
}

/// Returns the log and the byte in it at which the first scrub begins, given the sizes of the logs; `None` for the start.
///
/// The place goes round with the clock, no faster than a scrub reads. So a node that restarts continues at or before the
/// place that it had reached, and needs no file for that. A round is a power of two long, so that it rarely changes.
fn starting_place(sizes: &[u64], bytes_per_second: u64, wall_ms: i64) -> Option<(usize, u64)> {
    let all: u64 = sizes.iter().sum();
    let seconds = all.div_ceil(bytes_per_second.max(1));
    if seconds < SHORT_SCRUB.as_secs() {
        return None;
    }
    let round = seconds.checked_next_power_of_two()?;
    let passed = (wall_ms / 1000).unsigned_abs() % round;
    let mut place = u64::try_from(u128::from(all) * u128::from(passed) / u128::from(round)).ok()?;
    for (at, size) in sizes.iter().enumerate() {
        match place.checked_sub(*size) {
            Some(rest) => place = rest,
            None => return Some((at, place)),
        }
    }
    None
}

/// Scrubs the log of a shard after its first `skipped_bytes`, and logs new damage.
fn read(
    node: &Node,
    handle: &ShardHandle,
    skipped_bytes: u64,
    logged: &mut BTreeSet<String>,
) -> Result<(), Stopped> {
    let _scrubbing = node.metrics.activities.begin(Activity::Scrubbing);
    let shard = handle.number;
    let mut found = ShardDamage::default();
    let mut on_damage = |path: &Path, damaged: Damaged| {
        let what = describe(node, handle, &damaged);
        let place = format!("{} at byte {}", path.display(), damaged.position);
        if found.places == 0 {
            found.first = format!("{what} ({place})");
            // The rest of the log may take hours.
            handle.note_damage(|| found.first.clone());
        }
        found.places += 1;
        if logged.len() < PLACES_LOGGED_MAX && logged.insert(place.clone()) {
            error!(shard, place, "damaged: {what}");
        }
    };
    let (mut since, mut is_stopped) = (node.clock().monotonic(), false);
    let mut pace = |bytes: u64| {
        let now = node.clock().monotonic();
        let rest =
            time_for(bytes, node.config().scrub_rate).saturating_sub(now.saturating_sub(since));
        let wake = node.damage.signal.pause(rest);
        since = node.clock().monotonic();
        is_stopped = wake == Wake::Stop;
        if is_stopped || handle.is_stopped() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let Some(read) = handle.shard.read_for_damage_from(skipped_bytes, &mut pace, &mut on_damage)
    else {
        // Otherwise a repair has replaced the replica.
        return if is_stopped { Err(Stopped) } else { Ok(()) };
    };
    debug!(shard, entries = read.entries, bytes = read.bytes, damaged = read.damaged, "log read");
    // Damage can be cleaned away. But a read may have met some that came after this reading had passed.
    if found.places > 0 || (skipped_bytes == 0 && !node.damage.is_met.load(Ordering::Acquire)) {
        handle.set_damage(found);
    }
    Ok(())
}

/// Returns how long reading this many bytes takes at a rate.
fn time_for(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second.max(1))
}

/// Describes the lost records, with the names that clients know.
fn describe(node: &Node, handle: &ShardHandle, damaged: &Damaged) -> String {
    let Lost::Records { partition, offset, count } = damaged.lost else {
        return damaged.lost.to_string();
    };
    let offsets = match count {
        0 | 1 => format!("offset {offset}"),
        _ => format!("offsets {offset} to {}", offset + u64::from(count) - 1),
    };
    let hosted = handle.shard.catalog();
    let catalog = node.catalog();
    let named = hosted.partitions.get(&partition).and_then(|hosted| {
        let collection = catalog.collections.get(&hosted.collection)?;
        Some(format!("collection '{}', partition {}", collection.name, hosted.number))
    });
    format!("{}, {offsets}", named.unwrap_or_else(|| format!("partition {partition} of the shard")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_restarts_every_hour_reads_all_of_its_logs() {
        let (sizes, rate) = ([1 << 20, 3 << 40, 0, 1 << 40], 16 << 20);
        let all: u64 = sizes.iter().sum();
        let place = |hour: i64| {
            let (at, byte) = starting_place(&sizes, rate, (490_000 + hour) * 3_600_000).unwrap();
            assert!(byte < sizes[at]);
            sizes[..at].iter().sum::<u64>() + byte
        };
        let steps: Vec<u64> =
            (0..146).map(|hour| (place(hour + 1) + all - place(hour)) % all).collect();
        assert!(steps.iter().all(|step| *step <= rate * 3600), "a start skips unread bytes");
        assert!(steps.iter().sum::<u64>() >= all, "a round takes more than twice a scrub");
        assert_eq!(starting_place(&[1 << 30], rate, 1_234_567), None);
    }

    #[test]
    fn a_rate_says_how_long_a_piece_takes() {
        assert_eq!(time_for(1 << 20, 16 << 20), Duration::from_micros(62_500));
        assert_eq!(time_for(u64::MAX, 0), Duration::from_micros(u64::MAX));
    }
}
