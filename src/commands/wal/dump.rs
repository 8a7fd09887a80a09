//! `prkdb wal dump`: prints the content of a log, in the order in which it was written.

use std::ops::ControlFlow;

use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_storage::{
    kv::state::DECOMPRESSED_BYTES_MAX,
    log::{
        entry::{Control, Entry, Frame, Item, Payload},
        inspect::{HiddenRecords, LogReport, Visited},
    },
};
use prkdb_types::{DecompressLimit, ErrorCode, RecordView};
use serde_json::Value;

use super::{
    args::DumpArgs,
    messages,
    names::Names,
    open_directory::{OpenDirectory, of_log},
    raw,
};
use crate::support::{
    output::{Cell, Column, Kind, Listing, Object, Rows, escape_into},
    session::Session,
};

const RECORDS: Listing = Listing {
    schema: "prkdb.wal-dump/1",
    columns: &[
        Column::new("OFFSET", "offset", Kind::Number),
        Column::new("INDEX", "index", Kind::Number),
        Column::new("TERM", "term", Kind::Number),
        Column::new("TYPE", "type", Kind::Text),
        Column::new("COLLECTION", "collection", Kind::Text),
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("KEY", "key", Kind::Bytes),
        Column::new("SIZE", "size", Kind::Size),
        Column::new("CRC", "crc", Kind::Text),
        Column::new("TIMESTAMP", "timestamp", Kind::Time),
        Column::new("SEGMENT", "segment", Kind::Number),
        Column::new("BYTE", "byte", Kind::Number),
        Column::new("LSN", "lsn", Kind::Number),
        Column::new("STREAM", "stream", Kind::Number),
        Column::new("DETAIL", "detail", Kind::Text),
        Column::new("VALUE", "value", Kind::Bytes),
        Column::new("HEADERS", "headers", Kind::Text),
    ],
    empty: "(no entries)",
};

/// Number of columns that are shown by default.
const SHOWN: usize = 9;
/// Number of columns without values and headers.
const WITHOUT_VALUES: usize = 15;
const DETAIL: usize = 14;
const HEADERS: usize = 16;

/// Kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum EntryKind {
    /// Record batches.
    Entry,
    /// Record batches that were refused after they were written.
    Void,
    /// The first entry of a leader.
    Blank,
    /// The replicas of the shard.
    Membership,
    /// A vote of this replica.
    Vote,
    /// Entries after an index were removed.
    Truncate,
    /// Entries up to an index are no longer needed.
    Purge,
    /// Entries that were synced to the disk.
    Sync,
}

impl EntryKind {
    /// Returns the kind of an item.
    fn of(item: &Item) -> Self {
        match item {
            Item::Entry(Entry { is_void: true, .. }) => Self::Void,
            Item::Entry(entry) => match entry.payload {
                Payload::Normal(_) => Self::Entry,
                Payload::Blank => Self::Blank,
                Payload::Membership(_) => Self::Membership,
            },
            Item::Control(Control::Vote(_)) => Self::Vote,
            Item::Control(Control::Truncate(_)) => Self::Truncate,
            Item::Control(Control::Purge(_)) => Self::Purge,
            Item::Control(Control::Sync) => Self::Sync,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Entry => "entry",
            Self::Void => "void",
            Self::Blank => "blank",
            Self::Membership => "membership",
            Self::Vote => "vote",
            Self::Truncate => "truncate",
            Self::Purge => "purge",
            Self::Sync => "sync",
        }
    }
}

/// Returns whether the options select an entry.
pub(super) fn is_wanted(args: &DumpArgs, visited: &Visited<'_>) -> bool {
    let index = match visited.item {
        Item::Entry(entry) => Some(entry.id.index),
        Item::Control(_) => None,
    };
    let is_in_range = match index {
        Some(index) => {
            args.from.is_none_or(|from| from <= index) && args.to.is_none_or(|to| index <= to)
        }
        None => args.from.is_none() && args.to.is_none(),
    };
    is_in_range
        && args.segment.is_none_or(|number| number == visited.segment)
        && (args.kind.is_empty() || args.kind.contains(&EntryKind::of(visited.item)))
}

/// Runs `wal dump`.
///
/// # Errors
/// 12 if the log is damaged, after printing everything before the damage.
pub(super) fn run(session: &mut Session, args: &DumpArgs) -> Result {
    if session.output.options.sort.is_some() {
        let failure = Failure::usage("wal dump --sort: entries are always printed in log order");
        return Err(failure.into());
    }
    let is_json = session.output.options.format.is_json();
    let count = match (is_json, args.keys_only) {
        (false, _) => SHOWN,
        (true, true) => WITHOUT_VALUES,
        (true, false) => RECORDS.columns.len(),
    };
    // Refuse unknown columns before opening the log.
    let rows = session.output.begin_first(RECORDS, count)?;
    let place = OpenDirectory::read(session, &args.read)?;
    place.shards(Some(args.shard))?;
    if let Some(file) = &args.raw_batches {
        return raw::run(session, args, &place, file);
    }
    session.output.stop_when_closed();
    let hidden =
        rows.shown().contains(&DETAIL).then(|| place.hidden_records(args.shard)).transpose()?;
    let mut dump =
        Dump { session, rows, hidden, names: Names::read(&place), shard: args.shard, left: None };
    dump.left = dump.session.output.options.limit;
    let mut ended = Ok(());
    let walked = place.walk(args.shard, |visited| {
        if !is_wanted(args, visited) {
            return ControlFlow::Continue(());
        }
        ended = dump.entry(visited);
        if ended.is_err() || dump.left == Some(0) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    ended?;
    let Dump { session, rows, .. } = dump;
    rows.end(&mut session.output, &session.stderr)?;
    let report = walked.and_then(|report| place.confirmed(args.shard, report));
    end(session, args.shard, &report.map_err(|error| of_log(args.shard, &error))?)
}

/// Returns an error if the log is damaged.
pub(super) fn end(session: &Session, shard: u32, report: &LogReport) -> Result {
    messages::torn(session.stderr, shard, report);
    match &report.damage {
        None => Ok(()),
        Some(damage) => {
            Err(Failure::of(ErrorCode::Corrupt, messages::damage(shard, damage)).into())
        }
    }
}

struct Dump<'a> {
    session: &'a mut Session,
    rows: Rows,
    /// `None` unless the details are printed.
    hidden: Option<HiddenRecords>,
    names: Names,
    shard: u32,
    /// Number of rows that may still be printed.
    left: Option<u64>,
}

impl Dump<'_> {
    /// Prints an entry: a line for each record, or one line without records.
    fn entry(&mut self, visited: &Visited<'_>) -> Result {
        if let Item::Entry(Entry { payload: Payload::Normal(write), .. }) = visited.item {
            for frame in write.frames.iter().filter(|frame| !frame.is_note()) {
                self.frame(visited, frame)?;
            }
            return Ok(());
        }
        let mut row = row(visited);
        row.crc = format!("{:08x}", visited.header.body_crc);
        row.size = u64::from(visited.header.body_len);
        row.detail = detail(visited);
        self.print(&row)
    }

    fn frame(&mut self, visited: &Visited<'_>, frame: &Frame) -> Result {
        let shard = self.shard;
        let wrong = |error: prkdb_types::BatchError| -> Stop {
            let at = visited.position;
            let message = format!("shard {shard}: segment {}: byte {at}: {error}", visited.segment);
            Failure::of(ErrorCode::Corrupt, message).into()
        };
        let limit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);
        let records = frame.batch.records(limit).map_err(wrong)?;
        let name = self.names.of(frame.partition);
        let (collection, number) =
            name.map_or((None, None), |(name, number)| (Some(name.to_owned()), Some(number)));
        for record in &records {
            let record = record.map_err(wrong)?;
            let mut row = row(visited);
            // The offsets in the batches of a void entry were used again by others.
            row.offset = (!visited.header.is_void).then_some(record.offset);
            row.collection.clone_from(&collection);
            row.partition = number.map(u64::from);
            row.stream = Some(u64::from(frame.partition));
            row.crc = format!("{:08x}", frame.batch.crc());
            row.size =
                (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
            row.detail = (self.hidden.as_ref())
                .and_then(|hidden| hidden.reason(visited, frame.partition, record.offset))
                .map(str::to_owned);
            row.record = Some(&record);
            self.print(&row)?;
            if self.left == Some(0) {
                break;
            }
        }
        Ok(())
    }

    fn print(&mut self, row: &Row<'_>) -> Result {
        if self.left == Some(0) {
            return Ok(());
        }
        self.left = self.left.map(|left| left - 1);
        let output = &mut self.session.output;
        if !output.options.format.is_json() {
            return self.rows.row(output, &row.cells());
        }
        let mut object = if output.options.format == crate::support::output::Format::Ndjson {
            Object::document(RECORDS.schema)
        } else {
            Object::default()
        };
        let cells = row.cells();
        for index in self.rows.shown() {
            let (Some(cell), Some(column)) = (cells.get(*index), RECORDS.columns.get(*index))
            else {
                continue;
            };
            if *index == HEADERS {
                row.add_headers(&mut object);
            } else {
                cell.add_to(&mut object, column, output.options.time);
            }
        }
        self.rows.item(output, &object)
    }
}

/// A line of the output.
struct Row<'a> {
    offset: Option<u64>,
    index: Option<u64>,
    term: Option<u64>,
    kind: EntryKind,
    collection: Option<String>,
    partition: Option<u64>,
    stream: Option<u64>,
    size: u64,
    crc: String,
    segment: u64,
    byte: u64,
    lsn: u64,
    detail: Option<String>,
    record: Option<&'a RecordView<'a>>,
}

/// Returns the part that all lines of an entry have in common.
fn row<'a>(visited: &Visited<'_>) -> Row<'a> {
    let is_control = visited.header.kind.is_control();
    Row {
        offset: None,
        index: (!is_control).then_some(visited.header.index),
        term: (!is_control).then_some(visited.header.term),
        kind: EntryKind::of(visited.item),
        collection: None,
        partition: None,
        stream: None,
        size: 0,
        crc: String::new(),
        segment: visited.segment,
        byte: visited.position,
        lsn: visited.header.lsn,
        detail: None,
        record: None,
    }
}

impl Row<'_> {
    fn cells(&self) -> Vec<Cell> {
        let number = |value: Option<u64>| value.map_or(Cell::Absent, Cell::Number);
        let text = |value: &Option<String>| value.clone().map_or(Cell::Absent, Cell::Text);
        let bytes =
            |value: Option<&[u8]>| value.map_or(Cell::Absent, |bytes| Cell::Bytes(bytes.to_vec()));
        vec![
            number(self.offset),
            number(self.index),
            number(self.term),
            Cell::from(self.kind.name()),
            text(&self.collection),
            number(self.partition),
            bytes(self.record.and_then(|record| record.key)),
            Cell::Size(self.size),
            Cell::Text(self.crc.clone()),
            self.record.map_or(Cell::Absent, |record| Cell::Time(record.timestamp_ms)),
            Cell::Number(self.segment),
            Cell::Number(self.byte),
            Cell::Number(self.lsn),
            number(self.stream),
            text(&self.detail),
            bytes(self.record.and_then(|record| record.value)),
            self.headers(),
        ]
    }

    /// Returns headers as `name=value`, separated by commas.
    fn headers(&self) -> Cell {
        let mut text = String::new();
        for (name, value) in self.record.iter().flat_map(|record| record.headers()) {
            if !text.is_empty() {
                text.push(',');
            }
            escape_into(&mut text, name.as_bytes());
            text.push('=');
            escape_into(&mut text, value.unwrap_or_default());
        }
        if text.is_empty() { Cell::Absent } else { Cell::Text(text) }
    }

    /// Adds headers as `[["name", "value"]]`, like `consume`; in base64 if one is not UTF-8.
    fn add_headers(&self, object: &mut Object) {
        let Some(record) = self.record else {
            object.add("headers", Value::Null);
            return;
        };
        let is_text = record
            .headers()
            .all(|(_, value)| std::str::from_utf8(value.unwrap_or_default()).is_ok());
        let pairs = record.headers().map(|(name, value)| {
            let mut pair = Object::default();
            let value = value.unwrap_or_default();
            let member = pair.add_bytes("value", value).members().next();
            let shown = match (is_text, member) {
                (true, Some((_, text))) => text.clone(),
                _ => Value::from(base64(value)),
            };
            Value::from(vec![Value::from(name), shown])
        });
        let pairs: Vec<Value> = pairs.collect();
        object.add(if is_text { "headers" } else { "headers_b64" }, pairs);
    }
}

fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

/// Returns the details of an entry without records.
fn detail(visited: &Visited<'_>) -> Option<String> {
    Some(match visited.item {
        Item::Control(Control::Vote(vote)) => {
            let committed = if vote.is_committed { ", committed" } else { "" };
            format!("term {}, replica {}{committed}", vote.term, vote.replica)
        }
        Item::Control(Control::Truncate(Some(kept))) => format!("keeps up to {}", kept.index),
        Item::Control(Control::Truncate(None)) => "keeps nothing".to_owned(),
        Item::Control(Control::Purge(mark)) => format!("up to {}", mark.index),
        Item::Control(Control::Sync) => format!("up to lsn {}", visited.header.synced_lsn),
        Item::Entry(_) => return None,
    })
}
