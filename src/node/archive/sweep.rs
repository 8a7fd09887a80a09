//! The writer moves the oldest point forward with the window, and then deletes what no kept point needs.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_archive::Page;
use prkdb_driver::signal::lock;
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::{
    clock::stamp, compare::confirm, failing::Failing, journal::Journal, millis, unavailable,
    writer::note_damage,
};
use crate::{Node, outcome::Failure};

const SWEEPS_PER_WINDOW: u32 = 8;
const SWEEP_INTERVAL_MAX: Duration = Duration::from_hours(1);

pub(super) struct Sweeper {
    /// The beginning of the last sweep, or else of the term.
    last: Instant,
    has_swept: bool,
    /// The newest page at the last sweep. The folder is checked again once it has changed.
    checked_page: u64,
    /// The deletions, which run beside the rounds.
    deleting: Option<AbortOnDropHandle<()>>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// The page of the point before which everything is deleted.
    deleted_before: u64,
    /// When a sweep that has failed is retried.
    retry_at: Option<Instant>,
}

/// Returns the time at which the window begins. It stands still while retention is paused.
fn cutoff_ms(node: &Node, window: Duration) -> i64 {
    let now_ms = node.shards().get(0).map_or(0, |metadata| metadata.log_time.now().ms);
    now_ms.saturating_sub(millis(window))
}

/// Shows how a sweep has ended, and plans the retry of a failed one.
fn note_end(node: &Node, progress: &Mutex<Progress>, failure: Option<&Failure>) {
    if let Some(failure) = failure {
        warn!(%failure, "cannot delete old objects of the archive; will retry");
    }
    node.archive.view.send_modify(|view| {
        view.failing_sweep = failure.map(|it| Failing::after(view.failing_sweep.as_ref(), it));
        lock(progress).retry_at = view.failing_sweep.as_ref().map(|it| Instant::now() + it.pause());
    });
}

impl Sweeper {
    pub(super) fn new() -> Self {
        Self {
            last: Instant::now(),
            has_swept: false,
            checked_page: 0,
            deleting: None,
            progress: Arc::default(),
        }
    }

    /// Returns whether a sweep has work. An idle cluster whose window has passed sends no request.
    pub(super) fn is_due(&self, node: &Node, window: Duration, newest: &Page) -> bool {
        let Some((oldest, last)) = newest.oldest.zip(newest.newest) else { return false };
        if !self.deleting.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            return false;
        }
        let Progress { deleted_before, retry_at } = *lock(&self.progress);
        if let Some(retry_at) = retry_at {
            return Instant::now() >= retry_at;
        }
        let may_move = oldest.page != last.page && oldest.time_ms < cutoff_ms(node, window);
        let is_time = self.last.elapsed() >= (window / SWEEPS_PER_WINDOW).min(SWEEP_INTERVAL_MAX);
        // Leaders may change more often than sweeps are due.
        (is_time || (may_move && !self.has_swept))
            && (may_move || newest.number != self.checked_page || deleted_before != oldest.page)
    }

    /// Sweeps a journal that was read in this round, together with the marker of a conflict. `status` reports a failure.
    pub(super) async fn sweep(
        &mut self,
        node: &Arc<Node>,
        (term, window): (u64, Duration),
        journal: &mut Journal,
    ) {
        (self.last, self.has_swept) = (Instant::now(), true);
        let kept = match self.choose_kept(node, (term, window), journal).await {
            Ok(Some(kept)) => kept,
            ended => return note_end(node, &self.progress, ended.err().as_ref()),
        };
        let (node, progress) = (Arc::clone(node), Arc::clone(&self.progress));
        let (folder, newest) = (journal.folder.clone(), journal.newest.clone());
        let task = tokio::spawn(async move {
            let swept = folder.sweep_before(&kept, &newest).await;
            if let Ok(objects) = swept {
                debug!(objects, "the archive is swept");
                lock(&progress).deleted_before = kept.number;
            }
            note_end(&node, &progress, swept.err().map(Failure::from).as_ref());
        });
        self.deleting = Some(AbortOnDropHandle::new(task));
    }

    /// Moves the oldest point to the beginning of the window. Returns its page if objects before it are to be deleted.
    async fn choose_kept(
        &mut self,
        node: &Node,
        (term, window): (u64, Duration),
        journal: &mut Journal,
    ) -> Result<Option<Page>, Failure> {
        if node.archive.view.borrow().conflict.is_some() {
            return Ok(None);
        }
        let (folder, cutoff_ms) = (journal.folder.clone(), cutoff_ms(node, window));
        let (point, damage) = folder.search_point(&journal.newest, cutoff_ms).await?;
        damage.iter().for_each(|damage| note_damage(node, damage));
        self.checked_page = journal.newest.number;
        let is_oldest = journal.newest.oldest.is_some_and(|oldest| oldest.page == point.page);
        if is_oldest && lock(&self.progress).deleted_before == point.page {
            return Ok(None);
        }
        let kept = match folder.page(point.page).await {
            Err(error) if error.is_damage() => {
                // The window passes it with the next point.
                note_damage(node, &error);
                return Ok(None);
            }
            page => page?,
        };
        let moved = move_oldest(node, term, journal, &kept).await;
        if !bug!(SweepByDeposed) {
            moved?;
        }
        self.checked_page = journal.newest.number;
        Ok(Some(kept))
    }
}

/// Makes a point the oldest one of the newest page.
async fn move_oldest(
    node: &Node,
    term: u64,
    journal: &mut Journal,
    kept: &Page,
) -> Result<(), Failure> {
    confirm(&*node.shard(0)?, term).await?;
    if journal.newest.oldest.is_none_or(|oldest| oldest.page != kept.number) {
        let ends_at_point = journal.newest.ends_at_point;
        let mut page = Page { oldest: kept.newest, ends_at_point, ..journal.newest.next() };
        stamp(node, &mut page);
        match journal.add(page).await {
            // A full store accepts the page only after the deletions. Until then it lists points that have left the window.
            Err(failure) if failure.code == ErrorCode::DiskFull => {}
            added => added?,
        }
    }
    // A writer that was frozen can add a page whose number a sweep has freed. No reader finds that page.
    if journal.folder.newest_number().await? == journal.newest.number {
        return Ok(());
    }
    Err(unavailable("another writer has added a page to the journal".to_owned()))
}
