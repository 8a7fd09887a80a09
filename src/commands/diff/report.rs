//! Prints differences as they are found, and then the summary.

use std::collections::BTreeMap;

use prkdb_documents::failure::{Result, Stop};

use super::Mode;
use crate::support::{
    log::State,
    output::{Cell, Column, Kind, Listing, Object, Output, Rows},
    session::Session,
    side::Side,
};

/// The exit code for a difference.
pub(super) const DIFFERENT: u8 = 7;

const SCHEMA: &str = "prkdb.diff/1";
const KEY: Column = Column::new("KEY", "key", Kind::Bytes);
const DIFFERENCE: Column = Column::new("DIFFERENCE", "difference", Kind::Text);
const KEYS: Listing = Listing { schema: SCHEMA, columns: &[KEY, DIFFERENCE], empty: "(no rows)" };
const RECORDS: Listing = Listing {
    columns: &[
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("SOURCE-OFFSET", "source_offset", Kind::Number),
        Column::new("TARGET-OFFSET", "target_offset", Kind::Number),
        KEY,
        DIFFERENCE,
    ],
    ..KEYS
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// Only the source has it.
    Missing,
    /// Only the target has it.
    Extra,
    Key,
    Value,
    Ttl,
    Timestamp,
    Headers,
}

impl Difference {
    const OF_KEYS: &[Self] = &[Self::Missing, Self::Extra, Self::Value, Self::Ttl];
    const OF_RECORDS: &[Self] =
        &[Self::Missing, Self::Extra, Self::Key, Self::Value, Self::Timestamp, Self::Headers];

    fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Extra => "extra",
            Self::Key => "key",
            Self::Value => "value",
            Self::Ttl => "ttl",
            Self::Timestamp => "timestamp",
            Self::Headers => "headers",
        }
    }
}

#[derive(Default)]
struct Counts(BTreeMap<Difference, u64>);

impl Counts {
    fn named(&self, kinds: &[Difference]) -> Vec<(&'static str, u64)> {
        kinds.iter().map(|it| (it.name(), self.0.get(it).copied().unwrap_or(0))).collect()
    }

    fn text(&self, kinds: &[Difference]) -> String {
        let parts = self.named(kinds).into_iter().map(|(name, count)| format!("{count} {name}"));
        parts.collect::<Vec<_>>().join(", ")
    }

    fn object(&self, kinds: &[Difference], total: (&str, u64)) -> Object {
        let mut object = Object::default();
        for (name, count) in [total].into_iter().chain(self.named(kinds)) {
            object.add(name, count);
        }
        object
    }
}

pub(super) struct Report<'a> {
    output: &'a mut Output,
    rows: Rows,
    mode: Mode,
    /// The number of keys of each side.
    pub(super) keys: u64,
    pub(super) target_keys: u64,
    /// The number of equal records before the first difference of each partition.
    pub(super) records: u64,
    of_keys: Counts,
    of_partitions: Counts,
}

impl<'a> Report<'a> {
    pub(super) fn begin(output: &'a mut Output, mode: Mode) -> Result<Self> {
        let rows = output.begin(if mode == Mode::Keys { KEYS } else { RECORDS })?;
        let (of_keys, of_partitions) = Default::default();
        Ok(Self { output, rows, mode, keys: 0, target_keys: 0, records: 0, of_keys, of_partitions })
    }

    pub(super) fn key(&mut self, key: &[u8], difference: Difference) -> Result {
        *self.of_keys.0.entry(difference).or_default() += 1;
        let mut row = if self.mode == Mode::Keys { Vec::new() } else { vec![Cell::Absent; 3] };
        row.extend([Cell::Bytes(key.to_vec()), difference.name().into()]);
        self.rows.row(self.output, &row)
    }

    pub(super) fn record(
        &mut self,
        partition: u32,
        offsets: [Option<u64>; 2],
        difference: Difference,
    ) -> Result {
        *self.of_partitions.0.entry(difference).or_default() += 1;
        let [source, target] = offsets.map(|offset| offset.map_or(Cell::Absent, Cell::Number));
        let row = [
            Cell::Number(partition.into()),
            source,
            target,
            Cell::Absent,
            difference.name().into(),
        ];
        self.rows.row(self.output, &row)
    }

    /// Completes the output. Without a verdict, there is no summary, and `equal` is null.
    ///
    /// # Errors
    /// 7 for a difference.
    pub(super) fn end(
        self,
        session: &Session,
        sides: [&Side<'_>; 2],
        states: &[State; 2],
        has_verdict: bool,
    ) -> Result {
        let is_equal = self.is_equal();
        let has_keys = states.iter().all(State::has_key_index);
        let has_records = self.mode == Mode::Records;
        let summary = self.summary(is_equal, has_keys);
        if !is_equal || has_verdict && self.output.options.format.is_json() {
            let mut members = Object::default();
            for (role, side) in ["source", "target"].into_iter().zip(sides) {
                members.add(role, side.name).add(format!("{role}_server"), side.address());
            }
            members
                .add("mode", if has_records { "records" } else { "keys" })
                .add(
                    "keys",
                    has_keys
                        .then(|| self.of_keys.object(Difference::OF_KEYS, ("total", self.keys))),
                )
                .add(
                    "records",
                    has_records.then(|| {
                        self.of_partitions.object(Difference::OF_RECORDS, ("equal", self.records))
                    }),
                )
                .add("equal", has_verdict.then_some(is_equal));
            self.rows.end_with(self.output, &session.stderr, &members)?;
        }
        if !has_verdict {
            return Ok(());
        }
        let [source, target] = sides;
        if is_equal && self.keys + self.target_keys + self.records == 0 {
            session.stderr.warning("both collections are empty");
        }
        session.stderr.notice(&format!("{summary} ({source}, {target})"));
        let is_rewritten =
            |state: &State| state.is_compacted() || !state.collection.ranges.is_empty();
        if has_keys && !self.of_partitions.0.is_empty() && states.iter().any(is_rewritten) {
            session.stderr.hint("with ranges or compaction, equal keys can have different records; pass --keys to compare only the keys");
        }
        if is_equal { Ok(()) } else { Err(Stop::Quiet(DIFFERENT)) }
    }

    /// Returns whether no difference was found so far.
    pub(super) fn is_equal(&self) -> bool {
        self.of_keys.0.is_empty() && self.of_partitions.0.is_empty()
    }

    fn summary(&self, is_equal: bool, has_keys: bool) -> String {
        let mut parts = Vec::new();
        if self.mode == Mode::Records {
            parts.push(match self.of_partitions.0.values().sum::<u64>() {
                0 => format!("{} records", self.records),
                count => format!(
                    "{}, as the first differences in {count} partitions",
                    self.of_partitions.text(Difference::OF_RECORDS)
                ),
            });
        }
        if has_keys && is_equal {
            parts.push(format!("{} keys", self.keys));
        } else if has_keys {
            parts.push(format!(
                "{}, of {} keys",
                self.of_keys.text(Difference::OF_KEYS),
                self.keys
            ));
        }
        if self.mode == Mode::Records && !is_equal && self.of_partitions.0.is_empty() {
            parts.first_mut().into_iter().for_each(|records| records.push_str(" are equal"));
        }
        format!("{}: {}", if is_equal { "equal" } else { "different" }, parts.join("; "))
    }
}

/// Lists the settings that differ. They do not decide the verdict.
pub(super) fn warn_of_settings(session: &Session, [source, target]: &[State; 2]) {
    let (one, other) = (source.settings(), target.settings());
    let partitioner =
        |state: &State| (state.settings().partitioner, state.collection.client_partitioner);
    let settings = [
        ("partitions", one.partitions != other.partitions),
        ("partitioner", partitioner(source) != partitioner(target)),
        ("key index", source.has_key_index() != target.has_key_index()),
        (
            "cleanup",
            source.is_compacted() != target.is_compacted()
                || source.collection.compaction != target.collection.compaction,
        ),
        ("time to live", one.ttl_ms != other.ttl_ms),
        (
            "retention",
            (one.retention_ms, one.retention_bytes) != (other.retention_ms, other.retention_bytes),
        ),
        ("durability", one.durability != other.durability),
        (
            "placement",
            (one.placement, source.collection.movable)
                != (other.placement, target.collection.movable),
        ),
        ("Kafka settings", source.collection.kafka_settings != target.collection.kafka_settings),
    ];
    let names: Vec<_> =
        settings.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect();
    if !names.is_empty() {
        session.stderr.warning(&format!(
            "these settings differ, which does not affect the result: {}",
            names.join(", ")
        ));
    }
}
