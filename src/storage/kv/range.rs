//! The keys of a snapshot in order, from both ends, without those that are expired.

use super::tree::{Iter, Leaf};

/// Returns the smallest key above every key that starts with a prefix; `None` if there is none.
pub fn after_prefix(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    while prefix.pop_if(|last| *last == u8::MAX).is_some() {}
    *prefix.last_mut()? += 1;
    Some(prefix)
}

/// Keys in order.
#[derive(Clone, Debug)]
pub struct KeyRange {
    keys: Iter,
    /// The log's time, where some key may be expired by it.
    expired_at_ms: Option<i64>,
    /// Partitions whose keys are left out.
    hidden: Vec<u32>,
}

impl KeyRange {
    /// Returns the keys that are not expired at a time.
    pub(crate) fn live(keys: Iter, log_time_ms: i64) -> Self {
        Self { keys, expired_at_ms: Some(log_time_ms), hidden: Vec::new() }
    }

    /// Returns all of them.
    pub(crate) fn every(keys: Iter) -> Self {
        Self { keys, expired_at_ms: None, hidden: Vec::new() }
    }

    /// Leaves out the keys of some partitions.
    pub(crate) fn without(self, hidden: Vec<u32>) -> Self {
        Self { hidden, ..self }
    }

    /// Takes the first key left: replaces the content of `key` by it and returns where its record is.
    pub fn next_into(&mut self, key: &mut Vec<u8>) -> Option<Leaf> {
        loop {
            let leaf = self.keys.next_into(key)?;
            if self.is_live(leaf) {
                return Some(leaf);
            }
        }
    }

    /// Takes the last key left, as [`KeyRange::next_into`] takes the first.
    pub fn next_back_into(&mut self, key: &mut Vec<u8>) -> Option<Leaf> {
        loop {
            let leaf = self.keys.next_back_into(key)?;
            if self.is_live(leaf) {
                return Some(leaf);
            }
        }
    }

    fn is_live(&self, leaf: Leaf) -> bool {
        self.expired_at_ms.is_none_or(|time_ms| !leaf.is_expired(time_ms))
            && !self.hidden.contains(&leaf.partition)
    }
}

impl Iterator for KeyRange {
    type Item = (Vec<u8>, Leaf);

    fn next(&mut self) -> Option<Self::Item> {
        let mut key = Vec::new();
        let leaf = self.next_into(&mut key)?;
        Some((key, leaf))
    }

    /// Reads no key if none is expired or left out.
    fn count(mut self) -> usize {
        if self.expired_at_ms.is_none() && self.hidden.is_empty() {
            return self.keys.count();
        }
        let (mut key, mut count) = (Vec::new(), 0);
        while self.next_into(&mut key).is_some() {
            count += 1;
        }
        count
    }
}

impl DoubleEndedIterator for KeyRange {
    fn next_back(&mut self) -> Option<Self::Item> {
        let mut key = Vec::new();
        let leaf = self.next_back_into(&mut key)?;
        Some((key, leaf))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_is_the_next_key_that_lacks_it() {
        let after = |prefix: &[u8]| after_prefix(prefix.to_vec());
        assert_eq!(after(b""), None);
        assert_eq!(after(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(after(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(after(b"\xff"), None);
    }
}
