//! A page of a range, read from the snapshot of a transaction.

use bytes::Bytes;
use prkdb_proto::v1;

use super::{commit, snapshots::Kept};
use crate::{context::Context, outcome::Failure, router::Route};

/// A page that has this many bytes is sent.
const PAGE_BYTES: usize = 768 << 10;
/// A page has at most this many rows.
const PAGE_ROWS: usize = 1000;
/// Maximum size of a row besides its key and value.
pub(super) const ROW_OVERHEAD_BYTES: usize = 48;

pub(super) fn read(
    context: &Context,
    kept: &Kept,
    route: &Route,
    request: &v1::ScanTxnRequest,
) -> Result<v1::ScanTxnReply, Failure> {
    let limit = match usize::try_from(request.limit).unwrap_or(usize::MAX) {
        0 => PAGE_ROWS,
        limit => limit.min(PAGE_ROWS),
    };
    let bytes_max = context.answer_bytes(PAGE_BYTES);
    let (from, to) = commit::bounds(request.range.as_ref());
    let (from, to) = (from.as_ref().map(Bytes::as_ref), to.as_ref().map(Bytes::as_ref));
    let mut rest = kept.snapshot.range(route.collection.id, from, to);
    let mut values = kept.snapshot.values();
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while rows.len() < limit && bytes < bytes_max {
        let next = if request.reverse { rest.next_back() } else { rest.next() };
        let Some((key, leaf)) = next else { break };
        let value = values.read(leaf)?.value;
        bytes += key.len() + value.len() + ROW_OVERHEAD_BYTES;
        rows.push(v1::scan_txn_reply::Row { key: key.into(), value });
    }
    let more = if request.reverse { rest.next_back() } else { rest.next() };
    Ok(v1::ScanTxnReply { rows, more: more.is_some() })
}
