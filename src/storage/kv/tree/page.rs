//! Pages: leaf pages hold entries, inner pages hold pages.
//!
//! A page that a root shares is never changed: `Arc::make_mut` copies it first. Functions that change
//! pages keep a running count of the bytes of the whole tree.
//!
//! The functions recurse by level. All leaves are at one depth, which grows with the logarithm of the count.

#![expect(
    clippy::indexing_slicing,
    reason = "indexes are the page's own: one out of bounds is a defect and must stop"
)]

mod inner;

use std::sync::Arc;

use super::{
    Leaf,
    keys::{KEYS_MAX, Keys, common_len},
    slots::{Expiries, LEAF_SLOT_BYTES, LeafSlot, leaf_of, slot_of},
};
use crate::log::prefetch;

/// Entries of a leaf page: about 6 KiB with keys of 16 bytes. It holds one more before it is split.
pub(super) const LEAF_MAX: usize = KEYS_MAX - 1;

/// Children of an inner page, which has one separator less. It holds one more before it is split.
pub(super) const INNER_MAX: usize = KEYS_MAX;

/// Bytes of keys in a page, above which it is split if it has keys enough: long keys must not make pages that are
/// expensive to copy.
pub(super) const KEY_BYTES_MAX: usize = 16 * 1024;

/// The size of the two reference counts of an `Arc`.
const ARC_COUNTERS: usize = 2 * size_of::<usize>();

/// A page of either kind. A clone counts a reference.
#[derive(Clone, Debug)]
pub(super) enum Page {
    Leaf(Arc<LeafPage>),
    Inner(Arc<InnerPage>),
}

/// The field order keeps the first accesses close together.
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct LeafPage {
    expiries: Expiries,
    keys: Keys<LEAF_SLOT_BYTES>,
}

/// The field order keeps the first accesses close together.
#[derive(Debug)]
#[repr(C)]
pub(super) struct InnerPage {
    children: Vec<Page>,
    /// The number of entries below each child.
    counts: Vec<usize>,
    /// One less than the children: child `i + 1` has the keys from separator `i` on.
    separators: Keys<0>,
}

/// The upper part of a page that had become too big.
#[derive(Debug)]
pub(super) struct Split {
    separator: Vec<u8>,
    right: Page,
}

/// The arguments and the result of an insertion. All levels share them, because a copy at each level stalls the processor.
pub(super) struct Insertion<'a> {
    pub(super) key: &'a [u8],
    pub(super) leaf: Leaf,
    /// The size of the whole tree.
    pub(super) bytes: &'a mut usize,
    /// The entry that was replaced.
    pub(super) before: Option<Leaf>,
}

impl Page {
    /// Returns the page above two others.
    pub(super) fn above(left: Self, split: Split) -> Self {
        // A prefix only shrinks until the page is split, so it begins as the whole key.
        let separators = Keys::of(&[&split.separator], &[[]]);
        let counts = vec![left.count(), split.right.count()];
        Self::Inner(Arc::new(InnerPage { separators, children: vec![left, split.right], counts }))
    }

    /// Returns a leaf page of sorted keys.
    pub(super) fn leaf<K: AsRef<[u8]>>(keys: &[K], leaves: &[Leaf]) -> Self {
        let slots: Vec<LeafSlot> = leaves.iter().copied().map(slot_of).collect();
        let mut expiries = Expiries::default();
        for (index, leaf) in leaves.iter().enumerate() {
            expiries.insert(index, leaf.expires_ms, index);
        }
        Self::Leaf(Arc::new(LeafPage { keys: Keys::of(keys, &slots), expiries }))
    }

    /// Returns a parent of these pages. The separators are the first keys of all children but the first.
    pub(super) fn inner(children: Vec<Self>, separators: Keys<0>) -> Self {
        let counts = children.iter().map(Self::count).collect();
        Self::Inner(Arc::new(InnerPage { separators, children, counts }))
    }

    /// Returns the only child of an inner page, which is then not needed.
    pub(super) fn only_child(&self) -> Option<Self> {
        match self {
            Self::Inner(page) if page.children.len() == 1 => page.children.first().cloned(),
            _ => None,
        }
    }

    /// Returns how many bytes this page takes, without the pages below.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Leaf(page) => page.bytes(),
            Self::Inner(page) => page.bytes(),
        }
    }

    fn count(&self) -> usize {
        match self {
            Self::Leaf(page) => page.len(),
            Self::Inner(page) => page.counts.iter().sum(),
        }
    }

    /// Returns whether both are one page in memory.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Leaf(one), Self::Leaf(two)) => Arc::ptr_eq(one, two),
            (Self::Inner(one), Self::Inner(two)) => Arc::ptr_eq(one, two),
            _ => false,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Leaf> {
        let mut page = self;
        loop {
            match page {
                Self::Inner(inner) => page = &inner.children[inner.child_of(key)],
                Self::Leaf(leaf) => {
                    return leaf.keys.find(key).map(|index| leaf.get(index));
                }
            }
        }
    }

    /// Prefetches the next step of a lookup. Returns the child that has the key, or `None` in a leaf page.
    pub(super) fn prefetch_below(&self, key: &[u8]) -> Option<&Self> {
        match self {
            Self::Inner(inner) => {
                let index = inner.child_of(key);
                let child = &inner.children[index];
                prefetch(&inner.counts[index]);
                match child {
                    Self::Inner(page) => prefetch::<InnerPage>(page),
                    Self::Leaf(page) => prefetch::<LeafPage>(page),
                }
                Some(child)
            }
            Self::Leaf(leaf) => {
                leaf.expiries.prefetch(leaf.keys.prefetch(key));
                None
            }
        }
    }

    /// Visits the entries below the page, in the order of their keys.
    pub(super) fn for_each(&self, see: &mut impl FnMut(Leaf)) {
        match self {
            Self::Leaf(page) => {
                for index in 0..page.len() {
                    see(page.get(index));
                }
            }
            Self::Inner(page) => page.children.iter().for_each(|child| child.for_each(see)),
        }
    }

    /// Returns how many keys are less than this one, and whether this one is there.
    pub(super) fn rank(&self, key: &[u8]) -> (usize, bool) {
        let mut rank = 0;
        let mut page = self;
        loop {
            match page {
                Self::Inner(inner) => {
                    let index = inner.child_of(key);
                    rank += inner.counts[..index].iter().sum::<usize>();
                    page = &inner.children[index];
                }
                Self::Leaf(leaf) => {
                    return match leaf.keys.search(key) {
                        Ok(index) => (rank + index, true),
                        Err(index) => (rank + index, false),
                    };
                }
            }
        }
    }

    /// Returns the leaf page and the index in it of the entry that `rank` others precede.
    pub(super) fn locate(&self, mut rank: usize) -> Option<(&Arc<LeafPage>, usize)> {
        let mut page = self;
        loop {
            match page {
                Self::Leaf(leaf) => return (rank < leaf.len()).then_some((leaf, rank)),
                Self::Inner(inner) => {
                    let index = inner.counts.iter().position(|count| {
                        let is_before = rank >= *count;
                        rank -= if is_before { *count } else { 0 };
                        !is_before
                    })?;
                    page = &inner.children[index];
                }
            }
        }
    }

    /// Sets a key's entry, and returns the new sibling after a split.
    pub(super) fn insert(&mut self, insertion: &mut Insertion<'_>) -> Option<Box<Split>> {
        *insertion.bytes -= self.bytes();
        let split = match self {
            Self::Leaf(page) => Arc::make_mut(page).insert(insertion),
            Self::Inner(page) => Arc::make_mut(page).insert(insertion),
        };
        *insertion.bytes += self.bytes() + split.as_ref().map_or(0, |split| split.right.bytes());
        split
    }

    /// Takes a key out that is there.
    pub(super) fn remove(&mut self, key: &[u8], bytes: &mut usize) {
        *bytes -= self.bytes();
        match self {
            Self::Leaf(page) => Arc::make_mut(page).remove(key),
            Self::Inner(page) => Arc::make_mut(page).remove(key, bytes),
        }
        *bytes += self.bytes();
    }

    /// Returns whether the page is small enough to be merged with a neighbour.
    fn is_small(&self) -> bool {
        match self {
            Self::Leaf(page) => {
                page.len() < LEAF_MAX / 4 && page.keys.byte_len() < KEY_BYTES_MAX / 4
            }
            Self::Inner(page) => page.children.len() < INNER_MAX / 4,
        }
    }

    /// Merges two neighbours, unless the result would be nearly full.
    fn merged(left: &Self, separator: &[u8], right: &Self) -> Option<Self> {
        let fits = |bytes: usize| bytes + separator.len() <= KEY_BYTES_MAX / 4 * 3;
        match (left, right) {
            (Self::Leaf(left), Self::Leaf(right))
                if left.len() + right.len() <= LEAF_MAX / 4 * 3
                    && fits(Keys::concat_byte_len(&left.keys, &right.keys)) =>
            {
                let keys = Keys::concat(&left.keys, &right.keys);
                let [left, right] = [left, right].map(|page| (&page.expiries, page.len()));
                let expiries = Expiries::concat(left, right);
                Some(Self::Leaf(Arc::new(LeafPage { keys, expiries })))
            }
            (Self::Inner(left), Self::Inner(right))
                if left.children.len() + right.children.len() <= INNER_MAX / 4 * 3
                    && fits(Keys::concat_byte_len(&left.separators, &right.separators)) =>
            {
                let mut separators = Keys::concat(&left.separators, &right.separators);
                separators.insert(left.separators.len(), separator, &[]);
                let children = [left.children.as_slice(), &right.children].concat();
                let counts = [left.counts.as_slice(), &right.counts].concat();
                Some(Self::Inner(Arc::new(InnerPage { separators, children, counts })))
            }
            _ => None,
        }
    }
}

impl Default for Page {
    fn default() -> Self {
        Self::Leaf(Arc::default())
    }
}

impl LeafPage {
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    fn get(&self, index: usize) -> Leaf {
        leaf_of(self.keys.slot(index), self.expiries.get(index))
    }

    /// Replaces the content of `key` by the key at `index` and returns its entry.
    pub(super) fn entry(&self, index: usize, key: &mut Vec<u8>) -> Leaf {
        self.keys.copy_to(index, key);
        self.get(index)
    }

    fn bytes(&self) -> usize {
        ARC_COUNTERS + size_of::<Self>() + self.keys.heap_bytes() + self.expiries.heap_bytes()
    }

    fn insert(&mut self, insertion: &mut Insertion<'_>) -> Option<Box<Split>> {
        let Insertion { key, leaf, .. } = *insertion;
        let (slot, len) = (slot_of(leaf), self.len());
        match self.keys.search(key) {
            Ok(index) => {
                insertion.before = Some(self.get(index));
                self.keys.set_slot(index, &slot);
                self.expiries.replace(index, leaf.expires_ms, len);
                None
            }
            Err(index) => {
                self.keys.insert(index, key, &slot);
                self.expiries.insert(index, leaf.expires_ms, len);
                self.split_point(index).map(|at| Box::new(self.split(at)))
            }
        }
    }

    /// Returns where to split the page after an insertion at `index`, if it is too big.
    fn split_point(&self, index: usize) -> Option<usize> {
        let count = self.len();
        if count > LEAF_MAX {
            return Some(biased_middle(index, count));
        }
        (self.keys.byte_len() > KEY_BYTES_MAX && count >= 2).then(|| self.keys.byte_middle())
    }

    fn split(&mut self, at: usize) -> Split {
        let right_keys = self.keys.part(at..self.len());
        self.keys = self.keys.part(0..at);
        let right_expiries = self.expiries.part(at..right_keys.len() + at);
        self.expiries = self.expiries.part(0..at);
        // The shortest key that is greater than all on the left and not greater than any on the right.
        let mut separator = right_keys.key(0);
        let last = self.keys.key(at - 1);
        separator.truncate(common_len(&separator, &last) + 1);
        let right = Self { keys: right_keys, expiries: right_expiries };
        Split { separator, right: Page::Leaf(Arc::new(right)) }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Ok(index) = self.keys.search(key) {
            self.keys.remove(index);
            self.expiries.remove(index);
        }
    }
}

/// Returns where to split after an insertion at `index`. Keys that arrive in order fill each page completely.
fn biased_middle(index: usize, count: usize) -> usize {
    if index + 1 == count {
        count / 8 * 7
    } else if index == 0 {
        count / 8
    } else {
        count / 2
    }
}

impl Clone for LeafPage {
    fn clone(&self) -> Self {
        Self { keys: self.keys.clone(), expiries: self.expiries.clone() }
    }
}

#[cfg(test)]
impl Page {
    /// Checks order, counts and depth of the pages below and returns their depth and bytes.
    pub(super) fn check(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> (usize, usize) {
        let is_inside =
            |key: &[u8]| from.is_none_or(|from| from <= key) && to.is_none_or(|to| key < to);
        match self {
            Self::Leaf(page) => {
                page.keys.assert_sorted(is_inside);
                assert!(page.len() <= LEAF_MAX);
                (1, page.bytes())
            }
            Self::Inner(page) => {
                page.separators.assert_sorted(is_inside);
                assert_eq!(page.separators.len() + 1, page.children.len());
                assert!(page.children.len() <= INNER_MAX);
                let (mut depths, mut bytes) = (Vec::new(), page.bytes());
                for (index, child) in page.children.iter().enumerate() {
                    assert!(page.counts[index] > 0);
                    assert_eq!(page.counts[index], child.count());
                    let separator =
                        |at: usize| (at < page.separators.len()).then(|| page.separators.key(at));
                    let lower = index.checked_sub(1).and_then(separator);
                    let upper = separator(index);
                    let lower = lower.as_deref().or(from);
                    let (depth, below) = child.check(lower, upper.as_deref().or(to));
                    depths.push(depth);
                    bytes += below;
                }
                depths.dedup();
                assert_eq!(depths.len(), 1, "all leaves lie at one depth");
                (depths[0] + 1, bytes)
            }
        }
    }
}
