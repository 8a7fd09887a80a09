//! Snapshots on their way from a leader to a replica, as files.
//!
//! The leader offers its files, the replica says which bytes it has, and gets the rest ([`send`]).
//! They lie in a directory beside the shard's ([`inbox`]) until all are there; then each is
//! verified, rewritten and deleted, and all are installed as one ([`Group::receive`](super::Group::receive)). After a
//! break the next offer continues: a file's name says which log it is of, and what is written in a
//! log never changes.

pub(super) mod inbox;
mod send;

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use prkdb_driver::signal::lock;

pub(super) use send::send;

/// Bytes of a file in one message.
const PIECE_BYTES: usize = 1 << 20;
/// Messages that are read before the connection takes them.
const PIECES_AHEAD: usize = 4;
/// Interval at which a receiving replica reports progress.
pub(super) const WORKING_EVERY: Duration = Duration::from_secs(1);
/// A transfer is aborted if the replica is silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How far a replica is with the last snapshot that it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    /// It is being sent one that ends with this entry, and will need what follows.
    Underway(u64),
    /// It has installed it.
    Done(u64),
}

/// The transfers of one shard, by replica.
#[derive(Debug, Default)]
pub(super) struct Transfers(Mutex<BTreeMap<u64, Transfer>>);

/// A transfer in progress; it is forgotten when this is dropped, unless it was done.
struct Begun<'a> {
    transfers: &'a Transfers,
    replica: u64,
    index: u64,
}

impl Transfers {
    pub(super) fn of(&self, replica: u64) -> Option<Transfer> {
        lock(&self.0).get(&replica).copied()
    }

    fn begin(&self, replica: u64, index: u64) -> Begun<'_> {
        lock(&self.0).insert(replica, Transfer::Underway(index));
        Begun { transfers: self, replica, index }
    }
}

impl Begun<'_> {
    fn done(self) {
        lock(&self.transfers.0).insert(self.replica, Transfer::Done(self.index));
    }
}

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        let mut known = lock(&self.transfers.0);
        if known.get(&self.replica) == Some(&Transfer::Underway(self.index)) {
            known.remove(&self.replica);
        }
    }
}
