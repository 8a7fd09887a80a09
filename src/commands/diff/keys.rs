//! Compares the current keys of two collections, by merging two scans.

use std::{cmp::Ordering, time::Duration};

use prkdb_client::{Row, Scan};
use prkdb_documents::failure::{Failure, Result};
use tokio::time::Instant;

use super::report::{Difference, Report};
use crate::support::{keys::Keys, progress::Progress, session::Session, side::Side};

/// Two values expire at the same time if their remaining times differ by at most this much.
const TTL_TOLERANCE: Duration = Duration::from_mins(1);

/// The keys of one side.
struct SideKeys<'a> {
    side: &'a Side<'a>,
    keys: Keys<'a>,
    /// The earliest expiry of the rows so far.
    first_expiry: Option<Instant>,
}

struct Pair {
    row: Row,
    expiry: Option<Instant>,
}

impl<'a> SideKeys<'a> {
    async fn open(session: &'a Session, side: &'a Side<'a>) -> Result<Self> {
        let keys = Keys::open(session, side.client(session).await?, Scan::new(side.name)).await;
        Ok(Self { side, keys: keys.map_err(|error| side.failure(&error))?, first_expiry: None })
    }

    /// The rows may come from several scans. That is safe, because the verdict requires that the collection has not changed.
    async fn next(&mut self) -> Result<Option<Pair>> {
        let row = self.keys.next().await.map_err(|error| self.side.failure(&error))?;
        let Some(row) = row else { return Ok(None) };
        let expiry = self.keys.expiry(&row);
        self.first_expiry = self.first_expiry.into_iter().chain(expiry).min();
        Ok(Some(Pair { row, expiry }))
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
        (SideKeys::open(session, source).await?, SideKeys::open(session, target).await?);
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
