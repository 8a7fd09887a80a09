//! The plain map that a store is compared with, and the random writes and queries.

use std::{cmp::Ordering, collections::BTreeMap};

use prkdb_testkit::Rng;

/// Room and tag.
pub(crate) type Id = (u8, u32);

/// Most have zero bytes, and share a prefix up to one.
const TAGS: [u32; 7] = [0, 1, 0x100, 0x0700_0001, 0x0700_0100, 0x0701_0000, u32::MAX];
const TIMES_MS: [i64; 5] = [0, 250, 1000, 1999, 1_800_000_000_500];
const RATIOS: [f64; 6] = [f64::NEG_INFINITY, -0.0, 0.0, 2.5, f64::INFINITY, f64::NAN];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) id: Id,
    pub(crate) at_ms: i64,
    pub(crate) ratio_bits: u64,
    pub(crate) label: Option<u8>,
}

impl Row {
    fn random(random: &mut Rng, id: Id) -> Self {
        let label = random.pick(&[None, None, None, Some(0), Some(1), Some(2), Some(3)]);
        Self {
            id,
            at_ms: random.pick(&TIMES_MS),
            ratio_bits: random.pick(&RATIOS).to_bits(),
            label,
        }
    }

    /// Returns the note that a release with such a field writes.
    pub(crate) fn note(&self) -> Option<i64> {
        Some(self.at_ms).filter(|ms| *ms > 0)
    }

    fn ratio(&self) -> f64 {
        f64::from_bits(self.ratio_bits)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Kept {
    pub(crate) row: Row,
    pub(crate) is_hidden: bool,
    pub(crate) expires_ms: Option<i64>,
    note: Option<i64>,
    /// The note is stored under the name `remark`.
    pub(crate) is_renamed: bool,
    /// The record has version 2.
    pub(crate) is_upgraded: bool,
}

/// A release of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Plain,
    /// Adds a unique label, and the field `note`.
    Unique,
    /// Has more indexes, and the field `remark` with the alias `note`.
    Wide,
    /// Version 2 of `Plain`, with a unique label.
    Later,
}

impl Release {
    pub(crate) fn has_unique_label(self) -> bool {
        matches!(self, Self::Unique | Self::Later)
    }
}

impl Kept {
    /// Returns the note that a release reads.
    pub(crate) fn note(&self, release: Release) -> Option<i64> {
        match release {
            Release::Plain | Release::Later => None,
            Release::Unique | Release::Wide => self.note,
        }
    }

    fn updated(self, row: Row, release: Release) -> Self {
        let (note, is_renamed) = match release {
            Release::Plain => (self.note, self.is_renamed),
            Release::Unique => (row.note(), false),
            Release::Wide => (row.note(), row.note().is_some()),
            Release::Later => (None, false),
        };
        // Serde stores whole seconds.
        let row = Row { at_ms: row.at_ms / 1000 * 1000, ..row };
        Self { row, note, is_renamed, is_upgraded: release == Release::Later, ..self }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Write {
    Put(Row),
    PutWithTtl(Row, u32),
    Insert(Row),
    Update(Row),
    Delete(Id),
    Hide(Id, bool),
    DeleteRoom(u8),
    /// One transaction puts a row and deletes a key.
    Replace(Row, Id),
}

pub(crate) fn random_id(random: &mut Rng) -> Id {
    (random.pick(&[0, 1, 1, 255]), random.pick(&TAGS))
}

impl Write {
    /// Half of the writes use the key `hot`, so that they depend on each other.
    pub(crate) fn random(random: &mut Rng, hot: Id) -> Self {
        let id = if random.below(2) == 0 { hot } else { random_id(random) };
        let row = Row::random(random, id);
        match random.below(24) {
            0..7 => Self::Put(row),
            7..10 => Self::PutWithTtl(row, random.pick(&[60, 150])),
            10..13 => Self::Insert(row),
            13..16 => Self::Update(row),
            16..19 => Self::Delete(id),
            19..21 => Self::Hide(id, random.below(3) > 0),
            21 => Self::DeleteRoom(random.pick(&[0, 255])),
            _ => Self::Replace(row, random_id(random)),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Rows {
    pub(crate) kept: BTreeMap<Id, Kept>,
    pub(crate) now_ms: i64,
}

impl Rows {
    pub(crate) fn has_duplicate_labels(&self) -> bool {
        let mut labels: Vec<u8> = self.kept.values().filter_map(|it| it.row.label).collect();
        labels.sort_unstable();
        labels.windows(2).any(|pair| pair[0] == pair[1])
    }

    pub(crate) fn advance(&mut self, ms: i64) {
        self.now_ms += ms;
        self.kept.retain(|_, it| it.expires_ms.is_none_or(|at| at > self.now_ms));
    }

    /// Returns the number of records that a write finds, where its call reports that, or the name of its error.
    pub(crate) fn apply(&mut self, write: Write, release: Release) -> Result<usize, &'static str> {
        let before = self.kept.clone();
        let found = self.apply_unchecked(write, release)?;
        if release.has_unique_label() && self.has_duplicate_labels() {
            self.kept = before;
            return Err("unique_violation");
        }
        Ok(found)
    }

    fn apply_unchecked(&mut self, write: Write, release: Release) -> Result<usize, &'static str> {
        let new = |row, expires_ms| {
            Kept {
                row,
                is_hidden: false,
                expires_ms,
                note: None,
                is_renamed: false,
                is_upgraded: false,
            }
            .updated(row, release)
        };
        let kept = &mut self.kept;
        let count = kept.len();
        match write {
            Write::Insert(row) if kept.contains_key(&row.id) => return Err("already_exists"),
            Write::Put(row) | Write::Insert(row) => kept.extend([(row.id, new(row, None))]),
            Write::PutWithTtl(row, seconds) => {
                kept.insert(row.id, new(row, Some(self.now_ms + 1000 * i64::from(seconds))));
            }
            Write::Update(row) => {
                return Ok(kept
                    .get_mut(&row.id)
                    .filter(|it| !it.is_hidden)
                    .map(|it| *it = it.updated(row, release))
                    .iter()
                    .count());
            }
            Write::Hide(id, is_hidden) => {
                return Ok(kept.get_mut(&id).map(|it| it.is_hidden = is_hidden).iter().count());
            }
            Write::Delete(id) => return Ok(kept.remove(&id).iter().count()),
            Write::DeleteRoom(room) => {
                kept.retain(|id, _| id.0 != room);
                return Ok(count - kept.len());
            }
            Write::Replace(row, id) => {
                kept.insert(row.id, new(row, None));
                kept.remove(&id);
            }
        }
        Ok(0)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Sorting {
    Key,
    KeyDown,
    RoomDown,
    Tag,
    TagDown,
    Time,
    TimeDown,
    RatioDown,
}

#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) room: Option<u8>,
    pub(crate) tag_below: Option<u32>,
    pub(crate) since_ms: Option<i64>,
    pub(crate) ratio_above: Option<f64>,
    pub(crate) is_active: bool,
    pub(crate) sorting: Sorting,
    pub(crate) skip: usize,
    pub(crate) take: Option<usize>,
    pub(crate) page: Option<usize>,
}

impl Question {
    pub(crate) fn random(random: &mut Rng) -> Self {
        use Sorting::{Key, KeyDown, RatioDown, RoomDown, Tag, TagDown, Time, TimeDown};
        Self {
            room: (random.below(2) == 0).then(|| random_id(random).0),
            tag_below: (random.below(4) == 0).then(|| random.pick(&TAGS)),
            since_ms: (random.below(4) == 0).then(|| random.pick(&TIMES_MS)),
            ratio_above: (random.below(4) == 0).then(|| random.pick(&RATIOS)),
            is_active: random.below(4) == 0,
            sorting: random
                .pick(&[Key, KeyDown, RoomDown, Tag, TagDown, Time, TimeDown, RatioDown]),
            skip: random.pick(&[0, 0, 0, 1]),
            take: random.pick(&[None, Some(1), Some(2), Some(4)]),
            page: random.pick(&[None, None, Some(1), Some(3)]),
        }
    }

    /// Returns the results of a filtered scan.
    pub(crate) fn answer(&self, rows: &Rows) -> Vec<Row> {
        let passes = |Kept { row, is_hidden, .. }: &&Kept| {
            self.room.is_none_or(|room| row.id.0 == room)
                && self.tag_below.is_none_or(|tag| row.id.1 < tag)
                && self.since_ms.is_none_or(|ms| row.at_ms >= ms)
                && self.ratio_above.is_none_or(|ratio| row.ratio() > ratio)
                && !(self.is_active && *is_hidden)
        };
        let mut found: Vec<Row> = rows.kept.values().filter(passes).map(|it| it.row).collect();
        // The sort is stable, so ties stay in the order of their keys.
        found.sort_by(|a, b| match self.sorting {
            Sorting::Key => Ordering::Equal,
            Sorting::KeyDown => b.id.cmp(&a.id),
            Sorting::RoomDown => b.id.0.cmp(&a.id.0),
            Sorting::Tag => a.id.1.cmp(&b.id.1),
            Sorting::TagDown => b.id.1.cmp(&a.id.1),
            Sorting::Time => a.at_ms.cmp(&b.at_ms),
            Sorting::TimeDown => b.at_ms.cmp(&a.at_ms),
            Sorting::RatioDown => (b.ratio() + 0.0).total_cmp(&(a.ratio() + 0.0)),
        });
        found.into_iter().skip(self.skip).take(self.take.unwrap_or(usize::MAX)).collect()
    }
}
