//! Takes the steps of splits and moves as a node does, with shards that learn of each row at any later time.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::{Cleanup, command::PartitionPlace};
use prost::Message as _;

use super::{COLLECTION, KEYS, World, key};
use crate::{
    Piece, PieceCursor,
    kv::{layout::Activity, lineage::Lineage, role::Phase},
    sequencer::{Answer, Reshape, Verdict, WriteRequest},
};

impl World {
    fn has_row(&self, place: PartitionPlace) -> bool {
        self.shards[place.shard as usize].shard.catalog().partition_version(place.partition)
            == self.row.version
    }

    fn gone(&self, shard: usize) -> Option<u32> {
        let catalog = self.shards[shard].shard.catalog();
        let mut gone = catalog.reshaping().filter(|(_, phase)| *phase == Phase::Gone);
        gone.next().map(|(put, _)| put.partition)
    }

    pub(super) fn is_settled(&self) -> bool {
        let is_idle = |place: &PartitionPlace| {
            self.has_row(*place) && self.row.activity(place.number) == Activity::Idle
        };
        self.row.partitions.iter().all(is_idle)
            && self.row.layout.leftovers.is_empty()
            && (0..3).all(|shard| self.gone(shard).is_none())
    }

    /// Lets a shard apply the row, also if it has done so before.
    pub(super) fn tell(&mut self, shard: usize) {
        let places = self.row.all_places().filter(|place| place.shard as usize == shard);
        let records: Vec<Bytes> = places.map(|place| self.row.partition_record(&place)).collect();
        if !records.is_empty() {
            self.shards[shard].accept(&WriteRequest::Reshape(Arc::new(Reshape::Host {
                records,
                first_offset: 0,
            })));
            self.shards[shard].commit();
        }
    }

    pub(super) fn forget(&mut self, shard: usize) {
        let Some(partition) = self.gone(shard) else { return };
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let (write, last) =
                self.shards[shard].shard.forgetting((partition, COLLECTION), after, 5);
            next = last;
            if !self.is_applied(shard, Some(write)) {
                return;
            }
        }
    }

    /// Returns whether the write of a step is applied. Sometimes it stays pending, as if its answer were lost.
    fn is_applied(&mut self, shard: usize, write: Option<WriteRequest>) -> bool {
        let verdict = write.map(|write| self.shards[shard].decide(&write));
        if matches!(verdict, Some(Verdict::Answered { answer: Answer::Refused(_), .. }))
            || self.draw(8) == 0
        {
            return false;
        }
        self.shards[shard].commit();
        true
    }

    /// Begins a split or a move, cancels a move, or changes the default time to live.
    pub(super) fn begin_something(&mut self) {
        let at = self.pick(self.row.partitions.len());
        let (place, at) = (self.row.partitions[at], key(self.draw(KEYS)));
        let (number, partition) = (place.number, self.next_partition);
        let is_inside =
            self.owner(&at) == place && self.row.layout.range(number).unwrap().from != at;
        match (self.row.activity(number), self.draw(6)) {
            (Activity::Moving { .. }, 0 | 1) => {
                self.row.cancel_move(number);
                self.counts.cancelled += 1;
            }
            (Activity::Moving { .. }, 2) => self.row.set_sealed(number, false),
            (Activity::Idle, kind) if kind <= 3 && is_inside => {
                self.row.begin_split(place, at, partition, 0);
            }
            (Activity::Idle, kind @ 3..) => {
                let shard = (place.shard + 1 + u32::from(kind == 5)) % 3;
                self.row.begin_move(PartitionPlace { partition, number, shard }, [1; 16]);
            }
            _ => self.row.settings.ttl_ms = Some(self.draw(3) * 700).filter(|ms| *ms > 0),
        }
        self.next_partition += 1;
        self.row.version += 1;
    }

    pub(super) fn take_step(&mut self) {
        let busy = self
            .row
            .partitions
            .iter()
            .filter(|place| self.row.activity(place.number) != Activity::Idle);
        let busy: Vec<PartitionPlace> = busy.copied().collect();
        let at = self.pick(busy.len() + 1);
        match busy.get(at).map(|place| (*place, self.row.target(place.number))) {
            Some((source, Some(target))) => self.copy(source, target),
            Some((child, None)) if self.row.layout.range(child.number).unwrap().is_inheriting => {
                self.inherit(child);
            }
            _ => {
                let leftovers = &self.row.layout.leftovers;
                if !leftovers.is_empty() && leftovers.iter().all(|left| self.has_row(*left)) {
                    self.row.layout.leftovers.clear();
                    self.row.version += 1;
                }
            }
        }
    }

    fn inherit(&mut self, child: PartitionPlace) {
        let shard = child.shard as usize;
        let Some(next) = self.shards[shard].shard.inheritance(child.partition, 1500).unwrap()
        else {
            return;
        };
        // Clients write between the read and the write of the step.
        self.write();
        if !self.is_applied(shard, next.write) {
            return;
        }
        if next.next_offset >= next.end {
            self.row.end_split(child.number, next.end);
            self.row.version += 1;
            self.counts.splits += 1;
        }
    }

    fn copy(&mut self, source: PartitionPlace, target: PartitionPlace) {
        let (number, shard) = (source.number, target.shard as usize);
        if !self.has_row(target) || self.gone(shard).is_some() {
            return;
        }
        let annexes = self.row.layout.annex(source).zip(self.row.layout.annex(target));
        let is_sealed = self.row.layout.moves[&number].is_sealed;
        let is_done = |piece: Piece| if is_sealed { piece.is_last() } else { piece.is_at_end() };
        for (source, target) in annexes.into_iter().chain([(source, target)]) {
            if !self.copy_piece(source, target).is_some_and(is_done) {
                return;
            }
        }
        if is_sealed {
            self.row.commit_move(number, 1);
            self.counts.moves += 1;
        } else {
            self.row.set_sealed(number, true);
        }
        self.row.version += 1;
    }

    fn copy_piece(&mut self, source: PartitionPlace, target: PartitionPlace) -> Option<Piece> {
        let (shard, mut producer) = (target.shard as usize, 0);
        loop {
            let cursor = self.shards[shard].shard.piece_cursor(target.partition)?;
            let (offset, cursor) = (cursor.offset, PieceCursor { producer, ..cursor });
            let from = &self.shards[source.shard as usize].shard;
            let piece = from.piece(source.partition, self.row.version, &cursor, 2000).unwrap()?;
            let piece = Piece::decode(piece.encode_to_vec().as_slice()).unwrap();
            self.is_applied(shard, piece.write(target.partition, offset).unwrap()).then_some(())?;
            let Some(next) = piece.next_producer else { return Some(piece) };
            producer = next;
        }
    }

    /// Lets the ancestors of a compacted child withdraw what it has replaced.
    pub(super) fn settle(&mut self, child: PartitionPlace) {
        let shard = &self.shards[child.shard as usize].shard;
        let is_needed = self.row.settings.cleanup == Cleanup::Compact
            && shard.settled(child.partition).is_some();
        let Some((withdrawals, settled)) =
            shard.settlement(child.partition, 3, 0).filter(|_| is_needed)
        else {
            return;
        };
        let mut changes =
            vec![(child, Lineage { withdrawals: Vec::new(), settled: Some(settled) })];
        let withdrawn = Lineage { withdrawals, settled: None };
        let ancestors = self.row.layout.ancestors(child.number);
        changes
            .extend(ancestors.map(|number| (self.row.place(number).unwrap(), withdrawn.clone())));
        for (PartitionPlace { partition, shard, .. }, change) in changes.into_iter().rev() {
            let write = WriteRequest::Reshape(Arc::new(Reshape::Lineage { partition, change }));
            if !self.is_applied(shard as usize, Some(write)) {
                return;
            }
        }
        self.counts.settled += 1;
    }
}
