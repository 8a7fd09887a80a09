//! Descends the tree for several keys together.
//!
//! A lookup in a large tree mostly waits for memory, because each page has the address of the next one. If a run of keys descends
//! level by level, the processor loads the pages of all keys at the same time.

use super::{Leaf, Root, Tree, page::Page};

/// The number of keys that descend together. Their pages must stay in the processor's cache until they are used.
pub const PREFETCH_KEYS: usize = 32;
/// A tree with fewer keys fits into the processor's cache.
const LARGE_TREE_KEYS: usize = 1 << 15;

/// Keys with their prefetched leaf pages.
pub(crate) struct Prefetched<'a>([Option<(&'a [u8], &'a Page)>; PREFETCH_KEYS]);

impl Prefetched<'_> {
    /// Returns the leaves of the keys that exist.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = Leaf> {
        self.0.iter().flatten().filter_map(|(key, page)| page.get(key))
    }

    /// Returns whether most keys are in another page than the key before. Keys that arrive in order do not need prefetching.
    pub(crate) fn is_scattered(&self) -> bool {
        let pages = || self.0.iter().flatten().map(|(_, page)| *page);
        let changes = pages().zip(pages().skip(1)).filter(|(one, next)| !one.is_same(next));
        changes.count() > pages().count() / 2
    }
}

impl Root {
    /// Returns whether prefetching saves more than it costs.
    pub(crate) fn is_large(&self) -> bool {
        self.len >= LARGE_TREE_KEYS
    }

    /// Prefetches the pages of the first [`PREFETCH_KEYS`] keys.
    pub(crate) fn prefetch<'a, 'k: 'a>(
        &'a self,
        mut keys: impl Iterator<Item = &'k [u8]>,
    ) -> Prefetched<'a> {
        let mut lookups = std::array::from_fn(|_| keys.next().map(|key| (key, &self.page)));
        let mut has_descended = true;
        while std::mem::take(&mut has_descended) {
            for (key, page) in lookups.iter_mut().flatten() {
                if let Some(child) = page.prefetch_below(key) {
                    *page = child;
                    has_descended = true;
                }
            }
        }
        Prefetched(lookups)
    }
}

impl Tree {
    /// Prefetches the pages for the next changes, if the tree is large. Returns whether that is useful for further keys of this kind.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> bool {
        self.root.is_large() && self.root.prefetch(keys).is_scattered()
    }

    /// Looks up many keys, [`PREFETCH_KEYS`] at a time. Returns each with its leaf.
    pub(crate) fn get_many<'a>(
        &'a self,
        mut keys: impl Iterator<Item = &'a [u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Leaf>)> {
        let runs = std::iter::repeat_with(move || self.root.prefetch(keys.by_ref()).0);
        runs.flatten().map_while(|lookup| lookup.map(|(key, page)| (key, page.get(key))))
    }
}

#[cfg(test)]
mod tests {
    use prkdb_testkit::Rng;

    use super::*;
    use crate::kv::tree::NEVER;

    fn leaf(version: u64) -> Leaf {
        let sum = crate::log::RecordSum::NONE;
        Leaf { segment: 1, position: 0, start: 0, partition: 0, version, expires_ms: NEVER, sum }
    }

    #[test]
    fn prefetched_lookups_find_the_same_leaves_as_single_lookups() {
        let mut rng = Rng::from_env();
        let mut tree = Tree::new();
        for version in 0..2000 {
            let count = rng.below(PREFETCH_KEYS + 5);
            let draw = |_| {
                let mut key = vec![b'k'; rng.pick(&[0, 3, 9, 300])];
                let len = rng.below(4);
                key.extend(rng.bytes(len));
                key
            };
            let keys: Vec<Vec<u8>> = (0..count).map(draw).collect();
            let expected = keys.iter().take(PREFETCH_KEYS).filter_map(|key| tree.get(key));
            assert!(tree.root.prefetch(keys.iter().map(Vec::as_slice)).leaves().eq(expected));
            let each = keys.iter().map(|key| (key.as_slice(), tree.get(key)));
            assert!(tree.get_many(keys.iter().map(Vec::as_slice)).eq(each));
            for key in &keys {
                tree.insert(key, leaf(version));
            }
        }
    }

    #[test]
    fn prefetching_continues_only_for_scattered_keys_of_a_large_tree() {
        let keys: Vec<_> = (0..LARGE_TREE_KEYS).map(usize::to_be_bytes).collect();
        let every = |step| keys.iter().step_by(step).map(|key| &key[..]);
        let mut tree = Tree::new();
        for key in every(1) {
            assert!(!tree.prefetch(every(500)));
            tree.insert(key, leaf(0));
        }
        assert!(tree.prefetch(every(500)));
        assert!(!tree.prefetch(every(1)));
    }
}
