//! Reads the current keys of a collection in order, for `diff` and `batch-put --sync`.

use std::time::Duration;

use bytes::Bytes;
use prkdb_client::{Client, ClientError, ErrorCode, Row, Scan, ScanStream};
use prkdb_types::limits::MAX_TTL_MS;
use tokio::time::Instant;

use super::session::Session;

/// A scan that continues with a new scan if the node cancels it, for example because its reader is slow. So the rows may come from
/// several snapshots, and the caller must detect concurrent writes.
pub(crate) struct Keys<'a> {
    session: &'a Session,
    client: &'a Client,
    scan: Scan,
    rows: ScanStream,
    /// When the current scan has started. Its remaining times count from then.
    opened: Instant,
    last_key: Option<Bytes>,
    /// The current scan has returned a new row.
    has_progressed: bool,
}

async fn start(session: &Session, client: &Client, scan: Scan) -> Result<ScanStream, ClientError> {
    Box::pin(client.with_deadline(session.deadline()).scan(scan)).await
}

impl<'a> Keys<'a> {
    pub(crate) async fn open(
        session: &'a Session,
        client: &'a Client,
        scan: Scan,
    ) -> Result<Self, ClientError> {
        let opened = Instant::now();
        let rows = start(session, client, scan.clone()).await?;
        Ok(Self { session, client, scan, rows, opened, last_key: None, has_progressed: false })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Row>, ClientError> {
        loop {
            match self.rows.next_row().await {
                Ok(None) => return Ok(None),
                Ok(Some(row))
                    if !self.has_progressed && self.last_key.as_ref() == Some(&row.key) => {}
                Ok(Some(row)) => {
                    (self.last_key, self.has_progressed) = (Some(row.key.clone()), true);
                    return Ok(Some(row));
                }
                Err(error)
                    if self.has_progressed
                        && (error.is_retryable() || error.code() == ErrorCode::SnapshotGone) =>
                {
                    (self.opened, self.has_progressed) = (Instant::now(), false);
                    let rest = self.scan.clone().from(self.last_key.clone().unwrap_or_default());
                    self.rows = start(self.session, self.client, rest).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns when the row that [`Self::next`] has just returned expires.
    pub(crate) fn expiry(&self, row: &Row) -> Option<Instant> {
        row.ttl_ms.map(|ms| self.opened + Duration::from_millis(ms.min(MAX_TTL_MS)))
    }
}
