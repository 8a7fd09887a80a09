//! Writes and syncs one group, and logs how that went.

use std::{io, time::Duration};

use prkdb_storage::{
    Shard,
    clock::Clock,
    log::{DirectWriter, FlushJob, Wrote},
};
use tracing::{debug, trace, warn};

use super::{activities::Activities, threads::FlushMode, unread::Unread};

/// A slower group is logged at debug level.
const SLOW_GROUP: Duration = Duration::from_millis(10);

/// The writer of one shard's groups.
#[derive(Debug)]
pub(super) struct GroupWriter {
    shard: u32,
    mode: FlushMode,
    unread: Unread,
    direct: DirectWriter,
    /// Whether the log of the process already says that direct writes are not possible.
    has_warned: bool,
}

impl GroupWriter {
    pub(super) fn new(number: u32, mode: FlushMode, shard: &Shard) -> Self {
        let unread = Unread::new(shard.segment_bytes_max());
        Self { shard: number, mode, unread, direct: DirectWriter::default(), has_warned: false }
    }

    pub(super) fn write_and_sync(
        &mut self,
        job: &FlushJob,
        has_reader: bool,
        clock: &dyn Clock,
        activities: &Activities,
    ) -> io::Result<()> {
        let (mark, begun) = (activities.mark(), clock.monotonic());
        let may_be_direct = match self.mode {
            FlushMode::Adaptive => self.unread.count(job.bytes(), has_reader, begun),
            mode => mode == FlushMode::Direct,
        };
        let call = activities.syncs.begin(begun);
        let direct = self.write(job, may_be_direct)?;
        let written = clock.monotonic();
        job.sync()?;
        let synced = clock.monotonic();
        call.synced(synced);
        let micros = |from, to: Duration| {
            u64::try_from(to.saturating_sub(from).as_micros()).unwrap_or(u64::MAX)
        };
        let (wrote_us, synced_us) = (micros(begun, written), micros(written, synced));
        let (shard, bytes) = (self.shard, job.bytes());
        let took = synced.saturating_sub(begun);
        activities.warn_if_slow(shard, mark, took, synced);
        if took >= SLOW_GROUP {
            debug!(
                shard,
                bytes,
                direct,
                wrote_us,
                synced_us,
                meanwhile = activities.since(mark),
                "slow disk"
            );
        } else {
            trace!(shard, bytes, direct, wrote_us, synced_us, "synced");
        }
        Ok(())
    }

    /// Returns whether the group went past the page cache.
    fn write(&mut self, job: &FlushJob, may_be_direct: bool) -> io::Result<bool> {
        if !may_be_direct {
            return job.write_for_sync().map(|()| false);
        }
        let wrote = self.direct.write(job)?;
        if let Wrote::CachedInstead(reason) = &wrote
            && self.mode == FlushMode::Direct
            && !std::mem::replace(&mut self.has_warned, true)
        {
            warn!(
                shard = self.shard,
                file = %job.path().display(),
                %reason,
                "cannot write directly, so the page cache is used: remove --direct-writes, or use ext4 or XFS"
            );
        }
        Ok(matches!(wrote, Wrote::Directly))
    }
}
