//! Checks that the source still continues the copy.
//!
//! A source can lose records, for example in an unclean election or a restore, and then give their offsets to others. So the
//! source is read from the target's last record to the target's end, and must have exactly that record there.
//! Compaction can explain a difference, and `keys` decides whether it does.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use prkdb_types::batch::mirrored;

use super::{
    fetch_sizes::BYTES_MIN,
    keys::Sides,
    state::{Copy, Synced},
};
use crate::{
    Result, Source, Target,
    errors::{broken, invalid_response, unavailable},
    source::{FetchLimits, Fetched, Piece, Place},
};

/// The most collections that are compared at once.
pub(super) const COLLECTIONS_AT_ONCE: usize = 4;
/// The comparisons share the size of the smallest fetch, because they follow every timeout. Each gets at least one batch.
pub(super) const LIMITS: FetchLimits =
    FetchLimits { bytes: BYTES_MIN / COLLECTIONS_AT_ONCE, wait: Duration::ZERO };

/// The comparison of one partition.
#[derive(Debug)]
struct Check {
    place: Place,
    /// The target's last record, until the source has shown it or passed its offset.
    last: Option<wire::mirror_end::Record>,
    /// The next offset to read at the source.
    next: u64,
    /// The target's end.
    end: u64,
    /// The source's log start.
    start: u64,
    /// Either side may have been compacted.
    is_compacted: bool,
    /// The first offset at which only one side has a record.
    differs_at: Option<u64>,
    /// The source has no committed records up to `end`, so it is only asked whether it has that offset at all.
    is_waiting: bool,
    /// The source has left it out once, although it was the first partition of the fetch.
    was_unread: bool,
}

/// Reads the ends of a collection at the target, and compares it with the source, unless that is still valid.
pub(super) async fn compare(
    source: &dyn Source,
    target: &dyn Target,
    copy: &mut Copy,
) -> Result<()> {
    let (Some(stored), Some(topic), false) =
        (copy.stored.clone(), copy.topic.clone(), copy.is_compared)
    else {
        return Ok(());
    };
    let (ends, is_compacted) =
        (target.ends(&stored.id, stored.partitions).await?, !copy.compactions().is_empty());
    let mut by_broker = BTreeMap::<i32, Vec<Check>>::new();
    for ((place, partition), end) in topic.places().zip(&mut copy.partitions).zip(ends) {
        (partition.end, partition.log_start) = (end.end, end.log_start);
        partition.keys_last = end.keys_last;
        let from = end.last.map_or(end.log_start, |last| last.offset);
        let mut check = Check {
            place,
            last: end.last,
            next: from,
            end: end.end,
            start: end.log_start,
            is_compacted,
            differs_at: None,
            is_waiting: false,
            was_unread: false,
        };
        let is_needed = check.skip_to(partition.source.log_start)
            && (check.next < check.end || partition.source.end < check.end);
        if is_needed && !bug!(MirrorSkipsComparison) {
            by_broker.entry(check.place.leader().broker).or_default().push(check);
        }
    }
    let created = Synced { at_ms: stored.created_ms, ends: Vec::new() };
    let known = copy.synced.take().into_iter().chain([stored.synced, created]);
    copy.synced =
        known.filter(|synced| synced.is_reached(copy.ends())).max_by_key(|synced| synced.at_ms);
    for checks in by_broker.into_values() {
        for check in read_all(source, checks).await? {
            let Some(offset) = check.differs_at.filter(|_| !bug!(MirrorExcusesAnyRecord)) else {
                continue;
            };
            let sides = Sides { source, target, mirror: &stored.id, place: &check.place };
            if let Some(how) = Box::pin(sides.difference(check.start..check.end, offset)).await? {
                return Err(check.diverged(&how));
            }
        }
    }
    copy.is_compared = true;
    Ok(())
}

/// Returns the checks when all have ended.
async fn read_all(source: &dyn Source, mut checks: Vec<Check>) -> Result<Vec<Check>> {
    let mut ended = Vec::new();
    while !checks.is_empty() {
        let cursors: Vec<_> =
            checks.iter().map(|check| (check.place.clone(), check.next)).collect();
        let fetched = source.fetch(&cursors, LIMITS).await;
        for (position, (mut check, fetched)) in
            std::mem::take(&mut checks).into_iter().zip(fetched).enumerate()
        {
            let continues = match fetched? {
                Fetched::Piece(piece) => check.read(&piece, position == 0)?,
                Fetched::Unread
                    if position == 0 && std::mem::replace(&mut check.was_unread, true) =>
                {
                    return Err(check.waiting());
                }
                Fetched::Unread => true,
                Fetched::OutOfRange => check.explain_out_of_range(source).await?,
            };
            if continues { &mut checks } else { &mut ended }.push(check);
        }
    }
    Ok(ended)
}

impl Check {
    fn diverged(&self, how: &str) -> Failure {
        broken(format!(
            "the source has diverged from the copy in partition {}: {how}",
            self.place.number
        ))
    }

    fn waiting(&self) -> Failure {
        let (number, end) = (self.place.number, self.end);
        unavailable(format!(
            "partition {number} of the source does not serve the offsets before {end} yet"
        ))
    }

    /// Leaves out the offsets before the source's log start. Returns whether anything is left to check.
    fn skip_to(&mut self, log_start: u64) -> bool {
        self.next = self.next.max(log_start);
        self.start = self.start.max(log_start);
        self.last.take_if(|last| last.offset < log_start);
        self.next <= self.end && self.end > 0
    }

    /// Compares the records of a response. Returns whether more must be read. Only the first partition of a fetch is
    /// certain to get a batch.
    fn read(&mut self, piece: &Piece, is_first: bool) -> Result<bool> {
        if self.is_waiting {
            return Err(self.waiting());
        }
        let from = std::mem::replace(&mut self.next, piece.end);
        if from < self.end && piece.end == from {
            if piece.stable_end <= from {
                (self.next, self.is_waiting) = (self.end, true);
            } else if is_first {
                return Err(self.waiting());
            }
            return Ok(true);
        }
        'batches: for bytes in &piece.batches {
            let records =
                mirrored::readable(bytes).and_then(|batch| batch.records(mirrored::LIMIT));
            for record in &records.map_err(invalid_response)? {
                let record = record.map_err(invalid_response)?;
                if record.offset >= self.end {
                    break 'batches;
                }
                if record.offset >= from {
                    self.check_record(record.offset, mirrored::digest(&record))?;
                }
            }
        }
        if piece.end < self.end {
            return Ok(true);
        }
        if let Some(wire::mirror_end::Record { offset, .. }) = self.last {
            self.note_difference(
                offset,
                &format!("it does not have the record at offset {offset}"),
            )?;
        }
        Ok(false)
    }

    fn check_record(&mut self, offset: u64, digest: u32) -> Result<()> {
        match self.last.take_if(|last| last.offset == offset) {
            Some(last) if last.digest == digest => Ok(()),
            Some(_) => Err(self.diverged(&format!("it has another record at offset {offset}"))),
            None => {
                let how =
                    format!("it has a record at offset {offset}, which the copy does not have");
                self.note_difference(offset, &how)
            }
        }
    }

    /// Notes a record that only one side has. Without compaction, that is a divergence.
    fn note_difference(&mut self, offset: u64, how: &str) -> Result<()> {
        self.differs_at = Some(self.differs_at.map_or(offset, |first| first.min(offset)));
        if self.is_compacted { Ok(()) } else { Err(self.diverged(how)) }
    }

    /// Finds out why the source does not have the next offset. Returns whether more must be read.
    async fn explain_out_of_range(&mut self, source: &dyn Source) -> Result<bool> {
        let bounds = source.bounds(std::slice::from_ref(&self.place)).await.pop();
        let bounds = bounds.unwrap_or_else(|| Err(self.waiting()))?;
        if bounds.log_start > self.next {
            return Ok(self.skip_to(bounds.log_start));
        }
        if bounds.end < self.end {
            return Err(self.diverged(&format!(
                "it ends at offset {}, but the copy ends at {}",
                bounds.end, self.end
            )));
        }
        Err(self.waiting())
    }
}
