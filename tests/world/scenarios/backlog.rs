//! A follower applies entries much more slowly than its leader commits them.

use std::{cell::Cell, time::Duration};

use prkdb_client::{Client, Consistency, Get, Put};
use tokio::time::sleep;

use super::{leader_of, reach, start_with_shards};
use crate::{
    deadlines::{self, bounded},
    hosts::{self, Hosts},
    log, operator,
    run::{Run, assert_soon},
    scheduler,
};

const SLOW: u8 = 3;
const SHARDS: u32 = 3;
const MEMORY: u64 = 32 << 20;
/// The data shards and shard 0 share a tenth of the memory.
const TAIL_CACHE_BYTES: u64 = MEMORY / 10 / (SHARDS as u64 + 1);
const VALUE_BYTES: usize = 256 << 10;
/// The memory of the largest request, whose last entry brings it above 1 MiB.
const REQUEST_BYTES: u64 = ((1 << 20) + VALUE_BYTES as u64) * 9 / 8;
/// The log and Raft's queue can each have a full backlog, and then one more request is admitted.
const BYTES_MAX: u64 = 2 * TAIL_CACHE_BYTES + REQUEST_BYTES + (512 << 10);
const VALUES: u64 = 28;

/// Returns the size of a node's largest tail cache, which includes all unapplied entries.
async fn cached_bytes(node: &Client) -> u64 {
    let metrics = node.metrics().await.unwrap();
    let lines = metrics.lines().filter(|line| line.starts_with("prkdb_tail_cache_bytes{"));
    let value = |line: &str| line.rsplit(' ').next()?.trim_end_matches(".0").parse().ok();
    lines.map(|line| value(line).unwrap()).max().unwrap()
}

pub(super) async fn slow_follower(run: &Run) {
    run.hosts.configure(|_, config| {
        config.memory = MEMORY;
        config.segment_bytes = 4 << 20;
        config.checkpoint_bytes = 64 << 20;
        config.catch_up_bytes = None;
    });
    let client = &start_with_shards(run, SHARDS).await;
    client.ensure_collection("large", 1).await.unwrap();
    client.transfer_leader(Some(1)).await.unwrap();
    let shard = super::shard_of(client, "large", 0).await;
    let follower = &Hosts::try_client_of(SLOW).await.unwrap();
    let last = Cell::new(0);
    let put = async |bytes| {
        let written = bounded("a put", client.put(Put::new("large", "key", vec![7; bytes]))).await;
        last.set(written.unwrap().offset);
    };
    let lag = async || {
        let read = follower.get(Get::new("large", "key").consistency(Consistency::Stale)).await;
        last.get() - read.unwrap().value.map_or(0, |value| value.version)
    };
    let is_far_behind = async || lag().await * VALUE_BYTES as u64 > BYTES_MAX;
    let steps = async {
        run.hosts.disk(SLOW).before_each_sync(|| scheduler::pause(Duration::from_millis(700)));
        deadlines::expect_progress(&[1, 2]);
        let first_line = log::len();
        reach(run, &["elections_with_backlog"], async || {
            for _ in 0..VALUES {
                put(VALUE_BYTES).await;
            }
            let reasons = operator::reasons_of(1).await.unwrap();
            assert!(reasons.iter().all(|it| it.code != "node_down"), "{reasons:?}");
            for leader in [2, 1] {
                client.transfer_leader(Some(leader)).await.unwrap();
                run.count_up("elections_with_backlog", is_far_behind().await.into());
            }
        })
        .await;
        // The next leader commits nothing until the slow follower has received the whole log. That follower must sync its vote
        // within the election timeout.
        run.hosts.disk(SLOW).before_each_sync(|| scheduler::pause(Duration::from_millis(80)));
        run.hosts.kill(leader_of(client, shard).await, None);
        put(1).await;
        assert_soon("the slow follower does not catch up", async || lag().await == 0).await;
        let is_complaint = |line: &String| {
            line.contains("does not accept entries") && line.contains(&hosts::address(SLOW))
        };
        assert_eq!(log::lines(first_line).into_iter().find(is_complaint), None);
    };
    let peak = Cell::new(0);
    let watch = async {
        loop {
            let bytes = cached_bytes(follower).await;
            assert!(bytes <= BYTES_MAX, "the follower has {bytes} bytes of entries in memory");
            peak.set(bytes.max(peak.get()));
            sleep(Duration::from_millis(250)).await;
        }
    };
    tokio::select! {
        () = Box::pin(steps) => {}
        () = watch => {}
    }
    assert!(peak.get() > TAIL_CACHE_BYTES, "the backlog never reached its limit");
    run.count_up("peak_cached_bytes", peak.get().try_into().unwrap());
}
