//! Transactions that append events and commit offsets.

use prkdb_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Endpoint, ErrorCode, FetchedBatch, Get,
    GroupConsumer, Isolation, Producer, ProducerOptions, Record, Transport, blocking, wire,
};
use prkdb_testkit::{wait_until_async, within_limit};

use crate::{clients::client, proxy::Proxy, server::Server};

/// Returns a node with two batches in `in`, and the colocated collection `out`.
pub(crate) async fn scene(server: Server) -> (Server, Client) {
    let client = client(server.address, Transport::Stream).await;
    let placement = wire::Placement::Colocated.into();
    let settings = wire::CollectionSettings { partitions: 1, placement, ..Default::default() };
    client.create_collection("out", settings).await.unwrap();
    client.ensure_collection("in", 1).await.unwrap();
    let producer = Producer::open(&client, "in", ProducerOptions::default()).await.unwrap();
    for value in [b"one", b"two"] {
        producer.send(Record::new(value)).await.unwrap();
    }
    (server, client)
}

pub(crate) async fn member(client: &Client) -> GroupConsumer {
    Consumer::builder().group("g").topics(["in"]).join(client).await.unwrap()
}

pub(crate) async fn next(member: &mut GroupConsumer) -> FetchedBatch {
    within_limit("a batch arrives", member.next_batch()).await.unwrap().unwrap()
}

pub(crate) async fn offset(client: &Client) -> u64 {
    client.fetch_offsets("g", "in").await.unwrap().offsets.first().map_or(0, |one| one.offset)
}

/// Returns the values of `out`.
pub(crate) async fn outputs(client: &Client) -> Vec<String> {
    let mut tx = client.begin();
    tx.append("out", Record::new(b"end")).unwrap();
    tx.commit().await.unwrap();
    let mut reader = Consumer::open(client, "out", ConsumerOptions::default()).await.unwrap();
    let mut values = Vec::new();
    loop {
        let value = reader.next().await.unwrap().unwrap().value.unwrap();
        if value == "end" {
            return values;
        }
        values.push(String::from_utf8(value.to_vec()).unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_whose_answer_is_lost_is_not_refused_for_the_offset_that_it_moved() {
    let (server, direct) = scene(Server::start()).await;
    let proxy = Proxy::start(server.address).await;
    let behind = client(proxy.address, Transport::Stream).await;
    let mut member = member(&direct).await;
    let mut tx = behind.begin();
    tx.consumed(&next(&mut member).await).unwrap();
    tx.put("out", "key", "put").unwrap();
    tx.append("out", Record::new(b"the answer is lost").key(b"event")).unwrap();
    proxy.lose_reply_to(b"the answer is lost");
    let cut = async {
        wait_until_async("the commit is applied", async || offset(&direct).await == 1).await;
        proxy.cut();
    };
    assert!(tokio::join!(tx.commit(), cut).0.unwrap().duplicate);
    assert_eq!(outputs(&behind).await, ["put", "the answer is lost"]);
    assert!(direct.get(Get::new("out", "event")).await.unwrap().value.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_is_committed_once_and_only_by_its_owner() {
    let (_server, client) = scene(Server::start()).await;
    let commit = async |batch: &FetchedBatch, value: &[u8]| {
        let mut tx = client.begin();
        tx.consumed(batch).unwrap();
        tx.append("out", Record::new(value)).unwrap();
        tx.commit().await.map(drop).map_err(|error| error.code())
    };
    let mut first = member(&client).await;
    let batch = next(&mut first).await;
    assert_eq!(commit(&batch, b"once").await, Ok(()));
    assert_eq!(commit(&batch, b"twice").await, Err(ErrorCode::NotOwner));
    let batch = next(&mut first).await;
    first.leave().await.unwrap();
    assert_eq!(commit(&batch, b"after leaving").await, Err(ErrorCode::NotOwner));
    assert_eq!(offset(&client).await, 1);
    assert_eq!(outputs(&client).await, ["once"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_whose_transaction_did_not_commit_comes_again() {
    let (_server, client) = scene(Server::start()).await;
    let mut member = member(&client).await;
    let mut tx = client.begin();
    tx.consumed(&next(&mut member).await).unwrap();
    tx.rollback().await.unwrap();
    let again = next(&mut member).await;
    assert_eq!(again.base_offset(), 0);
    let mut tx = client.begin();
    tx.consumed(&again).unwrap();
    tx.savepoint("before").unwrap();
    tx.append("out", Record::new(b"undone")).unwrap();
    tx.rollback_to_savepoint("before").unwrap();
    tx.commit().await.unwrap();
    assert_eq!((offset(&client).await, next(&mut member).await.base_offset()), (1, 1));
    assert_eq!(outputs(&client).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn movable_outputs_and_batches_without_a_group_are_refused() {
    let (_server, client) = scene(Server::start_with_shards(2)).await;
    let append = async |collection| {
        let mut tx = client.begin();
        tx.append(collection, Record::new(b"event")).unwrap();
        tx.commit().await
    };
    let settings = wire::CollectionSettings {
        partitions: 1,
        key_index: wire::KeyIndex::Off.into(),
        ..Default::default()
    };
    client.create_collection("events", settings).await.unwrap();
    let error = append("events").await.unwrap_err();
    assert_eq!(
        (error.code(), error.hint()),
        (ErrorCode::CrossShard, Some("prkdb collection alter events --colocate"))
    );
    client.colocate("events").await.unwrap();
    append("events").await.unwrap();
    client.ensure_collection("spread", 2).await.unwrap();
    assert_eq!(client.colocate("spread").await.unwrap_err().code(), ErrorCode::AlterRefused);

    let mut alone = Consumer::open(&client, "in", ConsumerOptions::default()).await.unwrap();
    let refused = client.begin().consumed(&alone.next_batch().await.unwrap().unwrap()).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::InvalidArgument);
}

#[test]
fn the_blocking_client_commits_events_and_offsets() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (server, reader) = runtime.block_on(scene(Server::start()));
    let servers = vec![Endpoint::parse(&server.address.to_string()).unwrap()];
    let client =
        blocking::Client::connect(ClientOptions { servers, ..ClientOptions::default() }).unwrap();
    let builder = blocking::Consumer::builder().group("g").topics(["in"]);
    let mut member = blocking::GroupConsumer::join(&client, builder).unwrap();
    for _ in 0..2 {
        let batch = member.next_batch().unwrap().unwrap();
        let copy = |tx: &mut blocking::Transaction| {
            tx.consumed(&batch)?;
            batch
                .records()
                .try_for_each(|record| tx.append("out", Record::new(record?.value.unwrap())))
        };
        client.transact(Isolation::Snapshot, copy).unwrap();
    }
    assert_eq!(runtime.block_on(offset(&reader)), 2);
    assert_eq!(runtime.block_on(outputs(&reader)), ["one", "two"]);
}
