//! The offsets that readers of committed records must not see.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Shared by the applied state and the index of streams. Apply changes it before that index gets the batches, so a
/// reader that has found a batch also finds whether it is open or aborted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Visibility(Arc<Mutex<BTreeMap<u32, Hidden>>>);

#[derive(Debug, Default)]
struct Hidden {
    /// The first offset of each open transaction.
    open: BTreeSet<u64>,
    aborted: Aborted,
}

/// The offset after each run of aborted batches, by its first.
type Aborted = BTreeMap<u64, u64>;

impl Hidden {
    /// Adds a run, and joins it to those that it touches.
    fn abort(&mut self, (from, to): (u64, u64)) {
        let before = self.aborted.range(..from).next_back().filter(|(_, end)| **end == from);
        let from = before.map_or(from, |(first, _)| *first);
        let to = self.aborted.remove(&to).unwrap_or(to);
        self.aborted.insert(from, to);
    }
}

impl Visibility {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Hidden>> {
        // A panic ends the process.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn open(&self, partition: u32, first: u64) {
        self.lock().entry(partition).or_default().open.insert(first);
    }

    pub(super) fn close(&self, partition: u32, first: u64, aborted: &[(u64, u64)]) {
        let mut all = self.lock();
        let hidden = all.entry(partition).or_default();
        hidden.open.remove(&first);
        aborted.iter().for_each(|run| hidden.abort(*run));
    }

    /// Counts offsets that have no records as aborted.
    pub(crate) fn abort(&self, partition: u32, run: (u64, u64)) {
        self.lock().entry(partition).or_default().abort(run);
    }

    /// Returns the aborted runs that have an offset from `from` up to `end`.
    pub(crate) fn runs(&self, partition: u32, (from, end): (u64, u64)) -> Vec<(u64, u64)> {
        let all = self.lock();
        let before_end = all.get(&partition).map(|hidden| hidden.aborted.range(..end).rev());
        let runs = before_end.into_iter().flatten().map(|(first, to)| (*first, *to));
        let mut runs: Vec<_> = runs.take_while(|(_, to)| *to > from).collect();
        runs.reverse();
        runs
    }

    /// Returns the offsets between neighbouring aborted runs, where they touch those from `from` up to `end`.
    pub(crate) fn between_runs(&self, partition: u32, (from, end): (u64, u64)) -> Vec<(u64, u64)> {
        let all = self.lock();
        let Some(Hidden { aborted, .. }) = all.get(&partition) else { return Vec::new() };
        let first = aborted.range(..=from).next_back().map_or(from, |(first, _)| *first);
        let neighbours = aborted.range(first..).zip(aborted.range(first..).skip(1));
        neighbours
            .map(|((_, to), (next, _))| (*to, *next))
            .take_while(|(to, _)| *to <= end)
            .collect()
    }

    pub(super) fn restore(&self, partition: u32, aborted: Aborted) {
        self.lock().entry(partition).or_default().aborted = aborted;
    }

    /// Returns the last stable offset of a partition whose records end at `end`: the first open one, or else `end`.
    pub(crate) fn stable_end(&self, partition: u32, end: u64) -> u64 {
        let all = self.lock();
        all.get(&partition)
            .and_then(|hidden| hidden.open.first())
            .map_or(end, |first| end.min(*first))
    }

    /// Returns the first run of offsets from `from` on that are not aborted, up to `end` at most.
    pub(crate) fn next_run(&self, partition: u32, from: u64, end: u64) -> (u64, u64) {
        let all = self.lock();
        let Some(hidden) = all.get(&partition) else { return (from, end) };
        let skipped =
            hidden.aborted.range(..=from).next_back().map_or(from, |(_, to)| from.max(*to));
        let next = hidden.aborted.range(skipped..).next().map_or(end, |(first, _)| *first);
        (skipped.min(end), next.min(end))
    }

    /// Returns how many offsets from `from` on are aborted.
    pub(crate) fn aborted_since(&self, partition: u32, from: u64) -> u64 {
        let all = self.lock();
        let runs = all.get(&partition).into_iter().flat_map(|hidden| hidden.aborted.iter().rev());
        runs.take_while(|(_, to)| **to > from).map(|(first, to)| to - from.max(*first)).sum()
    }

    /// Returns the aborted offsets of every partition that has some.
    pub(crate) fn aborted(&self) -> BTreeMap<u32, Aborted> {
        let all = self.lock();
        let some = all.iter().filter(|(_, hidden)| !hidden.aborted.is_empty());
        some.map(|(partition, hidden)| (*partition, hidden.aborted.clone())).collect()
    }

    /// Forgets the aborted offsets that a partition no longer has.
    pub(crate) fn trim(&self, partition: u32, log_start: u64) {
        let mut all = self.lock();
        let Some(hidden) = all.get_mut(&partition) else { return };
        while let Some(oldest) = hidden.aborted.first_entry().filter(|run| *run.get() <= log_start)
        {
            oldest.remove();
        }
        if hidden.open.is_empty() && hidden.aborted.is_empty() {
            all.remove(&partition);
        }
    }
}
