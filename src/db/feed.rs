//! The feed of commits: what each commit changed in some collections, read back from the log.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use bytes::Bytes;
use prkdb_types::{
    BatchError, DecompressLimit, ErrorCode, headers::Operation, limits::MAX_DECOMPRESSED_BATCH,
    transaction::Order,
};

use super::{Collection, DbError, PrkDb, Reply, Scan, catalog, engine::refused, reply::Replier};
use crate::storage::{
    Shard, ShardSnapshot, after_prefix,
    kv::catalog::Catalog,
    log::entry::{Entry, Payload},
};

/// [`Feed::read`] reads the log in pieces of this size.
const READ_BYTES: u64 = 1 << 20;

/// Reads the commits of some collections in order. It does not keep the log from being cleaned.
#[derive(Debug)]
pub struct Feed {
    db: PrkDb,
    collections: Vec<Collection>,
    /// Index into `collections`, by the partition's number in frames.
    by_partition: BTreeMap<u32, usize>,
    revision: u64,
}

/// The changes that one commit made in the collections of a [`Feed`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedCommit {
    /// Revision of the commit.
    pub revision: u64,
    /// The changes, in order for each key. Never empty.
    pub changes: Vec<FeedChange>,
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedChange {
    /// Index of the key's collection in the list that the feed was opened with.
    pub collection: usize,
    /// The key.
    pub key: Bytes,
    /// The new value; `None` for a deletion.
    pub value: Option<Bytes>,
    /// Offset of the record, which is the key's version.
    pub version: u64,
    /// Whether the key was deleted by its time to live or by retention.
    pub is_expired: bool,
}

/// The keys of all collections at one revision. A feed that starts after this revision continues it without a gap.
#[derive(Clone, Debug)]
pub struct FeedSnapshot {
    keys: ShardSnapshot,
    catalog: Arc<Catalog>,
    /// Knows the collections that are newer than the snapshot.
    shard: Weak<Shard>,
}

impl FeedSnapshot {
    /// Returns the last commit that the snapshot contains.
    pub fn revision(&self) -> u64 {
        self.keys.revision()
    }

    /// Reads the keys of a collection that start with a prefix, in order. A collection that is newer than the
    /// snapshot is empty. If it was dropped before the snapshot, or belongs to another database, the first item is an error.
    pub fn scan_prefix(&self, collection: &Collection, prefix: &[u8]) -> Scan {
        let end = after_prefix(prefix.to_vec());
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let resolved = collection
            .resolve(&self.catalog)
            .or_else(|error| collection.resolve(&self.shard.upgrade().ok_or(error)?.catalog()));
        // No collection has the highest ID.
        let id = resolved.as_ref().map_or(u32::MAX, Collection::id);
        Scan {
            rest: self.keys.range(id, Bound::Included(prefix), end),
            order: Order::Forward,
            values: self.keys.values(),
            collection: resolved.as_ref().unwrap_or(collection).clone(),
            failure: resolved.err(),
        }
    }
}

impl PrkDb {
    /// Returns a feed of the commits after a revision; 0 starts at the first commit.
    ///
    /// # Errors
    /// `InvalidArgument` for a collection without a key index; `OffsetOutOfRange` for a revision that the database has
    /// not reached.
    pub fn feed(&self, collections: &[Collection], after: u64) -> Result<Feed, DbError> {
        let last = self.shard().revision();
        if after > last {
            let message = format!("the database is at revision {last}, before revision {after}");
            return Err(refused(ErrorCode::OffsetOutOfRange, message));
        }
        let catalog = self.shard().catalog();
        let resolve = |collection: &Collection| match collection.resolve(&catalog) {
            // The feed reports the drop after the collection's last commit.
            Err(DbError::NoSuchCollection { .. }) => Ok(collection.clone()),
            resolved => resolved,
        };
        let collections = collections.iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        let mut by_partition = BTreeMap::new();
        for (index, collection) in collections.iter().enumerate() {
            collection.check_keyed()?;
            for number in 0..collection.partitions() {
                by_partition.insert(collection.place(number)?, index);
            }
        }
        Ok(Feed { db: self.clone(), collections, by_partition, revision: after })
    }

    /// Returns when a commit was appended, if the log still has it. Two copies of a database use the same revisions for
    /// different commits, and this time tells them apart.
    #[doc(hidden)]
    pub fn commit_time_ms(&self, revision: u64) -> Option<i64> {
        if revision == 0 || revision > self.shard().revision() {
            return None;
        }
        match &self.shard().read(revision..revision + 1, READ_BYTES).ok()?.first()?.payload {
            Payload::Normal(write) => Some(write.append_time_ms),
            _ => None,
        }
    }

    /// Returns the current keys of all collections, as the starting point of a feed.
    pub fn feed_snapshot(&self) -> FeedSnapshot {
        let (keys, catalog) = catalog::snapshot(self.shard());
        FeedSnapshot { keys, catalog, shard: Arc::downgrade(self.shard()) }
    }
}

impl Feed {
    /// Returns the revision up to which the log was read. It also advances over commits of other collections.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Reads the next whole commits, about 1 MiB of them. Returns none at the end of the log, without waiting.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if the log after [`Feed::revision`] was cleaned: start again with [`PrkDb::feed_snapshot`].
    /// [`DbError::NoSuchCollection`] after the last commit of a collection that was dropped.
    pub fn read(&mut self) -> Result<Vec<FeedCommit>, DbError> {
        let shard = self.db.shard();
        let dropped = self.dropped();
        let end = shard.revision() + 1;
        let mut commits = Vec::new();
        while commits.is_empty() && self.revision + 1 < end {
            let entries = shard.read(self.revision + 1..end, READ_BYTES);
            // Check after reading: the read silently omits entries below the mark.
            let purged = shard.log_state().purged.map_or(0, |mark| mark.index);
            if self.revision < purged {
                let message = format!(
                    "the log was cleaned up to revision {purged}: the commits after {} are gone",
                    self.revision
                );
                return Err(refused(ErrorCode::OffsetOutOfRange, message));
            }
            let entries = entries?;
            for entry in &entries {
                let revision = entry.id.index;
                let changes = self.changes(entry).map_err(|error| {
                    refused(ErrorCode::Corrupt, format!("revision {revision}: {error}"))
                })?;
                if !changes.is_empty() {
                    commits.push(FeedCommit { revision, changes });
                }
            }
            let Some(last) = entries.last() else { break };
            self.revision = last.id.index;
        }
        match dropped {
            Some(name) if commits.is_empty() => Err(DbError::NoSuchCollection { name }),
            _ => Ok(commits),
        }
    }

    /// Answers when [`Feed::read`] may have something new.
    ///
    /// # Errors
    /// [`DbError::Closed`] once the database is closed and all commits were read.
    pub fn changed(&self) -> Reply<()> {
        let mut state = self.db.engine().feeds.state();
        // Check under the lock: the applier takes it after each commit.
        if self.db.shard().revision() > self.revision || self.dropped().is_some() {
            return Reply::ready(Ok(()));
        }
        if state.is_closed {
            return Reply::ready(Err(DbError::Closed));
        }
        let (replier, reply) = Reply::waiting();
        state.waiting.retain(Replier::is_awaited);
        state.waiting.push(replier);
        reply
    }

    /// Returns the name of a collection of the feed that was dropped.
    fn dropped(&self) -> Option<String> {
        let exists = |one: &Collection| one.place(0).is_ok_and(|at| self.db.shard().hosts(at));
        self.collections.iter().find(|one| !exists(one)).map(|one| one.name().to_owned())
    }

    fn changes(&self, entry: &Entry) -> Result<Vec<FeedChange>, BatchError> {
        let mut changes = Vec::new();
        let (Payload::Normal(write), false) = (&entry.payload, entry.is_void) else {
            return Ok(changes);
        };
        for frame in &write.frames {
            let Some(&collection) = self.by_partition.get(&frame.partition) else { continue };
            for record in &frame.batch.records(DecompressLimit::new(MAX_DECOMPRESSED_BATCH))? {
                let record = record?;
                let Some(key) = record.key else { continue };
                changes.push(FeedChange {
                    collection,
                    key: Bytes::copy_from_slice(key),
                    value: record.value.map(Bytes::copy_from_slice),
                    version: record.offset,
                    is_expired: Operation::of(&record).is_some(),
                });
            }
        }
        Ok(changes)
    }
}

/// Feeds that wait for the next commit.
#[derive(Default)]
pub(super) struct WaitingFeeds(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    waiting: Vec<Replier<()>>,
    is_closed: bool,
}

impl WaitingFeeds {
    fn state(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes all feeds after a commit was applied.
    pub(super) fn wake(&self) {
        // Answer after releasing the lock: a waker may poll the feed at once.
        let waiting = std::mem::take(&mut self.state().waiting);
        waiting.into_iter().for_each(|replier| replier.answer(Ok(())));
    }

    /// Wakes all feeds for the last time.
    pub(super) fn close(&self) {
        self.state().is_closed = true;
        self.wake();
    }
}
