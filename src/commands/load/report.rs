//! Counts of a run, and their output.

use std::time::Duration;

use prkdb_client::{Partitions, wire::Cleanup};
use prkdb_documents::failure::Result;
use serde_json::Value;

use super::{
    job::{Job, Kind},
    read::Record,
};
use crate::{
    revert,
    support::{
        output::{Object, Output, readable_size},
        writer::Writer,
    },
};

/// Counts of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of stored records; with `--dry-run`, of valid ones.
    pub written: u64,
    /// How many of them have no value, and so delete their key.
    pub deletions: u64,
    /// Number of rejected records.
    pub rejected: u64,
    /// Number of empty lines and comments.
    pub skipped: u64,
    /// Number of records whose input specifies another partition than that of their key.
    pub misplaced: u64,
    /// Stored bytes of keys, values and headers.
    pub bytes: u64,
    /// Partitions with new records, and the first and last offset there.
    pub partitions: Vec<(u32, u64, u64)>,
    /// The writer of the records, once one was sent.
    pub writer: Option<Writer>,
    /// A stored record has no key, so the run cannot be reverted.
    pub has_keyless: bool,
    /// Line (from 1) and reason of the first rejected record.
    pub first_error: Option<(u64, String)>,
}

impl Tally {
    /// Returns the writer of the run, if `revert` accepts its collection and its records.
    pub(super) fn revertible_writer(&self, partitions: &Partitions) -> Option<Writer> {
        let settings = partitions.collection().settings.unwrap_or_default();
        let is_accepted = revert::obstacle(settings, partitions.has_client_partitioner()).is_none();
        // Without a lag, compaction may remove the earlier values at any time.
        let is_kept = settings.cleanup() != Cleanup::Compact
            || revert::certain_lag_ms(partitions.collection()) > 0;
        self.writer.filter(|_| is_accepted && is_kept && self.written > 0 && !self.has_keyless)
    }

    /// Prints the counts.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn print(
        &self,
        output: &mut Output,
        job: &Job<'_>,
        elapsed: Duration,
        checkpoint: Option<&str>,
    ) -> Result {
        if output.options.format.is_json() {
            let mut document = Object::document(&format!("prkdb.{}/1", job.kind.command()));
            if let Kind::Events { .. } = job.kind {
                document.add("collection", job.collection.as_str());
            }
            self.add_to(&mut document, job.kind);
            document.add("elapsed_ms", u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
            if let Kind::Events { .. } = job.kind {
                document.add("partitions", self.partition_objects());
            }
            document
                .add("dry_run", job.run.dry_run)
                .add("first_error", self.first_error_value())
                .add("checkpoint", checkpoint)
                .add("writer", self.writer);
            return output.document(&document);
        }
        let line = match job.kind {
            Kind::Puts { .. } => self.put_line(elapsed, job.run.dry_run),
            Kind::Events { .. } => self.produced_line(elapsed, job.run.dry_run),
        };
        output.confirmation(&line)
    }

    fn deletions_note(&self) -> String {
        match self.deletions {
            0 => String::new(),
            1 => "; 1 record is a deletion".to_owned(),
            count => format!("; {count} records are deletions"),
        }
    }

    /// Counts a record that was stored.
    pub(super) fn count(&mut self, record: &Record) {
        self.written += 1;
        self.has_keyless |= record.key.as_ref().is_none_or(Vec::is_empty);
        self.deletions += u64::from(record.key.is_some() && record.value.is_none());
        self.bytes += record.payload() as u64;
    }

    fn put_line(&self, elapsed: Duration, is_dry: bool) -> String {
        let verb = if is_dry { "would be put" } else { "put" };
        let deletions = self.deletions_note();
        format!(
            "{} {verb}, {} rejected, {} skipped, {} in {:.2} s{deletions}",
            self.written,
            self.rejected,
            self.skipped,
            readable_size(self.bytes),
            elapsed.as_secs_f64()
        )
    }

    /// Returns the summary of `produce`.
    pub(crate) fn produced_line(&self, elapsed: Duration, is_dry: bool) -> String {
        let counted = |count: u64, what: &str| {
            let plural = if count == 1 { "" } else { "s" };
            format!("{count} {what}{plural}")
        };
        let partitions = u64::try_from(self.partitions.len()).unwrap_or(u64::MAX);
        let records = counted(self.written, "record");
        let what = if is_dry {
            format!("{records} would be produced")
        } else {
            format!("{records} in {}", counted(partitions, "partition"))
        };
        let left_out = if self.rejected > 0 || self.skipped > 0 {
            format!("; {} rejected, {} skipped", self.rejected, self.skipped)
        } else {
            String::new()
        };
        let (size, seconds) = (readable_size(self.bytes), elapsed.as_secs_f64());
        let deletions = self.deletions_note();
        format!("{what}, {size} in {seconds:.2} s{left_out}{deletions}")
    }

    /// Returns the counts for the JSON form of an error.
    pub(crate) fn details(&self, kind: Kind) -> Value {
        let mut object = Object::default();
        self.add_to(&mut object, kind);
        object.add("writer", self.writer);
        object.into()
    }

    fn add_to(&self, object: &mut Object, kind: Kind) {
        match kind {
            Kind::Puts { .. } => object.add("put", self.written),
            Kind::Events { .. } => object.add("produced", self.written),
        };
        if self.deletions > 0 {
            object.add("deletions", self.deletions);
        }
        object.add("rejected", self.rejected).add("skipped", self.skipped).add("bytes", self.bytes);
    }

    fn partition_objects(&self) -> Vec<Object> {
        let one = |(number, first, last): &(u32, u64, u64)| {
            let mut object = Object::default();
            object.add("partition", *number).add("first_offset", *first).add("last_offset", *last);
            object
        };
        self.partitions.iter().map(one).collect()
    }

    fn first_error_value(&self) -> Option<Object> {
        let (line, message) = self.first_error.as_ref()?;
        let mut object = Object::default();
        object.add("line", *line).add("message", message.as_str());
        Some(object)
    }
}
