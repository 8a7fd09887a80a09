//! The rates and latencies of this node in the last hour, kept in memory.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::HistoryPoint;
use tokio::time::{Instant, sleep};

use crate::Node;

/// How often a point is added to the history.
pub const HISTORY_STEP: Duration = Duration::from_secs(5);
/// An hour of steps.
const POINTS_MAX: usize = 720;

#[derive(Debug)]
struct Step {
    ended: Instant,
    time_ms: i64,
    point: HistoryPoint,
}

/// The points of the last hour.
#[derive(Debug, Default)]
pub struct History(Mutex<VecDeque<Step>>);

impl History {
    /// Adds a point after each step, until it is dropped.
    pub(crate) async fn keep(node: Arc<Node>) {
        let (mut began, mut before) = (Instant::now(), node.metrics().totals(&node));
        loop {
            sleep(HISTORY_STEP).await;
            let (ended, now) = (Instant::now(), node.metrics().totals(&node));
            let rate = |now: u64, before| {
                float(now.saturating_sub(before)) / (ended - began).as_secs_f64()
            };
            let latency = |now, before| quantiles(now, before).map_or_default(Vec::from);
            let point = HistoryPoint {
                age_ms: 0,
                records_in: rate(now.records_in, before.records_in),
                records_out: rate(now.records_out, before.records_out),
                bytes_in: rate(now.bytes_in, before.bytes_in),
                bytes_out: rate(now.bytes_out, before.bytes_out),
                put_seconds: latency(&now.put, &before.put),
                get_seconds: latency(&now.get, &before.get),
                sync_seconds: latency(&now.sync, &before.sync),
            };
            let mut steps = lock(&node.metrics().history.0);
            if steps.len() == POINTS_MAX {
                steps.pop_front();
            }
            steps.push_back(Step { ended, time_ms: node.clock().wall_ms(), point });
            (began, before) = (ended, now);
        }
    }

    /// Returns the points that `is_wanted` takes by their time and age, each with its time. The oldest is the first.
    pub fn points(&self, is_wanted: impl Fn(i64, u64) -> bool) -> Vec<(i64, HistoryPoint)> {
        let steps = lock(&self.0);
        let aged = |Step { ended, time_ms, point }: &Step| {
            let age_ms = u64::try_from(ended.elapsed().as_millis()).unwrap_or(u64::MAX);
            is_wanted(*time_ms, age_ms)
                .then(|| (*time_ms, HistoryPoint { age_ms, ..point.clone() }))
        };
        steps.iter().filter_map(aged).collect()
    }
}

#[expect(clippy::cast_precision_loss, reason = "the counts of one step are far below 2^53")]
fn float(count: u64) -> f64 {
    count as f64
}

/// Estimates p50 and p99 of the operations between two readings of cumulative buckets, as Prometheus does.
fn quantiles(now: &[(f64, u64)], before: &[(f64, u64)]) -> Option<[f64; 2]> {
    let buckets = now
        .iter()
        .zip(before)
        .map(|((bound, now), (_, before))| (*bound, float(now.saturating_sub(*before))));
    let (_, total) = buckets.clone().next_back().filter(|(_, total)| *total > 0.0)?;
    Some([0.5, 0.99].map(|quantile| {
        let (mut low, mut below) = (0.0, 0.0);
        for (high, count) in buckets.clone().filter(|(bound, _)| *bound < f64::MAX) {
            if count >= quantile * total {
                return low + (high - low) * (quantile * total - below) / (count - below);
            }
            (low, below) = (high, count);
        }
        low
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_last_step() {
        let before = [(1.0, 500), (2.0, 500), (f64::INFINITY, 500)];
        assert_eq!(quantiles(&before, &before), None);
        assert_eq!(
            quantiles(&[(1.0, 510), (2.0, 590), (f64::INFINITY, 600)], &before),
            Some([1.5, 2.0])
        );
    }
}
