//! Watching the keys of one collection: the feed of commits, filtered by a prefix.

use std::{collections::VecDeque, fmt, str::FromStr};

use bytes::Bytes;
use prkdb_types::ErrorCode;

use super::{DbError, Feed, FeedCommit, Kv, PrkDb, Scan, engine::refused};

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
    /// After a restore or a drop, the watch fails with `token_too_old`. Start again with `Initial` then.
    Revision(WatchToken),
}

/// The position of a watch in the history of one collection. To store it, convert it to text, and parse that text later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchToken {
    database: u128,
    collection: u32,
    revision: u64,
}

impl fmt::Display for WatchToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{}-{}", self.database, self.collection, self.revision)
    }
}

impl FromStr for WatchToken {
    type Err = DbError;

    fn from_str(text: &str) -> Result<Self, DbError> {
        let parse = || {
            let (database, rest) = text.split_once('-')?;
            let (collection, revision) = rest.split_once('-')?;
            let database = u128::from_str_radix(database, 16).ok()?;
            Some(Self {
                database,
                collection: collection.parse().ok()?,
                revision: revision.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            refused(
                ErrorCode::InvalidArgument,
                format!("'{text}' is not the token of a watch; start with `WatchFrom::Initial`"),
            )
        })
    }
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
    /// The position at which the watch began.
    start: WatchToken,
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
    /// `token_too_old` for the token of another database or collection. Otherwise as [`PrkDb::feed`].
    pub fn watch(&self, prefix: impl AsRef<[u8]>, from: WatchFrom) -> Result<KeyWatch, DbError> {
        let prefix = prefix.as_ref().to_vec();
        let database = u128::from_str_radix(&self.db.id(), 16).unwrap_or_default();
        let collection = self.collection().id();
        let (after, initial) = match from {
            WatchFrom::Now => (self.db.shard().revision(), None),
            WatchFrom::Revision(token)
                if (token.database, token.collection) == (database, collection) =>
            {
                (token.revision, None)
            }
            WatchFrom::Revision(token) => {
                let message = format!(
                    "the watch token {token} belongs to another database or collection, as after a restore or a drop; start again with `WatchFrom::Initial`"
                );
                return Err(refused(ErrorCode::TokenTooOld, message));
            }
            WatchFrom::Initial => {
                let snapshot = self.db.feed_snapshot();
                (snapshot.revision(), Some(snapshot.scan_prefix(self.collection(), &prefix)))
            }
        };
        let feed = self.db.feed(std::slice::from_ref(self.collection()), after)?;
        let start = WatchToken { database, collection, revision: after };
        Ok(KeyWatch { feed, start, prefix, initial, ready: VecDeque::new(), has_ended: false })
    }
}

impl KeyWatch {
    /// Returns the position after the last commit of which all events were returned; `None` until the initial keys have ended.
    pub fn revision(&self) -> Option<WatchToken> {
        let revision = self.ready.front().map_or(self.feed.revision(), |next| next.revision - 1);
        self.initial.is_none().then_some(WatchToken { revision, ..self.start })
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
