//! Decides whether compaction explains why the last records of a partition differ between the source and the target.
//!
//! Each side compacts at its own time, so either may be missing records that the other has. But compaction never changes the
//! value of a key. The comparison steps back to the last record that both sides have. Each key of a later record must then have
//! the same value on both sides, unless the source has a newer record for it, which the mirror is about to copy.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::Range,
};

use prkdb_types::batch::mirrored;

use super::comparison::LIMITS;
use crate::{
    Result, Source, Target,
    errors::{invalid_response, outdated, unavailable},
    source::{Fetched, Piece, Place},
    target::MirrorId,
};

/// Each step back reads this many times the offsets of the previous step.
const STEP_FACTOR: u64 = 16;

/// One partition at the source and at the target.
pub(super) struct Sides<'a> {
    pub(super) source: &'a dyn Source,
    pub(super) target: &'a dyn Target,
    pub(super) mirror: &'a MirrorId,
    pub(super) place: &'a Place,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

/// What the comparison needs of a record.
#[derive(Clone, Copy, Debug)]
struct Entry {
    offset: u64,
    digest: u32,
    /// A hash of the key. Kafka's compaction removes every record without a key.
    key: Option<u64>,
    has_value: bool,
}

/// The last record that each side has for a key, as far as it is known.
#[derive(Clone, Copy, Debug, Default)]
struct Latest {
    source: Option<Entry>,
    target: Option<Entry>,
}

/// The keys of the records that only one side has, by their hash.
type Keys = BTreeMap<u64, Latest>;

/// How the sides differ in the last offsets.
enum Tail {
    /// Both have a record at this offset, but not the same.
    Conflict(u64),
    /// The last record that both have, and the keys of all later records.
    After(Option<u64>, Keys),
}

/// The records of one side within some offsets.
struct Reader<'a> {
    sides: &'a Sides<'a>,
    side: Side,
    unread: Range<u64>,
    entries: VecDeque<Entry>,
}

impl Latest {
    fn of(&mut self, side: Side) -> &mut Option<Entry> {
        match side {
            Side::Source => &mut self.source,
            Side::Target => &mut self.target,
        }
    }

    /// Describes the difference, if the key does not have the same value on both sides.
    fn difference(self) -> Option<String> {
        let value = |entry: Option<Entry>| entry.filter(|it| it.has_value).map(|it| it.offset);
        match (value(self.source), value(self.target)) {
            (source, target) if source == target => None,
            (Some(offset), _) => {
                Some(format!("a key has its value at offset {offset} there, but not in the copy"))
            }
            (None, offset) => offset.map(|offset| {
                format!(
                    "it has lost or deleted the key at offset {offset}, and has no tombstone for it"
                )
            }),
        }
    }
}

impl Reader<'_> {
    async fn fetch(&self) -> Result<Piece> {
        let (Sides { source, target, mirror, place }, from) = (self.sides, self.unread.start);
        let piece = match self.side {
            Side::Target => Some(target.fetch(mirror, place.number, from).await?),
            Side::Source => {
                match source.fetch(&[((*place).clone(), from)], LIMITS).await.pop().transpose()? {
                    Some(Fetched::Piece(piece)) => Some(piece),
                    Some(Fetched::OutOfRange) => {
                        return Err(outdated("the source has changed during a comparison"));
                    }
                    Some(Fetched::Unread) | None => None,
                }
            }
        };
        piece.filter(|piece| piece.end > from).ok_or_else(|| {
            unavailable(format!("partition {} does not serve offset {from} yet", place.number))
        })
    }

    async fn next(&mut self) -> Result<Option<Entry>> {
        while self.entries.is_empty() && !self.unread.is_empty() {
            let piece = self.fetch().await?;
            for bytes in &piece.batches {
                let records =
                    mirrored::readable(bytes).and_then(|batch| batch.records(mirrored::LIMIT));
                for record in &records.map_err(invalid_response)? {
                    let record = record.map_err(invalid_response)?;
                    if self.unread.contains(&record.offset) {
                        self.entries.push_back(Entry {
                            offset: record.offset,
                            digest: mirrored::digest(&record),
                            key: record.key.map(hash),
                            has_value: record.value.is_some(),
                        });
                    }
                }
            }
            self.unread.start = piece.end;
        }
        Ok(self.entries.pop_front())
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

impl Sides<'_> {
    fn read(&self, side: Side, unread: Range<u64>) -> Reader<'_> {
        Reader { sides: self, side, unread, entries: VecDeque::new() }
    }

    /// Describes a difference within the copied offsets that compaction does not explain. Only one side has a record at
    /// `differs_at`.
    pub(super) async fn difference(
        &self,
        copied: Range<u64>,
        differs_at: u64,
    ) -> Result<Option<String>> {
        let mut step = STEP_FACTOR;
        let (common, mut keys) = loop {
            let from = differs_at.saturating_sub(step).max(copied.start);
            match self.tail(from..copied.end).await? {
                Tail::Conflict(offset) => {
                    return Ok(Some(format!("it has another record at offset {offset}")));
                }
                Tail::After(None, _) if from > copied.start => {
                    step = step.saturating_mul(STEP_FACTOR);
                }
                Tail::After(common, keys) => break (common, keys),
            }
        };
        let read_to = self.remove_replaced(&mut keys, copied.end).await?;
        let earlier = copied.start..common.map_or(copied.start, |offset| offset + 1);
        for side in [Side::Target, Side::Source] {
            self.complete(&mut keys, side, earlier.clone()).await?;
        }
        keys.retain(|_, latest| latest.difference().is_some());
        // A key may have been replaced and compacted meanwhile.
        self.remove_replaced(&mut keys, read_to).await?;
        Ok(keys.into_values().find_map(Latest::difference))
    }

    async fn tail(&self, offsets: Range<u64>) -> Result<Tail> {
        let mut source = self.read(Side::Source, offsets.clone());
        let mut target = self.read(Side::Target, offsets);
        let (mut original, mut copy) = (source.next().await?, target.next().await?);
        let (mut common, mut keys) = (None, Keys::new());
        loop {
            let (side, entry) = match (original, copy) {
                (None, None) => return Ok(Tail::After(common, keys)),
                (Some(one), Some(other)) if one.offset == other.offset => {
                    if one.digest != other.digest {
                        return Ok(Tail::Conflict(one.offset));
                    }
                    (common, keys) = (Some(one.offset), Keys::new());
                    (original, copy) = (source.next().await?, target.next().await?);
                    continue;
                }
                (Some(one), Some(other)) if other.offset < one.offset => (Side::Target, other),
                (Some(one), _) => (Side::Source, one),
                (None, Some(other)) => (Side::Target, other),
            };
            if let Some(key) = entry.key {
                *keys.entry(key).or_default().of(side) = Some(entry);
            }
            match side {
                Side::Source => original = source.next().await?,
                Side::Target => copy = target.next().await?,
            }
        }
    }

    /// Removes the keys that have a record at the source from an offset on. Returns where a later call continues.
    async fn remove_replaced(&self, keys: &mut Keys, from: u64) -> Result<u64> {
        if keys.is_empty() {
            return Ok(from);
        }
        let bounds =
            self.source.bounds(std::slice::from_ref(self.place)).await.pop().transpose()?;
        let end = bounds.map_or(from, |bounds| bounds.stable_end.max(from));
        let mut later = self.read(Side::Source, from..end);
        while !keys.is_empty()
            && let Some(entry) = later.next().await?
        {
            entry.key.and_then(|key| keys.remove(&key));
        }
        Ok(end)
    }

    /// Searches earlier offsets for the keys of which a side has no later record.
    async fn complete(&self, keys: &mut Keys, side: Side, earlier: Range<u64>) -> Result<()> {
        if keys.values_mut().all(|latest| latest.of(side).is_some()) {
            return Ok(());
        }
        let mut reader = self.read(side, earlier);
        while let Some(entry) = reader.next().await? {
            if let Some(latest) = entry.key.and_then(|key| keys.get_mut(&key))
                && latest.of(side).is_none_or(|known| known.offset < entry.offset)
            {
                *latest.of(side) = Some(entry);
            }
        }
        Ok(())
    }
}
