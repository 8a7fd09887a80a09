//! Each request is larger than a segment, a checkpoint interval and the tail cache of its shard.

use std::time::Duration;

use futures_util::future::join_all;
use prkdb_client::{Client, Get, Put};
use tokio::time::sleep;

use super::start_with_shards;
use crate::{
    deadlines::{self, bounded},
    hosts::{self, Hosts},
    operator,
    run::Run,
    scheduler,
};

/// With the smallest memory, three data shards and shard 0 each have a tail cache of 819 KiB.
const SHARDS: u32 = 3;
const VALUE_BYTES: usize = 1_000_000;

async fn put(client: &Client, key: u8) {
    let put = Put::new("large", key.to_string(), vec![key; VALUE_BYTES]);
    bounded("a put", client.put(put)).await.unwrap();
}

async fn start(run: &Run) -> Client {
    run.hosts.configure(|_, config| hosts::set_smallest_limits(config));
    let client = start_with_shards(run, SHARDS).await;
    client.ensure_collection("large", 1).await.unwrap();
    client.transfer_leader(Some(1)).await.unwrap();
    client
}

/// Causes a stall that the deadlines do not know as a fault, if the run has that injected bug.
async fn inject_stall(run: &Run, client: &Client) {
    let all = run.hosts.all();
    match std::env::var("PRKDB_PLANTED_BUG").as_deref() {
        Ok("AllNodesStall") => {
            all.iter().for_each(|host| run.hosts.freeze(*host, Duration::from_secs(5)));
            deadlines::expect_progress(&all);
        }
        Ok("FollowerStalls") => {
            run.hosts.disk(3).before_each_sync(|| scheduler::pause(Duration::from_secs(60)));
            deadlines::expect_progress(&all);
            put(client, 0).await;
            sleep(Duration::from_secs(30)).await;
        }
        _ => {}
    }
}

/// Writes one value at a time, several at once, and more while a follower is down. No call may wait for a timeout.
pub(super) async fn large_requests(run: &Run) {
    let client = &Box::pin(start(run)).await;
    Box::pin(inject_stall(run, client)).await;
    for key in 0..4 {
        put(client, key).await;
    }
    join_all((4..7).map(|key| put(client, key))).await;

    run.hosts.kill(3, None);
    deadlines::expect_progress(&[1, 2]);
    for key in 7..10 {
        put(client, key).await;
    }
    run.hosts.start(3, false);
    operator::await_healthy(run).await;

    for host in run.hosts.all() {
        let reader = Hosts::hasty_client_of(host, Duration::from_secs(30)).await.unwrap();
        for key in [0_u8, 5, 9] {
            let read = bounded("a get", reader.get(Get::new("large", key.to_string()))).await;
            let value = read.unwrap().value.unwrap().value;
            let is_intact = value.len() == VALUE_BYTES && value.iter().all(|byte| *byte == key);
            assert!(is_intact, "node {host} returns another value for key {key}");
        }
    }
}
