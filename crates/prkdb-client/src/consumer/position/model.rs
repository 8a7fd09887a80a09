//! Runs a [`Position`] between a random program and a model of the node.
//!
//! The program confirms, holds and drops records and batches in any order. The group's offset may pass only the records that the
//! program has confirmed or skipped. A transaction never passes a failed batch. Once the faults end, the program reaches the end.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use prkdb_testkit::Rng;
use tokio::time::Instant;

use super::{BatchId, Phase, Position};

/// The records of the partition. The earlier ones were removed.
const LOG: Range<u64> = 4..60;

type Counts = BTreeMap<&'static str, u32>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Intact,
    RequestLost,
    ResponseLost,
}

#[derive(Default)]
struct Model {
    position: Position,
    /// The group's offset at the node.
    stored: u64,
    /// A commit that was sent, and has not arrived yet.
    committing: Option<u64>,
    /// A later transaction has fenced that commit.
    is_fenced: bool,
    /// The group's offset in the response to a lookup, which has not arrived yet.
    looked_up: Option<u64>,
    /// The offsets of every batch, by its ID.
    batches: BTreeMap<BatchId, Range<u64>>,
    held: Vec<BatchId>,
    transactions: Vec<BTreeSet<BatchId>>,
    /// The position as the program knows it, from its last batch or seek.
    expected: u64,
    /// The batches that a seek has skipped after their failure, or repeats.
    obsolete: BTreeSet<BatchId>,
    /// The offsets that the program has confirmed or skipped.
    covered: BTreeSet<u64>,
    /// The records that the program has dropped one by one.
    released: BTreeSet<u64>,
    /// The offsets that a seek has passed.
    sought_past: BTreeSet<u64>,
    /// The batches since the last start whose transaction has failed, unless a seek has followed.
    failed: BTreeSet<BatchId>,
    /// The last batch before that start.
    last_before_start: BatchId,
    counts: Counts,
}

impl Model {
    fn count(&mut self, situation: &'static str) {
        *self.counts.entry(situation).or_default() += 1;
    }

    fn store(&mut self, offset: u64) {
        assert!(
            (LOG.start..=LOG.end).contains(&offset),
            "the invalid offset {offset} is committed"
        );
        let unread = (self.stored..offset).find(|it| !self.covered.contains(it));
        assert_eq!(unread, None, "a commit passes a record that the program has not confirmed");
        self.stored = offset;
    }

    fn begin(&mut self, offset: u64) {
        self.position.begin(offset);
        let next = self.position.next();
        assert!(
            next >= offset && (offset..next).all(|it| self.sought_past.contains(&it)),
            "a start skips records"
        );
        if next > offset {
            self.count("seek kept by a rewind");
        }
        self.expected = next;
        self.failed.clear();
        self.last_before_start = self.batches.len() as u64;
    }

    /// The member loses the partition and gets it back. Another member or a reset has set the offset meanwhile.
    fn rebalance(&mut self, offset: u64) {
        self.position = Position::default();
        (self.committing, self.looked_up) = (None, None);
        self.stored = offset;
        self.covered.clear();
        self.sought_past.clear();
        self.begin(offset);
    }

    /// Does one step of the member's own work.
    fn attend(&mut self) {
        if self.position.must_rewind() {
            self.position.rewind();
            self.count("rewind");
        }
        self.repeat();
        match (self.position.phase(), self.looked_up.take()) {
            (Phase::Rewinding, None) if self.committing.is_some() => {}
            (Phase::Rewinding | Phase::Seeking { .. }, None) => self.looked_up = Some(self.stored),
            (Phase::Rewinding, Some(stored)) => self.begin(stored),
            (Phase::Seeking { offset, .. }, Some(stored))
                if (LOG.start..=LOG.end).contains(&offset) =>
            {
                self.position.accept(offset, stored);
                let repeated = self.batches.iter().filter(|(_, it)| it.start >= offset);
                self.obsolete.extend(repeated.map(|(id, _)| id));
                self.failed.retain(|id| !self.obsolete.contains(id));
                self.count(if offset < stored {
                    "seek that is stored"
                } else {
                    "seek that is not stored"
                });
            }
            (Phase::Seeking { .. }, Some(_)) => self.count("refused seek"),
            (Phase::Reading | Phase::Storing, _) => {}
        }
        self.repeat();
        self.is_fenced &= self.committing.is_some();
        self.committing = self.committing.or(self.position.to_commit());
    }

    fn repeat(&mut self) {
        if let Some(offset) = self.position.to_repeat() {
            self.position.repeat();
            self.expected = self.expected.min(offset);
            self.failed.retain(|id| self.batches[id].start < offset);
            self.count("repeated drop");
        }
    }

    /// Returns one record of a batch, or all of them.
    fn part(&self, rng: &mut Rng, id: BatchId) -> Range<u64> {
        let all = self.batches[&id].clone();
        let one = all.start + rng.next_u64() % (all.end - all.start);
        if rng.below(2) == 0 { all } else { one..one + 1 }
    }

    fn confirm(&mut self, id: BatchId, offsets: Range<u64>) {
        self.position.confirm(id, offsets.clone());
        self.covered.extend(offsets);
        self.failed.retain(|id| self.position.failed.contains_key(id));
        self.count("confirmation");
    }

    fn deliver_commit(&mut self, delivery: Delivery) {
        let Some(offset) = self.committing.take() else { return };
        if delivery != Delivery::RequestLost && !self.is_fenced {
            self.store(offset);
        }
        match delivery {
            Delivery::Intact => _ = self.position.committed(offset),
            Delivery::RequestLost => self.count("failed commit"),
            Delivery::ResponseLost => self.count("lost response to a commit"),
        }
    }

    fn fetch(&mut self, records: u64) {
        self.attend();
        let Some(from) = self.position.to_read().filter(|from| *from < LOG.end) else { return };
        assert!(!self.position.is_paused && self.position.revoked.is_none());
        assert_eq!(from, self.expected, "a batch does not continue the last batch or seek");
        let id = self.batches.len() as u64 + 1;
        self.expected = LOG.end.min(from + records);
        self.position.hold(id, from, self.expected);
        self.position.advance(self.expected);
        self.batches.insert(id, from..self.expected);
        self.held.push(id);
    }

    fn seek(&mut self, offset: u64) {
        // After a rewind, the records that the program holds count as unread.
        let unread = self.position.next;
        if !self.position.seek(offset) {
            assert!(
                self.failed.iter().any(|id| self.batches[id].start == offset),
                "a seek is ignored"
            );
            return self.count("seek to a failed batch");
        }
        self.looked_up = None;
        // A seek skips unread, dropped and failed records, but not those that the program still has to process.
        let is_held = |at: &u64| {
            let live = self.held.iter().filter(|id| !self.failed.contains(id));
            live.filter_map(|id| self.position.held.get(id)).any(|it| {
                it.pass == self.position.pass
                    && (it.from..it.end).contains(at)
                    && !self.released.contains(at)
            })
        };
        let skipped: Vec<u64> = (0..offset).filter(|at| *at >= unread || !is_held(at)).collect();
        self.covered.extend(skipped);
        self.sought_past = (0..offset).collect();
        self.obsolete.append(&mut self.failed);
        self.expected = offset;
    }

    fn open(&mut self, ids: BTreeSet<BatchId>) {
        for id in &ids {
            self.position.open(*id);
        }
        self.transactions.extend((!ids.is_empty()).then_some(ids));
    }

    /// Commits a transaction, or drops it if there is no delivery.
    fn close(&mut self, ids: &BTreeSet<BatchId>, delivery: Option<Delivery>) {
        let is_sent = delivery.is_some() && self.position.check_order(ids).is_ok();
        if is_sent {
            self.position.send(ids);
        }
        let offsets: Vec<u64> = ids.iter().flat_map(|id| self.batches[id].clone()).collect();
        let is_applied =
            is_sent && delivery != Some(Delivery::RequestLost) && self.stored <= offsets[0];
        if is_applied {
            if let Phase::Seeking { offset, .. } = self.position.phase() {
                assert!(
                    ids.iter().all(|id| self.batches[id].start < offset),
                    "a transaction overtakes a seek"
                );
            }
            assert!(ids.is_disjoint(&self.obsolete), "a transaction undoes a seek");
            assert!(offsets.is_sorted_by(|a, b| a < b), "a transaction has a record twice");
            let mut passed =
                self.failed.range(..ids.last().unwrap()).filter(|id| !ids.contains(id));
            assert_eq!(passed.next(), None, "a transaction passes a failed batch");
            let next = offsets.last().unwrap() + 1;
            self.covered.extend(&offsets);
            self.is_fenced = true;
            self.store(next);
        }
        let is_committed = is_applied && delivery == Some(Delivery::Intact);
        self.count(match (delivery, is_sent, is_applied) {
            (None, ..) => "dropped transaction",
            (_, false, _) => "transaction refused by the client",
            (_, _, false) => "failed transaction",
            _ if is_committed => "committed transaction",
            _ => "lost response to a transaction",
        });
        for id in ids {
            self.position.close(*id, is_committed);
            if is_committed {
                self.failed.remove(id);
            } else if *id > self.last_before_start && self.position.failed.contains_key(id) {
                self.failed.insert(*id);
            }
            self.forget_if_unused(*id);
        }
    }

    fn forget_if_unused(&mut self, id: BatchId) {
        if !self.held.contains(&id) && !self.transactions.iter().any(|ids| ids.contains(&id)) {
            self.position.forget(id);
        }
    }

    fn step(&mut self, rng: &mut Rng, marks: bool) {
        let delivery = match rng.below(6) {
            0 => Delivery::RequestLost,
            1 => Delivery::ResponseLost,
            _ => Delivery::Intact,
        };
        let index = rng.below(1000);
        match rng.below(48) {
            0..=8 => self.fetch(1 + rng.next_u64() % 3),
            9..=13 if !self.held.is_empty() => {
                let id = self.held.remove(index % self.held.len());
                self.forget_if_unused(id);
                self.count("dropped batch");
            }
            14..=17 => self.open(self.held.iter().copied().filter(|_| rng.below(3) > 0).collect()),
            18..=23 if !self.transactions.is_empty() => {
                let ids = self.transactions.remove(index % self.transactions.len());
                self.close(&ids, (rng.below(6) > 0).then_some(delivery));
            }
            24..=25 => self.seek((self.expected + rng.next_u64() % 13).saturating_sub(6)),
            26 if marks => self.position.confirm_seeks(),
            27 | 40..=47 if marks && !self.held.is_empty() => {
                let id = self.held[index % self.held.len()];
                let offsets = self.part(rng, id);
                self.confirm(id, offsets);
            }
            28..=31 => self.deliver_commit(delivery),
            32..=33 => self.position.is_paused = rng.below(4) == 0,
            34..=35 => self.position.revoked = (rng.below(6) == 0).then(Instant::now),
            36 if !self.held.is_empty() => {
                let id = self.held[index % self.held.len()];
                let offsets = self.part(rng, id);
                self.released.extend(offsets.clone());
                self.position.release(id, offsets);
            }
            37 if rng.below(3) == 0 => {
                self.rebalance(LOG.start + rng.next_u64() % (LOG.end - LOG.start));
                self.count("rebalance");
            }
            _ => self.attend(),
        }
    }

    /// Ends the faults. A worker that commits each batch must then reach the end.
    fn finish(&mut self) {
        while let Some(ids) = self.transactions.pop() {
            self.close(&ids, None);
        }
        while let Some(id) = self.held.pop() {
            self.forget_if_unused(id);
        }
        (self.position.is_paused, self.position.revoked) = (false, None);
        if !LOG.contains(&self.expected) {
            self.seek(LOG.end - 1);
        }
        for _ in 0..30 {
            self.deliver_commit(Delivery::Intact);
            self.attend();
            self.deliver_commit(Delivery::Intact);
            self.fetch(10);
            self.deliver_commit(Delivery::Intact);
            if let Some(id) = self.held.pop() {
                self.position.open(id);
                self.close(&BTreeSet::from([id]), Some(Delivery::Intact));
            }
        }
        assert_eq!(self.stored, LOG.end, "the worker is stuck: {:?}", self.position);
        let Position { held, open, .. } = &self.position;
        assert!(held.is_empty() && open.is_empty(), "dropped batches are still tracked");
    }
}

#[test]
fn group_offset_never_passes_an_unconfirmed_record() {
    let mut counts = Counts::new();
    for seed in 0..3000 {
        let run = std::panic::catch_unwind(move || {
            let mut rng = Rng::new(seed);
            let mut model = Model { counts, ..Model::default() };
            model.rebalance(LOG.start);
            for _ in 0..150 {
                model.step(&mut rng, seed % 2 == 0);
            }
            model.finish();
            model.counts
        });
        counts = run.unwrap_or_else(|_| panic!("seed {seed} has failed"));
    }
    assert!(
        counts.len() == 17 && counts.values().all(|count| *count >= 20),
        "a situation is rare: {counts:?}"
    );
}

/// Returns a position at which the program holds batch 1, with the offsets 0 and 1.
fn with_held_batch() -> Position {
    let mut position = Position::default();
    position.begin(0);
    position.hold(1, 0, 2);
    position.advance(2);
    position
}

#[test]
fn confirmed_batch_is_not_committed_while_its_transaction_is_in_flight() {
    let mut position = with_held_batch();
    position.open(1);
    position.send(&[1].into());
    position.confirm(1, 0..2);
    assert_eq!(position.to_commit(), None);
    position.close(1, false);
    assert_eq!(position.to_commit(), Some(2));
}

#[test]
fn forward_seek_skips_the_dropped_records() {
    let mut position = with_held_batch();
    position.forget(1);
    assert_eq!(position.to_repeat(), Some(0));
    position.seek(5);
    position.accept(5, 0);
    assert_eq!((position.to_repeat(), position.to_read()), (None, Some(5)));
}
