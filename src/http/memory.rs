//! Limits the memory of request bodies and unread responses, in total and for each owner.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use super::pool::{Owner, lock};

pub(super) struct Memory {
    total_max: usize,
    owner_max: usize,
    /// The reserved bytes of each owner that has any.
    used: Mutex<BTreeMap<Owner, usize>>,
}

/// Bytes that count against the limits until this is dropped.
pub(super) struct Reservation {
    memory: Arc<Memory>,
    owner: Owner,
    bytes: usize,
}

impl Memory {
    pub(super) fn new(total_max: usize, owner_max: usize) -> Arc<Self> {
        Arc::new(Self { total_max, owner_max, used: Mutex::default() })
    }

    /// Returns an empty reservation.
    pub(super) fn reservation(self: &Arc<Self>, owner: &Owner) -> Reservation {
        Reservation { memory: Arc::clone(self), owner: owner.clone(), bytes: 0 }
    }
}

impl Reservation {
    /// Reserves more bytes, or returns the limit that they would exceed.
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), Exceeded> {
        let mut used = lock(&self.memory.used);
        let own = used.get(&self.owner).copied().unwrap_or(0) + bytes;
        if own > self.memory.owner_max {
            return Err(Exceeded::Owner(self.memory.owner_max));
        }
        if used.values().sum::<usize>() + bytes > self.memory.total_max {
            return Err(Exceeded::Total);
        }
        used.insert(self.owner.clone(), own);
        self.bytes += bytes;
        Ok(())
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Exceeded {
    /// An owner may reserve only this many bytes.
    Owner(usize),
    Total,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut used = lock(&self.memory.used);
        if let Some(own) = used.get_mut(&self.owner) {
            *own -= self.bytes;
            if *own == 0 {
                used.remove(&self.owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_owner_cannot_reserve_all_memory() {
        let memory = Memory::new(8, 6);
        let [mut first, mut second, mut other] =
            ["ann", "ann", "bob"].map(|name| memory.reservation(&Owner::User(name.to_owned())));
        assert_eq!(first.grow(6), Ok(()));
        assert_eq!(second.grow(1), Err(Exceeded::Owner(6)));
        assert_eq!(other.grow(2), Ok(()));
        assert_eq!(other.grow(1), Err(Exceeded::Total));
        drop(first);
        assert_eq!(second.grow(6), Ok(()));
        drop((second, other));
        assert!(lock(&memory.used).is_empty());
    }
}
