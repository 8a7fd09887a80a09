//! The task of the writer: it opens the journal in each term of shard 0, and decides when a round is due.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prkdb_archive::{Folder, Mark, Page, Point, Row};
use prkdb_driver::signal::lock;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::{
    clock::now_ms,
    conflict,
    failing::Failing,
    identity,
    journal::Journal,
    millis,
    record::{Behind, FolderId, Record},
    round::{Outcome, Round},
    settings::{self, Settings},
    sweep::Sweeper,
    unavailable,
};
use crate::{Node, core::Phase, outcome::Failure};

/// The pause after a round without a point. It doubles up to the interval, or to a second while a command waits.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_OF_COMMANDS_MAX: Duration = Duration::from_secs(1);
/// The time from one hold to the next is this many times its length, but at most `SPARED_INTERVALS_MAX` intervals.
const TIME_PER_HOLD: u32 = 100;
const SPARED_INTERVALS_MAX: u32 = 4;
/// After so many rounds without a point, the writer reads the folder again.
const MISSES_PER_CHECK: u32 = 8;
/// Shortest time between two checks whether a node has become the writer.
const LEAD_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Shard 0 stores the beginning of a lag that exceeds both so many intervals and this time.
const STORED_LAG_INTERVALS: u32 = 2;
const STORED_LAG_MIN: Duration = Duration::from_secs(2);

pub(super) const COPY_HINT: &str =
    "stop the copy, if there is one. Then start all nodes with a new URL for --archive";

/// What the writer knows. Empty on every other node.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// The number of the newest page and its marks; `None` until it is read.
    pub(super) page: Option<u64>,
    pub(super) marks: Option<Vec<Option<Mark>>>,
    /// The oldest and the newest point.
    pub(super) span: Option<(Point, Point)>,
    /// Every write before this time is in a point. Before the first point of a term, it is the stored time or the term's beginning.
    pub(super) covered_at: Option<Instant>,
    /// Whether writes after that time are likely.
    pub(super) is_behind: bool,
    pub(super) hold_time: Duration,
    /// Why the last round has no point.
    pub(super) cause: Option<Failure>,
    /// Rounds without a point since the last one.
    pub(super) misses: u32,
    /// By shard.
    pub(super) failing_bases: BTreeMap<u32, Failing>,
    pub(super) failing_sweep: Option<Failing>,
    /// Why two clusters were found to use the folder.
    pub(super) conflict: Option<String>,
    /// Set while the store does not have the folder that the cluster has written.
    pub(super) lost: Option<Failure>,
    /// The last object that was found missing or damaged.
    pub(super) damage: Option<String>,
    /// The last request before a round that has ended, and before one that has ended with a point.
    pub(super) attempted: u64,
    pub(super) served: u64,
    /// The page at which the oldest base of the newest point was begun.
    pub(super) bases_page: u64,
}

/// The writer of one term.
struct Writer {
    term: u64,
    /// `None` until the newest page is read, and after a failure, which leaves it unknown.
    journal: Option<Journal>,
    /// The journal before a failure, for its unconfirmed page.
    failed: Option<Journal>,
    /// The id of the folder whose store was tested.
    tested: Option<String>,
    /// Set if the archive has entries that this cluster never had.
    differs: Option<String>,
    misses: u32,
    /// Every write before this time is in a point; `None` before the first point of the term.
    covered_at: Option<Instant>,
    sweeper: Sweeper,
}

/// Writes the archive whenever this node leads shard 0, until it stops.
pub(crate) async fn keep(node: Arc<Node>, stop: CancellationToken) {
    // Not cancelled in the middle of a write: the catalogue's lock must be held while an entry is pending.
    tokio::select! {
        () = write(&node) => {}
        _lock = async { stop.cancelled().await; node.catalog_lock().lock().await } => {}
    }
    lock(&node.archive.led).clear();
}

async fn write(node: &Arc<Node>) {
    let (state, mut wakeups) = (&node.archive, node.wake.subscribe());
    let mut writer: Option<Writer> = None;
    loop {
        let term = node.shards().get(0).map_or(0, |metadata| metadata.term());
        if writer.take_if(|writer| writer.term != term).is_some() {
            state.view.send_replace(View::default());
        }
        if term != 0 && !super::is_used(node) {
            // The cluster gets an archive only after this node has started with other options.
            state.view.send_replace(View::default());
            return;
        }
        if term == 0 || node.phase() == Phase::Replaying {
            wakeups.wait(LEAD_CHECK_INTERVAL).await;
            continue;
        }
        let writer = writer.get_or_insert_with(|| Writer::new(node, term));
        let (began, request) = (Instant::now(), state.requests.last());
        let outcome = writer.turn(node, request).await;
        let pause = writer.publish(node, outcome, request);
        Box::pin(store_lag(node)).await;
        let pause = if state.requests.waits(&state.view.borrow()) {
            (PAUSE_MIN * (1 << writer.misses.min(8))).min(PAUSE_OF_COMMANDS_MAX).min(pause)
        } else {
            pause
        };
        // A round that takes long delays the next point enough.
        let next = (began + pause).max(Instant::now() + PAUSE_MIN.min(pause));
        tokio::select! {
            () = tokio::time::sleep_until(next) => {}
            () = state.requests.arrived.notified() => {}
        }
    }
}

/// Stores since when the archive is behind, so that an election or a restart does not reset the lag.
async fn store_lag(node: &Node) {
    let (has_failed, span) = {
        let view = node.archive.view.borrow();
        (view.cause.is_some(), view.span)
    };
    let lag_min = (node.config().archive.interval * STORED_LAG_INTERVALS).max(STORED_LAG_MIN);
    let lag = super::lag(node).unwrap_or_default();
    let behind = match (Record::stored(node).behind, has_failed) {
        (Some(_), false) => None,
        (None, true) if lag > lag_min => {
            Some(Behind { since_ms: now_ms(node).saturating_sub(millis(lag)), span })
        }
        _ => return,
    };
    if let Err(failure) = Record::change(node, |record| record.behind = behind).await {
        debug!(%failure, "cannot store the lag of the archive; will retry");
    }
}

/// Runs a step of the writer, unless its term ends first.
async fn in_term<T>(
    node: &Node,
    term: u64,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut leading = node.shard(0)?.leading();
    tokio::select! {
        result = step => result,
        _ = leading.wait_for(|now| *now != term) => Err(crate::proposer::no_leader()),
    }
}

impl Writer {
    fn new(node: &Node, term: u64) -> Self {
        let (now, behind) = (Instant::now(), Record::stored(node).behind);
        let lag_ms = behind.map_or(0, |behind| now_ms(node).saturating_sub(behind.since_ms));
        let lag = Duration::from_millis(lag_ms.try_into().unwrap_or(0));
        let view = View {
            covered_at: Some(now.checked_sub(lag).unwrap_or(now)),
            span: behind.and_then(|behind| behind.span),
            is_behind: true,
            ..View::default()
        };
        node.archive.view.send_replace(view);
        Self {
            term,
            journal: None,
            failed: None,
            tested: None,
            differs: None,
            misses: 0,
            covered_at: None,
            sweeper: Sweeper::new(),
        }
    }

    /// Takes one round, unless the term ends first.
    async fn turn(&mut self, node: &Arc<Node>, request: u64) -> Result<Outcome, Failure> {
        let agreed = Box::pin(settings::agree(node)).await;
        // While only the windows differ, the stored one holds.
        let (archive, window) = match (node.config().archive.archive(), Settings::stored(node)) {
            (Some(own), Settings::At { url, window }) if own.url() == url => (own, window),
            _ => return agreed.and_then(|()| Err(unavailable("the archive has ended".to_owned()))),
        };
        let folder = archive.folder(ClusterId(node.cluster_id()));
        let term = self.term;
        let mut expected = Record::stored(node).folder;
        if !matches!(expected, FolderId::Known(_)) {
            let found = in_term(node, term, Box::pin(identity::check(node, &folder, &expected)));
            expected = FolderId::Known(found.await?);
            // A node that stops or has a full disk refuses this write, and must still take restore points.
            let stored = Record::change(node, |record| record.folder = expected.clone());
            if let Err(failure) = Box::pin(stored).await {
                debug!(%failure, "cannot store the ID of the archive's folder; will retry");
            }
        }
        let round = Box::pin(self.round(node, (folder, &expected), window, request));
        let outcome = in_term(node, term, round).await;
        let has_failed = matches!(outcome, Err(_) | Ok(Outcome::Missed(_)));
        if let Some(journal) = &self.journal {
            show(node, &journal.newest);
        }
        // The folder may have vanished, or another writer may have added a page.
        if outcome.is_err()
            || (has_failed && self.misses % MISSES_PER_CHECK == MISSES_PER_CHECK - 1)
        {
            self.failed = self.journal.take().or(self.failed.take());
        }
        outcome
    }

    async fn round(
        &mut self,
        node: &Arc<Node>,
        (folder, expected): (Folder, &FolderId),
        window: Duration,
        request: u64,
    ) -> Result<Outcome, Failure> {
        if node.is_recovering() {
            return Err(crate::fence::recovering());
        }
        if let Some(how) = &self.differs {
            if node.archive.view.borrow().conflict.is_none() {
                folder.note_conflict(how).await?;
                node.archive.view.send_modify(|view| view.conflict = Some(how.clone()));
            }
            return Err(copy_conflict(how));
        }
        let recovery = node.fencing().number();
        // A command and a sweep rely on the store, and not on what this node remembers of it.
        let is_asked = request > node.archive.view.borrow().attempted;
        let known = self.journal.take().filter(|it| !is_asked && it.newest.recovery == recovery);
        let known = known.filter(|it| !self.sweeper.is_due(node, window, &it.newest));
        // After a sweep has failed to add its page, the store may or may not have that page.
        let known = known.filter(|it| it.unconfirmed.is_none());
        let is_fresh = known.is_none();
        let journal = match known {
            Some(journal) => journal,
            None => self.open(node, folder, expected).await?,
        };
        let journal = self.journal.insert(journal);
        let bases_from_page = node.archive.requests.bases_from(journal.newest.number + 1);
        let (misses, covered_at) = (self.misses, self.covered_at);
        let round = Round { node, window, bases_from_page, misses, covered_at };
        let outcome = match journal.resend().await {
            Ok(()) => round.run(journal).await,
            Err(failure) => Err(failure),
        };
        match &outcome {
            Ok(Outcome::Differs(_)) if node.fencing().number() != recovery => {
                return Err(crate::fence::recovering());
            }
            Ok(Outcome::Differs(how)) => self.differs = Some(how.clone()),
            Err(failure) if failure.code != ErrorCode::DiskFull => {}
            _ if is_fresh && self.sweeper.is_due(node, window, &journal.newest) => {
                self.sweeper.sweep(node, (self.term, window), journal).await;
            }
            _ => {}
        }
        outcome
    }

    /// Reads the newest page, and checks that the store still has its bases.
    async fn open(
        &mut self,
        node: &Node,
        folder: Folder,
        expected: &FolderId,
    ) -> Result<Journal, Failure> {
        let id = identity::check(node, &folder, expected).await?;
        let is_same_folder = self.tested.as_ref() == Some(&id);
        if !is_same_folder {
            match folder.check_conditional_writes(&id).await {
                // A full store must still be swept. It passed this test before its first page.
                Err(error) if error.code == ErrorCode::DiskFull => {}
                tested => self.tested = Some(tested.map(|()| id.clone())?),
            }
        }
        let (found, number) = (folder.conflict().await?, folder.newest_number().await?);
        node.archive.view.send_modify(|view| view.conflict = found);
        let (newest, is_damaged) = match folder.page(number).await {
            Err(error) if error.is_damage() => {
                note_damage(node, &error);
                (Page { number, ..folder.page_before_damage(number).await? }, true)
            }
            page => (page?, false),
        };
        let known = node.archive.view.borrow().span.map(|(_, point)| point);
        if known != newest.newest {
            // The time refers to a restore point that is not the newest one of this folder.
            self.covered_at = None;
        }
        if known.is_some_and(|point| is_same_folder && point.page > number) {
            let message =
                "the newest restore points are missing: the store was set back to an earlier state";
            note_damage(node, &prkdb_archive::Error::new(ErrorCode::Corrupt, message));
        }
        let failed = self.failed.take().filter(|it| it.id == id && it.newest == newest);
        let unconfirmed = failed.and_then(|failed| failed.unconfirmed);
        let mut journal = Journal { folder, id, newest, unconfirmed };
        let recovery = node.fencing().number();
        if journal.newest.recovery > recovery {
            let message =
                "the archive belongs to a cluster that was recovered without this node, and writes to this node do not reach that cluster".to_owned();
            return Err(conflict(
                message,
                "stop this node now, and keep its data directory, which may have writes that the other cluster has lost. \
                 If the other cluster was only a trial of a repaired copy, start this node with a new URL for --archive",
            ));
        }
        if is_damaged || journal.newest.recovery < recovery {
            journal.begin_again(node).await?;
        }
        let mut page = journal.newest.next();
        for row in page.shards.iter_mut().flatten() {
            let Some(base) = &row.base else { continue };
            match journal.folder.check_base(base).await {
                Err(error) if error.is_damage() => {
                    note_damage(node, &error);
                    *row = Row::new(page.number);
                }
                checked => checked?,
            }
        }
        if page != journal.newest.next() {
            journal.add(page).await?;
        }
        show(node, &journal.newest);
        Ok(journal)
    }

    /// Shows the result of a round, and returns the time from its beginning to the next one.
    fn publish(
        &mut self,
        node: &Node,
        outcome: Result<Outcome, Failure>,
        request: u64,
    ) -> Duration {
        let interval = node.config().archive.interval;
        let (cause, pause) = match outcome {
            Ok(Outcome::Point { covered_at, is_new }) => {
                return self.publish_point(node, (covered_at, is_new), request);
            }
            Ok(Outcome::More) => (unavailable("it is catching up".to_owned()), Duration::ZERO),
            Ok(Outcome::Differs(how)) => (copy_conflict(&how), Duration::ZERO),
            Ok(Outcome::Missed(cause)) | Err(cause) => {
                (cause, (PAUSE_MIN * (1 << self.misses.min(16))).min(interval))
            }
        };
        self.misses = self.misses.saturating_add(1);
        // The first rounds of a term or of a base often miss.
        if self.misses >= 8 && self.misses.is_power_of_two() {
            warn!(%cause, rounds = self.misses, "cannot add a restore point to the archive");
        }
        node.archive.view.send_modify(|view| {
            (view.cause, view.is_behind, view.attempted) = (Some(cause), true, request);
            view.misses = self.misses;
        });
        pause
    }

    fn publish_point(
        &mut self,
        node: &Node,
        (covered_at, is_new): (Instant, bool),
        request: u64,
    ) -> Duration {
        self.covered_at = Some(covered_at);
        if std::mem::take(&mut self.misses) >= 8 {
            info!("the archive gets points again");
        }
        let newest = self.journal.as_ref().map(|journal| &journal.newest);
        let bases =
            newest.iter().flat_map(|page| page.rows()).filter_map(|(_, row)| row.base.as_ref());
        let bases_page = bases.map(|base| base.page).min().unwrap_or(0);
        let interval = node.config().archive.interval;
        let mut pause = interval;
        node.archive.view.send_modify(|view| {
            // After a round with new entries, the shards are likely to have more.
            view.is_behind = is_new;
            if is_new {
                pause = (view.hold_time * TIME_PER_HOLD)
                    .clamp(interval, interval * SPARED_INTERVALS_MAX);
            }
            (view.cause, view.covered_at, view.bases_page) = (None, Some(covered_at), bases_page);
            (view.attempted, view.served, view.misses) = (request, request, 0);
        });
        pause
    }
}

fn show(node: &Node, newest: &Page) {
    let marks = newest.shards.iter().map(|row| row.as_ref()?.mark).collect();
    node.archive.view.send_modify(|view| {
        (view.page, view.marks) = (Some(newest.number), Some(marks));
        view.span = newest.oldest.zip(newest.newest);
    });
}

pub(super) fn note_damage(node: &Node, error: &prkdb_archive::Error) {
    warn!(%error, "the archive is damaged");
    node.archive.view.send_modify(|view| view.damage = Some(error.to_string()));
}

pub(super) fn copy_conflict(how: &str) -> Failure {
    conflict(
        format!("a copy of this cluster, or an older state of it, uses the archive: {how}"),
        COPY_HINT,
    )
}
