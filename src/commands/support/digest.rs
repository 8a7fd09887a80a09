//! Hashes that stand for keys and values, so that a plan does not have to keep the data in memory.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, BuildHasherDefault, Hash, Hasher, RandomState},
};

/// A hash of 128 bits, which stands for a key or a value.
pub(crate) type Digest = [u64; 2];

/// A map from the digests of keys.
pub(crate) type DigestMap<V> = HashMap<KeyDigest, V, BuildHasherDefault<Unhashed>>;

/// Hashes with secret keys, so that nobody can choose data that collides.
#[derive(Default)]
pub(crate) struct Digests([RandomState; 2]);

impl Digests {
    pub(crate) fn of(&self, data: &(impl Hash + ?Sized)) -> Digest {
        [self.half_of(data), self.0[1].hash_one(data) | 1]
    }

    /// Returns 64 bits, which are enough for data that is compared with only one other value.
    pub(crate) fn half_of(&self, data: &(impl Hash + ?Sized)) -> u64 {
        self.0[0].hash_one(data)
    }
}

/// A digest as the key of a map, which needs no further hashing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyDigest(pub(crate) Digest);

impl Hash for KeyDigest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0[0]);
    }
}

/// Passes on a number that already is a hash.
#[derive(Default)]
pub(crate) struct Unhashed(u64);

impl Hasher for Unhashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
}
