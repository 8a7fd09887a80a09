//! Snapshots of a Sled tree, which has none itself: overwritten values stay in memory while a snapshot needs them.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    fmt,
    mem::ManuallyDrop,
    ops::Bound,
    sync::{Arc, PoisonError, RwLock},
};

use bytes::Bytes;
use prkdb_storage_common::{Group, Hold, Page, failed, scan_in_pages};
use prkdb_types::{
    adapter::{AdapterError, KeyRange, Revision, Rows, Snapshot},
    transaction::Order,
};

/// No batch can write the empty key.
const REVISION_KEY: &[u8] = b"";

/// The revisions that wrote a key, oldest first, each with the value that it replaced.
type Replaced = VecDeque<(Revision, Option<Bytes>)>;

pub(crate) struct VersionedTree {
    tree: sled::Tree,
    pub(crate) database: sled::Db,
    /// Also locked while the tree is read or written, so that both agree.
    undo: RwLock<Undo>,
}

#[derive(Default)]
struct Undo {
    by_key: BTreeMap<Bytes, Replaced>,
    writes: VecDeque<(Revision, Bytes)>,
}

impl fmt::Debug for VersionedTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VersionedTree").finish_non_exhaustive()
    }
}

impl VersionedTree {
    pub(crate) fn new(tree: sled::Tree, database: sled::Db) -> Self {
        Self { tree, database, undo: RwLock::default() }
    }

    pub(crate) fn revision(&self) -> Result<Revision, AdapterError> {
        let Some(stored) = self.tree.get(REVISION_KEY).map_err(failed)? else { return Ok(0) };
        let bytes =
            (*stored).try_into().map_err(|_| failed("another program wrote the tree 'prkdb'"))?;
        Ok(Revision::from_be_bytes(bytes))
    }

    pub(crate) fn write(&self, group: Group, revision: Revision) -> sled::Result<()> {
        let mut batch = sled::Batch::default();
        batch.insert(REVISION_KEY, &revision.to_be_bytes());
        let mut undo = self.undo.write().unwrap_or_else(PoisonError::into_inner);
        for (key, value) in group {
            match value {
                Some(value) => batch.insert(&*key, &*value),
                None => batch.remove(&*key),
            }
            let old = self.tree.get(&key)?.map(Bytes::from_owner);
            undo.by_key.entry(key.clone()).or_default().push_back((revision, old));
            undo.writes.push_back((revision, key));
        }
        // After this failure, the flush in Sled's drop can block forever, with a lock that all databases of the process share.
        // So the last handles are never dropped.
        self.tree
            .apply_batch(batch)
            .inspect_err(|_| _ = ManuallyDrop::new((self.tree.clone(), self.database.clone())))?;
        drop(undo);
        self.tree.flush().map(drop)
    }

    pub(crate) fn forget(&self, oldest: Revision) {
        let mut undo = self.undo.write().unwrap_or_else(PoisonError::into_inner);
        while let Some((_, key)) = undo.writes.pop_front_if(|write| write.0 <= oldest) {
            if let Entry::Occupied(mut replaced) = undo.by_key.entry(key) {
                replaced.get_mut().pop_front();
                if replaced.get().is_empty() {
                    replaced.remove();
                }
            }
        }
    }
}

pub(crate) struct SledSnapshot {
    pub(crate) tree: Arc<VersionedTree>,
    pub(crate) hold: Hold,
}

impl SledSnapshot {
    /// Returns the value that a key had in this snapshot; `None` if the tree still has that value.
    fn earlier(&self, replaced: &Replaced) -> Option<Option<Bytes>> {
        let next = replaced.partition_point(|(revision, _)| *revision <= self.revision());
        replaced.get(next).map(|(_, value)| value.clone())
    }

    fn page(&self, range: &KeyRange, order: Order, limit: usize) -> sled::Result<Page> {
        let undo = self.tree.undo.read().unwrap_or_else(PoisonError::into_inner);
        let current = self.tree.tree.range::<Bytes, _>(range.clone());
        let current = current
            .map(|row| row.map(|(key, value)| (Bytes::from_owner(key), Bytes::from_owner(value))));
        let current: sled::Result<_> = match order {
            Order::Forward => current.take(limit).collect(),
            Order::Reverse => current.rev().take(limit).collect(),
        };
        let Page { rows, resume_after } = Page::new(current?, limit);
        let covered = match (resume_after.clone(), order) {
            (None, _) => range.clone(),
            (Some(last), Order::Forward) => (range.0.clone(), Bound::Included(last)),
            (Some(last), Order::Reverse) => (Bound::Included(last), range.1.clone()),
        };
        let mut rows: BTreeMap<Bytes, Bytes> = rows.into_iter().collect();
        rows.remove(REVISION_KEY);
        for (key, replaced) in undo.by_key.range(covered) {
            match self.earlier(replaced) {
                Some(Some(value)) => rows.insert(key.clone(), value),
                Some(None) => rows.remove(key),
                None => None,
            };
        }
        let rows = match order {
            Order::Forward => rows.into_iter().collect(),
            Order::Reverse => rows.into_iter().rev().collect(),
        };
        Ok(Page { rows, resume_after: resume_after.filter(|key| !key.is_empty()) })
    }
}

impl Snapshot for SledSnapshot {
    fn revision(&self) -> Revision {
        self.hold.revision()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, AdapterError> {
        if key == REVISION_KEY {
            return Ok(None);
        }
        let undo = self.tree.undo.read().unwrap_or_else(PoisonError::into_inner);
        match undo.by_key.get(key).and_then(|replaced| self.earlier(replaced)) {
            Some(value) => Ok(value),
            None => Ok(self.tree.tree.get(key).map_err(failed)?.map(Bytes::from_owner)),
        }
    }

    fn scan(&self, range: KeyRange, order: Order) -> Rows<'_> {
        scan_in_pages(range, order, move |range, limit| {
            self.page(range, order, limit).map_err(failed)
        })
    }
}
