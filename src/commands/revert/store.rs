//! What a revert needs from a collection. The model test replaces the cluster with a log in memory.

use prkdb_client::{Scan, wire};
use prkdb_documents::failure::Result;

use crate::{
    consume::At,
    support::{
        conditional::{Remote, Target},
        log::{self, Entry, Span},
    },
};

/// A collection.
pub(super) trait Store: Target {
    type Reader;

    /// Starts to read. A `task` names a long read for the progress bar.
    async fn open(&self, spans: &[Span], task: Option<&'static str>) -> Result<Self::Reader>;

    /// Passes the next records to `visit`. Returns `false` at the end.
    async fn next(
        &self,
        reader: &mut Self::Reader,
        visit: impl FnMut(&Entry<'_>) -> Result,
    ) -> Result<bool>;

    /// Passes each key with the prefix whose value does not expire to `visit`, with its version.
    async fn scan_lasting(&self, prefix: &[u8], visit: impl FnMut(&[u8], u64)) -> Result;

    /// Returns how long ago the oldest of these records was appended, by partition and offset; `None` if that is unknown for any of them.
    async fn greatest_age_ms(&self, records: &[(u32, u64)]) -> Result<Option<u64>>;

    fn now_ms(&self) -> i64;

    /// Passes all records of some spans to `visit`.
    async fn read(
        &self,
        spans: &[Span],
        task: Option<&'static str>,
        mut visit: impl FnMut(&Entry<'_>) -> Result,
    ) -> Result {
        let mut reader = self.open(spans, task).await?;
        while self.next(&mut reader, &mut visit).await? {}
        Ok(())
    }
}

impl Store for Remote<'_> {
    type Reader = log::Reader;

    async fn open(&self, spans: &[Span], task: Option<&'static str>) -> Result<log::Reader> {
        log::Reader::open(self.session, &self.client, self.name, spans, task).await
    }

    async fn next(
        &self,
        reader: &mut log::Reader,
        visit: impl FnMut(&Entry<'_>) -> Result,
    ) -> Result<bool> {
        reader.next(visit).await
    }

    async fn scan_lasting(&self, prefix: &[u8], mut visit: impl FnMut(&[u8], u64)) -> Result {
        let scan = Scan::new(self.name).prefix(prefix.to_vec()).keys_only();
        let client = self.client.with_deadline(self.session.deadline());
        let mut rows = Box::pin(client.scan(scan)).await?;
        while let Some(row) = rows.next_row().await? {
            if row.expires_at_ms.is_none() {
                visit(&row.key, row.version);
            }
        }
        Ok(())
    }

    async fn greatest_age_ms(&self, records: &[(u32, u64)]) -> Result<Option<u64>> {
        let item = |(partition, offset): &(u32, u64)| wire::list_offsets_request::Item {
            partition: *partition,
            position: Some(At::Offset(*offset).position()),
        };
        let items = records.iter().map(item).collect();
        let client = self.client.with_deadline(self.session.deadline());
        let found = client.list_offsets(self.name, items).await?;
        Ok(found.iter().try_fold(0, |greatest, it| Some(it.age_ms?.max(greatest))))
    }

    fn now_ms(&self) -> i64 {
        self.session.options.clock.now_ms()
    }
}
