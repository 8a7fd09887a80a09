//! The rates and latencies of this node in the last hour, kept in memory.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

use prkdb_node::{
    Node,
    context::Admission,
    metrics::Totals,
    security::{Action, Resource},
};
use serde::Serialize;
use tokio::time::Instant;

use super::{Call, Result, STEP};

/// An hour of steps.
const POINTS_MAX: usize = 720;

/// Rates are per second. Latencies are p50 and p99 in seconds, and `None` for a step without an operation.
#[derive(Clone, Serialize)]
struct Point {
    time_ms: i64,
    records_in: f64,
    records_out: f64,
    bytes_in: f64,
    bytes_out: f64,
    put_seconds: Option<[f64; 2]>,
    get_seconds: Option<[f64; 2]>,
    sync_seconds: Option<[f64; 2]>,
}

#[derive(Default)]
pub(super) struct History(Mutex<(VecDeque<Point>, Option<(Instant, Totals)>)>);

impl History {
    pub(super) fn sample(&self, node: &Node) {
        let now = node.metrics().totals(node);
        let (points, last) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((then, before)) = last {
            let rate =
                |now: u64, before| float(now.saturating_sub(before)) / then.elapsed().as_secs_f64();
            if points.len() == POINTS_MAX {
                points.pop_front();
            }
            points.push_back(Point {
                time_ms: node.clock().wall_ms(),
                records_in: rate(now.records_in, before.records_in),
                records_out: rate(now.records_out, before.records_out),
                bytes_in: rate(now.bytes_in, before.bytes_in),
                bytes_out: rate(now.bytes_out, before.bytes_out),
                put_seconds: quantiles(&now.put, &before.put),
                get_seconds: quantiles(&now.get, &before.get),
                sync_seconds: quantiles(&now.sync, &before.sync),
            });
        }
        *last = Some((Instant::now(), now));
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

pub(super) async fn get(call: Call) -> Result {
    let node = &call.api.node;
    let context = Admission::of_node(node).admit(call.caller.clone(), None, None);
    context.named("GET /v1/history").permits(Action::Monitor, Resource::Cluster)?;
    let since = call.query.get("since")?.unwrap_or(i64::MIN);
    let mut items = call.api.history.0.lock().unwrap_or_else(PoisonError::into_inner).0.clone();
    items.retain(|point| point.time_ms > since);
    let (node, step_ms) = (node.node_id(), STEP.as_secs() * 1000);
    call.found(&serde_json::json!({ "schema": "prkdb.history/1", "node": node, "step_ms": step_ms, "items": items }))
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
