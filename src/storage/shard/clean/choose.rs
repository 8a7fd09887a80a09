//! Which segments are cleaned next.

use crate::stream::Usage;

/// A segment is worth cleaning if this share of its records is garbage.
const GARBAGE_PERCENT: u64 = 40;
/// A smaller share of marked records is enough. Their partition shares its segments with others that may keep everything,
/// and its readers would otherwise read its whole history.
const MARKED_PERCENT: u64 = 5;
/// This many full segments are cleaned at once, at most.
const RUN_SEGMENTS_MAX: u64 = 8;
/// The most bytes that are cleaned at once: all of them may be live, and positions in a segment have 32 bits.
const RUN_BYTES_MAX: u64 = 2 << 30;

/// The figures of a segment that cleaning uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) garbage: u64,
    pub(super) records: u64,
    pub(super) garbage_bytes: u64,
    /// The segment has records that were replaced or trimmed.
    pub(super) has_superseded: bool,
    /// Its live records could not be copied, or an open transaction holds it.
    pub(super) is_unreadable: bool,
}

impl Candidate {
    fn is_worth_it(&self) -> bool {
        let is_garbage = self.garbage * 100 >= self.records * GARBAGE_PERCENT;
        !self.is_unreadable && (self.records == 0 || is_garbage)
    }

    fn left_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage_bytes)
    }
}

/// Returns the number of garbage records that the marked records of a segment count as.
pub(super) fn weight_of_marked(usage: Usage) -> u64 {
    usage.obsolete.saturating_mul(GARBAGE_PERCENT / MARKED_PERCENT).min(usage.records)
}

/// Estimates the free space that cleaning a run needs: for its live records, with a margin.
pub(super) fn needed_bytes(candidates: &[Candidate], run: &[u64]) -> u64 {
    let chosen = candidates.iter().filter(|it| run.contains(&it.number));
    let left: u64 = chosen.map(Candidate::left_bytes).sum();
    left + left / 4 + (1 << 20)
}

/// Chooses the segment with the most garbage records, and its neighbours that are also worth cleaning or small. Their
/// live records must fit into one segment, and their total size is limited, since a stop waits for the cleaning.
pub(super) fn choose(candidates: &[Candidate], bytes_max: u64) -> Option<Vec<u64>> {
    let (best, _) = candidates
        .iter()
        .enumerate()
        .filter(|(_, it)| it.is_worth_it())
        .max_by_key(|(_, it)| (it.garbage, it.bytes))?;
    let is_small = |it: &Candidate| !it.is_unreadable && it.left_bytes() < bytes_max / 8;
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
        let (has_superseded, is_unreadable) = (garbage > 0, false);
        Candidate { number, bytes, garbage, records, garbage_bytes, has_superseded, is_unreadable }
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
