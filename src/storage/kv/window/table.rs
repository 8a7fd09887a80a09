//! The windows of a shard, by producer and in the order of their last writes.
//!
//! They lie in one vector without gaps, and a ring of positions gives the order. So a window takes little more than
//! it counts.

use std::collections::BTreeMap;

use super::{ProducerKey, Window};

#[derive(Debug, Default)]
pub(super) struct Table {
    slots: Vec<Slot>,
    positions: BTreeMap<ProducerKey, u32>,
    /// The position of the longest idle window. The one before it in the ring is the newest.
    oldest: u32,
}

#[derive(Debug)]
struct Slot {
    key: ProducerKey,
    window: Window,
    older: u32,
    newer: u32,
}

#[expect(clippy::indexing_slicing, reason = "the ring and the map have only positions of slots")]
impl Table {
    fn slot(&self, at: u32) -> &Slot {
        &self.slots[at as usize]
    }

    fn slot_mut(&mut self, at: u32) -> &mut Slot {
        &mut self.slots[at as usize]
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    fn end(&self) -> u32 {
        u32::try_from(self.len()).expect("the limit of the windows allows far fewer")
    }

    pub(super) fn get(&self, key: ProducerKey) -> Option<&Window> {
        self.positions.get(&key).map(|at| &self.slot(*at).window)
    }

    /// Returns the windows of a partition, from a producer on.
    pub(super) fn of_partition(
        &self,
        partition: u32,
        producer: i64,
    ) -> impl Iterator<Item = (ProducerKey, &Window)> {
        let key = |producer| ProducerKey { partition, producer };
        let found = self.positions.range(key(producer)..=key(i64::MAX));
        found.map(|(key, at)| (*key, &self.slot(*at).window))
    }

    pub(super) fn oldest_first(&self) -> impl Iterator<Item = (ProducerKey, &Window)> {
        (0..self.len()).scan(self.oldest, |at, _| {
            let slot = self.slot(*at);
            *at = slot.newer;
            Some((slot.key, &slot.window))
        })
    }

    pub(super) fn oldest(&self) -> Option<&Window> {
        self.slots.get(self.oldest as usize).map(|slot| &slot.window)
    }

    /// Makes a window the newest, and returns it. Also returns whether it was added, without a batch.
    pub(super) fn touch(&mut self, key: ProducerKey) -> (&mut Window, bool) {
        let end = self.end();
        let at = *self.positions.entry(key).or_insert(end);
        if at == end {
            self.slots.push(Slot { key, window: Window::new(0), older: at, newer: at });
        } else {
            self.unlink(at);
        }
        let newest = self.slot(self.oldest).older;
        self.link(newest, at);
        self.link(at, self.oldest);
        (&mut self.slot_mut(at).window, at == end)
    }

    pub(super) fn remove_oldest(&mut self) {
        let (at, last) = (self.oldest, self.end() - 1);
        self.unlink(at);
        if at != last {
            // The last slot fills the gap.
            let Slot { key, older, newer, .. } = *self.slot(last);
            self.slots.swap(at as usize, last as usize);
            let moved = |other| if other == last { at } else { other };
            self.link(moved(older), at);
            self.link(at, moved(newer));
            self.oldest = moved(self.oldest);
            self.positions.insert(key, at);
        }
        if let Some(gone) = self.slots.pop() {
            self.positions.remove(&gone.key);
        }
        if self.slots.capacity() / 4 > self.len() {
            self.slots.shrink_to(2 * self.len());
        }
    }

    fn link(&mut self, older: u32, newer: u32) {
        self.slot_mut(older).newer = newer;
        self.slot_mut(newer).older = older;
    }

    /// Takes a slot out of the ring. The only slot stays a ring of its own.
    fn unlink(&mut self, at: u32) {
        let Slot { older, newer, .. } = *self.slot(at);
        self.link(older, newer);
        if self.oldest == at {
            self.oldest = newer;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Rng as _, SeededRng};

    #[test]
    fn the_table_behaves_like_a_queue() {
        let (mut table, mut queue, mut rng) = (Table::default(), Vec::new(), SeededRng::new(1));
        for step in 0..20_000 {
            // The table grows and shrinks in turn, and is often empty.
            if rng.next_u64() % 10 < 2 + step / 500 % 2 * 5 && !queue.is_empty() {
                table.remove_oldest();
                queue.remove(0);
            } else {
                let epoch = i16::try_from(rng.next_u64() % 40).unwrap();
                let key = ProducerKey { partition: 1, producer: epoch.into() };
                let (window, is_new) = table.touch(key);
                assert_eq!(is_new, !queue.contains(&key));
                window.epoch = epoch;
                queue.retain(|other| *other != key);
                queue.push(key);
            }
            assert!(table.oldest_first().map(|(key, _)| key).eq(queue.iter().copied()));
            assert_eq!(table.of_partition(1, 0).count(), queue.len());
            assert!(table.of_partition(1, 0).all(|(key, it)| key.producer == i64::from(it.epoch)));
        }
    }
}
