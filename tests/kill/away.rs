//! A node that is away for a moment, as in an upgrade. Clients with their default settings wait for it.

use std::time::Duration;

use prkdb_client::{Client, ClientOptions, Consumer, Producer, ProducerOptions, Put, Record};

use super::server::Server;

/// Longer than three retries take.
const AWAY: Duration = Duration::from_millis(1_500);

#[tokio::test(flavor = "multi_thread")]
async fn clients_wait_for_a_node_that_restarts() {
    let mut server = Server::start();
    let options = ClientOptions::at(&server.address.to_string()).unwrap();
    let client = Client::connect(options).await.unwrap();
    client.ensure_collection("events", 1).await.unwrap();
    let producer = Producer::open(&client, "events", ProducerOptions::default()).await.unwrap();
    producer.send(Record::new(b"before")).await.unwrap();
    let group = Consumer::builder().group("readers").topics(["events"]);
    let mut consumer = group.join(&client).await.unwrap();
    let record = consumer.next().await.unwrap().unwrap();
    record.done();
    assert_eq!(record.value.unwrap(), "before");

    server.kill();
    let calls = tokio::spawn(async move {
        tokio::join!(
            client.put(Put::new("default", "key", "value")),
            async { producer.send(Record::new(b"after")).await },
            consumer.next(),
        )
    });
    tokio::time::sleep(AWAY).await;
    server.start_again();
    let (put, produced, consumed) = calls.await.unwrap();
    put.unwrap();
    produced.unwrap();
    assert_eq!(consumed.unwrap().unwrap().value.unwrap(), "after");
    server.kill();
}

#[tokio::test]
async fn a_node_that_stays_away_is_named_when_the_timeout_is_over() {
    let mut server = Server::start();
    let address = server.address.to_string();
    let client = Client::connect(ClientOptions::at(&address).unwrap()).await.unwrap();
    server.kill();
    let begun = tokio::time::Instant::now();
    let client = client.with_deadline(Some(begun + Duration::from_secs(1)));
    let error = client.put(Put::new("default", "key", "value")).await.unwrap_err();
    assert!(begun.elapsed() >= AWAY / 2, "{:?}", begun.elapsed());
    assert_eq!(error.code().name(), "unreachable", "{error}");
    assert!(error.to_string().contains(&address), "{error}");
}

/// The producer stopped permanently, so every later call failed.
#[tokio::test(flavor = "multi_thread")]
async fn producer_resumes_after_an_outage_that_exceeds_its_retries() {
    let mut server = Server::start();
    let options = ClientOptions::at(&server.address.to_string()).unwrap();
    let client = Client::connect(options.clone()).await.unwrap();
    client.ensure_collection("events", 1).await.unwrap();
    let impatient = Client::connect(ClientOptions { retries: 0, ..options }).await.unwrap();
    let producer = Producer::open(&impatient, "events", ProducerOptions::default()).await.unwrap();
    let send = async || producer.send(Record::new(b"record")).await;
    send().await.unwrap();

    server.kill();
    send().await.unwrap_err();
    producer.resume(0).await.unwrap();
    send().await.unwrap_err();
    assert!(!producer.flush().await.unwrap_err().is_retryable());
    server.start_again();
    assert!(matches!(send().await, Err(prkdb_client::ClientError::Halted { partition: 0 })));
    let is_reachable = async || impatient.list_offsets("events", Vec::new()).await.is_ok();
    prkdb_testkit::wait_until_async("the node is reachable", is_reachable).await;
    producer.resume(0).await.unwrap();
    assert_eq!(send().await.unwrap().offset, 1);
    producer.close().await.unwrap();
}
