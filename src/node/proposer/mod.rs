//! The one task per shard that decides writes and proposes entries.
//!
//! It owns the shard's [`Sequencer`] while this replica leads. Writes come in over a bounded queue, are decided in the
//! order of the queue, gathered into an entry, and proposed when fewer than two entries are in progress or 256 KiB
//! wait: writes that arrive meanwhile form the next entry. On a saturated node, a small entry of a replicated shard
//! waits for the entry before, and briefly for its writers. Answers are sent from the task that applies, not from here.
//!
//! After an entry was refused or found void, everything decided on it is void too. Nothing is accepted then until every
//! proposal of the term is resolved; a new sequencer starts from the applied state.

mod progress;
pub(super) mod queue;
mod saturation;
mod term;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use futures_util::future::OptionFuture;
use prkdb_storage::{
    Shard,
    dir::DataDir,
    sequencer::{Answer, OnFullDisk, Reshape, Sequencer, SequencerLimits, Verdict, WriteRequest},
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, MissedTickBehavior, sleep_until};
use tokio_util::sync::CancellationToken;

use self::{
    progress::{Progress, Ticket},
    queue::QueueReceiver,
    term::{BYTES_WAITING, Blocked, Term, reply},
};
use super::{
    budget::{FILES_HINT, MAPS_HINT},
    core::Submission,
    fatal::Fatal,
    log_time::SharedLogTime,
    outcome::{Failure, Reply},
    raft::{Group, Leadership, LeadershipWatch, SpaceFor},
    router::{Metadata, Route, being_created},
};

/// Time after the end of a term until unresolved writes are answered with an unknown outcome.
const UNRESOLVED_TIME_MAX: Duration = Duration::from_millis(500);
/// How long a stop waits for writes in flight that no majority has yet.
const STOP_TIME_MAX: Duration = Duration::from_secs(3);
/// Number of writes decided before the task checks other events.
const DECISIONS_AT_ONCE: usize = 1024;
/// Time that another node gets to take over after the disk fills up.
const TAKE_OVER_TIME: Duration = Duration::from_secs(3);
/// How often a leader checks whether a majority still answers.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which a stalled proposer checks for a full disk.
const FULL_DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Dependencies of a proposer.
pub(super) struct Proposer {
    pub(super) group: Arc<Group>,
    pub(super) shard: Arc<Shard>,
    /// The directory that has the reserve for a full disk; `None` on a simulated disk.
    pub(super) directory: Option<Arc<DataDir>>,
    pub(super) metadata: Metadata,
    pub(super) limits: SequencerLimits,
    pub(super) queue: QueueReceiver,
    pub(super) stop: CancellationToken,
    /// The term the sequencer is open in; 0 = closed.
    pub(super) open_term: tokio::sync::watch::Sender<u64>,
    pub(super) fatal: Fatal,
    /// The shard's number, for messages.
    pub(super) number: u32,
    pub(super) log_time: SharedLogTime,
    /// How far the wall clock is ahead of the log's time.
    pub(super) clock_skew_ms: Arc<AtomicI64>,
    /// Since when the disk has no room.
    pub(super) full_since: Option<Instant>,
}

impl Proposer {
    /// Runs until stopped.
    pub(super) async fn run(self) {
        let group = Arc::clone(&self.group);
        tokio::select! {
            () = self.decide() => {}
            () = group.keep() => {}
        }
    }

    /// Decides writes, term after term.
    async fn decide(mut self) {
        let mut watch = self.group.watch();
        while !self.stop.is_cancelled() {
            match self.group.leadership() {
                Leadership::Leading(term) => {
                    self.group.led_since.store(Some(Instant::now().into()));
                    self.open_term.send_replace(term);
                    self.lead(term, &mut watch).await;
                    self.open_term.send_replace(0);
                }
                Leadership::Stopped => {
                    // Unless a stop was requested, Raft stopped because the log or the state failed.
                    if let Some(error) = self.group.stopped().filter(|_| !self.stop.is_cancelled())
                    {
                        tracing::error!(shard = self.number, %error, "consensus stopped");
                        self.fatal.raise(error);
                    }
                    break;
                }
                found @ (Leadership::Unconfirmed(_) | Leadership::Following) => {
                    if found == Leadership::Following {
                        self.group.forget_full_followers();
                    }
                    tokio::select! {
                        () = tokio::time::sleep(QUORUM_CHECK_INTERVAL), if found != Leadership::Following => {}
                        () = watch.changed() => {}
                        () = self.stop.cancelled() => {}
                        write = self.queue.recv() => {
                            (write.reply)(Err(no_leader()));
                        }
                    }
                }
            }
        }
        self.queue.close();
        while let Some(write) = self.queue.try_recv() {
            (write.reply)(Err(Failure::new(ErrorCode::Stopping, "the node is stopping")));
        }
    }

    async fn lead(&mut self, number: u64, watch: &mut LeadershipWatch) {
        // Not the first sequencer of the term, if an entry of the one before was refused or void.
        let last = self.shard.last_sequence(number);
        let mut term = Term::new(number, Sequencer::reopen(number, last, self.limits), last);
        self.group.hold.open(number, last);
        let mut full_disk = tokio::time::interval(FULL_DISK_CHECK_INTERVAL);
        full_disk.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut quorum = tokio::time::interval(QUORUM_CHECK_INTERVAL);
        quorum.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let stop = self.stop.clone();
        let gives_up = async move {
            stop.cancelled().await;
            tokio::time::sleep(STOP_TIME_MAX).await;
        };
        tokio::pin!(gives_up);
        // Whether the next write may have waited for something else than a processor.
        let mut is_late = true;
        while !term.progress.is_broken() {
            term.resolve();
            if let Some(write) = term.take_held() {
                let is_full = self.is_full();
                self.decide_write(&mut term, write, is_full);
            }
            let is_saturated = self.group.is_saturated();
            let is_due = term.must_propose(is_saturated);
            let waits_until = (is_due && is_saturated).then(|| term.waits_until()).flatten();
            let must_propose = is_due && waits_until.is_none();
            if must_propose && self.propose(&mut term, number).await {
                continue;
            }
            let takes_more = term.blocked.is_none() && term.sequencer.has_room();
            is_late |= !takes_more;
            if !takes_more && self.is_full() {
                self.refuse_queued();
            }
            tokio::select! {
                biased;
                () = term.progress.changed() => {}
                () = self.group.hold.ended(), if must_propose => {}
                _ = watch.server_changed() => {
                    // The shard may have got another replica.
                    self.group.set_light_load(false);
                    if self.group.leadership() != Leadership::Leading(number) {
                        break;
                    }
                }
                _ = quorum.tick() => {
                    let is_full = self.shard.disk_is_full();
                    self.full_since =
                        is_full.then(|| self.full_since.unwrap_or_else(Instant::now));
                    if self.group.leadership() != Leadership::Leading(number) {
                        break;
                    }
                }
                write = self.queue.recv(), if takes_more => {
                    self.note_delay(&mut term, std::mem::take(&mut is_late));
                    self.decide_queued(&mut term, write);
                }
                Some(()) = OptionFuture::from(waits_until.map(sleep_until)) => {}
                _ = full_disk.tick(), if !takes_more => {}
                () = self.stop.cancelled(), if term.is_quiet() => break,
                // Without a majority its proposals would never be resolved.
                () = &mut gives_up => break,
            }
        }
        self.group.set_light_load(false);
        term.close();
        // Proposals are answered when they are applied or refused. A new sequencer must not start
        // from the applied state until all are resolved.
        self.wait_for_the_end(&term.progress).await;
        term.resolve();
        term.refuse_resting();
    }

    /// Waits until every proposal of a term is resolved. A leader that was cut off learns their outcome only from the
    /// next leader, so callers get an unknown outcome first.
    async fn wait_for_the_end(&mut self, progress: &Progress) {
        let given_up = tokio::time::sleep(UNRESOLVED_TIME_MAX);
        tokio::pin!(given_up);
        let mut has_given_up = false;
        loop {
            let leads = matches!(self.group.leadership(), Leadership::Leading(_));
            if !leads {
                // This may last as long as a broken network. Meanwhile no client must be sent here.
                self.open_term.send_if_modified(|term| std::mem::take(term) != 0);
            }
            tokio::select! {
                () = progress.all_resolved() => return,
                write = self.queue.recv(), if !leads => (write.reply)(Err(no_leader())),
                () = &mut given_up, if !has_given_up => {
                    progress.give_up();
                    has_given_up = true;
                }
                () = self.stop.cancelled(), if has_given_up => return,
            }
        }
    }

    /// Judges the node's load by how long the first queued write has waited.
    fn note_delay(&self, term: &mut Term, is_late: bool) {
        if let Some(filled_at) = self.queue.take_filled_at().filter(|_| !is_late) {
            term.saturation.note(filled_at.elapsed());
            self.group.set_saturated(term.saturation.is_reached());
        }
    }

    /// Decides queued writes, until the entry is large enough to propose.
    fn decide_queued(&mut self, term: &mut Term, first: Submission) {
        let mut next = Some(first);
        let mut count = 0;
        if let Some(room) = self.shard.index_room() {
            term.sequencer.limit_index(room);
        }
        let is_full = self.is_full();
        while let Some(write) = next.take() {
            self.decide_write(term, write, is_full);
            count += 1;
            let can_go_on = count < DECISIONS_AT_ONCE
                && term.blocked.is_none()
                && term.sequencer.pending_bytes() < BYTES_WAITING;
            if can_go_on {
                next = self.queue.try_recv();
            }
        }
    }

    /// Refuses the writes that are queued after entries for which the disk has no space.
    fn refuse_queued(&self) {
        let is_spare = self.has_spare_room();
        for write in self.queue.remove_all_but(|write| goes_on_when_full(write, || is_spare)) {
            (write.reply)(Err(self.no_room()));
        }
    }

    /// Returns whether this leader or a quorum does not have the disk space for records.
    fn is_full(&self) -> bool {
        self.shard.disk_is_full() || self.group.full_voter(SpaceFor::Records).is_some()
    }

    /// Returns whether this leader and a quorum have the disk space for a small write.
    fn has_spare_room(&self) -> bool {
        (!self.shard.disk_is_full() || self.shard.has_spare_room(self.directory.as_deref()))
            && self.group.full_voter(SpaceFor::SmallWrites).is_none()
    }

    /// Returns why the full disk refuses a write. If there are other nodes, one of them is about to lead.
    fn no_room(&self) -> Failure {
        if let Some(node) = self.group.full_voter(SpaceFor::Records) {
            return if self.shard.disk_is_full() {
                disk_full(&self.shard)
            } else {
                quorum_full(self.number, node)
            };
        }
        let is_new = self.full_since.is_none_or(|since| since.elapsed() < TAKE_OVER_TIME);
        if is_new && !self.group.is_alone() { no_leader() } else { disk_full(&self.shard) }
    }

    fn decide_write(&mut self, term: &mut Term, write: Submission, disk_is_full: bool) {
        if write.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            let message = "the deadline passed before the write was begun";
            (write.reply)(Err(Failure::new(ErrorCode::Deadline, message)));
            return;
        }
        if write.term.is_some_and(|only_in| only_in != term.number) {
            (write.reply)(Err(no_leader()));
            return;
        }
        if disk_is_full && !goes_on_when_full(&write, || self.has_spare_room()) {
            (write.reply)(Err(self.no_room()));
            return;
        }
        if let Some(limit) = self.shard.lacks_maps()
            && !goes_on_when_full(&write, || true)
        {
            (write.reply)(Err(no_maps(limit)));
            return;
        }
        let check =
            |route: &Arc<Route>| route.check_current((self.number, &self.shard), &self.metadata);
        if let Err(outdated) = write.routes.iter().try_for_each(check) {
            (write.reply)(Err(outdated));
            return;
        }
        let time = self.log_time.now();
        self.clock_skew_ms.store(time.clock_offset_ms, Ordering::Relaxed);
        term.sequencer.refuse_appends(write.refusal.clone());
        let verdict = if write.may_arrive_again {
            self.shard.decide_repeatable(&mut term.sequencer, &write.request, time.ms)
        } else {
            self.shard.decide(&mut term.sequencer, &write.request, time.ms)
        };
        let run = if let WriteRequest::Puts(run) = &write.request { Some(run) } else { None };
        match verdict {
            Verdict::Accepted { frame, .. } => {
                term.gathering.push(frame, run.map_or(1, |run| run.puts.len()), write.reply);
            }
            // The callback queues the puts separately, and must do so before a later write is decided.
            Verdict::Answered { answer: Answer::Refused(refusal), .. }
                if run.is_some_and(|run| run.must_split_after(refusal.code)) =>
            {
                (write.reply)(Err(refusal.into()));
            }
            Verdict::Full => term.blocked = Some(Blocked::Room(write)),
            Verdict::WaitFor(entry) => term.blocked = Some(Blocked::Entry(write, entry)),
            Verdict::Answered { answer: Answer::Refused(refusal), .. }
                if let Some(failure) = self.being_created(&write.request, refusal.code) =>
            {
                (write.reply)(Err(failure));
            }
            // At once: the refusals of the producer's next batches, for their gap, must not arrive first.
            Verdict::Answered { answer: Answer::Refused(refusal), .. }
                if refusal.code == ErrorCode::NoLeader =>
            {
                (write.reply)(Err(refusal.into()));
            }
            Verdict::Answered { rests_on: None, answer } => {
                self.answer(term.number, write.reply, answer);
            }
            Verdict::Answered { rests_on: Some(entry), answer } => {
                term.waiting_answers.entry(entry).or_default().push((write.reply, answer));
            }
        }
    }

    /// Returns the failure of a write that was refused only because its partition is being created.
    fn being_created(&self, request: &WriteRequest, refused: ErrorCode) -> Option<Failure> {
        let is_missing = matches!(refused, ErrorCode::PartitionNotFound | ErrorCode::CrossShard);
        let asked =
            || being_created(&self.metadata.load().catalog(), request.places(), self.number);
        if is_missing { asked() } else { None }
    }

    /// Answers a write that appends nothing. A refusal or "not found" depends on the state of a term, and is valid only
    /// if this replica still leads in it.
    fn answer(&self, term: u64, to: Reply, answer: Answer) {
        if matches!(answer, Answer::Duplicate { .. }) || self.group.is_alone() {
            reply(to, answer, 0);
            return;
        }
        let group = Arc::clone(&self.group);
        tokio::spawn(async move {
            match group.confirm_term(term).await {
                Ok(()) => reply(to, answer, 0),
                Err(_) => to(Err(no_leader())),
            }
        });
    }

    /// Returns false while the shard is held for a point of the archive.
    async fn propose(&self, term: &mut Term, number: u64) -> bool {
        let Some(write) = self.group.hold.pass(|| term.sequencer.take_entry()) else {
            return false;
        };
        let waiters = term.take_gathered();
        let writes = write.frames.len().max(waiters.len());
        self.group.set_light_load(term.note_entry(writes, write.body_bytes()));
        let ticket = Ticket::new(Arc::clone(&term.progress), write.sequence, waiters);
        self.group.propose(number, write, Box::new(move |end| ticket.end(end))).await;
        true
    }
}

/// The failure of a write that a leader would have taken.
pub(super) fn no_leader() -> Failure {
    Failure::new(ErrorCode::NoLeader, "the shard has no leader that currently accepts writes")
}

/// Returns whether a write is allowed on a full disk: because it may free space, or because it is small and there is
/// room to spare.
fn goes_on_when_full(write: &Submission, has_spare_room: impl FnOnce() -> bool) -> bool {
    match &write.request {
        WriteRequest::Reshape(step) => {
            matches!(
                **step,
                Reshape::Host { .. }
                    | Reshape::Forget { .. }
                    | Reshape::Disown { .. }
                    | Reshape::Skip { .. }
                    | Reshape::Lineage { .. }
            )
        }
        WriteRequest::Mirror { step, .. } => !step.adds_records(),
        WriteRequest::Transaction(transaction) => {
            match transaction.attached.as_ref().map(|attached| attached.on_full_disk) {
                None | Some(OnFullDisk::Refused) => false,
                Some(OnFullDisk::TakenIfSpare) => has_spare_room(),
                Some(OnFullDisk::Taken) => true,
            }
        }
        other => matches!(
            other,
            WriteRequest::End(_) | WriteRequest::Control { .. } | WriteRequest::Catalog { .. }
        ),
    }
}

/// The failure of a write for which too few voters have disk space. `node` is one of the full voters.
pub(crate) fn quorum_full(shard: u32, node: u64) -> Failure {
    let message = format!(
        "shard {shard} refuses writes: the disk of node {node} is full, and the voters with disk space are not a quorum"
    );
    Failure::new(ErrorCode::DiskFull, message).with_hint(format!(
        "free disk space on node {node}, or truncate or drop a collection; writes then resume automatically"
    ))
}

pub(super) fn disk_full(shard: &Shard) -> Failure {
    let (message, remedy) = if shard.lacks_files() {
        ("the node has reached its limit of open files (open-files)", FILES_HINT)
    } else {
        (
            "the disk does not have enough free space for the log",
            "free space on the disk of the data directory",
        )
    };
    let hint = format!("{remedy}; writes then resume automatically");
    Failure::new(ErrorCode::DiskFull, message).with_hint(hint)
}

fn no_maps(limit: u64) -> Failure {
    let message = format!("the node's segments use all {limit} memory maps (vm.max_map_count)");
    Failure::new(ErrorCode::DiskFull, message).with_hint(MAPS_HINT)
}
