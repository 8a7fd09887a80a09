//! Rows of internal collections, such as groups and users, and the catalogue's row of the cluster itself.
//!
//! Each write to an internal collection is conditional on the versions of the rows that it was decided on. The sequencer
//! compares them, so no concurrent change is overwritten.
//!
//! A full disk takes these writes while it has room to spare: groups must read on, and operators must sign in and set quotas.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prkdb_storage::{
    ShardSnapshot,
    kv::catalog::Catalog,
    sequencer::{Attached, Basis, KeyChange, KeyVersion, OnFullDisk, Transaction, WriteRequest},
};
use prkdb_types::{ErrorCode, Isolation, command::CollectionProperties};
use tokio::time::Instant;

use crate::{Node, outcome::Failure, router::Route};

/// The internal collection of Kafka transactions.
pub(crate) const TRANSACTIONS: &str = "__transactions";
/// The internal collection with the last attempt of each repeated request, by the request's id.
pub(crate) const REPEATS: &str = "__prkdb_repeats";
/// The internal collection with the last report of each mirror, by the ID of its collection.
pub(crate) const MIRRORS: &str = "__prkdb_mirrors";
/// The internal collection of users, tokens and quotas.
pub(crate) const ACCESS: &str = prkdb_storage::kv::catalog::ACCESS_COLLECTION;

/// The properties of this collection id, which is never assigned, belong to the cluster. Every node of level 1 keeps them.
pub(crate) const CLUSTER_ROW: u32 = 0;

/// How often a change is decided before a conflict is reported.
const ATTEMPTS_MAX: u32 = 16;

/// Returns a property of the cluster.
pub(crate) fn cluster_property<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a String> {
    catalog.properties.get(&CLUSTER_ROW)?.get(name)
}

/// Returns the record of shard 0 that sets a property of the cluster, and keeps the others.
pub(crate) fn cluster_record(catalog: &Catalog, name: &str, value: String) -> Bytes {
    cluster_record_of(catalog, [(name, value)])
}

/// As [`cluster_record`], for several properties that change together.
pub(crate) fn cluster_record_of<'a>(
    catalog: &Catalog,
    changes: impl IntoIterator<Item = (&'a str, String)>,
) -> Bytes {
    let mut properties = catalog.properties.get(&CLUSTER_ROW).cloned().unwrap_or_default();
    properties.extend(changes.into_iter().map(|(name, value)| (name.to_owned(), value)));
    CollectionProperties { collection: CLUSTER_ROW, properties }.into_record()
}

/// Returns the route of an internal collection; `None` if it does not exist yet.
pub(crate) fn route(node: &Node, collection: &str) -> Result<Option<Arc<Route>>, Failure> {
    match node.route(collection) {
        Err(failure) if failure.code == ErrorCode::CollectionNotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Returns a snapshot of a shard with every row that was acknowledged.
pub(crate) async fn read(node: &Node, shard: u32) -> Result<ShardSnapshot, Failure> {
    let handle = node.shard(shard)?;
    handle.read_barrier().await?;
    Ok(handle.shard.snapshot())
}

/// Changes of rows in one partition, which are applied as a whole or not at all.
#[derive(Debug, Default)]
pub(crate) struct RowChanges {
    /// The version that each of these keys must still have; `None`: it must not exist.
    pub(crate) expected: Vec<(Bytes, Option<u64>)>,
    /// The new value of each of these keys; `None` removes it.
    pub(crate) values: Vec<(Bytes, Option<Bytes>)>,
    /// Whether the changes only take rights away. A full disk takes them even without room to spare.
    pub(crate) is_revocation: bool,
}

impl RowChanges {
    /// Returns the shard of the rows of `owner`, the conditions and the changes.
    pub(crate) fn place(
        self,
        node: &Node,
        collection: &str,
        owner: &str,
    ) -> Result<(u32, Vec<KeyVersion>, Vec<KeyChange>), Failure> {
        let route = node.route(collection)?;
        let (place, collection) = (route.of(owner.as_bytes())?, route.collection.id);
        let partition = place.partition;
        let version = |(key, version)| KeyVersion { partition, collection, key, version };
        let change = |(key, value)| KeyChange { partition, collection, key, value, ttl: None };
        let versions = self.expected.into_iter().map(version).collect();
        Ok((place.shard, versions, self.values.into_iter().map(change).collect()))
    }

    /// Writes the rows of `owner`, whose name selects the partition.
    ///
    /// # Errors
    /// [`ErrorCode::VersionMismatch`] if a row has changed: then nothing is written.
    pub(crate) async fn write(
        self,
        node: &Node,
        collection: &str,
        owner: &str,
        deadline: Instant,
    ) -> Result<(), Failure> {
        self.write_for_version(node, collection, owner, deadline).await.map(drop)
    }

    /// As [`RowChanges::write`]. Returns the new version of the first row.
    pub(crate) async fn write_for_version(
        self,
        node: &Node,
        collection: &str,
        owner: &str,
        deadline: Instant,
    ) -> Result<u64, Failure> {
        let on_full_disk =
            if self.is_revocation { OnFullDisk::Taken } else { OnFullDisk::TakenIfSpare };
        let (shard, versions, changes) = self.place(node, collection, owner)?;
        let request = conditional_write(node, versions, changes, on_full_disk);
        node.write(shard, request, Some(deadline)).await.map(|written| written.base_offset)
    }
}

/// Returns the write that makes some changes, if some keys still have their versions.
pub(crate) fn conditional_write(
    node: &Node,
    versions: Vec<KeyVersion>,
    changes: Vec<KeyChange>,
    on_full_disk: OnFullDisk,
) -> WriteRequest {
    WriteRequest::Transaction(Arc::new(Transaction {
        attached: (!changes.is_empty()).then(|| Attached { on_full_disk, ..Attached::default() }),
        basis: Basis::Versions(versions),
        isolation: Isolation::Snapshot,
        changes,
        reads: Vec::new(),
        ranges: Vec::new(),
        timestamp_ms: node.clock().wall_ms(),
        producers: BTreeMap::new(),
    }))
}

/// Counts the attempts of a loop that reads rows, decides and writes.
#[derive(Debug, Default)]
pub(crate) struct Attempts(u32);

impl Attempts {
    /// Returns whether a write was applied. If it was not, a row had changed, and the caller reads again.
    ///
    /// # Errors
    /// Any other failure of the write, and [`ErrorCode::Overloaded`] after [`ATTEMPTS_MAX`] conflicts, because the
    /// client has not set the condition, and can retry.
    pub(crate) fn is_applied(&mut self, written: Result<(), Failure>) -> Result<bool, Failure> {
        self.0 += 1;
        match written {
            Err(failure) if failure.code == ErrorCode::VersionMismatch && self.0 < ATTEMPTS_MAX => {
                Ok(false)
            }
            Err(failure) if failure.code == ErrorCode::VersionMismatch => {
                let message =
                    "too many requests are changing the same metadata; this change was not applied";
                Err(Failure::new(ErrorCode::Overloaded, message).with_hint("retry the request"))
            }
            written => written.map(|()| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_conflict_is_reported_as_overload() {
        let mut attempts = Attempts::default();
        let mut conflict =
            || attempts.is_applied(Err(Failure::new(ErrorCode::VersionMismatch, "row")));
        assert!((1..ATTEMPTS_MAX).all(|_| !conflict().unwrap()));
        assert_eq!(conflict().unwrap_err().code, ErrorCode::Overloaded);
    }
}
