//! Random numbers that are the same in every run.

/// A seeded random number generator (`SplitMix64`).
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Returns the generator of a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the generator of the seed in `PRKDB_SEED`, which `tests/long.sh` varies. The default is 1.
    pub fn from_env() -> Self {
        let parse = |seed: String| seed.parse().expect("PRKDB_SEED must be a whole number");
        Self(std::env::var("PRKDB_SEED").map_or(1, parse))
    }

    /// Returns the next number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number from 0 to `end`, without `end`.
    pub fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next_u64() % end as u64).unwrap()
    }

    /// Returns one of the items.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *items.get(self.below(items.len())).unwrap()
    }

    /// Returns bytes that do not compress.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        std::iter::repeat_with(|| self.next_u64().to_le_bytes()).flatten().take(count).collect()
    }
}

/// Returns how many of the seeds or rounds of a long test to run: all with `PRKDB_FULL=1`, as in CI, and else a fifth.
pub fn sweep<T: From<u8> + std::ops::Div<Output = T>>(full: T) -> T {
    if std::env::var_os("PRKDB_FULL").is_some_and(|it| it == "1") {
        full
    } else {
        full / T::from(5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_numbers_of_the_reference() {
        let mut rng = Rng::new(1_234_567);
        let expected = [6_457_827_717_110_365_317, 3_203_168_211_198_807_973];
        assert_eq!([rng.next_u64(), rng.next_u64()], expected);
    }
}
