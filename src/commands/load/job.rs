//! Description of a run, made from the options of a command.

use std::time::Duration;

use prkdb_types::Compression;

use super::{
    args::{Escape, InputArgs, OnError, RunArgs},
    input_zone::InputZone,
    parsing::Parsing,
    read::Shape,
};
use crate::support::output::Object;

/// A run.
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the options")]
pub(crate) struct Job<'a> {
    /// Options of the input.
    pub input: &'a InputArgs,
    /// Options of the run.
    pub run: &'a RunArgs,
    /// How the input is read.
    pub parsing: Parsing,
    /// Neither an option nor the file's extension gives the format.
    pub is_guessed: bool,
    /// `--format` gives the format.
    pub is_format_named: bool,
    /// The format is CSV, whose fields can be in quotes whatever separates them.
    pub is_csv: bool,
    /// An option names the column of the value, so a table without a header may have further columns.
    pub picks_columns: bool,
    /// Different rows may have the same key.
    pub keeps_last: bool,
    /// Properties that the options add to every record.
    pub shape: Shape,
    /// The zone of timestamps that do not specify one.
    pub zone: InputZone,
    /// Target collection.
    pub collection: String,
    /// How records are sent.
    pub sending: Sending,
    /// Set for a load that overwrites keys: it reports the restore point that undoes it.
    pub restore_point: Option<crate::archive::RestorePointArg>,
    /// The kind of the records.
    pub kind: Kind,
}

/// How records are sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sending {
    /// Largest number of records in a batch.
    pub batch_records: u32,
    /// Unacknowledged batches for each partition.
    pub window: u16,
    /// Compression of batches.
    pub compression: Compression,
    /// Time to wait for more records of a pipe before a batch is sent; `None` = until it is full.
    pub linger: Option<Duration>,
}

/// Kind of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Puts of keys.
    Puts {
        /// Only of keys without a value.
        if_absent: bool,
    },
    /// Events.
    Events {
        /// Number of partitions, if the collection may be created.
        create: Option<u32>,
        /// Print each record with its offset.
        prints_offsets: bool,
        /// Ignore the partitions that the input specifies.
        repartitions: bool,
    },
}

impl Kind {
    /// Returns the name of the command.
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Puts { .. } => "batch-put",
            Self::Events { .. } => "produce",
        }
    }
}

impl Job<'_> {
    /// Returns whether the first rejected record ends the run.
    pub(crate) fn stops_at_error(&self) -> bool {
        self.run.on_error == OnError::Stop
    }

    /// Returns the options that determine how records are read, grouped and encoded, to compare them with those of a
    /// checkpoint.
    pub(crate) fn fingerprint(&self) -> Object {
        let mut object = Object::default();
        object
            .add("command", self.kind.command())
            .add("parsing", format!("{:?}", self.parsing))
            .add("records", format!("{:?}", self.shape))
            .add("skip", self.run.skip)
            .add("batch_size", self.sending.batch_records)
            .add("batch_bytes", self.run.batch_bytes)
            .add("compression", self.sending.compression.name());
        // Checkpoints of older versions lack it.
        if self.input.skip_lines > 0 {
            object.add("skip_lines", self.input.skip_lines);
        }
        if self.is_csv && matches!(&self.parsing, Parsing::Table(table) if table.separator == b'\t')
        {
            object.add("quotes", true);
        }
        if matches!(self.kind, Kind::Events { repartitions: true, .. }) {
            object.add("repartition", true);
        }
        if self.has_escaped_table() {
            object.add("escapes", true);
        }
        if let Some(zone) = self.zone.fingerprint() {
            object.add("time", zone);
        }
        if self.input.ragged_rows {
            object.add("ragged_rows", true);
        }
        object
    }

    /// Returns whether the input is a table whose fields have escapes.
    pub(crate) fn has_escaped_table(&self) -> bool {
        self.input.escape == Some(Escape::C) && matches!(self.parsing, Parsing::Table(_))
    }
}
