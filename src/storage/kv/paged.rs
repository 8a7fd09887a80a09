//! An ordered map that is cheap to clone.
//!
//! Each change of the catalogue publishes a clone of it. Clones of this map share their pages, so a change copies one
//! page and the list of pages, and not every row.

use std::{borrow::Borrow, fmt, sync::Arc};

/// A page with more entries is split in two.
const PAGE_ENTRIES_MAX: usize = 64;

/// Entries in the order of their keys. A vector, so that a page that is not shared can grow in place.
type Page<K, V> = Vec<(K, V)>;

/// An ordered map whose clones share the pages that neither has changed.
#[derive(Clone)]
pub struct PagedMap<K, V> {
    /// In the order of their keys. No page is empty.
    pages: Vec<Arc<Page<K, V>>>,
}

impl<K, V> PagedMap<K, V> {
    /// Counts the entries.
    pub fn len(&self) -> usize {
        self.pages.iter().map(|page| page.len()).sum()
    }

    /// Returns whether the map has no entry.
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns the entries in the order of their keys.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.pages.iter().flat_map(|page| page.iter()).map(|(key, value)| (key, value))
    }

    /// Returns the keys in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.entries().map(|(key, _)| key)
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.entries().map(|(_, value)| value)
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let page = self.pages.get(self.page_of(key))?;
        page.get(search(page, key).ok()?).map(|(_, value)| value)
    }

    /// Returns whether the map has a key.
    pub fn contains_key(&self, key: &K) -> bool
    where
        K: Ord,
    {
        self.get(key).is_some()
    }

    /// Returns the entries in pages that the two maps do not share. All differences between the maps are among them.
    pub fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)>
    where
        K: Ord,
    {
        [(self, other), (other, self)].into_iter().flat_map(|(one, two)| {
            one.pages.iter().filter(|page| !two.has_page(page)).flat_map(|page| page.iter())
        })
    }

    fn has_page(&self, page: &Arc<Page<K, V>>) -> bool
    where
        K: Ord,
    {
        let own = page.first().and_then(|(key, _)| self.pages.get(self.page_of(key)));
        own.is_some_and(|own| Arc::ptr_eq(own, page))
    }

    /// Returns the number of the page in which a key belongs.
    fn page_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let later_pages = self.pages.get(1..).unwrap_or_default();
        later_pages
            .partition_point(|page| page.first().is_some_and(|(first, _)| first.borrow() <= key))
    }
}

impl<K: Clone + Ord, V: Clone> PagedMap<K, V> {
    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let number = self.page_of(&key);
        let Some(page) = self.pages.get_mut(number) else {
            self.pages.push(Arc::new(vec![(key, value)]));
            return None;
        };
        let page = Arc::make_mut(page);
        match search(page, &key) {
            Ok(at) => page.get_mut(at).map(|(_, previous)| std::mem::replace(previous, value)),
            Err(at) => {
                page.insert(at, (key, value));
                if page.len() > PAGE_ENTRIES_MAX {
                    let upper_half = page.split_off(PAGE_ENTRIES_MAX / 2);
                    page.shrink_to_fit();
                    self.pages.insert(number + 1, Arc::new(upper_half));
                }
                None
            }
        }
    }

    /// Removes the entries that `keeps` rejects. Pages that lose none stay shared.
    pub fn retain(&mut self, keeps: impl Fn(&K, &V) -> bool) {
        for page in &mut self.pages {
            if !page.iter().all(|(key, value)| keeps(key, value)) {
                let kept = page.iter().filter(|(key, value)| keeps(key, value));
                *page = Arc::new(kept.cloned().collect());
            }
        }
        self.pages.retain(|page| !page.is_empty());
        self.pages.shrink_to_fit();
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let number = self.page_of(key);
        let page = self.pages.get_mut(number)?;
        let at = search(page, key).ok()?;
        let (_, value) = Arc::make_mut(page).remove(at);
        if page.is_empty() {
            self.pages.remove(number);
        }
        Some(value)
    }
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(page: &[(K, V)], key: &Q) -> Result<usize, usize> {
    page.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

impl<K, V> Default for PagedMap<K, V> {
    fn default() -> Self {
        Self { pages: Vec::new() }
    }
}

/// Compares the entries, however they are divided into pages.
impl<K: PartialEq, V: PartialEq> PartialEq for PagedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.entries().eq(other.entries())
    }
}

impl<K: Eq, V: Eq> Eq for PagedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PagedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.entries()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_map_and_its_clones_behave_like_a_btree_map() {
        let (mut map, mut model) = (PagedMap::default(), BTreeMap::new());
        let mut clones = Vec::new();
        // Each pass visits all keys, in an order of its own. The map grows, shrinks, becomes empty and grows again.
        for (stride, inserted_of_4) in [(1, 2), (389, 4), (997, 1), (13, 0), (601, 3)] {
            for step in 0..1000_u32 {
                let key = step * stride % 1000;
                if step % 4 < inserted_of_4 {
                    assert_eq!(map.insert(key, step), model.insert(key, step));
                } else {
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
            }
            clones.push((map.clone(), model.clone()));
        }
        for (map, model) in clones {
            assert!(map.entries().eq(&model));
            assert!((0..=1000).all(|key| map.get(&key) == model.get(&key)));
            assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
        }
    }

    #[test]
    fn a_change_copies_one_page_however_large_the_map_is() {
        let mut map = PagedMap::default();
        for key in 0..5000 {
            let before = map.clone();
            map.insert(key, ());
            let unshared: Vec<i32> = map.unshared(&before).map(|(key, ())| *key).collect();
            // The page counts twice: as it was, and as it is.
            assert!(unshared.len() <= 2 * PAGE_ENTRIES_MAX + 1 && unshared.contains(&key));
        }
    }

    #[test]
    fn equality_does_not_depend_on_the_pages() {
        let (mut rising, mut falling) = (PagedMap::default(), PagedMap::default());
        for key in 0..200 {
            rising.insert(key, ());
            falling.insert(199 - key, ());
        }
        assert_eq!(rising, falling);
        falling.remove(&100);
        assert_ne!(rising, falling);
    }
}
