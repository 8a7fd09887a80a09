//! Transactions, producers and group members that are dropped, cancelled, or used after a failure.

use std::time::Duration;

use prkdb_client::{
    Client, CollectionChanges, Consumer, ConsumerOptions, ErrorCode, FetchedBatch, Get, Producer,
    ProducerOptions, Put, Record, Transport, wire,
};
use prkdb_testkit::{wait_until_async, within_limit};
use tokio::time::{Instant, sleep_until, timeout};

use crate::{
    clients::client,
    once::{member, next, offset, outputs, scene},
    proxy::Proxy,
    server::Server,
};

pub(crate) async fn commit(client: &Client, batches: &[&FetchedBatch]) -> Result<(), ErrorCode> {
    let mut tx = client.begin();
    for batch in batches {
        tx.consumed(batch).unwrap();
    }
    tx.commit().await.map(drop).map_err(|error| error.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_batch_is_neither_skipped_nor_committed_twice() {
    let (_server, client) = scene(Server::start()).await;
    let mut member = member(&client).await;
    let [failed, later] = [next(&mut member).await, next(&mut member).await];
    let mut open = client.begin();
    open.consumed(&failed).unwrap();
    assert_eq!(commit(&client, &[&later]).await, Err(ErrorCode::NotOwner));
    drop(open);
    assert_eq!(commit(&client, &[&later]).await, Err(ErrorCode::NotOwner));
    let repeated = next(&mut member).await;
    assert_eq!(commit(&client, &[&failed, &repeated]).await, Err(ErrorCode::NotOwner));

    let [first, second] = [next(&mut member).await, next(&mut member).await];
    let mut tx = client.begin();
    tx.consumed(&first).unwrap();
    tx.savepoint("second").unwrap();
    tx.consumed(&second).unwrap();
    tx.rollback_to_savepoint("second").unwrap();
    tx.commit().await.unwrap();
    assert_eq!((offset(&client).await, next(&mut member).await.base_offset()), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_and_seek_apply_after_transactions_and_errors() {
    let (_server, client) = scene(Server::start()).await;
    let mut member = member(&client).await;
    client.begin().consumed(&next(&mut member).await).unwrap();
    member.pause("in", 0).unwrap();
    timeout(Duration::from_millis(500), member.next_batch()).await.unwrap_err();
    member.resume("in", 0).unwrap();
    let again = next(&mut member).await;
    assert_eq!(again.base_offset(), 0);
    client.begin().consumed(&again).unwrap();
    for sought in [1, 0] {
        member.seek("in", 0, sought).unwrap();
        client.begin().consumed(&again).unwrap();
        assert_eq!(commit(&client, &[&next(&mut member).await]).await, Ok(()));
        assert_eq!(offset(&client).await, sought + 1);
    }
    let prefetched = next(&mut member).await;
    member.seek("in", 0, 0).unwrap();
    assert_eq!(commit(&client, &[&prefetched]).await, Err(ErrorCode::NotOwner));
    member.seek("in", 0, 999).unwrap();
    assert_eq!(member.next_batch().await.unwrap_err().code(), ErrorCode::OffsetOutOfRange);
    member.seek("in", 0, 0).unwrap();
    assert_eq!(next(&mut member).await.base_offset(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processing_timeout_runs_after_a_cancelled_call() {
    let (_server, client) = scene(Server::start()).await;
    let builder = Consumer::builder().group("g").topics(["in"]);
    let builder = builder.commit_interval(Duration::MAX).processing_timeout(Duration::from_secs(1));
    let mut stuck = builder.join(&client).await.unwrap();
    let _held = [next(&mut stuck).await, next(&mut stuck).await];
    timeout(Duration::from_millis(200), stuck.next()).await.unwrap_err();
    assert_eq!(next(&mut member(&client).await).await.base_offset(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_of_a_replaced_member_ends_after_its_error() {
    let (_server, client) = scene(Server::start()).await;
    let join = || Consumer::builder().group("g").topics(["out"]).instance_id("a").join(&client);
    let mut first = join().await.unwrap();
    let _second = join().await.unwrap();
    assert_eq!(first.next().await.unwrap().unwrap_err().code(), ErrorCode::InstanceTaken);
    assert!(first.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_transactions_do_not_use_up_the_snapshots_of_a_node() {
    let (_server, client) = scene(Server::start()).await;
    for _ in 0..1100 {
        client.begin().get("out", "key").await.unwrap();
    }
    let metrics = client.metrics().await.unwrap();
    let rejections = metrics.lines().find(|line| line.contains("transaction-snapshots"));
    assert!(rejections.is_none_or(|line| line.ends_with(" 0")), "{rejections:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_ignores_the_case_of_collection_names() {
    let (_server, client) = scene(Server::start()).await;
    let mut tx = client.begin();
    tx.put("out", "key", "first").unwrap();
    tx.put("OUT", "key", "last").unwrap();
    assert_eq!(tx.get("Out", "key").await.unwrap().unwrap(), "last");
    tx.commit().await.unwrap();
    assert_eq!(outputs(&client).await, ["last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_commit_is_not_applied_to_a_new_collection_with_the_same_name() {
    let (server, direct) = scene(Server::start()).await;
    let proxy = Proxy::start(server.address).await;
    let mut tx = client(proxy.address, Transport::Stream).await.begin();
    tx.put("out", "key", "the answer is lost").unwrap();
    proxy.lose_reply_to(b"the answer is lost");
    let is_stored = async || direct.get(Get::new("out", "key")).await.unwrap().value.is_some();
    let replace = async {
        wait_until_async("the commit is applied", is_stored).await;
        direct.rename_collection("out", "old").await.unwrap();
        direct.ensure_collection("out", 1).await.unwrap();
        proxy.cut();
    };
    assert_eq!(tokio::join!(tx.commit(), replace).0.unwrap_err().code(), ErrorCode::UnknownOutcome);
    assert!(!is_stored().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_learns_of_added_partitions() {
    let (server, old) = scene(Server::start()).await;
    let key_index = wire::KeyIndex::Off.into();
    let settings = wire::CollectionSettings { partitions: 1, key_index, ..Default::default() };
    old.create_collection("events", settings).await.unwrap();
    let count = async || old.partitions("events").await.unwrap().count();
    assert_eq!(count().await, 1);
    let changes = CollectionChanges { partitions: Some(2), ..CollectionChanges::default() };
    let other = client(server.address, Transport::Stream).await;
    other.alter_collection("events", changes).await.unwrap();
    wait_until_async("the client has two partitions", async || count().await == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_reconnect_after_the_deadline_of_their_opening() {
    let (server, direct) = scene(Server::start()).await;
    let proxy = Proxy::start(server.address).await;
    let behind = client(proxy.address, Transport::Stream).await;
    let deadline = Instant::now() + Duration::from_secs(5);
    let limited = behind.with_deadline(Some(deadline));
    let producer = Producer::open(&limited, "in", ProducerOptions::default()).await.unwrap();
    let mut consumer = Consumer::open(&limited, "out", ConsumerOptions::default()).await.unwrap();
    sleep_until(deadline).await;
    proxy.cut();
    direct.put(Put::new("out", "key", "value")).await.unwrap();
    producer.send(Record::new(b"three")).await.unwrap();
    within_limit("the record arrives", consumer.next()).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_transaction_also_rewinds_the_batches_that_it_did_not_reach() {
    let (_server, client) = scene(Server::start()).await;
    for name in ["out", "default"] {
        client.put(Put::new(name, "key", "value")).await.unwrap();
    }
    let builder = Consumer::builder().group("g").topics(["out", "default"]);
    let mut member = builder.join(&client).await.unwrap();
    for _ in 0..2 {
        let [first, second] = [next(&mut member).await, next(&mut member).await];
        assert_ne!(first.collection(), second.collection());
        client.begin().consumed(&first).unwrap();
        member.seek(first.collection(), first.partition, 0).unwrap();
    }
    // A batch that the worker still holds is not repeated.
    let [failing, held] = [next(&mut member).await, next(&mut member).await];
    client.begin().consumed(&failing).unwrap();
    for _ in 0..3 {
        let again = next(&mut member).await;
        assert_eq!(again.collection(), failing.collection());
        client.begin().consumed(&again).unwrap();
    }
    assert_eq!(commit(&client, &[&held]).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seek_to_a_failed_batch_keeps_the_earlier_batches_of_its_transaction() {
    let (_server, client) = scene(Server::start()).await;
    let mut member = member(&client).await;
    let mut transaction = client.begin();
    for _ in 0..2 {
        transaction.consumed(&next(&mut member).await).unwrap();
    }
    drop(transaction);
    member.seek("in", 0, 1).unwrap();
    assert_eq!(next(&mut member).await.base_offset(), 0);
}
