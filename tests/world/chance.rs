//! The one source of chance in a run.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

static COUNTER: AtomicU64 = AtomicU64::new(0);

pub(crate) fn seed(number: u64) {
    COUNTER.store(number.rotate_left(32), Ordering::Relaxed);
}

pub(crate) fn below(end: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    COUNTER.fetch_add(1, Ordering::Relaxed).hash(&mut hasher);
    hasher.finish() % end
}

pub(crate) fn one_in(count: u64) -> bool {
    below(count) == 0
}

pub(crate) fn one_of<T: Copy>(items: &[T]) -> T {
    items[usize::try_from(below(items.len() as u64)).unwrap()]
}

pub(crate) fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(range.start + below(range.end - range.start))
}
