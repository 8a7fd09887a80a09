//! Skips or rejects a record that was read, or adds it to the lane of its partition.

use std::time::Duration;

use prkdb_documents::failure::Result;
use tokio::time::Instant;

use super::{
    lane::Entry,
    link::{Link, next_answer},
    pipeline::Pipeline,
    read::{InputPosition, Item, Record},
};
use crate::support::output::readable_size;

impl Pipeline<'_> {
    /// Processes a record, or its error.
    ///
    /// # Errors
    /// As [`Pipeline::run`].
    pub(super) async fn item(&mut self, item: Item) -> Result {
        let Item { start, end, content, raw } = item;
        self.marks.pass(start, end)?;
        if start.record < self.options.skip {
            self.read_to = end;
            return Ok(());
        }
        self.pace().await?;
        if self.is_stopping {
            // Meanwhile an answer has ended the run before this record.
            return Ok(());
        }
        match content.and_then(|record| self.checked(record)) {
            Err(reason) => self.reject(start, end, &raw, &reason),
            Ok(record) => self.record(record, start, end, raw).await,
        }
    }

    async fn record(
        &mut self,
        record: Record,
        start: InputPosition,
        end: InputPosition,
        raw: Vec<u8>,
    ) -> Result {
        let before = self.sticky;
        let (partition, left) = self.place(&record);
        self.read_to = end;
        if let Some(left) = left {
            // The next records without a key go to another partition: do not wait for more.
            self.lane(left).close();
        }
        let is_done = start.offset < self.lane(partition).done_to;
        let mut is_ready = false;
        if let (false, Link::Dry) = (is_done, &self.link) {
            self.tally.written += 1;
            self.tally.bytes += u64::try_from(record.payload()).unwrap_or(u64::MAX);
        } else if !is_done {
            let raw = if self.options.keeps_raw { raw } else { Vec::new() };
            let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| self.options.stamps.now_ms());
            let entry = Entry { record, timestamp_ms, start, raw };
            let cut = self.options.cut;
            is_ready = self.lane(partition).push(entry, cut, before);
            if self.options.linger.is_some() && self.open_since.is_none() {
                self.open_since = Some(Instant::now());
            }
        }
        if let Some(left) = left {
            self.send_waiting(left).await?;
        }
        if is_ready { self.send_waiting(partition).await } else { Ok(()) }
    }

    /// Returns the lane of a record, and the lane that records without a key leave at this point.
    fn place(&mut self, record: &Record) -> (usize, Option<usize>) {
        let index = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        if let Some(partition) = record.partition.filter(|_| self.link.has_partitions()) {
            return (index(partition), None);
        }
        if let Some(key) = &record.key {
            return (index(self.link.lane(key)), None);
        }
        let length = super::lane::length(record);
        let left = self.sticky.place(length, self.options.cut, self.keyless_lanes);
        (index(self.sticky.partition), left.map(index))
    }

    fn checked(&self, record: Record) -> std::result::Result<Record, String> {
        let over = |what: &str, bytes: &[u8], limit: u64| {
            let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            (length > limit).then(|| {
                format!("{what} is {}, limit {}", readable_size(length), readable_size(limit))
            })
        };
        let key = record.key.as_deref().unwrap_or_default();
        let value = record.value.as_deref().unwrap_or_default();
        let wrong = over("key", key, self.options.max_key)
            .or_else(|| over("value", value, self.options.max_value))
            .or_else(|| self.link.refusal(&record));
        wrong.map_or(Ok(record), Err)
    }

    /// Waits as `--rate` requires, and processes answers meanwhile.
    async fn pace(&mut self) -> Result {
        let Some(rate) = self.options.rate else { return Ok(()) };
        // Earliest start of the next record, in nanoseconds since the start of the run.
        let due = u128::from(self.admitted) * 1_000_000_000 / u128::from(rate.get());
        let due = self.started + Duration::from_nanos(u64::try_from(due).unwrap_or(u64::MAX));
        self.admitted += 1;
        while Instant::now() < due {
            tokio::select! {
                () = tokio::time::sleep_until(due) => {}
                answer = next_answer(&mut self.link) => self.take(answer)?,
            }
        }
        Ok(())
    }

    fn reject(
        &mut self,
        start: InputPosition,
        end: InputPosition,
        raw: &[u8],
        reason: &str,
    ) -> Result {
        if start.offset < self.rejected_to {
            self.read_to = end;
            return Ok(());
        }
        self.count_rejected(start, raw, reason)?;
        // If it ends the run, a later run starts with this record, which may have been corrected.
        self.read_to = if self.options.stops_at_error { start } else { end };
        Ok(())
    }

    pub(super) fn count_rejected(
        &mut self,
        start: InputPosition,
        raw: &[u8],
        reason: &str,
    ) -> Result {
        self.tally.rejected += 1;
        if self.tally.first_error.is_none() {
            let message = format!("{}:{}: {reason}", self.options.input, start.line + 1);
            self.tally.first_error = Some((start.line + 1, message));
        }
        let is_enough =
            self.options.max_errors > 0 && self.tally.rejected >= self.options.max_errors;
        self.is_stopping |= self.options.stops_at_error || is_enough;
        match &mut self.rejects {
            Some(rejects) => rejects.add(start, raw, reason),
            None => Ok(()),
        }
    }
}
