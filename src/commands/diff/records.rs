//! Compares the records of two collections, one partition after the other.

use prkdb_client::{ConsumedRecord, Consumer};
use prkdb_documents::failure::Result;
use prkdb_types::headers::{OPERATION, TTL_MS};

use super::report::{Difference, Report};
use crate::support::{
    log::{self, State},
    progress::Progress,
    session::Session,
    side::Side,
};

/// The records of one partition of one side.
struct Records<'a> {
    side: &'a Side<'a>,
    /// `None` if the partition is empty or does not exist.
    consumer: Option<Consumer>,
    /// Both sides have a key index. A restored copy then has other records about expiry, and the keys are compared instead.
    ignores_expiry: bool,
}

impl<'a> Records<'a> {
    async fn open(
        session: &Session,
        (side, state): (&'a Side<'a>, &State),
        partition: u32,
        ignores_expiry: bool,
    ) -> Result<Self> {
        let bounds = state.bounds.get(partition as usize).copied().unwrap_or_default();
        let spans = [(partition, bounds.start..bounds.end)];
        let consumer = log::consumer(session, side.client(session).await?, side.name, &spans).await;
        Ok(Self { side, consumer: consumer.map_err(|stop| side.blame(stop))?, ignores_expiry })
    }

    async fn next(&mut self) -> Result<Option<ConsumedRecord>> {
        let Some(consumer) = &mut self.consumer else { return Ok(None) };
        while let Some(record) = consumer.next().await {
            let record = record.map_err(|error| self.side.failure(&error))?;
            let is_of_node =
                record.value.is_none() && record.headers().any(|(name, _)| name == OPERATION);
            if !(self.ignores_expiry && is_of_node) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

fn difference(
    source: Option<&ConsumedRecord>,
    target: Option<&ConsumedRecord>,
    ignores_expiry: bool,
) -> Option<Difference> {
    let (source, target) = match (source, target) {
        (Some(source), Some(target)) => (source, target),
        _ if prkdb_storage::bug!(DiffEndsWithShorterSide) => return None,
        (Some(_), None) => return Some(Difference::Missing),
        (None, other) => return other.map(|_| Difference::Extra),
    };
    let is_compared = |(name, _): &(&str, Option<&[u8]>)| !(ignores_expiry && *name == TTL_MS);
    if source.key != target.key {
        Some(Difference::Key)
    } else if source.value != target.value {
        Some(Difference::Value)
    } else if source.timestamp_ms != target.timestamp_ms {
        Some(Difference::Timestamp)
    } else if source.headers().filter(is_compared).ne(target.headers().filter(is_compared)) {
        Some(Difference::Headers)
    } else {
        None
    }
}

/// Reports the first difference of each partition.
pub(super) async fn compare(
    session: &Session,
    [source, target]: [&Side<'_>; 2],
    states: &[State; 2],
    report: &mut Report<'_>,
) -> Result {
    let ignores_expiry = states.iter().all(State::has_key_index);
    let [of_source, of_target] = states;
    let total = of_source
        .bounds
        .iter()
        .map(|it| it.end.saturating_sub(it.start))
        .fold(0, u64::saturating_add);
    let progress = Progress::of_task(session.stderr.has_progress, "comparing records", total);
    for (partition, _) in (0..).zip(0..of_source.bounds.len().max(of_target.bounds.len())) {
        let mut sources =
            Records::open(session, (source, of_source), partition, ignores_expiry).await?;
        let mut targets =
            Records::open(session, (target, of_target), partition, ignores_expiry).await?;
        loop {
            let (left, right) = (sources.next().await?, targets.next().await?);
            if let Some(found) = difference(left.as_ref(), right.as_ref(), ignores_expiry) {
                report.record(
                    partition,
                    [left, right].map(|it| it.map(|record| record.offset)),
                    found,
                )?;
                break;
            }
            if left.is_none() || right.is_none() {
                break;
            }
            report.records += 1;
            progress.advance(1);
        }
    }
    Ok(())
}
