//! How many records a partition gets in a second, over about the last ten seconds. It is not saved.

use super::index::StreamIndex;

/// Records are counted in periods of this length.
const PERIOD_MS: i64 = 10_000;

/// The records of the last period with any, and of the one before it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    period: i64,
    current: u64,
    previous: u64,
}

impl Rate {
    fn at(self, time_ms: i64) -> Self {
        let period = time_ms.div_euclid(PERIOD_MS);
        match period - self.period {
            ..=0 => self,
            1 => Self { period, current: 0, previous: self.current },
            _ => Self { period, current: 0, previous: 0 },
        }
    }

    pub(super) fn count(&mut self, time_ms: i64, records: u32) {
        *self = self.at(time_ms);
        self.current += u64::from(records);
    }

    /// Takes as much of the previous period as the current one still lacks. Rounds up, so that 0 means none.
    fn per_second(self, now_ms: i64) -> u64 {
        let Self { current, previous, .. } = self.at(now_ms);
        let (period, left) =
            (PERIOD_MS.unsigned_abs(), (PERIOD_MS - now_ms.rem_euclid(PERIOD_MS)).unsigned_abs());
        ((current + previous * left / period) * 1000).div_ceil(period)
    }
}

impl StreamIndex {
    /// Returns how many records a partition gets in a second, at a time of the log.
    pub(crate) fn write_rate(&self, partition: u32, now_ms: i64) -> u64 {
        self.partitions.get(&partition).map_or(0, |known| known.rate.per_second(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_steady_writes_and_falls_to_zero_after_them() {
        let mut rate = Rate::default();
        (0..250).for_each(|tenth| rate.count(tenth * 100, 7));
        assert_eq!([25_000, 35_000, 40_000].map(|ms| rate.per_second(ms)), [70, 18, 0]);
    }
}
