//! A map by store key that keeps insertion order, so that commits are deterministic.

use std::collections::HashMap;

use bytes::Bytes;

use super::port::Space;

pub(super) struct ByKey<V> {
    /// Where the value of a key is. There are few spaces.
    places: Vec<(Space, HashMap<Bytes, usize>)>,
    values: Vec<(Space, Bytes, V)>,
}

impl<V> ByKey<V> {
    pub(super) fn new() -> Self {
        Self { places: Vec::new(), values: Vec::new() }
    }

    pub(super) fn get(&self, space: Space, key: &[u8]) -> Option<&V> {
        let (_, places) = self.places.iter().find(|(known, _)| *known == space)?;
        self.values.get(*places.get(key)?).map(|(.., value)| value)
    }

    /// Makes room for this many more keys of a space.
    pub(super) fn reserve(&mut self, space: Space, keys: usize) {
        self.places_in(space).reserve(keys);
        self.values.reserve(keys);
    }

    #[expect(clippy::indexing_slicing, reason = "the space was found, or added")]
    fn places_in(&mut self, space: Space) -> &mut HashMap<Bytes, usize> {
        let known = self.places.iter().position(|(known, _)| *known == space);
        let at = known.unwrap_or_else(|| {
            self.places.push((space, HashMap::new()));
            self.places.len() - 1
        });
        &mut self.places[at].1
    }

    /// Returns the value of a key, and inserts one if there is none.
    #[expect(clippy::indexing_slicing, reason = "places and values only grow, together")]
    pub(super) fn entry(&mut self, space: Space, key: Bytes, make: impl FnOnce() -> V) -> &mut V {
        let next = self.values.len();
        // The clone counts a reference.
        let place = *self.places_in(space).entry(key.clone()).or_insert(next);
        if place == self.values.len() {
            self.values.push((space, key, make()));
        }
        &mut self.values[place].2
    }

    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn into_values(self) -> Vec<(Space, Bytes, V)> {
        self.values
    }
}
