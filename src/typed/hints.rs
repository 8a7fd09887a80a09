//! An in-memory cache from a unique value to the key and position of the record that had it last.
//!
//! An index leads from a value to a record's key in two steps: find the entry, then read it from the log. A hint saves
//! both, and also the search for the key while the collection is unchanged. It is never trusted: the caller reads the
//! record and compares its value. So hints need no lock and no update on writes. Of a half-written hint, at most the
//! key is used.

use std::{
    array,
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use super::port::FoundAt;

/// Words of a key; longer keys are not kept.
const KEY_WORDS: usize = 3;
const KEY_BYTES_MAX: usize = KEY_WORDS * 8;

/// Capacities of the tables, as powers of two. The next table is used when the current one is crowded.
/// All tables together take 22 MiB.
const SIZES: [u32; 5] = [10, 12, 14, 16, 18];

/// Neighbouring slots that a value may use. With only one, a fifth of the values would evict each other in a table that
/// is a quarter full.
const SLOTS_PER_VALUE: usize = 4;

/// The length of the key replaces the low byte of a hash; 0 means no key.
const LEN_MASK: u64 = 0xff;

/// The hints of one index.
#[derive(Debug, Default)]
pub(super) struct Hints {
    tables: [OnceLock<Box<[Hint]>>; SIZES.len()],
    /// The table in use.
    current: AtomicUsize,
    /// New hints of that table whose first slot was taken.
    collisions: AtomicUsize,
}

/// One line of a processor's cache.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Hint {
    hash_and_len: AtomicU64,
    key: [AtomicU64; KEY_WORDS],
    /// The first word is mixed with the others, so that words of two different writes give an invalid number.
    found_at: [AtomicU64; 4],
}

/// The key of a record that recently had a value.
pub(super) struct HintedKey {
    bytes: [u8; KEY_BYTES_MAX],
    len: usize,
    pub(super) found_at: FoundAt,
}

impl AsRef<[u8]> for HintedKey {
    fn as_ref(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

impl Hints {
    /// Returns the key of the record that had a value when it was found last.
    pub(super) fn get(&self, value: &[u8]) -> Option<HintedKey> {
        let (slots, hash) = self.slots(value)?;
        let (hint, known) = own_or_empty(slots, hash).filter(|(_, known)| *known != 0)?;
        let mut bytes = [0; KEY_BYTES_MAX];
        for (to, word) in bytes.as_chunks_mut().0.iter_mut().zip(&hint.key) {
            *to = word.load(Relaxed).to_le_bytes();
        }
        let found_at = mixed(hint.found_at.each_ref().map(|word| word.load(Relaxed)));
        Some(HintedKey { bytes, len: usize::try_from(known & LEN_MASK).ok()?, found_at })
    }

    /// Keeps the key of the record that has a value, and where the record was found.
    pub(super) fn set(&self, value: &[u8], key: &[u8], found_at: FoundAt) {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return;
        }
        let current = self.current.load(Relaxed);
        if let (Some(table), Some(size)) = (self.tables.get(current), SIZES.get(current)) {
            let len = (1 << size) + SLOTS_PER_VALUE - 1;
            table.get_or_init(|| (0..len).map(|_| Hint::default()).collect());
        }
        let Some((slots @ [first, ..], hash)) = self.slots(value) else { return };
        let hint = own_or_empty(slots, hash).map_or(first, |(hint, _)| hint);
        let is_first_taken = first.hash_and_len.load(Relaxed) != 0;
        let mut bytes = [0; KEY_BYTES_MAX];
        for (to, byte) in bytes.iter_mut().zip(key) {
            *to = *byte;
        }
        for (word, bytes) in hint.key.iter().zip(bytes.as_chunks().0) {
            word.store(u64::from_le_bytes(*bytes), Relaxed);
        }
        for (word, found) in hint.found_at.iter().zip(mixed(found_at)) {
            word.store(found, Relaxed);
        }
        let before = hint.hash_and_len.swap(hash & !LEN_MASK | key.len() as u64, Relaxed);
        if is_first_taken && !has_hash(before, hash) {
            self.note_collision(current);
        }
    }

    /// Continues with a larger table after as many collisions as a quarter of the current one has slots.
    fn note_collision(&self, current: usize) {
        let Some(size) = SIZES.get(current).filter(|_| current + 1 < SIZES.len()) else { return };
        if self.collisions.fetch_add(1, Relaxed) >= 1 << (size - 2)
            && self.current.compare_exchange(current, current + 1, Relaxed, Relaxed).is_ok()
        {
            self.collisions.store(0, Relaxed);
        }
    }

    /// Returns the slots of a value in the current table, if that exists, and the value's hash.
    fn slots(&self, value: &[u8]) -> Option<(&[Hint; SLOTS_PER_VALUE], u64)> {
        let current = self.current.load(Relaxed);
        let (table, hash) = (self.tables.get(current)?.get()?, hash(value));
        let at = usize::try_from(hash >> (64 - SIZES.get(current)?)).ok()?;
        Some((table.get(at..)?.first_chunk()?, hash))
    }
}

/// Returns the first slot that has a hash or is empty, with its first word. No slot is ever emptied, so the hash cannot
/// follow an empty one.
fn own_or_empty(slots: &[Hint], hash: u64) -> Option<(&Hint, u64)> {
    let mut slots = slots.iter().map(|hint| (hint, hint.hash_and_len.load(Relaxed)));
    slots.find(|(_, known)| *known == 0 || has_hash(*known, hash))
}

fn has_hash(hash_and_len: u64, hash: u64) -> bool {
    (hash_and_len ^ hash) & !LEN_MASK == 0
}

/// Mixes the first word with the others. A second call undoes the first.
fn mixed([number, first, second, third]: FoundAt) -> FoundAt {
    const FACTORS: [u64; 3] = [0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb];
    let words = [first, second, third].into_iter().zip(FACTORS);
    let mix =
        words.fold(0, |mix: u64, (word, factor)| (mix.rotate_left(23) ^ word).wrapping_mul(factor));
    [number ^ mix ^ (mix >> 32), first, second, third]
}

/// Returns a hash whose upper bits depend on every byte. Two values with one hash cost a lookup, and nothing else.
fn hash(value: &[u8]) -> u64 {
    const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| (hash.rotate_left(23) ^ word).wrapping_mul(FACTOR);
    let (words, rest) = value.as_chunks();
    let hash = words.iter().fold(FACTOR, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    let last: [u8; 8] = array::from_fn(|at| rest.get(at).copied().unwrap_or_default());
    let hash = mix(mix(hash, u64::from_le_bytes(last)), value.len() as u64);
    mix(hash, hash >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(hints: &Hints, numbers: std::ops::Range<u32>) -> usize {
        let is_known = |number: &u32| {
            let found = hints.get(&number.to_be_bytes());
            found.is_some_and(|key| key.as_ref() == format!("key {number}").as_bytes())
        };
        numbers.filter(is_known).count()
    }

    #[test]
    fn hints_lead_to_the_keys_that_were_set_last() {
        let hints = Hints::default();
        assert!(hints.get(b"value").is_none());
        hints.set(b"value", b"one", [0; 4]);
        hints.set(b"value", b"another", [0; 4]);
        assert_eq!(hints.get(b"value").unwrap().as_ref(), b"another");
        assert!(hints.get(b"valu").is_none() && hints.get(b"").is_none());
        hints.set(b"long", &[7; KEY_BYTES_MAX], [0; 4]);
        assert_eq!(hints.get(b"long").unwrap().as_ref(), [7; KEY_BYTES_MAX]);
        hints.set(b"too long", &[7; KEY_BYTES_MAX + 1], [0; 4]);
        assert!(hints.get(b"too long").is_none());
    }

    #[test]
    fn the_table_grows_with_the_values_that_are_looked_for() {
        let hints = Hints::default();
        for _ in 0..3 {
            for number in 0..20_000_u32 {
                hints.set(&number.to_be_bytes(), format!("key {number}").as_bytes(), [0; 4]);
            }
        }
        assert!(hints.current.load(Relaxed) >= 3);
        let known = known(&hints, 0..20_000);
        assert!(known > 19_500, "{known} of 20,000");
    }

    #[test]
    fn values_with_the_same_first_slot_evict_each_other_only_when_all_slots_are_taken() {
        let last_slot = (1 << SIZES[0]) - 1;
        let is_last = |value: &[u8; 4]| hash(value) >> (64 - SIZES[0]) == last_slot;
        let values = (0_u32..).map(u32::to_be_bytes).filter(is_last);
        let values: Vec<_> = values.take(SLOTS_PER_VALUE + 1).collect();
        let hints = Hints::default();
        let is_known = |value: &[u8; 4]| hints.get(value).is_some_and(|key| key.as_ref() == value);
        for value in &values[..SLOTS_PER_VALUE] {
            hints.set(value, b"earlier", [0; 4]);
            hints.set(value, value, [0; 4]);
        }
        assert!(values[..SLOTS_PER_VALUE].iter().all(is_known));
        let next = &values[SLOTS_PER_VALUE];
        assert!(hints.get(next).is_none());
        hints.set(next, next, [0; 4]);
        assert!(hints.get(&values[0]).is_none() && values[1..].iter().all(is_known));
    }

    #[test]
    fn words_of_two_writes_name_no_place() {
        let (one, other) = ([7, 1, 2, 3], [8, 4, 5, 6]);
        assert_eq!(mixed(mixed(one)), one);
        let stored = [mixed(one), mixed(other)];
        for from in 1..15 {
            let half = array::from_fn(|word| stored[from >> word & 1][word]);
            assert!(![7, 8].contains(&mixed(half)[0]), "{from}");
        }
    }
}
