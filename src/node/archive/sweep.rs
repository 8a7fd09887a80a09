//! The writer moves the oldest point forward with the window, and then deletes what no kept point needs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use prkdb_archive::Page;
use prkdb_storage::bug::bug;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::{
    clock::stamp,
    compare::confirm,
    millis,
    unavailable,
    writer::{Journal, note_damage},
};
use crate::{Node, outcome::Failure};

const SWEEPS_PER_WINDOW: u32 = 8;
const SWEEP_INTERVAL_MAX: Duration = Duration::from_hours(1);

pub(super) struct Sweeper {
    /// The last sweep, or else the beginning of the term.
    last: Instant,
    has_swept: bool,
    /// The newest page at the last sweep. The folder is checked again once it has changed.
    checked_page: u64,
    /// The deletions, which run beside the rounds.
    deleting: Option<AbortOnDropHandle<()>>,
    /// The page of the point before which everything is deleted.
    deleted_before: Arc<AtomicU64>,
}

/// Returns the time at which the window begins. It stands still while retention is paused.
fn cutoff_ms(node: &Node, window: Duration) -> i64 {
    let now_ms = node.shards().get(0).map_or(0, |metadata| metadata.log_time.now().ms);
    now_ms.saturating_sub(millis(window))
}

impl Sweeper {
    pub(super) fn new() -> Self {
        Self {
            last: Instant::now(),
            has_swept: false,
            checked_page: 0,
            deleting: None,
            deleted_before: Arc::default(),
        }
    }

    /// Returns whether a sweep has work. An idle cluster whose window has passed sends no request.
    pub(super) fn is_due(&self, node: &Node, window: Duration, newest: &Page) -> bool {
        let Some((oldest, last)) = newest.oldest.zip(newest.newest) else { return false };
        let may_move = oldest != last && oldest.time_ms < cutoff_ms(node, window);
        let is_time = self.last.elapsed() >= (window / SWEEPS_PER_WINDOW).min(SWEEP_INTERVAL_MAX);
        // Leaders may change more often than sweeps are due.
        (is_time || (may_move && !self.has_swept))
            && self.deleting.as_ref().is_none_or(AbortOnDropHandle::is_finished)
            && (may_move
                || newest.number != self.checked_page
                || !self.has_deleted_before(oldest.page))
    }

    fn has_deleted_before(&self, page: u64) -> bool {
        self.deleted_before.load(Ordering::Relaxed) == page
    }

    /// Sweeps a journal that was read in this round, together with the marker of a conflict.
    pub(super) async fn sweep(
        &mut self,
        node: &Node,
        (term, window): (u64, Duration),
        journal: &mut Journal,
    ) -> Result<(), Failure> {
        (self.last, self.has_swept) = (Instant::now(), true);
        if node.archive.view.borrow().conflict.is_some() {
            return Ok(());
        }
        let (folder, cutoff_ms) = (journal.folder.clone(), cutoff_ms(node, window));
        let (point, damage) = folder.search_point(&journal.newest, cutoff_ms).await?;
        damage.iter().for_each(|damage| note_damage(node, damage));
        self.checked_page = journal.newest.number;
        if self.has_deleted_before(point.page) {
            return Ok(());
        }
        let kept = match folder.page(point.page).await {
            Err(error) if error.is_damage() => {
                // The window passes it with the next point.
                note_damage(node, &error);
                return Ok(());
            }
            page => page?,
        };
        let moved = move_oldest(node, term, journal, &kept).await;
        if !bug!(SweepByDeposed) {
            moved?;
        }
        self.checked_page = journal.newest.number;
        let deleted_before = Arc::clone(&self.deleted_before);
        let task = tokio::spawn(async move {
            match folder.sweep_before(&kept).await {
                Ok(objects) => {
                    debug!(objects, "the archive is swept");
                    deleted_before.store(kept.number, Ordering::Relaxed);
                }
                Err(error) => warn!(%error, "cannot delete old objects of the archive; will retry"),
            }
        });
        self.deleting = Some(AbortOnDropHandle::new(task));
        Ok(())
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
    if journal.newest.oldest != kept.newest {
        let ends_at_point = journal.newest.ends_at_point;
        let mut page = Page { oldest: kept.newest, ends_at_point, ..journal.newest.next() };
        stamp(node, &mut page);
        journal.add(page).await?;
    }
    // A writer that was frozen can add a page whose number a sweep has freed. No reader finds that page.
    if journal.folder.newest_number().await? == journal.newest.number {
        return Ok(());
    }
    Err(unavailable("another writer has added a page to the journal".to_owned()))
}
