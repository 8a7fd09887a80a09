//! The keys of one page: sorted, in one buffer, their common prefix cut off.
//!
//! | field | content |
//! |---|---|
//! | `bytes` | the prefix, then the parts: one for each key, in the order of their insertion |
//! | `heads` | the first four bytes of each key without the prefix, as a number, in the order of the keys |
//! | `starts` | the position of each key's part in `bytes`, in the order of the keys |
//!
//! The part of a key is its length without the prefix, its bytes without the prefix, and its slot. A slot has a fixed
//! length: in a leaf page it is the position of the key's record in the log, in an inner page it is empty. An insertion
//! appends the part to `bytes`. If the parts were sorted, an insertion would move half of the page. For the same reason, a
//! removal leaves its part in place, until the buffer would otherwise grow.
//!
//! A short head is filled up with zeros. Two heads that differ order their keys; only keys with equal
//! heads are compared in full. All heads of a page are compared, one after the other: they lie in eight
//! cache lines that are fetched at once, where each step of a binary search would wait for the one before.
//!
//! Heads and starts are part of the page, not vectors of their own: a lookup that comes from the page above has one
//! address to wait for, not two. They take the same space however full the page is.

#![expect(
    clippy::indexing_slicing,
    reason = "positions are the page's own: one out of bounds is a defect and must stop"
)]

use std::{cmp::Ordering, ops::Range};

use crate::log::prefetch;

/// Keys of a page: at most this many, so that how many are compared is known to the compiler.
pub(super) const KEYS_MAX: usize = 128;

/// Vectors of a page grow by this many elements at a time, not by doubling: a page has few entries,
/// and room that is never used would be a third of the index.
const GROWTH: usize = 16;

/// The buffer of keys grows by this many bytes at a time.
const BYTES_GROWTH: usize = 1024;

/// A full buffer is rebuilt instead of growing, if that frees at least this many bytes.
const UNUSED_BYTES_MIN: usize = BYTES_GROWTH / 2;

/// The field order keeps the first accesses close together.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Keys<const SLOT: usize> {
    len: usize,
    prefix_len: usize,
    /// The length of the parts of removed keys.
    unused: usize,
    bytes: Vec<u8>,
    /// Unused heads have the maximum value.
    heads: [Head; KEYS_MAX],
    starts: [u32; KEYS_MAX],
}

/// The first byte of a length that does not fit into one byte. The length follows in four bytes.
const LONG: u8 = u8::MAX;

/// The first bytes of a key, in their order. Signed, since processors compare many of those at once.
type Head = i32;

impl<const SLOT: usize> Keys<SLOT> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns how many bytes the keys take, the common prefix once, without their slots.
    pub(super) fn byte_len(&self) -> usize {
        self.bytes.len() - self.unused - SLOT * self.len
    }

    /// Returns how many bytes the keys hold on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Finds a key: `Ok` with its index, or `Err` with the index it would have.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        let suffix = match key.split_at_checked(self.prefix_len) {
            Some((start, suffix)) if are_equal(start, prefix) => suffix,
            // All keys begin with the prefix, so all are smaller or all are greater than this one.
            _ => return Err(if key < prefix { 0 } else { self.len() }),
        };
        self.search_suffix(suffix)
    }

    /// Returns the index of a key, if it is there.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        let (start, suffix) = key.split_at_checked(self.prefix_len)?;
        // Check the prefix last, so that the search does not wait for that comparison.
        let index = self.search_suffix(suffix).ok()?;
        are_equal(start, self.prefix()).then_some(index)
    }

    /// Prefetches the parts of the buffer that a search or an insertion of a key needs: the prefix, and the key's part or the end.
    /// Returns the likely index of the key.
    pub(super) fn prefetch(&self, key: &[u8]) -> usize {
        let suffix = key.get(self.prefix_len..).unwrap_or_default();
        let head = head_of(suffix);
        let first = self.heads_below(head);
        if self.known_heads().get(first) == Some(&head) {
            let part = &self.bytes[widened(self.starts[first])..];
            prefetch(&part[..part.len().min(1 + suffix.len() + SLOT)]);
        } else if let Some(last) = self.bytes.last() {
            prefetch(last);
        }
        prefetch(self.prefix());
        first
    }

    #[inline]
    fn heads_below(&self, head: Head) -> usize {
        // An addition with an overflow check would prevent vectorisation.
        let before = self.heads.iter().fold(0_u32, |count, known| {
            let is_before = u32::from(*known < head);
            count.wrapping_add(is_before)
        });
        widened(before)
    }

    fn search_suffix(&self, suffix: &[u8]) -> Result<usize, usize> {
        let head = head_of(suffix);
        let first = self.heads_below(head);
        // Nearly always the first key with this head is the only one.
        if self.known_heads().get(first) != Some(&head) {
            return Err(first);
        }
        if are_equal(self.suffix(first), suffix) {
            return Ok(first);
        }
        let same = self.known_heads()[first..].partition_point(|known| *known == head);
        let mut range = first..first + same;
        while !range.is_empty() {
            let middle = range.start + range.len() / 2;
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => range.start = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => range.end = middle,
            }
        }
        Err(range.start)
    }

    /// Replaces the content of `to` by the key at `index`.
    pub(super) fn copy_to(&self, index: usize, to: &mut Vec<u8>) {
        to.clear();
        to.extend_from_slice(self.prefix());
        to.extend_from_slice(self.suffix(index));
    }

    /// Returns a copy of the key at `index`.
    pub(super) fn key(&self, index: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(index)].concat()
    }

    /// Returns the slot of the key at `index`.
    pub(super) fn slot(&self, index: usize) -> &[u8; SLOT] {
        let end = self.suffix_range(index).end;
        self.bytes[end..].first_chunk().expect("each key has a slot")
    }

    /// Gives the key at `index` another slot.
    pub(super) fn set_slot(&mut self, index: usize, slot: &[u8; SLOT]) {
        let end = self.suffix_range(index).end;
        self.bytes[end..end + SLOT].copy_from_slice(slot);
    }

    /// Puts a key at the index that [`Keys::search`] gave.
    pub(super) fn insert(&mut self, index: usize, key: &[u8], slot: &[u8; SLOT]) {
        if self.len() == 0 {
            self.bytes.clear();
            (self.prefix_len, self.unused) = (0, 0);
        }
        let common = common_len(self.prefix(), key);
        let is_full = self.bytes.len() + 1 + key.len() - common + SLOT > self.bytes.capacity();
        if common < self.prefix_len || (is_full && self.unused >= UNUSED_BYTES_MIN) {
            *self = self.rebuilt(common);
        }
        let (start, len) = (position(self.bytes.len()), self.len);
        self.push_bytes(&[], &key[common..], slot);
        self.heads.copy_within(index..len, index + 1);
        self.heads[index] = head_of(&key[common..]);
        self.starts.copy_within(index..len, index + 1);
        self.starts[index] = start;
        self.len += 1;
    }

    /// Returns sorted keys with their slots.
    pub(super) fn of<K: AsRef<[u8]>>(sorted: &[K], slots: &[[u8; SLOT]]) -> Self {
        let mut keys = Self::default();
        let (Some(first), Some(last)) = (sorted.first(), sorted.last()) else { return keys };
        let prefix_len = common_len(first.as_ref(), last.as_ref());
        keys.set_prefix(&first.as_ref()[..prefix_len]);
        let suffixes: usize = sorted.iter().map(|key| key.as_ref().len() - prefix_len).sum();
        grow(&mut keys.bytes, suffixes + (1 + SLOT) * sorted.len(), BYTES_GROWTH);
        for (key, slot) in sorted.iter().zip(slots) {
            keys.push(&[], &key.as_ref()[prefix_len..], slot);
        }
        keys
    }

    /// Takes the key at `index` out.
    pub(super) fn remove(&mut self, index: usize) {
        self.unused += self.suffix_range(index).end + SLOT - widened(self.starts[index]);
        let last = self.len - 1;
        self.heads.copy_within(index + 1..self.len, index);
        self.heads[last] = Head::MAX;
        self.starts.copy_within(index + 1..self.len, index);
        self.len = last;
    }

    /// Returns the keys of a range of indexes, with the longest prefix they have in common.
    pub(super) fn part(&self, range: Range<usize>) -> Self {
        let mut keys = Self::default();
        if range.is_empty() {
            return keys;
        }
        let in_common = common_len(self.suffix(range.start), self.suffix(range.end - 1));
        keys.set_prefix(&self.key(range.start)[..self.prefix_len + in_common]);
        let suffixes: usize = range.clone().map(|index| self.suffix_range(index).len()).sum();
        let bytes = suffixes + (1 + SLOT) * range.len() - in_common * range.len();
        grow(&mut keys.bytes, bytes, BYTES_GROWTH);
        keys.extend_from(self, range);
        keys
    }

    /// Returns the keys of `left` and then those of `right`, which are greater.
    pub(super) fn concat(left: &Self, right: &Self) -> Self {
        let (Some(last), true) = (right.len().checked_sub(1), left.len() > 0) else {
            let some = if left.len() > 0 { left } else { right };
            return some.part(0..some.len());
        };
        let (first, last) = (left.key(0), right.key(last));
        let mut keys = Self::default();
        keys.set_prefix(&first[..common_len(&first, &last)]);
        let slots = SLOT * (left.len() + right.len());
        grow(&mut keys.bytes, Self::concat_byte_len(left, right) + slots, BYTES_GROWTH);
        keys.extend_from(left, 0..left.len());
        keys.extend_from(right, 0..right.len());
        keys
    }

    /// Returns how many bytes the keys of [`Keys::concat`] take.
    pub(super) fn concat_byte_len(left: &Self, right: &Self) -> usize {
        let (Some(last), true) = (right.len().checked_sub(1), left.len() > 0) else {
            return left.byte_len() + right.byte_len();
        };
        let prefix_len = common_len(&left.key(0), &right.key(last));
        // A page's own prefix may be shorter than it could be.
        let suffixes = |keys: &Self| {
            let whole = keys.byte_len() - keys.prefix_len + keys.len() * keys.prefix_len;
            whole - keys.len() * prefix_len
        };
        prefix_len + suffixes(left) + suffixes(right)
    }

    /// Returns the index at which the first half of the bytes ends, neither 0 nor the length.
    ///
    /// There must be two keys.
    pub(super) fn byte_middle(&self) -> usize {
        let half = (self.byte_len() - self.prefix_len) / 2;
        let ends = (0..self.len).scan(0, |end, index| {
            *end += 1 + self.suffix_range(index).len();
            Some(*end)
        });
        ends.take_while(|end| *end <= half).count().clamp(1, self.len() - 1)
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    fn suffix(&self, index: usize) -> &[u8] {
        &self.bytes[self.suffix_range(index)]
    }

    fn suffix_range(&self, index: usize) -> Range<usize> {
        let start = widened(self.starts[index]) + 1;
        match self.bytes[start - 1] {
            LONG => {
                let len =
                    self.bytes[start..].first_chunk().map_or(0, |len| u32::from_le_bytes(*len));
                start + 4..start + 4 + widened(len)
            }
            len => start..start + usize::from(len),
        }
    }

    fn known_heads(&self) -> &[Head] {
        &self.heads[..self.len]
    }

    /// Returns the same keys without unused parts, and with a prefix of `prefix_len`, which is not longer.
    fn rebuilt(&self, prefix_len: usize) -> Self {
        let mut keys = Self::default();
        keys.set_prefix(&self.prefix()[..prefix_len]);
        let longer = (self.prefix_len - prefix_len) * self.len();
        grow(
            &mut keys.bytes,
            self.bytes.len() - self.unused - self.prefix_len + longer,
            BYTES_GROWTH,
        );
        keys.extend_from(self, 0..self.len());
        keys
    }

    fn set_prefix(&mut self, prefix: &[u8]) {
        self.prefix_len = prefix.len();
        self.bytes.extend_from_slice(prefix);
    }

    /// Appends the part of a key. `first` and `rest` together are the key without the prefix.
    fn push_bytes(&mut self, first: &[u8], rest: &[u8], slot: &[u8; SLOT]) {
        let len = first.len() + rest.len();
        grow(&mut self.bytes, 1 + len + SLOT, BYTES_GROWTH);
        match u8::try_from(len) {
            Ok(len) if len != LONG => self.bytes.push(len),
            _ => {
                self.bytes.push(LONG);
                self.bytes.extend(position(len).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(first);
        self.bytes.extend_from_slice(rest);
        self.bytes.extend_from_slice(slot);
    }

    /// Adds a key that is greater than all others.
    fn push(&mut self, first: &[u8], rest: &[u8], slot: &[u8; SLOT]) {
        self.starts[self.len] = position(self.bytes.len());
        self.push_bytes(first, rest, slot);
        self.len += 1;
        self.heads[self.len - 1] = head_of(self.suffix(self.len - 1));
    }

    /// Appends keys of another page, all greater than those here, that begin with the prefix.
    fn extend_from(&mut self, other: &Self, range: Range<usize>) {
        for index in range {
            let (suffix, slot) = (other.suffix(index), other.slot(index));
            match self.prefix_len.checked_sub(other.prefix_len) {
                Some(longer) => self.push(&[], &suffix[longer..], slot),
                None => self.push(&other.prefix()[self.prefix_len..], suffix, slot),
            }
        }
    }
}

#[cfg(test)]
impl<const SLOT: usize> Keys<SLOT> {
    /// Checks that the keys are found, in their order, and where they belong.
    pub(super) fn assert_sorted(&self, is_inside: impl Fn(&[u8]) -> bool) {
        for index in 0..self.len() {
            let key = self.key(index);
            assert!(is_inside(&key));
            assert_eq!(self.search(&key), Ok(index));
            assert!(index == 0 || self.key(index - 1) < key);
        }
    }
}

impl<const SLOT: usize> Default for Keys<SLOT> {
    fn default() -> Self {
        Self {
            len: 0,
            prefix_len: 0,
            unused: 0,
            bytes: Vec::new(),
            heads: [Head::MAX; KEYS_MAX],
            starts: [0; KEYS_MAX],
        }
    }
}

impl<const SLOT: usize> Clone for Keys<SLOT> {
    /// Copies with room for growth: a page is copied because it is about to change.
    fn clone(&self) -> Self {
        Self {
            len: self.len,
            prefix_len: self.prefix_len,
            unused: self.unused,
            bytes: clone_with_room(&self.bytes, BYTES_GROWTH),
            heads: self.heads,
            starts: self.starts,
        }
    }
}

/// Makes room for `more` elements, and a few besides.
pub(super) fn grow<T>(vec: &mut Vec<T>, more: usize, step: usize) {
    let needed = vec.len() + more;
    if needed > vec.capacity() {
        vec.reserve_exact(needed.next_multiple_of(step) - vec.len());
    }
}

/// Copies a vector that is about to take one more element.
pub(super) fn clone_with_room<T: Clone>(vec: &[T], step: usize) -> Vec<T> {
    let mut copy = Vec::with_capacity((vec.len() + 1).next_multiple_of(step));
    copy.extend_from_slice(vec);
    copy
}

/// Makes room for one more entry of a page.
pub(super) fn grow_by_one<T>(vec: &mut Vec<T>) {
    grow(vec, 1, GROWTH);
}

/// Copies the entries of a page.
pub(super) fn clone_entries<T: Clone>(vec: &[T]) -> Vec<T> {
    clone_with_room(vec, GROWTH)
}

/// Returns how many bytes two keys have in common at their start.
pub(crate) fn common_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

/// Compares strings without a function call. Short ones are compared by their first and last bytes, which may overlap:
/// this avoids a branch on the length, which varies from page to page.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    if let Some(differ) = differ_at_ends::<8>(one, other) {
        return !differ && (one.len() <= 16 || one == other);
    }
    if let Some(differ) = differ_at_ends::<4>(one, other) {
        return !differ;
    }
    one.iter().zip(other).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
}

/// Returns whether the first or the last `N` bytes differ; `None` for shorter strings.
fn differ_at_ends<const N: usize>(one: &[u8], other: &[u8]) -> Option<bool> {
    let first = one.first_chunk::<N>()? == other.first_chunk()?;
    let last = one.last_chunk::<N>()? == other.last_chunk()?;
    Some(!(first & last))
}

fn head_of(suffix: &[u8]) -> Head {
    // A copy of a variable length would be a call, and reading its result would stall the processor.
    let head = match *suffix {
        [a, b, c, d, ..] => [a, b, c, d],
        [a, b, c] => [a, b, c, 0],
        [a, b] => [a, b, 0, 0],
        [a] => [a, 0, 0, 0],
        [] => [0; 4],
    };
    // With the first bit flipped, signed numbers have the order of unsigned ones.
    (u32::from_be_bytes(head) ^ 1 << 31).cast_signed()
}

fn position(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a page holds at most 128 keys of at most 64 KiB")
}

fn widened(position: u32) -> usize {
    usize::try_from(position).expect("a position was made from a usize")
}
