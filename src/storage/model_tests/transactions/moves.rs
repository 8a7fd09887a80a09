//! All partitions move to a new shard, piece by piece, while their transactions go on.

use std::sync::Arc;

use prkdb_types::{
    ShardCommand,
    command::{PartitionPut, ShardChange},
};
use prost::Message as _;

use super::{Counts, Engine, PARTITIONS, World};
use crate::{
    Piece,
    kv::role::{Phase, Role},
    sequencer::{Reshape, WriteRequest},
};

/// The field of a partition's command that has its role.
const ROLE_TAG: u32 = 14;

/// Gives all partitions a role in a shard.
pub(super) fn host(engine: &mut Engine, version: u64, role: &Role) {
    let record = |(partition, collection)| {
        let (key_index, compact) = (partition != 4, partition != 3);
        let put =
            PartitionPut { partition, collection, key_index, compact, ..PartitionPut::default() };
        let change = Some(ShardChange::PartitionPut(put));
        let mut record = ShardCommand { id: partition.into(), version, change }.encode_to_vec();
        prost::encoding::message::encode(ROLE_TAG, role, &mut record);
        record.into()
    };
    let records = PARTITIONS.map(record).into();
    engine.commit();
    engine.accept(&WriteRequest::Reshape(Arc::new(Reshape::Host { records, first_offset: 0 })));
    engine.commit();
}

impl World {
    fn set_phase(&mut self, target: Option<&mut Engine>, phase: Phase) {
        self.version += 1;
        let role = Role { phase: phase.into(), epoch_base: self.epoch_base, ..Role::default() };
        host(target.unwrap_or(&mut self.engine), self.version, &role);
    }

    /// Copies one piece, and returns it.
    fn copy(&mut self, target: &mut Engine, partition: u32, bytes: usize) -> Piece {
        self.engine.commit();
        let cursor = target.shard.piece_cursor(partition).unwrap();
        let piece = self.engine.shard.piece(partition, 0, &cursor, bytes).unwrap().unwrap();
        let piece = Piece::decode(piece.encode_to_vec().as_slice()).unwrap();
        if let Some(write) = piece.write(partition, cursor.offset).unwrap() {
            target.accept(&write);
            target.commit();
        }
        piece
    }

    fn copy_some(&mut self, target: &mut Engine) {
        for (partition, _) in PARTITIONS {
            for _ in 0..self.rng.pick(&[0, 1, 3, 30]) {
                let bytes = self.rng.pick(&[1, 1500]);
                self.copy(target, partition, bytes);
            }
        }
    }

    /// Takes a step of the move, or begins one.
    pub(super) fn move_on(&mut self, producer: i64, counts: &mut Counts) {
        let Some(mut target) = self.target.take() else {
            let mut target = Engine::without_partitions();
            self.set_phase(None, Phase::Held);
            self.set_phase(Some(&mut target), Phase::Arriving);
            self.target = Some(target);
            return;
        };
        target.now_ms = self.engine.now_ms;
        self.copy_some(&mut target);
        let end = self.decide_end(producer);
        match self.rng.below(8) {
            0 => target = target.crash(),
            1 | 2 => target.clean(),
            3 => {
                // The transaction has another partition in the target's shard, whose end comes first.
                target.accept(&WriteRequest::End(end));
                target.commit();
                self.copy_some(&mut target);
                self.send_end(end, counts);
            }
            step @ (4 | 5) => {
                self.set_phase(None, Phase::Sealed);
                for (partition, _) in PARTITIONS {
                    while !self.copy(&mut target, partition, 1500).is_last() {}
                }
                // This end is too late for the copy, and the coordinator sends it again.
                self.engine.accept(&WriteRequest::End(end));
                if step == 4 && self.rng.below(2) == 0 {
                    self.set_phase(None, Phase::Held);
                } else {
                    counts.moved += target.shard.open_transactions().len();
                    counts.cleanings += self.engine.cleanings;
                    let term = self.engine.shard.applied().0.unwrap().term;
                    self.epoch_base += u32::try_from(term).unwrap();
                    self.set_phase(Some(&mut target), Phase::Serving);
                    self.engine = target;
                    return self.send_end(end, counts);
                }
                self.send_end(end, counts);
            }
            _ => {}
        }
        self.target = Some(target);
    }
}
