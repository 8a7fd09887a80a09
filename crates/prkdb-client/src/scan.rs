//! Reading keys in order.

mod codec;

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use prkdb_proto::{
    scan_page::{EncodedRows, RowView},
    v1,
};
use tonic::{Request, Status};

use crate::{
    attempts::{Attempts, Fault, Next},
    detail,
    error::ClientError,
    kv::Consistency,
    link::Link,
    pool::Borrowed,
    replies::Replies,
    shared::Shared,
};

pub use crate::wire::scan_reply::{Row, ShardRevision};

/// The keys that a scan reads, and which of their fields.
#[derive(Clone, Debug)]
pub struct Scan {
    pub(crate) request: v1::ScanRequest,
}

impl Scan {
    /// Reads every key of `collection`.
    pub fn new(collection: impl Into<String>) -> Self {
        let request = v1::ScanRequest {
            collection: collection.into(),
            prefix: Bytes::new(),
            from: Bytes::new(),
            to: Bytes::new(),
            limit: 0,
            reverse: false,
            keys_only: false,
            count_only: false,
            consistency: 0,
        };
        Self { request }.consistency(Consistency::default())
    }

    /// Only keys with this prefix.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.request.prefix = prefix.into();
        self
    }

    /// Begins at this key, inclusive.
    #[must_use]
    pub fn from(mut self, key: impl Into<Bytes>) -> Self {
        self.request.from = key.into();
        self
    }

    /// Ends before this key.
    #[must_use]
    pub fn to(mut self, key: impl Into<Bytes>) -> Self {
        self.request.to = key.into();
        self
    }

    /// The maximum number of keys; 0 = no limit.
    #[must_use]
    pub fn limit(mut self, keys: u64) -> Self {
        self.request.limit = keys;
        self
    }

    /// From the last key to the first.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        self.request.reverse = true;
        self
    }

    /// Leaves the values out.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Asks for the number of keys alone.
    #[must_use]
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Chooses how fresh the read must be.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.request.set_consistency(consistency.into());
        self
    }
}

/// Rows of a scan, in order, page by page. The deadline covers the first page: later pages have no time limit, and the
/// connection's keep-alive detects a dead server.
///
/// It has a connection of its own, so that rows that wait for their reader delay no other call.
#[derive(Debug)]
pub struct ScanStream {
    pages: Replies<Bytes>,
    /// The connection and the pool that it returns to, until the last page.
    borrowed: Option<(Arc<Shared>, Arc<Link>)>,
    address: String,
    rows: EncodedRows,
    revisions: Vec<ShardRevision>,
    count: Option<u64>,
}

impl ScanStream {
    /// Opens the stream and reads its first page, with retries: no row was returned yet.
    pub(crate) async fn open(
        shared: &Arc<Shared>,
        mut attempts: Attempts,
        scan: Scan,
    ) -> Result<Self, ClientError> {
        let mut address = String::new();
        loop {
            let attempt = Self::attempt(shared, &address, &scan);
            let fault = match attempts.within(true, attempt).await {
                Ok(stream) => return Ok(stream),
                Err(fault) => fault,
            };
            address = match attempts.next(fault).await? {
                Next::Again => String::new(),
                Next::Follow(leader) => leader,
            };
        }
    }

    async fn attempt(shared: &Arc<Shared>, address: &str, scan: &Scan) -> Result<Self, Fault> {
        // One short answer, or a scan without a socket, delays no other call.
        if scan.request.count_only || shared.options.direct.is_some() {
            let link = shared.pool.at(address).await?;
            if scan.request.count_only || link.direct().is_some() {
                return Self::begin(&link, scan, None).await;
            }
        }
        let Borrowed { link, was_idle } = shared.pool.borrow(address).await?;
        let lender = Some((Arc::clone(shared), Arc::clone(&link)));
        let begun = Self::begin(&link, scan, lender).await;
        if was_idle && begun.is_err() {
            // The others have been idle for longer.
            shared.pool.forget_idle(link.address());
        }
        begun
    }

    async fn begin(
        link: &Link,
        scan: &Scan,
        borrowed: Option<(Arc<Shared>, Arc<Link>)>,
    ) -> Result<Self, Fault> {
        let request = Request::new(scan.request.clone());
        let opened = match link.direct() {
            Some(direct) => direct.scan(request).await.map(Replies::direct),
            None => codec::open(link, request).await.map(Replies::received),
        };
        let mut pages = opened.map_err(|status| link.fault(status))?;
        let first = pages.message().await.map_err(|status| link.fault(status))?;
        let mut stream = Self {
            pages,
            borrowed,
            address: link.address().to_owned(),
            rows: EncodedRows::default(),
            revisions: Vec::new(),
            count: None,
        };
        if let Some(page) = first {
            stream.take(page).map_err(Fault::Final)?;
        }
        Ok(stream)
    }

    /// Returns the next row; `None` after the last.
    ///
    /// Cancel safety: dropping the future loses no row.
    ///
    /// # Errors
    /// The server's error, or an error for a stream that ended early.
    pub async fn next_row(&mut self) -> Result<Option<Row>, ClientError> {
        if self.rows.is_empty() && !self.next_page().await? {
            return Ok(None);
        }
        self.rows.next_row().map(Some).ok_or_else(|| malformed(&self.address))
    }

    /// Passes the remaining rows to `visit`, which borrows them from their page. Returns the value with which it has broken, if it
    /// has. It is not part of the stable API.
    #[doc(hidden)]
    pub async fn visit_rows<B>(
        &mut self,
        mut visit: impl FnMut(&RowView<'_>) -> ControlFlow<B>,
    ) -> Result<Option<B>, ClientError> {
        while self.next_page().await? {
            while !self.rows.is_empty() {
                let row = self.rows.next_view().ok_or_else(|| malformed(&self.address))?;
                if let ControlFlow::Break(value) = visit(&row) {
                    return Ok(Some(value));
                }
            }
        }
        Ok(None)
    }

    /// Waits for a page that has rows. Returns false at the end of the scan.
    async fn next_page(&mut self) -> Result<bool, ClientError> {
        while self.rows.is_empty() {
            if self.count.is_some() {
                return Ok(false);
            }
            match self.pages.message().await {
                Ok(Some(page)) => self.take(page)?,
                // The count comes last: without it rows may be missing.
                Ok(None) => {
                    return Err(
                        self.broken(Status::unavailable("the scan ended before it was complete"))
                    );
                }
                Err(status) if detail::is_transport(&status) => return Err(self.broken(status)),
                Err(status) => return Err(ClientError::from_status(&status)),
            }
        }
        Ok(true)
    }

    /// Reads to the end and returns how many keys were found.
    ///
    /// # Errors
    /// As [`Self::next_row`].
    pub async fn finish(&mut self) -> Result<u64, ClientError> {
        while self.next_row().await?.is_some() {}
        Ok(self.count.unwrap_or(0))
    }

    /// Returns the revision at which each shard was read.
    pub fn revisions(&self) -> &[ShardRevision] {
        &self.revisions
    }

    /// Returns how many keys were found; `None` before the end.
    pub fn count(&self) -> Option<u64> {
        self.count
    }

    fn take(&mut self, page: Bytes) -> Result<(), ClientError> {
        let (rows, page) = EncodedRows::of(page).ok_or_else(|| malformed(&self.address))?;
        self.rows = rows;
        self.revisions.extend(page.revisions);
        self.count = self.count.or(page.count);
        if self.count.is_some()
            && let Some((shared, link)) = self.borrowed.take()
        {
            // No more data can fill the connection's window.
            shared.pool.give_back(link);
        }
        Ok(())
    }

    fn broken(&self, status: Status) -> ClientError {
        ClientError::Broken {
            operation: "scan",
            address: self.address.clone(),
            source: Arc::new(status),
        }
    }
}

fn malformed(address: &str) -> ClientError {
    let reason = "a page of the scan cannot be decoded".to_owned();
    ClientError::Protocol { address: address.to_owned(), reason }
}
