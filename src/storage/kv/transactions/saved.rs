//! The transactions of a shard in a checkpoint, without their pending keys.

use std::collections::BTreeMap;

use prkdb_types::command::TransactionRecord;

use super::{OpenTransaction, Transactions};
use crate::checkpoint::codec::{Malformed, Put as _, Take};

fn save_ranges(ranges: impl ExactSizeIterator<Item = (u64, u64)>, to: &mut Vec<u8>) {
    to.put_number(ranges.len() as u64);
    for (from, end) in ranges {
        to.put_number(from);
        to.put_number(end);
    }
}

/// Reads ranges that rise, from `least` on.
fn load_ranges(from: &mut Take<'_>, mut least: u64) -> Result<Vec<(u64, u64)>, Malformed> {
    let count = from.count()?;
    let range = |_| {
        let (first, end) = (from.number()?, from.number()?);
        let rises = least <= first && first < end;
        least = end;
        rises.then_some((first, end)).ok_or(Malformed)
    };
    (0..count).map(range).collect()
}

impl Transactions {
    /// Returns `None` if there is nothing to save.
    pub(in crate::kv) fn save(&self) -> Option<Vec<u8>> {
        let aborted = self.visibility.aborted();
        if self.open.is_empty() && self.ended.is_empty() && aborted.is_empty() {
            return None;
        }
        let mut to = Vec::new();
        to.put_number(self.open.len() as u64);
        for open in self.open.values() {
            to.put_bytes(&TransactionRecord::Begin(open.head.begin.clone()).into_record());
            to.put_signed(open.head.began_ms);
            to.put_number(open.head.first);
            save_ranges(open.ranges.iter().copied(), &mut to);
            to.put_number(open.held.len() as u64);
            open.held.iter().for_each(|offset| to.put_number(*offset));
        }
        to.put_number(self.by_end.len() as u64);
        for (at_ms, producer) in &self.by_end {
            to.put_signed(*producer);
            to.put_number(self.last_ended(*producer));
            to.put_signed(*at_ms);
        }
        to.put_number(aborted.len() as u64);
        for (partition, ranges) in aborted {
            to.put_number(partition.into());
            save_ranges(ranges.into_iter(), &mut to);
        }
        Some(to)
    }

    pub(in crate::kv) fn load(from: &mut Take<'_>) -> Result<Self, Malformed> {
        let mut all = Self::default();
        for _ in 0..from.count()? {
            let Some(TransactionRecord::Begin(begin)) =
                TransactionRecord::parse_record(from.bytes()?)
            else {
                return Err(Malformed);
            };
            let (key, began_ms, first) =
                ((begin.partition, begin.producer), from.signed()?, from.number()?);
            if all.open.contains_key(&key) {
                return Err(Malformed);
            }
            all.begin(OpenTransaction { begin, began_ms, first });
            let open = all.open.get_mut(&key).ok_or(Malformed)?;
            open.ranges = load_ranges(from, first)?;
            open.held = (0..from.count()?).map(|_| from.number()).collect::<Result<_, _>>()?;
        }
        for _ in 0..from.count()? {
            all.note_end(from.signed()?, from.number()?, from.signed()?);
        }
        for _ in 0..from.count()? {
            all.visibility.restore(from.narrow()?, BTreeMap::from_iter(load_ranges(from, 0)?));
        }
        Ok(all)
    }
}
