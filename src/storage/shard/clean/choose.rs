//! Which segments are cleaned next.

use crate::stream::{Amount, Garbage, Tombstones};

/// A segment is worth cleaning if this share of its bytes is garbage, or if compaction removes this share of its records.
const GARBAGE_PERCENT: u64 = 40;
/// A smaller share of marked records is enough. Their partition shares its segments with others that may keep everything,
/// and its readers would otherwise read its whole history.
const MARKED_PERCENT: u64 = 5;
/// Segments are cleaned to make way for tombstones whose size is this share of what must be copied.
const DELAYED_PERCENT: u64 = 5;
/// A segment waits for a retention only while that has this share of it still to remove.
const EXPIRING_PERCENT: u64 = 3;
/// This many full segments are cleaned at once, at most.
const RUN_SEGMENTS_MAX: u64 = 8;
/// A segment is merged with a neighbour that is cleaned if it has less than this part of a full one.
pub(super) const SMALL_PARTS: u64 = 8;
/// The most bytes that are cleaned at once: all of them may be live, and positions in a segment have 32 bits.
const RUN_BYTES_MAX: u64 = 2 << 30;

/// The figures of a segment that cleaning uses.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidate {
    pub(super) number: u64,
    /// The bytes of its entries.
    pub(super) bytes: u64,
    pub(super) garbage_bytes: u64,
    pub(super) records: u64,
    /// The number of records that compaction removes, with the weight of the marked ones.
    pub(super) compacted: u64,
    /// Bytes that a retention removes next.
    pub(super) expiring_bytes: u64,
    /// Its live records could not be copied, or an open transaction holds it.
    pub(super) is_unreadable: bool,
    /// It has damage only in its garbage, which prevents backups until it is cleaned.
    pub(super) has_disposable_damage: bool,
    /// It waits for its retention.
    pub(super) is_postponed: bool,
    /// During a sweep, whether it must be rewritten. Its figures do not count then.
    pub(super) is_dirty: Option<bool>,
}

impl Candidate {
    pub(super) fn new(number: u64, (records, bytes): (u64, u64), garbage: Garbage) -> Self {
        let marked = garbage.marked.saturating_mul(GARBAGE_PERCENT / MARKED_PERCENT);
        Self {
            number,
            bytes,
            garbage_bytes: garbage.bytes,
            records,
            compacted: garbage.compacted.max(marked),
            expiring_bytes: garbage.expiring_bytes,
            ..Self::default()
        }
    }

    /// Returns the figures with some tombstones as garbage.
    pub(super) fn without(self, tombstones: Amount) -> Self {
        let garbage_bytes = self.bytes.min(self.garbage_bytes + tombstones.bytes);
        Self { garbage_bytes, compacted: self.compacted + tombstones.records, ..self }
    }

    fn is_available(&self) -> bool {
        !self.is_unreadable && !self.is_postponed
    }

    fn is_compacted_enough(&self) -> bool {
        self.compacted > 0 && self.compacted.saturating_mul(100) >= self.records * GARBAGE_PERCENT
    }

    pub(super) fn is_worth_it(&self) -> bool {
        let is_garbage = self.garbage_bytes * 100 >= self.bytes * GARBAGE_PERCENT;
        let pays_off = is_garbage || self.has_disposable_damage || self.is_compacted_enough();
        self.is_available() && self.is_dirty.unwrap_or(pays_off)
    }

    /// Returns whether most of what a cleaning would copy is about to be removed.
    fn expires_soon(&self) -> bool {
        self.is_worth_it()
            && !self.has_disposable_damage
            && !self.is_compacted_enough()
            && self.expiring_bytes * 2 > self.left_bytes()
            && self.expiring_bytes * 100 >= self.bytes * EXPIRING_PERCENT
    }

    fn left_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage_bytes)
    }
}

/// Postpones the segments whose rest expires soon. A retention may stand still, so their garbage is limited to one
/// segment and a third of the live bytes. The other segments have up to two thirds, so the log stays below twice these.
pub(super) fn postpone(
    candidates: &mut [Candidate],
    bytes_max: u64,
    is_short_of_room: impl FnOnce() -> bool,
) {
    let live: u64 = candidates.iter().map(Candidate::left_bytes).sum();
    let mut allowed = bytes_max + live / 3;
    let mut expiring: Vec<_> = candidates.iter_mut().filter(|it| it.expires_soon()).collect();
    if expiring.is_empty() || is_short_of_room() {
        return;
    }
    expiring.sort_by_key(|it| it.garbage_bytes);
    for candidate in expiring {
        let Some(rest) = allowed.checked_sub(candidate.garbage_bytes) else { return };
        (allowed, candidate.is_postponed) = (rest, true);
    }
}

/// Chooses the first segment with values that delay old tombstones, if there are enough of these.
pub(super) fn make_way(candidates: &[Candidate], tombstones: &Tombstones) -> Option<u64> {
    let delaying = || candidates.iter().filter(|it| tombstones.delaying.contains(&it.number));
    let copied: u64 = delaying().map(Candidate::left_bytes).sum();
    let pays_off = tombstones.delayed_bytes * 100 >= copied * DELAYED_PERCENT;
    delaying().find(|it| pays_off && it.is_available()).map(|it| it.number)
}

/// Estimates the free space that cleaning a run needs: for its live records, with a margin.
pub(super) fn needed_bytes(candidates: &[Candidate], run: &[u64]) -> u64 {
    let chosen = candidates.iter().filter(|it| run.contains(&it.number));
    let left: u64 = chosen.map(Candidate::left_bytes).sum();
    left + left / 4 + (1 << 20)
}

/// Chooses the segment with the most garbage, and its neighbours that are also worth cleaning or small. Their
/// live records must fit into one segment, and their total size is limited, since a stop waits for the cleaning.
pub(super) fn choose(candidates: &[Candidate], bytes_max: u64) -> Option<Vec<u64>> {
    let (best, _) = candidates
        .iter()
        .enumerate()
        .filter(|(_, it)| it.is_worth_it())
        .max_by_key(|(_, it)| it.garbage_bytes)?;
    let is_small = |it: &Candidate| it.is_available() && it.left_bytes() < bytes_max / SMALL_PARTS;
    let is_good = |it: &Candidate| it.is_worth_it() || is_small(it);
    let chosen = candidates.get(best)?;
    let (mut left, mut read) = (chosen.left_bytes(), chosen.bytes);
    let (mut first, mut end) = (best, best + 1);
    let read_max = bytes_max.saturating_mul(RUN_SEGMENTS_MAX).min(RUN_BYTES_MAX);
    loop {
        let before = first.checked_sub(1).and_then(|at| candidates.get(at));
        let fits = |it: &&Candidate| {
            is_good(it) && read + it.bytes <= read_max && left + it.left_bytes() <= bytes_max
        };
        let next = if let Some(next) = candidates.get(end).filter(fits) {
            end += 1;
            next
        } else if let Some(next) = before.filter(fits) {
            first -= 1;
            next
        } else {
            break;
        };
        left += next.left_bytes();
        read += next.bytes;
    }
    Some(candidates.get(first..end)?.iter().map(|it| it.number).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(number: u64, records: u64, garbage: u64) -> Candidate {
        let (bytes, garbage_bytes) = (records * 10, garbage * 10);
        Candidate { number, bytes, garbage_bytes, records, ..Candidate::default() }
    }

    #[test]
    fn segments_wait_for_their_retention_only_within_the_bound_of_the_log() {
        let postponed = |count: u64, is_short_of_room: bool| {
            let expiring = |number| Candidate { expiring_bytes: 100, ..candidate(number, 100, 90) };
            let mut all: Vec<Candidate> = (1..=count).map(expiring).collect();
            postpone(&mut all, 1000, || is_short_of_room);
            all.iter().filter(|it| it.is_postponed).count()
        };
        assert_eq!((postponed(1, false), postponed(1, true)), (1, 0));
        assert_eq!((postponed(10, false), postponed(30, false)), (1, 2));
    }

    #[test]
    fn neighbours_are_cleaned_together_as_far_as_what_is_left_fits() {
        let all = [
            candidate(1, 100, 10),
            candidate(2, 100, 90),
            candidate(3, 100, 100),
            candidate(4, 100, 50),
            candidate(5, 100, 0),
        ];
        assert_eq!(choose(&all, 10_000), Some(vec![1, 2, 3, 4, 5]), "all are small");
        assert_eq!(choose(&all, 1000), Some(vec![2, 3, 4]));
        assert_eq!(choose(&all, 500), Some(vec![3, 4]));
        assert_eq!(choose(&all, 499), Some(vec![2, 3]));
        assert_eq!(choose(&all, 99), Some(vec![3]));
        assert_eq!(choose(&all[..1], 10_000), None);
        let garbage: Vec<Candidate> = (1..=20).map(|number| candidate(number, 100, 100)).collect();
        assert_eq!(choose(&garbage, 1000), Some((13..=20).collect()), "not all at once");
        let mut damaged = all;
        damaged[2].is_unreadable = true;
        assert_eq!(choose(&damaged, 1000), Some(vec![2]), "it is passed over");
        damaged[1].is_unreadable = true;
        assert_eq!(choose(&damaged, 1000), Some(vec![4]));
        assert_eq!(choose(&[], 1), None);
        assert_eq!(choose(&[candidate(9, 0, 0)], 1), Some(vec![9]), "it holds nothing");
        // If all records had the same size, little would be left; but the live ones may be the large ones.
        let (bytes, garbage_bytes) = (1 << 30, (1 << 30) / 100 * 99);
        let large = |number| Candidate { bytes, garbage_bytes, ..candidate(number, 100, 99) };
        let large: Vec<Candidate> = (1..=8).map(large).collect();
        let run = choose(&large, 1 << 30).unwrap();
        assert_eq!(run.len(), 2, "what is left has its place below 4 GiB");
    }
}
