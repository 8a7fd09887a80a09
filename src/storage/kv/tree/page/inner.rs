//! Inner pages: how they pass a change on to a child, split and merge.

use std::sync::Arc;

use super::{
    ARC_COUNTERS, INNER_MAX, InnerPage, Insertion, KEY_BYTES_MAX, Page, Split, biased_middle,
};
use crate::kv::tree::keys::{clone_entries, grow_by_one};

impl InnerPage {
    pub(super) fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(index) => index + 1,
            Err(index) => index,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        ARC_COUNTERS
            + size_of::<Self>()
            + self.separators.heap_bytes()
            + size_of::<Page>() * self.children.capacity()
            + size_of::<usize>() * self.counts.capacity()
    }

    pub(super) fn insert(&mut self, insertion: &mut Insertion<'_>) -> Option<Box<Split>> {
        let index = self.child_of(insertion.key);
        let split = self.children[index].insert(insertion);
        self.counts[index] += usize::from(insertion.before.is_none());
        let split = split?;
        let right_count = split.right.count();
        self.counts[index] -= right_count;
        self.separators.insert(index, &split.separator, &[]);
        grow_by_one(&mut self.children);
        self.children.insert(index + 1, split.right);
        grow_by_one(&mut self.counts);
        self.counts.insert(index + 1, right_count);
        self.split_point(index + 1).map(|at| Box::new(self.split(at)))
    }

    pub(super) fn split_point(&self, index: usize) -> Option<usize> {
        let count = self.children.len();
        let has_long_keys = self.separators.byte_len() > KEY_BYTES_MAX && count >= 4;
        if count > INNER_MAX {
            Some(biased_middle(index, count))
        } else {
            has_long_keys.then_some(count / 2)
        }
    }

    /// Splits before child `at`; the separator before it goes up.
    pub(super) fn split(&mut self, at: usize) -> Split {
        let separator = self.separators.key(at - 1);
        let right = Self {
            separators: self.separators.part(at..self.separators.len()),
            children: clone_entries(&self.children[at..]),
            counts: clone_entries(&self.counts[at..]),
        };
        self.separators = self.separators.part(0..at - 1);
        self.children = clone_entries(&self.children[..at]);
        self.counts = clone_entries(&self.counts[..at]);
        Split { separator, right: Page::Inner(Arc::new(right)) }
    }

    pub(super) fn remove(&mut self, key: &[u8], bytes: &mut usize) {
        let index = self.child_of(key);
        self.children[index].remove(key, bytes);
        self.counts[index] -= 1;
        if self.counts[index] == 0 {
            *bytes -= self.children[index].bytes();
            self.drop_child(index, index.saturating_sub(1));
        } else if self.children[index].is_small() {
            let neighbours = [index.checked_sub(1), Some(index)];
            let _merged = neighbours.into_iter().flatten().any(|left| self.merge(left, bytes));
        }
    }

    /// Merges child `left` with the next one, if there is one and both fit into a page.
    pub(super) fn merge(&mut self, left: usize, bytes: &mut usize) -> bool {
        let Some([one, other]) = self.children.get(left..left + 2) else { return false };
        let separator = self.separators.key(left);
        let Some(page) = Page::merged(one, &separator, other) else { return false };
        *bytes += page.bytes();
        *bytes -= one.bytes() + other.bytes();
        self.children[left] = page;
        self.counts[left] += self.counts[left + 1];
        self.drop_child(left + 1, left);
        true
    }

    pub(super) fn drop_child(&mut self, index: usize, separator: usize) {
        self.children.remove(index);
        self.counts.remove(index);
        if separator < self.separators.len() {
            self.separators.remove(separator);
        }
    }
}

impl Clone for InnerPage {
    fn clone(&self) -> Self {
        Self {
            separators: self.separators.clone(),
            children: clone_entries(&self.children),
            counts: clone_entries(&self.counts),
        }
    }
}
