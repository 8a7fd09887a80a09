//! A shard's leader takes a base when one is due, beside the rounds, and offers it until a page names it.

use std::sync::{Arc, OnceLock};

use prkdb_archive::{Base, Folder, blocking};
use prkdb_storage::log::entry::LogId;
use prkdb_types::ErrorCode;
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{
    compare::{applied, purged},
    failing::Failing,
    millis,
    steps::Ask,
    unavailable,
};
use crate::{Node, outcome::Failure, proposer::no_leader, shards::ShardHandle};

/// A base is due when the log since the last one is this many times its size.
const LOG_PER_BASE: u64 = 4;
/// The pause after a failed base grows up to this many times its duration, because the next attempt reads and uploads as much
/// again. After damage it is that long at once.
const PAUSE_PER_ATTEMPT_MAX: u32 = 10;

/// A base that is being taken, or that has ended. Dropping it releases its files.
#[derive(Debug)]
pub(super) struct Job {
    /// The last applied entry at its beginning. The base ends there or later.
    from: LogId,
    page: u64,
    /// The base; or why there is none, and when to try again.
    result: Arc<OnceLock<Result<Base, (Failing, Instant)>>>,
    /// Why the attempt before this one has failed.
    earlier_failure: Option<Failing>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug, Default)]
pub(super) struct Offer {
    /// The beginning of the job, if there is one.
    pub(super) from: Option<LogId>,
    pub(super) base: Option<Base>,
    pub(super) failure: Option<Failing>,
}

/// Ends a job that is of no use, and begins one that is due. `continues` says whether the archived log goes on.
pub(super) fn tend(
    node: &Node,
    (handle, folder): (&Arc<ShardHandle>, &Folder),
    (ask, continues): (&Ask, bool),
    job: &mut Option<Job>,
) -> Offer {
    let ended = job.take_if(|job| !job.is_useful(handle, ask, continues));
    if job.is_none() && (!continues || is_due(node, handle, ask)) {
        let result = Arc::<OnceLock<_>>::default();
        let (from, page) = (applied(&handle.shard), ask.target.page);
        let room = Arc::clone(&node.archive.base_room);
        let earlier_failure = ended.and_then(|job| job.failure());
        let begun = (page, ask.time_ms);
        let work = run(
            Arc::clone(handle),
            (folder.clone(), ask.target.folder_id.clone()),
            begun,
            room,
            earlier_failure.clone(),
        );
        let slot = Arc::clone(&result);
        let task = tokio::spawn(async move { drop(slot.set(work.await)) });
        *job =
            Some(Job { from, page, result, earlier_failure, _task: AbortOnDropHandle::new(task) });
    }
    let Some(job) = job else { return Offer::default() };
    let base = job.result.get().and_then(|result| result.as_ref().ok()).cloned();
    Offer { from: Some(job.from), base, failure: job.failure() }
}

impl Job {
    fn is_useful(&self, handle: &ShardHandle, ask: &Ask, continues: bool) -> bool {
        let is_over = match self.result.get() {
            Some(Ok(base)) => ask.row.base.as_ref().is_some_and(|named| named.name == base.name),
            Some(Err((_, retry_at))) => Instant::now() >= *retry_at,
            None => false,
        };
        let fits = if continues {
            ask.row.can_use(self.page, self.from.index)
        } else {
            // The log begins again at `from`: past what could not be continued, and where this replica has it.
            self.page >= ask.row.base_page_min
                && self.from.index >= purged(&handle.shard)
                && ask
                    .row
                    .mark
                    .is_none_or(|mark| self.from.index > mark.index || self.page == ask.target.page)
        };
        !is_over && fits && (ask.bases_from_page..=ask.target.page).contains(&self.page)
    }

    fn failure(&self) -> Option<Failing> {
        match self.result.get() {
            Some(result) => result.as_ref().err().map(|(failure, _)| failure.clone()),
            None => self.earlier_failure.clone(),
        }
    }
}

fn is_due(node: &Node, handle: &ShardHandle, ask: &Ask) -> bool {
    let Some(base) = &ask.row.base else { return true };
    let log_bytes_max = base.bytes.saturating_mul(LOG_PER_BASE).max(node.config().checkpoint_bytes);
    // Another leader has an entry of its own, so generations are compared on one replica only.
    let has_changed = applied(&handle.shard).index > base.index
        || handle.shard.checkpoint_generation() > base.generation;
    base.page < ask.bases_from_page
        || ask.row.log_bytes > log_bytes_max
        || (has_changed && ask.time_ms.saturating_sub(base.time_ms) >= millis(ask.window / 2))
}

async fn run(
    handle: Arc<ShardHandle>,
    (folder, folder_id): (Folder, String),
    begun: (u64, i64),
    room: Arc<Semaphore>,
    earlier_failure: Option<Failing>,
) -> Result<Base, (Failing, Instant)> {
    let (shard, began, term) = (handle.number, Instant::now(), handle.term());
    let mut leading = handle.leading();
    let taken = tokio::select! {
        taken = take(&handle, (&folder, &folder_id), begun, room) => taken,
        _ = leading.wait_for(|now| *now != term) => Err(no_leader()),
    };
    match taken {
        Ok(base) => {
            info!(shard, bytes = base.bytes, ms = millis(began.elapsed()), "a base is archived");
            Ok(base)
        }
        Err(failure) => {
            warn!(shard, %failure, "cannot upload a base backup; will retry");
            let failing = Failing::after(earlier_failure.as_ref(), &failure);
            let factor = match failure.code {
                ErrorCode::Corrupt => PAUSE_PER_ATTEMPT_MAX,
                _ => (failing.attempts - 1).min(PAUSE_PER_ATTEMPT_MAX),
            };
            let retry_at = Instant::now() + failing.pause() + began.elapsed() * factor;
            Err((failing, retry_at))
        }
    }
}

async fn take(
    handle: &ShardHandle,
    (folder, folder_id): (&Folder, &str),
    begun: (u64, i64),
    room: Arc<Semaphore>,
) -> Result<Base, Failure> {
    if folder.id().await?.as_deref() != Some(folder_id) {
        return Err(unavailable(format!(
            "the folder at {} is missing or was replaced",
            folder.url()
        )));
    }
    let shard = Arc::clone(&handle.shard);
    let saved = if handle.checkpoint_if_room().await? {
        blocking(move || shard.copy()).await??
    } else {
        None
    };
    let copy = match saved {
        Some(copy) => copy,
        None => handle.copy_in_memory().await?,
    };
    Ok(folder.put_base(handle.number, copy, begun, room).await?)
}
