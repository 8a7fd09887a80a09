//! Scans that read page by page, so that they hold no lock between two rows.

use std::ops::Bound;

use bytes::Bytes;
use prkdb_types::{
    adapter::{AdapterError, KeyRange, Rows, is_empty},
    transaction::Order,
};

/// Pages start small, because many scans want a few rows.
const FIRST_PAGE_ROWS: usize = 4;
const PAGE_ROWS_MAX: usize = 256;

/// A part of a scan.
#[derive(Debug)]
pub struct Page {
    /// Keys and values, in the order of the scan.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The key after which the scan continues; `None` at the end of the range.
    pub resume_after: Option<Bytes>,
}

impl Page {
    /// Makes a page of the rows that a read of at most `limit` rows returned.
    pub fn new(rows: Vec<(Bytes, Bytes)>, limit: usize) -> Self {
        let last = rows.last().filter(|_| rows.len() == limit);
        Self { resume_after: last.map(|(key, _)| key.clone()), rows }
    }
}

/// Scans a range. `read` gets the rest of the range, which is never empty, and the number of rows to read.
pub fn scan_in_pages<'a>(
    range: KeyRange,
    order: Order,
    read: impl Fn(&KeyRange, usize) -> Result<Page, AdapterError> + Send + 'a,
) -> Rows<'a> {
    let (mut rest, mut limit) = (Some(range), FIRST_PAGE_ROWS);
    let pages = std::iter::from_fn(move || {
        let range = rest.take().filter(|range| !is_empty(range))?;
        let page = match read(&range, limit) {
            Ok(page) => page,
            Err(error) => return Some(vec![Err(error)]),
        };
        limit = (limit * 2).min(PAGE_ROWS_MAX);
        rest = page.resume_after.map(|key| match order {
            Order::Forward => (Bound::Excluded(key), range.1),
            Order::Reverse => (range.0, Bound::Excluded(key)),
        });
        Some(page.rows.into_iter().map(Ok).collect())
    });
    Box::new(pages.flatten())
}
