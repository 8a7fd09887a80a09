//! An adapter as the store of the typed layer.
//!
//! An adapter does not know that values expire. Reads hide a record by the time in its header, and a list of these times
//! lets the typed layer find the records to remove.

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use bytes::Bytes;
use prkdb_types::{
    adapter::{KeyRange, ReadSet, Snapshot, StorageAdapter, WriteBatch},
    record::{Key, RecordHeader},
    transaction::Order,
};

use crate::{
    db::{DbError, Reply},
    storage::clock::Clock,
    typed::{
        lookup::{after_all, starting_with},
        port::{Change, Commit, Done, Keys, Port, Rows, Space, Stamp, View, Visit},
        registry::Registry,
        writer::mark_background_thread,
    },
};

/// Number of records of an older release that one commit adds to the list of expiries.
const LISTED_AT_ONCE: usize = 4096;

pub(super) struct AdapterPort {
    storage: Arc<dyn StorageAdapter>,
    clock: Arc<dyn Clock>,
    registry: Registry,
    /// Some collection in use has had a record that expires.
    has_expiries: AtomicBool,
    /// Passes unfinished commits to the thread that awaits them; `None` if it could not be started.
    unfinished: OnceLock<Option<mpsc::Sender<(Reply<()>, Done)>>>,
}

struct AdapterView {
    port: Arc<AdapterPort>,
    snapshot: Box<dyn Snapshot>,
    now_ms: i64,
}

/// Returns the key prefix of a space: the name of the collection, and 0 for records, 1 for indexes or 2 for expiries.
fn prefix(space: Space) -> Vec<u8> {
    let (name, kind) = match space {
        Space::Records(name) => (name, 0),
        Space::Indexes(name) => (name, 1),
        Space::Expiries(name) => (name, 2),
    };
    let mut prefix = name.encoded();
    prefix.push(kind);
    prefix
}

fn key_in(space: Space, key: &[u8]) -> Bytes {
    [&prefix(space), key].concat().into()
}

/// Returns the key that lists a record among the expiries. The empty key marks the list as complete.
fn expiry_key(collection: &'static str, expires_ms: i64, key: &[u8]) -> Bytes {
    let time = u64::try_from(expires_ms).unwrap_or_default().to_be_bytes();
    key_in(Space::Expiries(collection), &[&time, key].concat())
}

fn expiry_of(record: &[u8]) -> Option<i64> {
    RecordHeader::decode(record).ok()?.0.expires_ms
}

impl AdapterPort {
    pub(super) fn new(storage: Arc<dyn StorageAdapter>, clock: Arc<dyn Clock>) -> Self {
        let (has_expiries, unfinished) = (AtomicBool::new(false), OnceLock::new());
        Self { storage, clock, registry: Registry::default(), has_expiries, unfinished }
    }

    fn has_expiries(&self) -> bool {
        self.has_expiries.load(Ordering::Acquire)
    }

    fn expect_expiries(self: &Arc<Self>) -> Result<(), DbError> {
        if !self.has_expiries() {
            self.registry.writer.start_sweeping(Arc::<Self>::downgrade(self))?;
            self.has_expiries.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Applies a batch. `snapshot` is held meanwhile, so that the storage can detect conflicting writes.
    fn apply(&self, batch: WriteBatch, snapshot: Option<Box<dyn Snapshot>>) -> Reply<()> {
        let storage = Arc::clone(&self.storage);
        Reply::running(async move {
            let applied = storage.apply(batch).await;
            drop(snapshot);
            Ok(applied.map(drop)?)
        })
    }

    /// Returns the queue of a thread that awaits commits, so that they finish even if their callers do not await them.
    fn awaiting_thread(&self) -> Option<mpsc::Sender<(Reply<()>, Done)>> {
        let start = || {
            let (sender, commits) = mpsc::channel::<(Reply<()>, Done)>();
            let thread = thread::Builder::new().name("typed-commits".to_owned()).spawn(|| {
                mark_background_thread();
                commits.into_iter().for_each(|(reply, done)| done(reply.wait()));
            });
            thread.ok().map(|_detached| sender)
        };
        self.unfinished.get_or_init(start).clone()
    }

    /// Lists the expiring records that an older release has written.
    fn list_expiries(&self, collection: &'static str) -> Result<(), DbError> {
        let records = prefix(Space::Records(collection));
        let (mut from, to) = starting_with(records.clone());
        loop {
            let (snapshot, mut batch) = (self.storage.snapshot()?, WriteBatch::new());
            let (mut listed, mut last) = (0, None);
            for row in snapshot.scan((from, to.clone()), Order::Forward) {
                let (key, value) = row?;
                if let Some(expires_ms) = expiry_of(&value) {
                    let listing = expiry_key(collection, expires_ms, &key.slice(records.len()..));
                    (batch, listed) = (batch.put(listing, Bytes::new()), listed + 1);
                }
                if listed == LISTED_AT_ONCE {
                    last = Some(key);
                    break;
                }
            }
            drop(snapshot);
            let Some(last) = last else {
                let complete = key_in(Space::Expiries(collection), &[]);
                return self.apply(batch.put(complete, Bytes::new()), None).wait();
            };
            self.apply(batch, None).wait()?;
            from = Bound::Excluded(last);
        }
    }
}

impl Port for AdapterPort {
    fn is_shared(&self) -> bool {
        true
    }

    fn registry(&self) -> &Registry {
        &self.registry
    }

    fn now_ms(&self) -> i64 {
        self.clock.wall_ms()
    }

    fn read(&self, space: Space, key: &[u8], visit: &mut Visit<'_>) -> Result<(), DbError> {
        let found = self.storage.snapshot()?.get(&key_in(space, key))?;
        found.filter(|value| is_live(space, value, self.now_ms())).map_or(Ok(()), |it| visit(&it))
    }

    fn count(&self, space: Space) -> Result<usize, DbError> {
        let snapshot = self.storage.snapshot()?;
        let rows = snapshot.scan(starting_with(prefix(space)), Order::Forward);
        let mut count = 0;
        for row in rows {
            count += usize::from(is_live(space, &row?.1, self.now_ms()));
        }
        Ok(count)
    }

    fn view(self: Arc<Self>) -> Result<Box<dyn View>, DbError> {
        let (snapshot, now_ms) = (self.storage.snapshot()?, self.now_ms());
        Ok(Box::new(AdapterView { port: self, snapshot, now_ms }))
    }

    fn create(self: Arc<Self>, collection: &'static str) -> Result<(), DbError> {
        let list = prefix(Space::Expiries(collection));
        if self.storage.snapshot()?.get(&list)?.is_none() {
            self.list_expiries(collection)?;
        }
        let listed = (Bound::Excluded(list.clone().into()), after_all(list));
        let first = self.storage.snapshot()?.scan(listed, Order::Forward).next().transpose()?;
        first.map_or(Ok(()), |_| self.expect_expiries())
    }
}

/// Returns whether a value has not expired. An adapter knows no expiry, so this reads the record's header.
fn is_live(space: Space, value: &[u8], now_ms: i64) -> bool {
    !matches!(space, Space::Records(_)) || expiry_of(value).is_none_or(|at| at > now_ms)
}

impl AdapterView {
    /// Returns a value unless it has expired. Another process may have written the first expiring record since the opening,
    /// so such a record also starts the removal of expired records.
    fn if_live(&self, space: Space, value: Bytes) -> Result<Option<Bytes>, DbError> {
        let Space::Records(_) = space else { return Ok(Some(value)) };
        let Some(expires_ms) = expiry_of(&value) else { return Ok(Some(value)) };
        self.port.expect_expiries()?;
        Ok((expires_ms > self.now_ms).then_some(value))
    }

    /// Returns the batch of a commit, which also keeps the list of expiries up to date.
    fn batch(&self, changes: Vec<Change>) -> Result<WriteBatch, DbError> {
        if changes.iter().any(|change| change.expires_ms.is_some()) {
            self.port.expect_expiries()?;
        }
        let (mut batch, mut unlisted) = (WriteBatch::new(), BTreeSet::new());
        for Change { space, key, value, expires_ms } in changes {
            let stored_key = key_in(space, &key);
            if let Space::Records(collection) = space
                && self.port.has_expiries()
            {
                let before = self.snapshot.get(&stored_key)?.and_then(|old| expiry_of(&old));
                if before != expires_ms {
                    unlisted.extend(before.map(|at| expiry_key(collection, at, &key)));
                }
                if let Some(at) = expires_ms {
                    batch = batch.put(expiry_key(collection, at, &key), Bytes::new());
                }
            }
            match (space, value) {
                (Space::Expiries(_), _) => unlisted.extend([stored_key]),
                // A copy: the storage may keep it for longer than the records it was encoded with.
                (_, Some(value)) => batch = batch.put(stored_key, Bytes::copy_from_slice(&value)),
                (_, None) => batch = batch.delete(stored_key),
            }
        }
        Ok(unlisted.into_iter().fold(batch, WriteBatch::delete))
    }
}

impl View for AdapterView {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DbError> {
        let found = self.snapshot.get(&key_in(space, key))?;
        found.map_or(Ok(None), |value| self.if_live(space, value))
    }

    fn stamp(&self, space: Space, key: &[u8]) -> Result<Option<Stamp>, DbError> {
        Ok(self.get(space, key)?.map(Stamp::Value))
    }

    fn rows(&self, space: Space, (from, to): KeyRange, order: Order) -> Result<Rows<'_>, DbError> {
        let whole = starting_with(prefix(space));
        let within = |bound: Bound<Bytes>, end| match bound {
            Bound::Unbounded => end,
            bound => bound.map(|key| key_in(space, &key)),
        };
        let range = (within(from, whole.0), within(to, whole.1));
        let rows = self.snapshot.scan(range, order);
        let own = prefix(space).len();
        let live = rows.map(move |row| {
            let (key, value) = row?;
            Ok(self.if_live(space, value)?.map(|value| (key.slice(own..), value)))
        });
        Ok(Box::new(live.filter_map(Result::transpose)))
    }

    fn keys_in(&self, space: Space, range: KeyRange, order: Order) -> Result<Keys<'_>, DbError> {
        Ok(Box::new(self.rows(space, range, order)?.map(|row| Ok(row?.0))))
    }

    fn expired(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DbError> {
        if !self.port.has_expiries() {
            return Ok(None);
        }
        let found = self.snapshot.get(&key_in(space, key))?;
        Ok(found.filter(|value| !is_live(space, value, self.now_ms)))
    }

    fn due(&self, collection: &'static str) -> Result<Rows<'_>, DbError> {
        let later = u64::try_from(self.now_ms).unwrap_or_default() + 1;
        let later = Bytes::copy_from_slice(&later.to_be_bytes());
        let range = (Bound::Excluded(Bytes::new()), Bound::Excluded(later));
        let listed = self.keys(Space::Expiries(collection), range)?;
        Ok(Box::new(listed.map(|listed| {
            let listed = listed?;
            let key = listed.slice(size_of::<u64>().min(listed.len())..);
            Ok((listed, key))
        })))
    }

    fn commit(self: Box<Self>, Commit { changes, reads, done }: Commit) {
        let batch = self.batch(changes);
        let Self { port, mut snapshot, .. } = *self;
        let keys = reads.into_iter().map(|(space, key)| key_in(space, &key)).collect();
        let read_set = ReadSet { revision: snapshot.revision(), keys, ranges: Vec::new() };
        snapshot.end_reads();
        let reply = match batch {
            Ok(batch) => port.apply(batch.resting_on(read_set), Some(snapshot)),
            Err(error) => Reply::ready(Err(error)),
        };
        let thread = if reply.is_ready() { None } else { port.awaiting_thread() };
        // Once the caller has its reply, it may close the storage and open it again.
        drop(port);
        let unsent = match thread {
            Some(thread) => thread.send((reply, done)).err().map(|unsent| unsent.0),
            None => Some((reply, done)),
        };
        if let Some((reply, done)) = unsent {
            done(reply.wait());
        }
    }
}
