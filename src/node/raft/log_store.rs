//! openraft's view of a shard's log.
//!
//! Vote, truncation and purge return when their control entry is synced; entries are reported when
//! their group is, by the driver, in order. The purge mark is taken as it comes: what it must not
//! pass is asserted where a purge is triggered.
//!
//! A vote and a membership count only once a SYNC entry after them is synced. A start then takes damage in them for what
//! it is, and never cuts them as a torn tail: the replica would follow a deposed leader, or ask the wrong voters.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds, RangeInclusive},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
    type_config::alias::{EntryOf, LogIdOf, VoteOf},
};
use prkdb_driver::Flusher;
use prkdb_proto::membership::is_of_other;
use prkdb_storage::{
    Shard, StorageError,
    bug::bug,
    log::{
        entry::{Entry, LogId, Payload},
        header::Lsn,
    },
};

use super::{
    damage::Damage,
    executor::Executor,
    membership::OwnReplica,
    published::Published,
    types::{TypeConfig, from_entry, from_log_id, from_vote, to_entry, to_log_id, to_vote},
};

/// A reader hands out about this much at once.
const READ_BYTES_MAX: u64 = 1 << 20;
/// How often a damaged entry is tried again that another replica needs.
const DAMAGE_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of entries that are read one by one to find the end of a damaged stretch.
const DAMAGED_ENTRIES_MAX: usize = 1024;

/// The target of the log lines from which the simulation checks each change of members.
const MEMBERSHIP: &str = "prkdb_node::membership";

/// The log of one shard. A clone is another handle.
#[derive(Clone, Debug)]
pub(super) struct LogStore {
    shard: Arc<Shard>,
    flusher: Flusher,
    /// Consensus is reading the log to start; nothing is replicated yet.
    is_starting: Arc<AtomicBool>,
    /// Set when the leader wants entries removed that are applied here.
    contradiction: Arc<OnceLock<Contradiction>>,
    damage: Arc<Damage>,
    published: Arc<Published>,
    /// The replica that takes the place of all members of another cluster.
    own: Option<Arc<OwnReplica>>,
    /// The number of the shard.
    number: u32,
}

/// The leader lacks entries that this replica has applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contradiction {
    /// The last entry that both have.
    kept: u64,
    /// The last one that was applied here.
    applied: u64,
}

impl std::fmt::Display for Contradiction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "the leader has no entry after {}, and this node has applied entry {}: the other nodes have lost \
             writes that were acknowledged",
            self.kept, self.applied
        )
    }
}

fn storage(error: StorageError) -> io::Error {
    io::Error::other(error)
}

impl LogStore {
    /// Returns a view of the shard that `flusher` flushes.
    pub(super) fn new(shard: Arc<Shard>, flusher: Flusher, damage: Arc<Damage>) -> Self {
        let is_starting = Arc::new(AtomicBool::new(true));
        Self {
            shard,
            flusher,
            is_starting,
            contradiction: Arc::default(),
            damage,
            published: Arc::default(),
            own: None,
            number: 0,
        }
    }

    /// Names the replica that has the log.
    pub(super) fn of_replica(
        self,
        number: u32,
        own: OwnReplica,
        published: Arc<Published>,
    ) -> Self {
        published.enter_term(self.shard.vote().map_or(0, |vote| vote.term));
        Self { own: Some(Arc::new(own)), number, published, ..self }
    }

    /// Returns an entry as this replica is to act on it. A backup can have memberships after its checkpoint, and the
    /// restored replica must not wait for those members.
    fn to_own_entry(&self, entry: &Entry) -> io::Result<EntryOf<TypeConfig>> {
        match (&entry.payload, &self.own) {
            (Payload::Membership(bytes), Some(own)) if is_of_other(bytes, own.cluster_id) => {
                let payload = EntryPayload::Membership(own.membership(bytes)?);
                Ok(openraft::Entry { log_id: to_log_id(entry.id), payload })
            }
            _ => to_entry(entry),
        }
    }

    /// Reads entries one by one, up to the first that is damaged. If that is the very first, notes the damage.
    fn read_before_damage(&self, range: Range<u64>, error: &StorageError) -> Vec<Entry> {
        let read = |index: u64| self.shard.read(index..index + 1, READ_BYTES_MAX).ok();
        let sound: Vec<Entry> = range.clone().map_while(read).flatten().collect();
        if sound.is_empty() {
            let damaged = range.clone().take(DAMAGED_ENTRIES_MAX);
            let last = damaged.take_while(|index| read(*index).is_none()).last();
            self.damage.meet((range.start, last.unwrap_or(range.start)), error);
        }
        sound
    }

    /// Returns the slot that is set when the leader lacks entries applied here.
    pub(super) fn contradiction(&self) -> Arc<OnceLock<Contradiction>> {
        Arc::clone(&self.contradiction)
    }

    /// Returns a placeholder for an unreadable applied entry, if consensus needs only its id.
    /// Damage in old entries must not prevent a start.
    fn name_alone(&self, range: &Range<u64>, error: &StorageError) -> Option<Entry> {
        let is_alone = self.is_starting.load(Ordering::Acquire) && range.end == range.start + 1;
        let applied = self.shard.applied().0.map_or(0, |id| id.index);
        if !is_alone || range.start > applied || error.damaged_file().is_none() {
            return None;
        }
        let id = self.shard.log_id_at(range.start)?;
        Some(Entry { id, is_void: false, payload: Payload::Blank })
    }

    /// Returns the last entry of a term that is not after `end`.
    fn last_of_term(&self, id: LogId, end: u64) -> LogId {
        let (mut last, mut beyond) = (id.index, end + 1);
        while last + 1 < beyond {
            let middle = last + (beyond - last) / 2;
            if self.shard.log_id_at(middle).is_some_and(|other| other.term == id.term) {
                last = middle;
            } else {
                beyond = middle;
            }
        }
        LogId { index: last, ..id }
    }

    /// Waits until everything up to `lsn` is synced.
    async fn synced(&self, lsn: Lsn) -> io::Result<()> {
        self.flusher.synced(lsn).await.map_err(|_| io::Error::other("the log failed"))
    }

    fn range(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => self.shard.log_state().last.map_or(0, |last| last.index + 1),
        };
        start..end
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<EntryOf<TypeConfig>>, io::Error> {
        let mut range = self.range(&range);
        let mut entries = Vec::new();
        while !range.is_empty() {
            let read = match self.shard.read(range.clone(), READ_BYTES_MAX) {
                Ok(read) => read,
                Err(error) => vec![self.name_alone(&range, &error).ok_or_else(|| storage(error))?],
            };
            let Some(last) = read.last() else { break };
            range.start = last.id.index + 1;
            for entry in &read {
                entries.push(self.to_own_entry(entry)?);
            }
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<TypeConfig>>, io::Error> {
        Ok(self.shard.vote().map(to_vote))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<EntryOf<TypeConfig>>, io::Error> {
        match self.shard.read(start..end, READ_BYTES_MAX) {
            // The log may have been purged since the stream asked for `start`. Later entries would leave a gap.
            Ok(read) if read.first().is_none_or(|first| first.id.index != start) => {
                let mark = self.shard.log_state().purged.map_or(0, |mark| mark.index);
                self.damage.passed_to.fetch_max(mark, Ordering::Relaxed);
                Ok(Vec::new())
            }
            Ok(read) => read.iter().map(to_entry).collect(),
            Err(error) if error.damaged_file().is_some() => {
                // An error would end this node, which has all that is needed to lead. Without entries the other replica gets
                // heartbeats alone.
                let sound = self.read_before_damage(start..end, &error);
                if sound.is_empty() {
                    tokio::time::sleep(DAMAGE_PAUSE).await;
                }
                sound.iter().map(to_entry).collect()
            }
            Err(error) => Err(storage(error)),
        }
    }

    /// The index of the log has the terms: no entry is read for them.
    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogIdOf<TypeConfig>>,
    ) -> Result<Vec<LogIdOf<TypeConfig>>, io::Error> {
        self.is_starting.store(false, Ordering::Release);
        let (mut index, end) = (range.start().index, range.end().index);
        let mut ids = Vec::new();
        while index <= end
            && let Some(id) = self.shard.log_id_at(index)
        {
            let last = self.last_of_term(id, end);
            ids.push(to_log_id(last));
            index = last.index + 1;
        }
        Ok(ids)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.shard.log_state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_log_id),
            last_log_id: state.last.map(to_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<TypeConfig>) -> Result<(), io::Error> {
        self.published.enter_term(vote.leader_id.term);
        if bug!(VoteForgotten) {
            return Ok(());
        }
        self.shard.save_vote(from_vote(vote)).map_err(storage)?;
        self.synced(self.shard.mark().map_err(storage)?).await
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogIdOf<TypeConfig>>,
    ) -> Result<(), io::Error> {
        self.published.commit(committed.map_or(0, |id| id.index));
        self.shard.set_committed(committed.as_ref().map(from_log_id));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<TypeConfig>>, io::Error> {
        Ok(self.shard.committed().map(to_log_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.is_starting.store(false, Ordering::Release);
        let cluster_id = self.shard.cluster_id();
        let entries: Vec<Entry> =
            entries.into_iter().map(|entry| from_entry(entry, cluster_id)).collect();
        let (shard, mut changes_members) = (self.number, false);
        let replica = self.own.as_ref().map(|own| own.id);
        for entry in &entries {
            if let Payload::Membership(bytes) = &entry.payload {
                changes_members = true;
                self.published.change_members(entry.id.index);
                tracing::debug!(target: MEMBERSHIP, shard, replica, record = %format!("{bytes:x}"), "membership appended");
            }
        }
        let mut lsn = self.shard.append(entries).map_err(storage)?;
        if changes_members {
            lsn = self.shard.mark().map_err(storage)?;
        }
        let executor = Executor::current().filter(|_| !changes_members);
        let report = move || {
            if changes_members {
                tracing::debug!(target: MEMBERSHIP, shard, replica, "membership synced");
            }
            callback.io_completed(Ok(()));
        };
        let when_synced = move || match executor {
            Some(executor) => executor.run_here(report),
            None => report(),
        };
        self.flusher.when_synced(lsn, Box::new(when_synced));
        Ok(())
    }

    async fn truncate_after(
        &mut self,
        last_log_id: Option<LogIdOf<TypeConfig>>,
    ) -> Result<(), io::Error> {
        let kept = last_log_id.as_ref().map(from_log_id);
        let applied = self.shard.revision();
        if kept.map_or(0, |kept| kept.index) < applied {
            // Applied entries were acknowledged, so this replica can neither remove them nor continue.
            let kept = kept.map_or(0, |kept| kept.index);
            let contradiction = Contradiction { kept, applied };
            let _first = self.contradiction.set(contradiction);
            return Err(io::Error::other(contradiction.to_string()));
        }
        let lsn = self.shard.truncate_after(kept).map_err(storage)?;
        self.synced(lsn).await
    }

    async fn purge(&mut self, log_id: LogIdOf<TypeConfig>) -> Result<(), io::Error> {
        let lsn = self.shard.purge(from_log_id(&log_id)).map_err(storage)?;
        self.synced(lsn).await
    }
}
