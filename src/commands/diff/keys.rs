//! Compares the current keys of two collections, by merging two scans.

use std::{cmp::Ordering, time::Duration};

use bytes::Bytes;
use prkdb_client::{ErrorCode, Row, Scan, ScanStream};
use prkdb_documents::failure::{Failure, Result};
use tokio::time::Instant;

use super::report::{Difference, Report};
use crate::support::{progress::Progress, session::Session, side::Side};

/// Two values expire at the same time if their remaining times differ by at most this much.
const TTL_TOLERANCE: Duration = Duration::from_mins(1);

/// The keys of one side.
struct Keys<'a> {
    session: &'a Session,
    side: &'a Side<'a>,
    rows: ScanStream,
    /// When the scan has started. Its remaining times count from then.
    opened: Instant,
    last_key: Option<Bytes>,
    /// The current scan has returned a new row.
    has_progressed: bool,
    /// The earliest expiry of the rows so far.
    first_expiry: Option<Instant>,
}

struct Pair {
    row: Row,
    expiry: Option<Instant>,
}

async fn scan(session: &Session, side: &Side<'_>, from: Bytes) -> Result<ScanStream> {
    let client = side.client(session).await?.with_deadline(session.deadline());
    Box::pin(client.scan(Scan::new(side.name).from(from)))
        .await
        .map_err(|error| side.failure(&error))
}

impl<'a> Keys<'a> {
    async fn open(session: &'a Session, side: &'a Side<'a>) -> Result<Self> {
        let opened = Instant::now();
        let rows = scan(session, side, Bytes::new()).await?;
        Ok(Self {
            session,
            side,
            rows,
            opened,
            last_key: None,
            has_progressed: false,
            first_expiry: None,
        })
    }

    /// The node cancels a scan that waits too long for the other side. It is safe to continue with a new scan, because the
    /// verdict requires that the collection has not changed.
    async fn next(&mut self) -> Result<Option<Pair>> {
        loop {
            match self.rows.next_row().await {
                Ok(None) => return Ok(None),
                Ok(Some(row))
                    if !self.has_progressed && self.last_key.as_ref() == Some(&row.key) => {}
                Ok(Some(row)) => {
                    let expiry = row.ttl_ms.map(|ms| {
                        self.opened + Duration::from_millis(ms.min(prkdb_types::limits::MAX_TTL_MS))
                    });
                    self.first_expiry = self.first_expiry.into_iter().chain(expiry).min();
                    (self.last_key, self.has_progressed) = (Some(row.key.clone()), true);
                    return Ok(Some(Pair { row, expiry }));
                }
                Err(error)
                    if self.has_progressed
                        && (error.is_retryable() || error.code() == ErrorCode::SnapshotGone) =>
                {
                    (self.opened, self.has_progressed) = (Instant::now(), false);
                    self.rows =
                        scan(self.session, self.side, self.last_key.clone().unwrap_or_default())
                            .await?;
                }
                Err(error) => return Err(self.side.failure(&error)),
            }
        }
    }
}

/// Compares two values of the same key.
fn difference(source: &Pair, target: &Pair) -> Option<Difference> {
    let expires_alike = match (source.expiry, target.expiry) {
        (Some(one), Some(other)) => one.max(other) - one.min(other) <= TTL_TOLERANCE,
        (one, other) => one == other,
    };
    if source.row.value == target.row.value {
        (!expires_alike).then_some(Difference::Ttl)
    } else {
        Some(Difference::Value)
    }
}

pub(super) async fn compare(
    session: &Session,
    [source, target]: [&Side<'_>; 2],
    report: &mut Report<'_>,
) -> Result {
    let mut total = 0;
    if session.stderr.has_progress {
        let client = source.client(session).await?.with_deadline(session.deadline());
        total = client.describe_collection(source.name).await.map_or(0, |it| it.keys);
    }
    let progress = Progress::of_task(session.stderr.has_progress, "comparing keys", total);
    let (mut sources, mut targets) =
        (Keys::open(session, source).await?, Keys::open(session, target).await?);
    let (mut left, mut right) = (sources.next().await?, targets.next().await?);
    loop {
        let (order, key, found) = match (&left, &right) {
            (None, None) => break,
            (None, _) | (_, None) if prkdb_storage::bug!(DiffEndsWithShorterSide) => break,
            (Some(one), Some(other)) if one.row.key == other.row.key => {
                (Ordering::Equal, &one.row.key, difference(one, other))
            }
            (Some(one), Some(other)) if one.row.key > other.row.key => {
                (Ordering::Greater, &other.row.key, Some(Difference::Extra))
            }
            (Some(one), _) => (Ordering::Less, &one.row.key, Some(Difference::Missing)),
            (None, Some(other)) => (Ordering::Greater, &other.row.key, Some(Difference::Extra)),
        };
        if let Some(found) = found {
            report.key(key, found)?;
        }
        if order.is_le() {
            report.keys += 1;
            progress.advance(1);
            left = sources.next().await?;
        }
        if order.is_ge() {
            report.target_keys += 1;
            right = targets.next().await?;
        }
    }
    // The node writes the tombstone of an expired value later, so the offsets may not show this change yet.
    match [sources, targets]
        .iter()
        .find(|it| it.first_expiry.is_some_and(|at| at <= Instant::now()))
    {
        Some(keys) => Err(Failure::partial(format!(
            "a key of {} has expired during the comparison",
            keys.side
        ))
        .into()),
        None => Ok(()),
    }
}
