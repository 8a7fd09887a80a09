//! The rates and latencies of the last hour: those of this node, or the sum of all nodes.

use futures_util::future::join_all;
use prkdb_client::{Client, Endpoint, wire::HistoryPoint};
use prkdb_node::{
    context::Admission,
    metrics::HISTORY_STEP,
    security::{Action, Resource},
};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::{Call, Result, cluster::NODE_TIME_MAX};

const STEP_MS: u64 = HISTORY_STEP.as_secs() * 1000;

pub(super) async fn get(call: Call) -> Result {
    let node = &call.api.node;
    let context = Admission::of_node(node).admit(call.caller.clone(), None, None);
    context.named("GET /v1/history").permits(Action::Monitor, Resource::Cluster)?;
    let since = call.query.get("since")?.unwrap_or(i64::MIN);
    let (began, mut items) =
        (Instant::now(), node.metrics().history.points(|time_ms, _| time_ms > since));
    let mut others = node.cluster().members();
    let is_wanted = call.query.flag("cluster")?;
    others.retain(|member| is_wanted && ![0, node.node_id()].contains(&member.node_id));
    others.sort_by_key(|member| member.node_id);
    // Another node would respond at the address of a displaced member.
    let displaced = node.cluster().displaced();
    let is_displaced = |id: u64| displaced.iter().any(|(member, _)| member.node_id == id);
    let displaced = others.extract_if(.., |member| is_displaced(member.node_id));
    let mut missing: Vec<u64> = displaced.map(|member| member.node_id).collect();
    if let Some((_, oldest)) = items.first() {
        let age_max_ms = oldest.age_ms + 3 * STEP_MS;
        let asking = others.iter().map(|member| ask(&call, &member.address, age_max_ms, began));
        for (member, answer) in others.iter().zip(join_all(asking).await) {
            match answer {
                Some(points) => items.iter_mut().for_each(|(_, own)| add(own, &points)),
                None => missing.push(member.node_id),
            }
        }
    }
    let latency = |seconds: Vec<f64>| Some(seconds).filter(|seconds| !seconds.is_empty());
    let item = |(time_ms, point): (i64, HistoryPoint)| {
        json!({
            "time_ms": time_ms,
            "records_in": point.records_in,
            "records_out": point.records_out,
            "bytes_in": point.bytes_in,
            "bytes_out": point.bytes_out,
            "put_seconds": latency(point.put_seconds),
            "get_seconds": latency(point.get_seconds),
            "sync_seconds": latency(point.sync_seconds),
        })
    };
    call.found(&json!({
        "schema": "prkdb.history/1",
        "node": node.node_id(),
        "step_ms": STEP_MS,
        "missing_nodes": missing,
        "items": items.into_iter().map(item).collect::<Vec<_>>(),
    }))
}

/// Returns the points of another node, with the ages that they had at `began`.
async fn ask(
    call: &Call,
    address: &str,
    age_max_ms: u64,
    began: Instant,
) -> Option<Vec<HistoryPoint>> {
    let options = call.direct_options().for_server(&Endpoint::parse(address).ok()?);
    let asking = async { Client::connect(options).await?.history(age_max_ms).await };
    let mut points = timeout(NODE_TIME_MAX, asking).await.ok()?.ok()?;
    let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(0);
    points.iter_mut().for_each(|point| point.age_ms = point.age_ms.saturating_sub(waited_ms));
    Some(points)
}

/// Adds the last point that another node had when this node took its own. Latencies are those of the slowest node.
fn add(own: &mut HistoryPoint, others: &[HistoryPoint]) {
    let older = others.partition_point(|other| other.age_ms >= own.age_ms);
    let last = older.checked_sub(1).and_then(|at| others.get(at));
    let Some(other) = last.filter(|other| other.age_ms < own.age_ms + 2 * STEP_MS) else { return };
    own.records_in += other.records_in;
    own.records_out += other.records_out;
    own.bytes_in += other.bytes_in;
    own.bytes_out += other.bytes_out;
    for (own, other) in [
        (&mut own.put_seconds, &other.put_seconds),
        (&mut own.get_seconds, &other.get_seconds),
        (&mut own.sync_seconds, &other.sync_seconds),
    ] {
        own.resize(own.len().max(other.len()), 0.0);
        own.iter_mut().zip(other).for_each(|(own, other)| *own = own.max(*other));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_gets_the_last_one_of_another_node_unless_that_is_long_ago() {
        let point = |age_ms, records_in, put_seconds: &[f64]| HistoryPoint {
            age_ms,
            records_in,
            put_seconds: put_seconds.to_vec(),
            ..HistoryPoint::default()
        };
        let others = [point(22_000, 10.0, &[]), point(17_000, 20.0, &[1.0, 9.0])];
        for (age_ms, sum, seconds) in [
            (25_000, 1.0, [2.0, 3.0]),
            (20_000, 11.0, [2.0, 3.0]),
            (15_000, 21.0, [2.0, 9.0]),
            (5_000, 1.0, [2.0, 3.0]),
        ] {
            let mut own = point(age_ms, 1.0, &[2.0, 3.0]);
            add(&mut own, &others);
            assert_eq!(own, point(age_ms, sum, &seconds));
        }
    }
}
