//! What a program sees that reads for a consumer group.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_client::{
    Client, CollectionPartition, Consumer, ConsumerBuilder, ErrorCode, GroupConsumer, Producer,
    ProducerOptions, Record, Transport, wire,
};
use prkdb_testkit::TIME_LIMIT;
use tokio::time::timeout;

use crate::{clients::client, server::Server};

/// A node with the collections `a` and `b` of two partitions, five records in each partition.
async fn with_records() -> (Server, Client) {
    let server = Server::start();
    let client = client(server.address, Transport::Stream).await;
    for name in ["a", "b"] {
        let settings = wire::CollectionSettings {
            partitions: 2,
            key_index: wire::KeyIndex::Off.into(),
            ..wire::CollectionSettings::default()
        };
        client.create_collection(name, settings).await.unwrap();
        produce(&client, name, 0..5).await;
    }
    (server, client)
}

/// Appends numbers to both partitions of a collection.
async fn produce(client: &Client, collection: &str, numbers: std::ops::Range<u8>) {
    let producer = Producer::open(client, collection, ProducerOptions::default()).await.unwrap();
    for number in numbers {
        for partition in 0..2 {
            let value = [number];
            let record = Record { partition: Some(partition), ..Record::new(&value) };
            let _delivery = producer.enqueue(record).await.unwrap();
        }
    }
    producer.close().await.unwrap();
}

fn builder() -> ConsumerBuilder {
    Consumer::builder().group("g").topics(["a", "b"])
}

/// Confirms so many records; returns them as collection, partition and offset.
async fn take(consumer: &mut GroupConsumer, count: usize) -> BTreeSet<(String, u32, u64)> {
    let mut taken = BTreeSet::new();
    while taken.len() < count {
        let next = timeout(TIME_LIMIT, consumer.next()).await.expect("nothing comes");
        let record = next.unwrap().unwrap();
        let place = (record.collection().to_owned(), record.partition, record.offset);
        assert!(taken.insert(place), "{record:?} came twice");
        record.done();
    }
    taken
}

/// Returns where the group is in the partitions of a collection.
async fn commits(client: &Client, collection: &str) -> Vec<u64> {
    let reply = client.fetch_offsets("g", collection).await.unwrap();
    reply.offsets.iter().map(|commit| commit.offset).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_several_collections_are_committed_when_they_are_done() {
    let (_server, client) = with_records().await;
    let mut consumer = builder().join(&client).await.unwrap();
    assert_eq!(take(&mut consumer, 20).await.len(), 20);
    consumer.leave().await.unwrap();
    assert_eq!(
        (commits(&client, "a").await, commits(&client, "b").await),
        (vec![5, 5], vec![5, 5])
    );

    produce(&client, "a", 5..9).await;
    let mut consumer = builder().join(&client).await.unwrap();
    take(&mut consumer, 3).await;
    consumer.commit().await.unwrap();
    let committed: u64 = commits(&client, "a").await.iter().sum();
    assert_eq!(committed, 13);
    let _unconfirmed = consumer.next().await;
    consumer.leave().await.unwrap();
    assert_eq!(commits(&client, "a").await.iter().sum::<u64>(), committed);
    let mut consumer = builder().join(&client).await.unwrap();
    take(&mut consumer, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_are_paused_sought_and_told() {
    let (_server, client) = with_records().await;
    let told = Arc::new(Mutex::new(Vec::new()));
    let tell = |what: &'static str| {
        let told = Arc::clone(&told);
        move |partitions: &[CollectionPartition]| {
            told.lock().unwrap().push((what, partitions.len()));
        }
    };
    let joining = builder().on_assigned(tell("come")).on_revoked(tell("go")).join(&client);
    let mut consumer = joining.await.unwrap();
    take(&mut consumer, 20).await;
    consumer.pause("a", 0).unwrap();
    produce(&client, "a", 5..6).await;
    assert_eq!(take(&mut consumer, 1).await, BTreeSet::from([("a".to_owned(), 1, 5)]));
    consumer.seek("b", 1, 3).unwrap();
    let again = BTreeSet::from([("b".to_owned(), 1, 3), ("b".to_owned(), 1, 4)]);
    assert_eq!(take(&mut consumer, 2).await, again);
    consumer.resume("a", 0).unwrap();
    assert_eq!(take(&mut consumer, 1).await, BTreeSet::from([("a".to_owned(), 0, 5)]));
    let refused = consumer.seek("b", 7, 0).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::NotOwner);
    assert_eq!(*told.lock().unwrap(), [("come", 4)]);

    // Another one gets half of it, while the first reads on.
    let mut other = builder().join(&client).await.unwrap();
    produce(&client, "a", 6..7).await;
    produce(&client, "b", 5..6).await;
    let (mut one, mut two) = (BTreeSet::new(), BTreeSet::new());
    let both = async {
        while one.len() + two.len() < 4 {
            let (record, seen) = tokio::select! {
                record = consumer.next() => (record, &mut one),
                record = other.next() => (record, &mut two),
            };
            let record = record.unwrap().unwrap();
            record.done();
            seen.insert((record.collection().to_owned(), record.partition, record.offset));
        }
    };
    timeout(TIME_LIMIT, both).await.expect("nothing comes");
    assert!(one.is_disjoint(&two), "{one:?} {two:?}");
    let settled = async {
        while consumer.partitions().count() != 2 || other.partitions().count() != 2 {
            tokio::select! {
                record = consumer.next() => record.unwrap().unwrap().done(),
                record = other.next() => record.unwrap().unwrap().done(),
                () = tokio::time::sleep(Duration::from_millis(10)) => {}
            }
        }
    };
    timeout(TIME_LIMIT, settled).await.expect("the partitions are not shared");
    assert!(told.lock().unwrap().contains(&("go", 2)), "{:?}", told.lock().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_has_its_partitions_after_a_restart_and_is_there_once() {
    let (_server, client) = with_records().await;
    let named = |id: &str| builder().instance_id(id).join(&client);
    let (mut left, mut right) = (named("left").await.unwrap(), named("right").await.unwrap());
    let shared = async {
        while left.partitions().count() != 2 || right.partitions().count() != 2 {
            tokio::select! {
                record = left.next() => record.unwrap().unwrap().done(),
                record = right.next() => record.unwrap().unwrap().done(),
                () = tokio::time::sleep(Duration::from_millis(10)) => {}
            }
        }
    };
    timeout(TIME_LIMIT, shared).await.expect("the partitions are not shared");
    let had: Vec<CollectionPartition> = left.partitions().cloned().collect();
    left.leave().await.unwrap();
    let mut left = named("left").await.unwrap();
    let back = async {
        while left.partitions().count() != 2 {
            tokio::select! {
                record = left.next() => record.unwrap().unwrap().done(),
                record = right.next() => record.unwrap().unwrap().done(),
                () = tokio::time::sleep(Duration::from_millis(10)) => {}
            }
        }
    };
    timeout(TIME_LIMIT, back).await.expect("it does not get its partitions");
    assert_eq!(right.partitions().count(), 2, "nothing moved to the other one");
    assert_eq!(left.partitions().cloned().collect::<Vec<_>>(), had);
    // A second one of the name takes over, and the first is told why it is out.
    let _second = named("left").await.unwrap();
    let out = async {
        loop {
            match left.next_batch().await {
                Ok(batch) => batch.unwrap().done(),
                Err(error) => break error,
            }
        }
    };
    let error = timeout(TIME_LIMIT, out).await.expect("it is not told");
    assert_eq!(error.code(), ErrorCode::InstanceTaken);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_works_for_too_long_is_out_until_it_asks_for_more() {
    let (_server, client) = with_records().await;
    // A short session, so that it looks often whether its work takes too long.
    let hasty = builder().session_timeout(Duration::from_secs(1));
    let mut slow = hasty.processing_timeout(Duration::from_secs(1)).join(&client).await.unwrap();
    let _unfinished = slow.next().await;
    // Meanwhile it asks for nothing, and another one gets all of it: also what it has not done.
    let mut other = builder().join(&client).await.unwrap();
    take(&mut other, 20).await;
    other.leave().await.unwrap();
    produce(&client, "a", 5..6).await;
    let next = BTreeSet::from([("a".to_owned(), 0, 5), ("a".to_owned(), 1, 5)]);
    assert_eq!(take(&mut slow, 2).await, next);
}

#[test]
fn a_program_without_async_reads_for_a_group_too() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (server, client) = runtime.block_on(with_records());
    let options = prkdb_client::ClientOptions {
        servers: vec![server.address.to_string().parse().unwrap()],
        ..prkdb_client::ClientOptions::default()
    };
    let blocking = prkdb_client::blocking::Client::connect(options).unwrap();
    let joining = prkdb_client::blocking::GroupConsumer::join(&blocking, builder());
    let mut consumer = joining.unwrap();
    let records =
        consumer.by_ref().take(20).map(Result::unwrap).inspect(prkdb_client::ConsumedRecord::done);
    assert_eq!(records.map(|record| record.offset).sum::<u64>(), 40);
    consumer.leave().unwrap();
    assert_eq!(runtime.block_on(commits(&client, "a")), [5, 5]);
}
