//! Counts records and bytes by collection.

use std::{collections::BTreeMap, sync::Mutex};

use prkdb_driver::signal::lock;

/// Records and bytes.
type Sum = (u64, u64);

/// Sums of batches.
#[derive(Debug, Default)]
pub(crate) struct Traffic(Mutex<Sums>);

#[derive(Debug, Default)]
struct Sums {
    total: Sum,
    by_collection: BTreeMap<u32, Sum>,
}

impl Traffic {
    /// Adds batches, each given as the id of its collection, its records and its bytes.
    pub(crate) fn add(&self, batches: impl IntoIterator<Item = (u32, u64, u64)>) {
        let Sums { total, by_collection } = &mut *lock(&self.0);
        for (collection, records, bytes) in batches {
            for sum in [&mut *total, by_collection.entry(collection).or_default()] {
                *sum = (sum.0 + records, sum.1 + bytes);
            }
        }
    }

    /// Returns the sum of all collections, dropped ones too.
    pub(super) fn total(&self) -> Sum {
        lock(&self.0).total
    }

    /// Forgets the collections that were dropped, and returns the sums of the others.
    pub(crate) fn sums(&self, is_dropped: impl Fn(u32) -> bool) -> BTreeMap<u32, Sum> {
        let sums = &mut lock(&self.0).by_collection;
        sums.retain(|collection, _| !is_dropped(*collection));
        sums.clone()
    }
}
