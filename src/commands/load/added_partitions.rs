//! Makes a load from a pipe use the partitions that are added while it runs.

use std::sync::Arc;

use prkdb_client::Client;
use prkdb_documents::failure::Result;

use super::{
    lane::Lane, link::Link, pace::paced_count, pipeline::Pipeline, prepare::OPEN_BYTES_MAX,
};

impl Pipeline<'_> {
    /// Begins to watch for added partitions. A run with a checkpoint must not, because `--resume` repeats its batches.
    pub(super) fn watch_partitions(&mut self, client: &Client) {
        if let Link::Batches { partitions, .. } = &self.link {
            let latest = client.watch_partitions(Arc::clone(partitions), std::future::pending());
            self.latest_partitions = Some(latest);
        }
    }

    /// Switches to added partitions. It first stores all earlier records, because a later record of their key could overtake them
    /// in its new partition.
    ///
    /// # Errors
    /// As [`Pipeline::run`].
    pub(super) async fn use_added_partitions(&mut self) -> Result {
        let changed =
            self.latest_partitions.as_mut().filter(|it| it.has_changed().unwrap_or(false));
        let Some(now) = changed.map(|it| Arc::clone(&it.borrow_and_update())) else {
            return Ok(());
        };
        self.lanes.iter_mut().for_each(Lane::close);
        self.settle().await?;
        self.keyless_lanes = now.count();
        self.lanes.resize_with(now.count() as usize, Lane::default);
        let share = usize::try_from(OPEN_BYTES_MAX).unwrap_or(usize::MAX) / self.lanes.len();
        self.options.cut.bytes = self.options.cut.bytes.min(share);
        if let Some(rate) = self.options.rate {
            self.options.cut.records = self.options.cut.records.min(paced_count(rate, now.count()));
        }
        if let Link::Batches { partitions, .. } = &mut self.link {
            *partitions = now;
        }
        Ok(())
    }
}
