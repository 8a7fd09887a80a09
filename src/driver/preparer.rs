//! The thread that prepares segments, and runs the work that follows a full one.

use std::{io, ops::ControlFlow, sync::atomic::Ordering, time::Duration};

use prkdb_storage::{
    disk::is_out_of_files,
    log::{PrepareDone, PrepareJob, PrepareMode, Prepared},
};
use tracing::debug;

use super::{
    activities::Activity,
    rate::AppendRate,
    room::{self, Room},
    sidecars,
    signal::Wake,
    threads::{Shared, end},
};

/// How long after a full disk the next preparation is tried.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);
/// Above this rate of appended bytes per second, zeroing ahead would take the rate from the writer.
const ZERO_BELOW_BYTES_PER_SECOND: u64 = 64 << 20;
/// The longest pause between two steps of zeros.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// Runs until the driver stops.
pub(super) fn run(shared: &Shared) {
    let mut retry = None;
    let mut is_on_reserve = false;
    let mut rate = AppendRate::default();
    let mut room = Room::default();
    loop {
        // The flusher keeps asking for a segment: ignore it between the retries on a full disk.
        let wake = match retry.take() {
            Some(limit) => shared.prepare.pause(limit),
            None => shared.prepare.wait(shared.reserve.is_lacking().then_some(FULL_DISK_RETRY)),
        };
        if wake == Wake::Stop {
            return;
        }
        rate.sample(shared.clock.monotonic(), shared.observer.written_bytes());
        if !is_on_reserve && shared.reserve.is_in_use() {
            is_on_reserve = true;
            shared.shard.on_reserve(true);
        }
        // Another shard may have restored the reserve since the last round.
        let mut has_released = false;
        while let Some(job) = shared.shard.next_prepare() {
            rate.sample(shared.clock.monotonic(), shared.observer.written_bytes());
            let writes_zeros = zeros_help(shared, &rate) && !is_on_reserve;
            let mode = if writes_zeros { PrepareMode::Zero } else { PrepareMode::Allocate };
            debug!(shard = shared.number, file = %job.path().display(), ?mode, "prepare");
            let result = prepare(shared, &job, mode, &mut rate);
            let reason = result.as_ref().err().map(ToString::to_string);
            if let Err(error) = &result {
                shared.shard.set_lacks_files(is_out_of_files(error));
            }
            let prepared = shared.shard.prepared(job, result);
            shared
                .has_no_segment
                .store(!matches!(prepared, Ok(Prepared::Ready)), Ordering::Release);
            shared.flush.wake();
            match prepared {
                Ok(Prepared::Ready) => {}
                Ok(Prepared::DiskFull) => {
                    let reason = reason.unwrap_or_default();
                    debug!(shard = shared.number, reason, "cannot prepare a segment; will retry");
                    if !has_released && shared.shard.has_unflushed() && room::release(shared) {
                        (has_released, is_on_reserve) = (true, true);
                        shared.shard.on_reserve(true);
                        continue;
                    }
                    retry = Some(FULL_DISK_RETRY);
                    break;
                }
                Err(source) => {
                    let _failed: Result<(), ()> = end(shared, "prepare", source);
                    return;
                }
            }
        }
        sidecars::write(shared.number, &shared.shard, shared.activities());
        shared.checkpoint.wake();
        if !is_on_reserve && retry.is_none() && shared.reserve.is_lacking() {
            // The shard started without a reserve, so a failure here does not stop writes.
            let _later = shared.reserve.restore();
        }
        if is_on_reserve && retry.is_none() {
            let restored = shared.reserve.restore();
            if restored.as_ref().is_err_and(is_out_of_files) {
                shared.shard.set_lacks_files(true);
            }
            is_on_reserve = restored.is_err();
            shared.shard.on_reserve(is_on_reserve);
            retry = is_on_reserve.then_some(FULL_DISK_RETRY);
        }
        room.check(shared.number, &shared.shard);
    }
}

/// Zeros make small syncs faster, but they double the bytes that the disk writes.
fn zeros_help(shared: &Shared, rate: &AppendRate) -> bool {
    rate.bytes_per_second < ZERO_BELOW_BYTES_PER_SECOND && !shared.group_sizes.are_large()
}

fn prepare(
    shared: &Shared,
    job: &PrepareJob,
    mode: PrepareMode,
    rate: &mut AppendRate,
) -> io::Result<PrepareDone> {
    let activity = match mode {
        _ if job.frees_space() => Activity::Deleting,
        PrepareMode::Zero => Activity::Zeroing,
        PrepareMode::Allocate => Activity::Allocating,
    };
    shared.activities().run(activity, || job.run_paced(mode, pace(shared, rate)))
}

/// Returns the function to call between steps of zeros. It leaves the disk to the writer for as long as the step took,
/// and ends the zeroing when the writer needs the segment, or when zeros no longer help.
fn pace(shared: &Shared, rate: &mut AppendRate) -> impl FnMut() -> ControlFlow<()> {
    let mut begun = shared.clock.monotonic();
    move || {
        let now = shared.clock.monotonic();
        rate.sample(now, shared.observer.written_bytes());
        if !zeros_help(shared, rate) || shared.shard.is_short_of_room() {
            return ControlFlow::Break(());
        }
        match shared.prepare.pause(now.saturating_sub(begun).min(PAUSE_MAX)) {
            Wake::Stop => return ControlFlow::Break(()),
            // A large segment takes seconds, which checkpoints should not wait for.
            Wake::Work => {
                sidecars::write(shared.number, &shared.shard, shared.activities());
                shared.checkpoint.wake();
            }
            Wake::Quiet => {}
        }
        begun = shared.clock.monotonic();
        ControlFlow::Continue(())
    }
}
