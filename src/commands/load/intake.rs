//! Skips or rejects a record that was read, or adds it to the lane of its partition.

use prkdb_documents::failure::Result;
use prkdb_types::limits::{MAX_KEY_DEFAULT, MAX_VALUE_DEFAULT};
use tokio::time::Instant;

use super::{
    lane::Entry,
    link::{Link, next_answer},
    pipeline::Pipeline,
    read::{InputPosition, Item, Record},
};
use crate::support::output::readable_size;

/// The lanes in which a record has completed a batch.
type Completed = [Option<usize>; 2];

impl Pipeline<'_> {
    /// Processes records that were read together, or their errors.
    ///
    /// # Errors
    /// As [`Pipeline::run`].
    pub(super) async fn items(&mut self, items: Vec<Item>) -> Result {
        self.use_added_partitions().await?;
        let mut now_ms = self.options.stamps.now_ms();
        let mut items = items.into_iter();
        while let Some(next) = items.as_slice().first() {
            if self.options.rate.is_some() && next.start.record >= self.options.skip {
                self.pace().await?;
                self.use_added_partitions().await?;
                now_ms = self.options.stamps.now_ms();
            }
            if self.is_stopping {
                break;
            }
            let Some(item) = items.next() else { break };
            let [left, filled] = self.item(item, now_ms)?;
            if let Some(lane) = left {
                self.send_waiting(lane).await?;
            }
            if let Some(lane) = filled {
                self.send_waiting(lane).await?;
            }
        }
        Ok(())
    }

    fn item(&mut self, item: Item, now_ms: i64) -> Result<Completed> {
        let Item { start, end, content, raw } = item;
        self.marks.pass(start, end)?;
        match content {
            _ if start.record < self.options.skip => self.read_to = end,
            Err(reason) => self.reject(start, end, &raw, &reason)?,
            Ok(mut record) => {
                if !self.options.names_partition && self.link.is_placed_by_key(&record) {
                    // The record may be older than a split, or from a collection with other partitions.
                    record.partition = None;
                }
                if self.options.has_default_ttl {
                    record.override_default_ttl();
                }
                let Some(reason) = self.refusal(&record) else {
                    if !self.options.names_partition && self.link.other_partition(&record).is_some()
                    {
                        self.tally.misplaced += 1;
                    }
                    if matches!(self.link, Link::Dry) {
                        self.warn_of_default_limits(&record, start);
                    }
                    let timestamp_ms = record.timestamp_ms.unwrap_or(now_ms);
                    return Ok(self.add(Entry { record, timestamp_ms, start, raw }, end));
                };
                self.reject(start, end, &raw, &reason)?;
            }
        }
        Ok([None; 2])
    }

    fn add(&mut self, entry: Entry, end: InputPosition) -> Completed {
        let before = self.sticky;
        let (partition, left) = self.place(&entry.record);
        self.read_to = end;
        if let Some(left) = left {
            // The next records without a key go to another partition: do not wait for more.
            self.lane(left).close();
        }
        let is_done = entry.start.offset < self.lane(partition).done_to;
        let mut is_ready = false;
        if let (false, Link::Dry) = (is_done, &self.link) {
            self.tally.count(&entry.record);
        } else if !is_done {
            let cut = self.options.cut;
            is_ready = self.lane(partition).push(entry, cut, before);
            if self.options.linger.is_some() && self.open_since.is_none() {
                self.open_since = Some(Instant::now());
            }
        }
        [left, is_ready.then_some(partition)]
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

    /// Returns why the node would refuse a record.
    fn refusal(&self, record: &Record) -> Option<String> {
        excess(record, self.options.max_key, self.options.max_value)
            .or_else(|| self.link.refusal(record))
    }

    /// Warns of the first record that exceeds the default limits, because a dry run does not know those of the node.
    fn warn_of_default_limits(&mut self, record: &Record, start: InputPosition) {
        if !self.has_large_record
            && let Some(reason) = excess(record, MAX_KEY_DEFAULT as u64, MAX_VALUE_DEFAULT as u64)
            && let Some(stderr) = self.stderr
        {
            self.has_large_record = true;
            stderr.warning(&format!(
                "{}:{}: {reason} by default, so the load rejects this record unless the node has a higher --max-key or \
                 --max-value",
                self.options.input,
                start.line + 1
            ));
        }
    }

    /// Waits as `--rate` requires, and processes answers meanwhile.
    async fn pace(&mut self) -> Result {
        let Some(rate) = self.options.rate else { return Ok(()) };
        let due = self.pace.admit(rate);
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
        // The node may reject a record after the reader has rejected a later one.
        if self.tally.first_error.as_ref().is_none_or(|(line, _)| start.line + 1 < *line) {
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

/// Describes how a record exceeds the limits for keys and values.
pub(super) fn excess(record: &Record, max_key: u64, max_value: u64) -> Option<String> {
    let over = |what: &str, bytes: &[u8], limit: u64| {
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        (length > limit).then(|| match [length, limit].map(readable_size) {
            [length, limit] if length != limit => format!("{what} is {length}, limit {limit}"),
            _ => format!("{what} is {length} bytes, limit {limit} bytes"),
        })
    };
    let key = record.key.as_deref().unwrap_or_default();
    let value = record.value.as_deref().unwrap_or_default();
    let max_key = usize::try_from(max_key).unwrap_or(usize::MAX);
    over("key", key, prkdb_types::limits::key_limit(max_key, record.value.is_some()) as u64)
        .or_else(|| over("value", value, max_value))
}
