//! Watching the keys of one collection: the feed of commits, filtered by a prefix.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{DbError, Feed, FeedCommit, Kv, PrkDb, Scan};

/// Where a watch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchFrom {
    /// With the next change.
    Now,
    /// With the current keys as puts, followed by every later change.
    Initial,
    /// After a [`KeyWatch::revision`], which stays valid when the database is opened again.
    ///
    /// A revision does not identify its history. Store it with [`PrkDb::id`] and the ID of the collection, and start
    /// with `Initial` if either has changed: after a restore or a drop, the watch would otherwise miss changes.
    Revision(u64),
}

/// A change of a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEvent {
    /// The key.
    pub key: Bytes,
    /// The new value; `None` for a deletion.
    pub value: Option<Bytes>,
    /// The key's version.
    pub version: u64,
    /// Revision of the commit, or of the snapshot for an initial key.
    pub revision: u64,
    /// Whether the key was deleted by its time to live or by retention.
    pub is_expired: bool,
}

/// The changes of the keys with a prefix, in the order of their commits.
///
/// As an iterator it blocks until the next change, and ends after an error or when the database is closed.
#[derive(Debug)]
pub struct KeyWatch {
    feed: Feed,
    prefix: Vec<u8>,
    initial: Option<Scan>,
    ready: VecDeque<KeyEvent>,
    has_ended: bool,
}

impl PrkDb {
    /// Watches the keys of the collection `default` that start with a prefix, from now on. [`Kv::watch`] has more choices.
    ///
    /// # Errors
    /// As [`Kv::watch`].
    pub fn watch_keys(&self, prefix: impl AsRef<[u8]>) -> Result<KeyWatch, DbError> {
        self.kv().watch(prefix, WatchFrom::Now)
    }
}

impl Kv {
    /// Watches the keys that start with a prefix.
    ///
    /// # Errors
    /// As [`PrkDb::feed`].
    pub fn watch(&self, prefix: impl AsRef<[u8]>, from: WatchFrom) -> Result<KeyWatch, DbError> {
        let prefix = prefix.as_ref().to_vec();
        let (after, initial) = match from {
            WatchFrom::Now => (self.db.shard().revision(), None),
            WatchFrom::Revision(revision) => (revision, None),
            WatchFrom::Initial => {
                let snapshot = self.db.feed_snapshot();
                (snapshot.revision(), Some(snapshot.scan_prefix(self.collection(), &prefix)))
            }
        };
        let feed = self.db.feed(std::slice::from_ref(self.collection()), after)?;
        Ok(KeyWatch { feed, prefix, initial, ready: VecDeque::new(), has_ended: false })
    }
}

impl KeyWatch {
    /// Returns the last revision of which all events were returned; `None` until the initial keys have ended.
    pub fn revision(&self) -> Option<u64> {
        let revision = self.ready.front().map_or(self.feed.revision(), |next| next.revision - 1);
        self.initial.is_none().then_some(revision)
    }

    /// Returns the next event if there is one, without waiting for a commit.
    ///
    /// # Errors
    /// As [`Feed::read`].
    pub fn try_recv(&mut self) -> Result<Option<KeyEvent>, DbError> {
        if let Some((key, found)) = self.initial.as_mut().and_then(Iterator::next).transpose()? {
            let (version, revision) = (found.version, self.feed.revision());
            let value = Some(found.value);
            return Ok(Some(KeyEvent { key, value, version, revision, is_expired: false }));
        }
        self.initial = None;
        while self.ready.is_empty() {
            let commits = self.feed.read()?;
            if commits.is_empty() {
                break;
            }
            for FeedCommit { revision, changes } in commits {
                let watched = changes.into_iter().filter(|one| one.key.starts_with(&self.prefix));
                self.ready.extend(watched.map(|change| KeyEvent {
                    key: change.key,
                    value: change.value,
                    version: change.version,
                    revision,
                    is_expired: change.is_expired,
                }));
            }
        }
        Ok(self.ready.pop_front())
    }

    /// Waits for the next event, on any runtime.
    ///
    /// Cancel safety: dropping the future loses no event.
    ///
    /// # Errors
    /// As [`Feed::read`] and [`Feed::changed`].
    pub async fn recv(&mut self) -> Result<KeyEvent, DbError> {
        loop {
            if let Some(event) = self.try_recv()? {
                return Ok(event);
            }
            self.feed.changed().await?;
        }
    }
}

impl Iterator for KeyWatch {
    type Item = Result<KeyEvent, DbError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended {
            if let Some(next) = self.try_recv().transpose() {
                self.has_ended = next.is_err();
                return Some(next);
            }
            self.has_ended = self.feed.changed().wait().is_err();
        }
        None
    }
}
