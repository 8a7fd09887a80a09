//! Finds the records that a log stores and readers do not see, by applying the log in memory.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use super::{Depth, LogOwner, Visited, inspect};
use crate::{
    StorageError,
    checkpoint::find,
    disk::Disk,
    kv::{catalog::CONTROL_PARTITION, state::State, window::PRODUCER_BYTES_MAX},
    log::{
        LogPosition,
        entry::{Control, Item},
        header::Lsn,
        is_history,
    },
};

/// The state of a shard at the end of its readable log.
#[derive(Debug)]
pub struct HiddenRecords {
    state: State,
    /// The LSN of each Raft truncation, and the first index that it removed.
    truncations: Vec<(Lsn, u64)>,
}

impl HiddenRecords {
    /// Reads the log in `dir` twice, and changes nothing. Needs memory for the key index.
    ///
    /// # Errors
    /// As [`inspect`].
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path, owner: LogOwner) -> Result<Self, StorageError> {
        let mut truncations = Vec::new();
        let report = inspect(disk, dir, owner, Depth::Checksums, &mut |visited| {
            if let Item::Control(Control::Truncate(kept)) = visited.item {
                truncations.push((visited.header.lsn, kept.map_or(0, |kept| kept.index + 1)));
            }
            ControlFlow::Continue(())
        })?;
        let mut hidden = Self { state: State::new(PRODUCER_BYTES_MAX), truncations };
        // A checkpoint forgets the aborted offsets of dropped partitions, so it is used only if the log is incomplete without it.
        if report.resume.is_some()
            && let Some(loaded) =
                find(disk, dir, owner.shard, owner.cluster_id, PRODUCER_BYTES_MAX)?.loaded
        {
            hidden.state = loaded.state;
        }
        inspect(disk, dir, owner, Depth::Checksums, &mut |visited| hidden.apply(visited))?;
        Ok(hidden)
    }

    fn apply(&mut self, visited: &Visited<'_>) -> ControlFlow<()> {
        let Item::Entry(entry) = visited.item else { return ControlFlow::Continue(()) };
        if self.is_truncated(visited) || self.is_applied(visited) {
            return ControlFlow::Continue(());
        }
        let place = LogPosition {
            segment: u32::try_from(visited.segment).unwrap_or(u32::MAX),
            position: u32::try_from(visited.position).unwrap_or_default(),
        };
        let is_next = self.state.applied().is_none_or(|last| last.index + 1 == entry.id.index);
        if !is_next || self.state.apply(entry, place).is_err() {
            return ControlFlow::Break(());
        }
        drop((self.state.take_effects(), self.state.take_retentions()));
        ControlFlow::Continue(())
    }

    fn is_applied(&self, visited: &Visited<'_>) -> bool {
        self.state.applied().is_some_and(|last| visited.header.index <= last.index)
    }

    fn is_truncated(&self, visited: &Visited<'_>) -> bool {
        let header = visited.header;
        !is_history(visited.segment)
            && self
                .truncations
                .iter()
                .any(|(lsn, first)| header.lsn < *lsn && header.index >= *first)
    }

    /// Returns one word for the reason why consumers do not get a record of an entry; `None` if they get it.
    pub fn reason(
        &self,
        visited: &Visited<'_>,
        partition: u32,
        offset: u64,
    ) -> Option<&'static str> {
        let transactions = self.state.transactions();
        let next = offset.saturating_add(1);
        Some(match self.state.partition(partition) {
            _ if visited.header.is_void => "void",
            _ if self.is_truncated(visited) => "truncated",
            _ if partition == CONTROL_PARTITION => "internal",
            _ if !self.is_applied(visited) => "unknown",
            _ if transactions.visibility.next_run(partition, offset, next).0 > offset => "aborted",
            _ if transactions.open_at(partition, offset).is_some() => "open",
            None => "dropped",
            Some(stats) if offset < stats.log_start => "trimmed",
            Some(_) => return None,
        })
    }
}
