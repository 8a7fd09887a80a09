//! Decides the size of the sweeps that append tombstones for expired keys, and the pauses between them.

use std::time::Duration;

use crate::{SWEEP_BYTES_MAX, SWEEP_KEYS_MAX, Shard, kv::state::Expired};

/// A sweep has at most so many times the keys and the bytes of one request (`sweep-keys`).
const REQUESTS_MAX: usize = 32;
/// The longest pause between two sweeps of a backlog.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The pace of a shard's sweeps.
///
/// Other writes wait while a sweep is applied, so sweeps are small. They grow only while keys expire faster than they are removed.
#[derive(Debug, Default)]
pub struct SweepPace {
    /// The size of a sweep beyond one request.
    more_requests: usize,
    /// For how long the first key of the previous sweep had been expired; `None` if that sweep ended its backlog.
    late_ms: Option<i64>,
}

impl SweepPace {
    /// Returns the keys of the next sweep, one item for each request. Submit them together, so that they share a sync.
    pub fn next(&mut self, shard: &Shard, now_ms: i64) -> Vec<Expired> {
        let late_ms = shard.next_expiry_ms().map(|next_ms| now_ms.saturating_sub(next_ms));
        let Some(late_ms @ 0..) = late_ms else {
            self.late_ms = None;
            return Vec::new();
        };
        let requests = self.adapt(late_ms);
        let expired = shard.expired(now_ms, requests * SWEEP_KEYS_MAX, requests * SWEEP_BYTES_MAX);
        let parts: Vec<Expired> = expired.into_iter().flat_map(split).collect();
        let keys = parts.iter().flat_map(|part| &part.keys);
        let (count, bytes) = keys.fold((0, 0), |(n, sum), (key, _)| (n + 1, sum + key.len()));
        // Keys that cannot be removed yet, such as those of a mirror, are late without being a backlog.
        let is_full = count == requests * SWEEP_KEYS_MAX || bytes > requests * SWEEP_BYTES_MAX / 2;
        self.late_ms = is_full.then_some(late_ms);
        parts
    }

    /// Returns the number of requests that the next sweep may fill.
    fn adapt(&mut self, late_ms: i64) -> usize {
        self.more_requests = match self.late_ms {
            None => self.more_requests / 2,
            Some(before_ms) if late_ms < before_ms => self.more_requests,
            Some(_) => (2 * self.more_requests + 1).min(REQUESTS_MAX - 1),
        };
        1 + self.more_requests
    }

    /// Returns the pause after a sweep that took so long, during which other writes proceed.
    pub fn pause_after(sweep: Duration) -> Duration {
        sweep.min(PAUSE_MAX)
    }
}

/// Splits the keys of a partition into requests.
fn split(Expired { collection, partition, keys }: Expired) -> impl Iterator<Item = Expired> {
    let mut rest = keys.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut keys = vec![rest.next()?];
        let mut bytes: usize = keys.iter().map(|(key, _)| key.len()).sum();
        while keys.len() < SWEEP_KEYS_MAX
            && let Some(next) = rest.next_if(|(key, _)| bytes + key.len() <= SWEEP_BYTES_MAX)
        {
            bytes += next.0.len();
            keys.push(next);
        }
        Some(Expired { collection, partition, keys })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_limited_by_keys_and_by_bytes() {
        let sizes = |count: usize, key_bytes: usize| {
            let keys = vec![(vec![0; key_bytes].into(), 0); count];
            let parts = split(Expired { collection: 1, partition: 2, keys });
            parts.map(|part| part.keys.len()).collect::<Vec<_>>()
        };
        assert_eq!(sizes(2 * SWEEP_KEYS_MAX + 1, 1), [SWEEP_KEYS_MAX, SWEEP_KEYS_MAX, 1]);
        assert_eq!(sizes(9, SWEEP_BYTES_MAX / 4), [4, 4, 1]);
    }

    #[test]
    fn a_pause_is_as_long_as_its_sweep_up_to_a_limit() {
        let pauses = [3, 900].map(|ms| SweepPace::pause_after(Duration::from_millis(ms)));
        assert_eq!(pauses, [Duration::from_millis(3), PAUSE_MAX]);
    }
}
