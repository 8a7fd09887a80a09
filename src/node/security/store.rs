//! Users as rows of the internal collection `__access`, in the metadata shard.
//!
//! One row has a user with their roles, tokens and password, so each change is a single write.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use prkdb_types::{Cleanup, CollectionSettings, role::Role};
use prost::Message as _;
use tokio::time::Instant;

use super::{Verifier, lock};
use crate::{
    Node, catalog,
    outcome::Failure,
    rows::{Attempts, RowChanges},
};

/// The name of the collection.
pub const COLLECTION: &str = "__access";
const USER_PREFIX: &str = "user/";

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

/// All users, as this node's replica has them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Users {
    /// Users by name.
    pub by_name: BTreeMap<String, User>,
    /// The name of each token's user, by the token's id.
    pub by_token: HashMap<String, String>,
}

impl Users {
    fn read(node: &Node) -> Result<Self, Failure> {
        let mut users = Self::default();
        let Ok(route) = node.route(COLLECTION) else { return Ok(users) };
        let snapshot = node.shard(0)?.shard.snapshot();
        let mut values = snapshot.values();
        for (key, leaf) in snapshot.range(route.collection.id, Bound::Unbounded, Bound::Unbounded) {
            let Some(name) = key.strip_prefix(USER_PREFIX.as_bytes()) else { continue };
            let name = String::from_utf8_lossy(name).into_owned();
            let row = values.read(leaf).ok().and_then(|found| UserRow::decode(found.value).ok());
            let row = row.unwrap_or_else(|| {
                tracing::error!(user = name, "the user's row is damaged: the user has no rights");
                UserRow::default()
            });
            users.by_token.extend(row.tokens.keys().map(|id| (id.clone(), name.clone())));
            let roles = row.roles.iter().filter_map(|role| role.parse().ok()).collect();
            users.by_name.insert(name, User { row, roles, version: leaf.version });
        }
        Ok(users)
    }

    /// Reads the rows again if the metadata shard has changed.
    pub(super) fn refresh(node: &Node) -> Result<Arc<Self>, Failure> {
        let security = node.security();
        let mut read_at = lock(&security.users_revision);
        let revision = Some(node.shard(0)?.shard.revision());
        if *read_at != revision {
            let users = Self::read(node)?;
            *read_at = revision;
            if **security.users.load() != users {
                security.users.store(Arc::new(users));
                security.rights_changed.send_replace(());
            }
        }
        Ok(security.users.load_full())
    }

    /// Returns the users with every change that was acknowledged.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::NoLeader`].
    pub async fn latest(node: &Node) -> Result<Arc<Self>, Failure> {
        node.shard(0)?.read_barrier().await?;
        Self::refresh(node)
    }

    /// Changes a user's row, and returns the result of `edit`. A row of `None` means that the user does not exist.
    ///
    /// # Errors
    /// The errors of `edit` and of the write; [`prkdb_types::ErrorCode::NotLeader`].
    pub async fn change<T>(
        node: &Arc<Node>,
        name: &str,
        deadline: Instant,
        edit: impl Fn(&mut Option<UserRow>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let settings = CollectionSettings {
            cleanup: Cleanup::Compact,
            ..CollectionSettings::with_partitions(1)
        };
        // Also finishes a creation that another request has begun.
        catalog::create(node, catalog::parse_name(COLLECTION)?, settings).await?;
        let mut attempts = Attempts::default();
        loop {
            let users = Self::latest(node).await?;
            let before = users.by_name.get(name);
            let mut row = before.map(|user| user.row.clone());
            let result = edit(&mut row)?;
            if row.as_ref() == before.map(|user| &user.row) {
                return Ok(result);
            }
            let key = Bytes::from(format!("{USER_PREFIX}{name}"));
            let changes = RowChanges {
                expected: vec![(key.clone(), before.map(|user| user.version))],
                values: vec![(key, row.map(|row| row.encode_to_vec().into()))],
            };
            if attempts.is_applied(changes.write(node, COLLECTION, name, deadline).await)? {
                return Self::refresh(node).map(|_| result);
            }
        }
    }
}
