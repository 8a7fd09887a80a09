//! Users as rows of the internal collection `__access`, in the metadata shard.
//!
//! One row has a user with their roles, tokens and password, so each change is a single write. The rows of quotas
//! are read here too, and so are the times at which users were dropped.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use prkdb_storage::{Shard, ShardSnapshot, kv::paged::PagedMap};
use prkdb_types::{
    Cleanup, CollectionSettings, DecompressLimit, ErrorCode, batch::Batches, role::Role,
};
use prost::Message as _;
use tokio::time::Instant;

use super::{
    Verifier, lock,
    sessions::{self, Parent},
};
use crate::{
    Node,
    catalog::{self},
    outcome::Failure,
    quotas::{self, Quotas},
    rows::{Attempts, RowChanges},
};

/// The name of the collection.
pub const COLLECTION: &str = crate::rows::ACCESS;
const USER_PREFIX: &str = "user/";
const DROPPED_PREFIX: &str = "dropped/";
/// A row without a value. It is written with each change that `apply` may have to confirm, so its version rises.
const VERSION_KEY: &[u8] = b"version";
/// So many names of dropped users are kept (`dropped-users`).
const DROPPED_MAX: usize = 10_000;
/// So many users are dropped in one write.
const DROPS_AT_ONCE: usize = 256;
const DROP_TIME_MAX: Duration = Duration::from_secs(10);
/// After more changes than fit into this, all rows are read.
const CHANGES_BYTES_MAX: usize = 1 << 20;

/// The stored form of a user.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UserRow {
    /// Time of creation, in milliseconds since 1970.
    #[prost(int64, tag = "1")]
    pub created_ms: i64,
    /// Roles, as they are typed.
    #[prost(string, repeated, tag = "2")]
    pub roles: Vec<String>,
    /// Tokens by id.
    #[prost(btree_map = "string, message", tag = "3")]
    pub tokens: BTreeMap<String, TokenRow>,
    /// The password, if the user has one.
    #[prost(message, optional, tag = "4")]
    pub password: Option<Verifier>,
    /// The ID of this user's token that has [created](super::created) the password.
    #[prost(string, optional, tag = "5")]
    pub password_creator: Option<String>,
}

impl UserRow {
    /// Returns whether the row has no role, token or password that `other` lacks.
    fn is_within(&self, other: &Self) -> bool {
        self.roles.iter().all(|role| other.roles.contains(role))
            && self.tokens.keys().all(|id| other.tokens.contains_key(id))
            && (self.password.is_none() || self.password == other.password)
    }
}

/// The stored form of a token.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TokenRow {
    /// SHA-256 of the whole token.
    #[prost(bytes = "vec", tag = "1")]
    pub hash: Vec<u8>,
    /// Time of creation, in milliseconds since 1970.
    #[prost(int64, tag = "2")]
    pub created_ms: i64,
    /// Time of expiry, likewise.
    #[prost(int64, optional, tag = "3")]
    pub expires_ms: Option<i64>,
    /// The purpose, in its creator's words.
    #[prost(string, tag = "4")]
    pub note: String,
    /// The fingerprint of the authority in the token; empty in a row that an older release wrote.
    #[prost(bytes = "vec", tag = "5")]
    pub authority: Vec<u8>,
    /// Set only for a session.
    #[prost(oneof = "Parent", tags = "6, 7, 8")]
    pub parent: Option<Parent>,
    /// The ID of the same user's token that has [created](super::created) this one.
    #[prost(string, optional, tag = "9")]
    pub creator: Option<String>,
}

/// A user's row, parsed.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    /// The row.
    pub row: UserRow,
    /// A role of a later release is left out, and so allows nothing.
    pub(super) roles: Vec<Role>,
    version: u64,
}

/// All users, as this node's replica has them. A clone shares all that does not change.
#[derive(Clone, Debug, Default)]
pub struct Users {
    /// Users by name.
    pub by_name: PagedMap<String, Arc<User>>,
    /// The name of each token's user, by the token's id.
    pub by_token: PagedMap<String, Arc<str>>,
    pub(crate) quotas: quotas::Rows,
    /// For each name of a dropped user, the time from which certificates are accepted again.
    dropped: PagedMap<String, i64>,
    /// It rises when a user is created or dropped, and when a role or a space quota is changed.
    pub(crate) version: u64,
}

/// How far the users were read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadUpTo {
    /// The revision of the metadata shard.
    revision: u64,
    /// The partition of the rows, and the offset of its next record; `None` while there is none.
    next: Option<(u32, u64)>,
}

/// Returns the keys of the records from one offset to another; `None` if some of them cannot be read any more.
fn changed_keys(shard: &Shard, partition: u32, (from, to): (u64, u64)) -> Option<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    for batch in Batches::new(shard.fetch(partition, from, CHANGES_BYTES_MAX).ok()?.parts) {
        let batch = batch.ok()?;
        batch.verify_crc().ok()?;
        for record in &batch.records(DecompressLimit::new(CHANGES_BYTES_MAX)).ok()? {
            let record = record.ok()?;
            if (from..to).contains(&record.offset) {
                keys.push(record.key?.to_vec());
            }
        }
    }
    (Some(keys.len() as u64) == to.checked_sub(from)).then_some(keys)
}

impl Users {
    /// Reads the rows of some keys again. Returns whether a user or a quota has changed.
    fn update(&mut self, snapshot: &ShardSnapshot, collection: u32, keys: &[Vec<u8>]) -> bool {
        let (mut values, mut has_changed) = (snapshot.values(), false);
        for key in keys {
            has_changed |= self.quotas.update(snapshot, collection, key);
            has_changed |= self.update_history(snapshot, collection, key);
            let Some(name) = key.strip_prefix(USER_PREFIX.as_bytes()) else { continue };
            let (name, leaf) =
                (String::from_utf8_lossy(name).into_owned(), snapshot.leaf(collection, key));
            let user = leaf.map(|leaf| {
                let row =
                    values.read(leaf).ok().and_then(|found| UserRow::decode(found.value).ok());
                let row = row.unwrap_or_else(|| {
                    tracing::error!(
                        user = name,
                        "the stored user is damaged, and has no permissions"
                    );
                    UserRow::default()
                });
                let roles = row.roles.iter().filter_map(|role| role.parse().ok()).collect();
                Arc::new(User { row, roles, version: leaf.version })
            });
            if user.as_ref() != self.by_name.get(&name) {
                self.set(name, user);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Reads the row of a key again, if it is the version or a dropped user. Returns whether it is.
    fn update_history(&mut self, snapshot: &ShardSnapshot, collection: u32, key: &[u8]) -> bool {
        if key == VERSION_KEY {
            self.version = snapshot.leaf(collection, key).map_or(0, |leaf| leaf.version + 1);
            return true;
        }
        let Some(name) = key.strip_prefix(DROPPED_PREFIX.as_bytes()) else { return false };
        let name = String::from_utf8_lossy(name).into_owned();
        let Some(leaf) = snapshot.leaf(collection, key) else {
            return self.dropped.remove(&name).is_some();
        };
        let time_ms =
            snapshot.values().read(leaf).ok().and_then(|found| i64::decode(found.value).ok());
        // If the row is damaged, no certificate for the name is accepted until its user is dropped again.
        self.dropped.insert(name, time_ms.unwrap_or(i64::MAX));
        true
    }

    /// Returns the time before which certificates for a name were issued to a user who has been dropped.
    pub fn dropped_ms(&self, name: &str) -> Option<i64> {
        self.dropped.get(name).copied()
    }

    /// Returns the change that raises [`Users::version`].
    pub(crate) fn next_version() -> (Bytes, Option<Bytes>) {
        (Bytes::from_static(VERSION_KEY), Some(Bytes::new()))
    }

    /// Adds what must change together with the rows of some users who are dropped.
    fn add_drops(&self, changes: &mut RowChanges, names: &[&str], now_ms: i64) {
        let key = |name: &str| Bytes::from(format!("{DROPPED_PREFIX}{name}"));
        // A certificate has its time in seconds.
        let time_ms = (now_ms / 1000 + 1) * 1000;
        for name in names {
            // A later user of this name must not inherit the rates.
            let version = self.quotas.rate_version(name);
            changes.expected.push((quotas::rate_key(name), version));
            changes.values.extend(version.map(|_| (quotas::rate_key(name), None)));
            changes.values.push((key(name), Some(time_ms.encode_to_vec().into())));
        }
        let mut others: Vec<_> =
            self.dropped.entries().filter(|it| !names.contains(&&**it.0)).collect();
        others.sort_unstable_by_key(|(_, time_ms)| **time_ms);
        others.truncate((others.len() + names.len()).saturating_sub(DROPPED_MAX));
        changes.values.extend(others.into_iter().map(|(name, _)| (key(name), None)));
    }

    /// Drops every user. It can be repeated after a failure.
    pub(crate) async fn drop_all(node: &Node) -> Result<(), Failure> {
        loop {
            let users = Self::latest(node).await?;
            let names: Vec<&str> =
                users.by_name.keys().take(DROPS_AT_ONCE).map(String::as_str).collect();
            if names.is_empty() {
                return Ok(());
            }
            let rows = names.iter().map(|name| (format!("{USER_PREFIX}{name}").into(), None));
            let values = rows.chain([Self::next_version()]).collect();
            let mut changes = RowChanges { expected: Vec::new(), values, is_revocation: true };
            users.add_drops(&mut changes, &names, node.clock().wall_ms());
            changes.write(node, COLLECTION, "", Instant::now() + DROP_TIME_MAX).await?;
            tracing::warn!(
                users = names.len(),
                "dropped the restored users, as the restore has requested"
            );
        }
    }

    fn set(&mut self, name: String, user: Option<Arc<User>>) {
        let has_token = |user: Option<&Arc<User>>, id: &String| {
            user.is_some_and(|user| user.row.tokens.contains_key(id))
        };
        let old = self.by_name.remove(&name);
        for id in old.iter().flat_map(|old| old.row.tokens.keys()) {
            if !has_token(user.as_ref(), id) {
                self.by_token.remove(id);
            }
        }
        let Some(user) = user else { return };
        for id in user.row.tokens.keys().filter(|id| !has_token(old.as_ref(), id)) {
            self.by_token.insert(id.clone(), name.as_str().into());
        }
        self.by_name.insert(name, user);
    }

    /// Reads the rows that have changed. The log names them; if it has lost some, all rows are read.
    pub(crate) fn refresh(node: &Node) -> Result<Arc<Self>, Failure> {
        let (security, handle) = (node.security(), node.shard(0)?);
        let mut read = lock(&security.users_read);
        let revision = handle.shard.revision();
        if read.is_some_and(|read| read.revision == revision) {
            return Ok(security.users.load_full());
        }
        let Ok(route) = node.route(COLLECTION) else {
            *read = Some(ReadUpTo { revision, next: None });
            return Ok(security.users.load_full());
        };
        let (collection, partition) = (route.collection.id, route.place(0)?.partition);
        let end = handle.shard.stream_bounds(partition).high_watermark;
        // Taken after the end was read, so that it has every change before the end.
        let snapshot = handle.shard.snapshot();
        let mut users = Self::clone(&security.users.load());
        let next = read.and_then(|read| read.next).filter(|(known, _)| *known == partition);
        let changed =
            next.and_then(|(_, next)| changed_keys(&handle.shard, partition, (next, end)));
        let keys = changed.unwrap_or_else(|| {
            let stored = snapshot.range(collection, Bound::Unbounded, Bound::Unbounded);
            let known =
                users.by_name.keys().map(|name| format!("{USER_PREFIX}{name}").into_bytes());
            let dropped =
                users.dropped.keys().map(|name| format!("{DROPPED_PREFIX}{name}").into_bytes());
            let known = known.chain(dropped).chain(users.quotas.keys());
            let all: BTreeSet<_> = stored.map(|(key, _)| key).chain(known).collect();
            all.into_iter().collect()
        });
        *read = Some(ReadUpTo { revision, next: Some((partition, end)) });
        if users.update(&snapshot, collection, &keys) {
            security.users.store(Arc::new(users));
            Quotas::follow_rows(node);
            security.rights_changed.send_replace(());
        }
        Ok(security.users.load_full())
    }

    /// Returns the users with every change that was acknowledged.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`].
    pub async fn latest(node: &Node) -> Result<Arc<Self>, Failure> {
        node.shard(0)?.read_barrier().await?;
        Self::refresh(node)
    }

    /// Creates the collection of the rows. Also finishes a creation that another request has begun.
    pub(crate) async fn create_collection(node: &Arc<Node>) -> Result<(), Failure> {
        let settings = CollectionSettings {
            cleanup: Cleanup::Compact,
            ..CollectionSettings::with_partitions(1)
        };
        catalog::create(node, catalog::parse_name(COLLECTION)?, settings).await.map(drop)
    }

    /// Returns the error for a user who does not exist.
    pub fn not_found(name: &str) -> Failure {
        Failure::new(ErrorCode::UserNotFound, format!("user '{name}' does not exist"))
            .with_hint("prkdb user list")
    }

    /// Returns the key and the version of a user's row, as the condition of a write.
    pub(crate) fn condition_on(&self, name: &str) -> Result<(Bytes, Option<u64>), Failure> {
        let user = self.by_name.get(name).ok_or_else(|| Self::not_found(name))?;
        Ok((format!("{USER_PREFIX}{name}").into(), Some(user.version)))
    }

    /// Changes a user's row, and returns the result of `edit`. A row of `None` means that the user does not exist.
    /// The same write ends the sessions of a password or token that `edit` has removed.
    ///
    /// # Errors
    /// The errors of `edit` and of the write; [`ErrorCode::NotLeader`].
    pub async fn change<T>(
        node: &Arc<Node>,
        name: &str,
        deadline: Instant,
        edit: impl Fn(&mut Option<UserRow>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        Self::create_collection(node).await?;
        let mut attempts = Attempts::default();
        let mut turn = None;
        loop {
            let users = Self::latest(node).await?;
            let before = users.by_name.get(name);
            let mut row = before.map(|user| user.row.clone());
            let result = edit(&mut row)?;
            if let Some(row) = &mut row {
                sessions::remove_orphans(row);
            }
            if row.as_ref() == before.map(|user| &user.row) {
                return Ok(result);
            }
            let key = Bytes::from(format!("{USER_PREFIX}{name}"));
            let mut changes = RowChanges {
                expected: vec![(key.clone(), before.map(|user| user.version))],
                values: vec![(key, row.as_ref().map(|row| row.encode_to_vec().into()))],
                is_revocation: before
                    .is_some_and(|user| row.as_ref().is_none_or(|row| row.is_within(&user.row))),
            };
            if row.as_ref().map(|row| &row.roles) != before.map(|user| &user.row.roles) {
                changes.values.push(Self::next_version());
            }
            if row.is_none() {
                users.add_drops(&mut changes, &[name], node.clock().wall_ms());
            }
            if attempts.is_applied(changes.write(node, COLLECTION, name, deadline).await)? {
                Self::refresh(node)?;
                return Ok(result);
            }
            if turn.is_none() {
                // After the deadline, the write reports the timeout.
                turn =
                    tokio::time::timeout_at(deadline, node.security().retry_turn.lock()).await.ok();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{context::deadline_after, testing::Running};

    #[test]
    fn a_revocation_adds_neither_a_role_nor_a_token() {
        let row = |roles: &[&str], tokens: &[&str]| UserRow {
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            tokens: tokens.iter().map(|id| ((*id).to_owned(), TokenRow::default())).collect(),
            ..UserRow::default()
        };
        let before = row(&["admin"], &["a"]);
        let after =
            [row(&[], &["a"]), row(&["admin"], &[]), row(&["monitor"], &[]), row(&[], &["b"])];
        assert_eq!(after.map(|row| row.is_within(&before)), [true, true, false, false]);
    }

    #[test]
    fn a_change_reads_one_row_and_gives_what_a_full_read_gives() {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path());
        let node = &running.node;
        let set = |name: &str, tokens: Option<&[&str]>| {
            let tokens =
                tokens.map(|ids| ids.iter().map(|id| ((*id).to_owned(), TokenRow::default())));
            let row =
                tokens.map(|tokens| UserRow { tokens: tokens.collect(), ..UserRow::default() });
            let edit = |stored: &mut Option<UserRow>| {
                stored.clone_from(&row);
                Ok(())
            };
            running
                .runtime
                .block_on(Users::change(node, name, deadline_after(None), edit))
                .unwrap();
        };
        set("ann", Some(&["a1", "a2"]));
        set("bob", Some(&["b1"]));
        let before = node.security().users();
        let (partition, next) = lock(&node.security().users_read).unwrap().next.unwrap();
        set("ann", Some(&["a2", "a3"]));
        set("bob", None);
        let shard = &node.shard(0).unwrap().shard;
        assert_eq!(
            changed_keys(shard, partition, (next, next + 2)).unwrap(),
            [b"user/ann", b"user/bob"]
        );
        assert_eq!(
            changed_keys(shard, partition, (next + 2, next + 4)).unwrap(),
            [VERSION_KEY, b"dropped/bob"]
        );
        assert_eq!(changed_keys(shard, partition, (next, next + 5)), None);

        let changed = node.security().users();
        assert_eq!(changed.by_token.keys().collect::<Vec<_>>(), ["a2", "a3"]);
        node.security().users.store(before);
        *lock(&node.security().users_read) = None;
        let read = Users::refresh(node).unwrap();
        assert_eq!((&read.by_name, &read.by_token), (&changed.by_name, &changed.by_token));
    }
}
