//! Concurrent gets share a request, and still have their own results.

use std::{
    future::poll_fn,
    task::{Context, Poll, Waker},
    time::Duration,
};

use prkdb_client::{Client, Consistency, Get};
use prkdb_proto::v1;
use prkdb_testkit::{Rng, TIME_LIMIT, fake::Step};
use prkdb_types::limits::RUN_BYTES_MAX;
use prost::Message as _;
use tokio::time::Instant;

use crate::server::Fake;

/// Returns a client whose stream is open. The value of each key from `0` to `599` is the key itself.
async fn connected(accepts_get_runs: bool) -> (Fake, Client) {
    connected_to(Fake::start().await, accepts_get_runs).await
}

async fn connected_to(fake: Fake, accepts_get_runs: bool) -> (Fake, Client) {
    fake.state().accepts_get_runs = accepts_get_runs;
    for key in (0..600).map(|number| number.to_string()) {
        fake.state().put(key.as_bytes(), Some(key.as_bytes()));
    }
    let client = fake.client().await.with_deadline(None);
    client.get(get(0)).await.unwrap();
    (fake, client)
}

fn get(number: usize) -> Get {
    Get::new("default", number.to_string())
}

/// Queues a get for each key from 0 on before the transport runs. Drops the first `dropped` callers, and checks the values
/// of the others.
async fn read_together(gets: impl IntoIterator<Item = (Client, Get)>, dropped: usize) {
    let call = |(client, get): (Client, Get)| Box::pin(async move { client.get(get).await });
    let mut calls: Vec<_> = gets.into_iter().map(call).collect();
    for call in &mut calls {
        let polled = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(polled, Poll::Pending));
    }
    calls.drain(..dropped);
    for (number, mut call) in (dropped..).zip(calls) {
        let read = poll_fn(|task| call.as_mut().poll(task)).await.unwrap();
        assert_eq!(read.value.unwrap().value, number.to_string());
    }
}

fn alike(client: &Client, count: usize) -> Vec<(Client, Get)> {
    (0..count).map(|number| (client.clone(), get(number))).collect()
}

fn run_sizes(fake: &Fake) -> Vec<usize> {
    std::mem::take(&mut fake.state().get_runs).iter().map(|run| run.gets.len()).collect()
}

#[tokio::test]
async fn gets_form_runs_only_if_the_stream_offers_them() {
    for accepts in [false, true] {
        let (fake, client) = connected(accepts).await;
        let cases: [(usize, &[usize]); 4] =
            [(1, &[]), (16, &[16]), (17, &[8, 9]), (600, &[256, 256, 88])];
        for (count, sizes) in cases {
            read_together(alike(&client, count), 0).await;
            assert_eq!(run_sizes(&fake), if accepts { sizes } else { &[] }, "{count} gets");
        }
    }
}

#[tokio::test]
async fn runs_stay_within_the_size_limits_for_keys_of_any_length() {
    let mut rng = Rng::from_env();
    for message_bytes_max in [8 << 10, 32 << 10, 1 << 20] {
        let fake = Fake::start().await;
        fake.state().limits.max_message_bytes = message_bytes_max as u64;
        let (fake, client) = connected_to(fake, true).await;
        for lengths in [&[3, 100][..], &[1000], &[3, 3, 100, 1000, 4096]] {
            let mut gets = Vec::new();
            for number in 0..200_u32 {
                let length = if number < 2 { 3 } else { rng.pick(lengths) };
                let key = format!("{number:0length$}");
                fake.state().put(key.as_bytes(), Some(number.to_string().as_bytes()));
                gets.push((client.clone(), Get::new("default", key)));
            }
            read_together(gets, 0).await;
            let runs = std::mem::take(&mut fake.state().get_runs);
            let largest = runs.iter().map(v1::GetRunRequest::encoded_len).max().unwrap();
            assert!(
                largest <= RUN_BYTES_MAX.min(message_bytes_max),
                "a run has {largest} bytes, with keys of {lengths:?} and a limit of {message_bytes_max}"
            );
        }
    }
}

// With several leaders, the second half of a split run waited for a second confirmation of its leader. With one leader and without
// a split, the client, the leader and its follower worked in turn.
#[tokio::test]
async fn runs_are_split_in_a_cluster_only_for_the_only_leader() {
    for has_one_leader in [false, true] {
        let (fake, peer) = (Fake::start().await, Fake::start().await);
        fake.state().peers = vec![v1::Node { id: 2, address: peer.address.clone() }];
        let (fake, client) = connected_to(fake, true).await;
        read_together(alike(&client, 17), 0).await;
        assert_eq!(run_sizes(&fake), [17], "the leaders are not known");
        let own = client.partitions("default").await.unwrap();
        if !has_one_leader {
            fake.state()
                .stream
                .leaders
                .insert((own.of(b"0") + 1) % own.count(), peer.address.clone());
            client.partitions_to_write("default").await.unwrap();
        }
        let mut calls: Vec<_> = (0..17).map(|_| Box::pin(client.get(get(0)))).collect();
        for call in &mut calls {
            assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        for call in calls {
            call.await.unwrap();
        }
        assert_eq!(run_sizes(&fake), if has_one_leader { &[8, 9][..] } else { &[17] });
    }
}

#[tokio::test]
async fn run_ends_at_another_collection_consistency_or_deadline() {
    let (fake, client) = connected(true).await;
    let until = |after: Duration| client.with_deadline(Some(Instant::now() + after));
    let others = [
        (client.clone(), client.clone(), Get::new("other", "2")),
        (client.clone(), client.clone(), get(2).consistency(Consistency::Stale)),
        (client.clone(), until(TIME_LIMIT), get(2)),
    ];
    for (usual, other, get) in others {
        let mut gets = alike(&usual, 6);
        gets[2] = (other, get);
        read_together(gets, 0).await;
        assert_eq!(run_sizes(&fake), [2, 3]);
    }
    read_together([(until(TIME_LIMIT), get(0)), (until(2 * TIME_LIMIT), get(1))], 0).await;
    assert!(run_sizes(&fake).is_empty());
}

#[tokio::test]
async fn gets_of_a_run_succeed_after_a_dropped_caller_and_a_broken_stream() {
    let (fake, client) = connected(true).await;
    read_together(alike(&client, 5), 2).await;
    assert_eq!(run_sizes(&fake), [5]);
    fake.script([Step::Cut]);
    read_together(alike(&client, 3), 0).await;
    assert_eq!(run_sizes(&fake), [3]);
}
