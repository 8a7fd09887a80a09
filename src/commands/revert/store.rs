//! What a revert needs from a collection. The model test replaces the cluster with a log in memory.

use std::time::Duration;

use bytes::Bytes;
use prkdb_client::{Client, Condition, Delete, ErrorCode, Put, Scan, Ttl, wire};
use prkdb_documents::failure::Result;

use crate::{
    consume::At,
    support::{
        log::{self, Entry, Span, State},
        session::Session,
    },
};

/// The pause before the collection is checked again.
const PAUSE: Duration = Duration::from_millis(50);

/// A put, or a deletion without a value.
#[derive(Clone, Debug)]
pub(super) struct Change {
    /// The offset of the key's tombstone, if that is its newest record.
    pub(super) deleted_at: Option<u64>,
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
    pub(super) ttl: Option<Ttl>,
}

/// A collection.
pub(super) trait Store {
    type Reader;

    async fn state(&self) -> Result<State>;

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

    /// Returns whether the condition has held, so that the change was written.
    async fn write(&self, change: &Change, condition: Option<Condition>) -> Result<bool>;

    /// Waits briefly, unless the `earlier` pauses have used up the timeout. Returns whether it has waited.
    async fn pause(&self, earlier: u32) -> bool;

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

/// A collection of a cluster.
pub(super) struct Remote<'a> {
    pub(super) session: &'a Session,
    /// It has no deadline.
    pub(super) client: Client,
    pub(super) name: &'a str,
}

impl Store for Remote<'_> {
    type Reader = log::Reader;

    async fn state(&self) -> Result<State> {
        Box::pin(State::of(self.session, &self.client, self.name)).await
    }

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

    async fn write(&self, change: &Change, condition: Option<Condition>) -> Result<bool> {
        let key = change.key.clone();
        let written = match (&change.value, condition) {
            (Some(value), _) => {
                let mut put = Put::new(self.name, key, value.clone());
                if let Some(condition) = condition {
                    put = put.only_if(condition);
                }
                if let (Some(Condition::Absent), Some(offset)) = (condition, change.deleted_at) {
                    put = put.if_deleted_at(offset);
                }
                if let Some(ttl) = change.ttl {
                    put = put.ttl(ttl);
                }
                Box::pin(self.client.put(put)).await.map(|_| true)
            }
            (None, Some(Condition::Version(version))) => {
                let delete = Delete::new(self.name, key).if_version(version);
                Box::pin(self.client.delete(delete)).await.map(|it| it.existed == Some(true))
            }
            (None, _) => Ok(false),
        };
        match written {
            Err(error) if error.code() == ErrorCode::VersionMismatch => Ok(false),
            written => Ok(written?),
        }
    }

    async fn pause(&self, earlier: u32) -> bool {
        let has_time = self.session.timeout.is_none_or(|limit| PAUSE * earlier < limit);
        if has_time {
            tokio::time::sleep(PAUSE).await;
        }
        has_time
    }
}
