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
    producer.send(Record::new(b"before")).await.unwrap().await.unwrap();
    let group = Consumer::builder().group("readers").topics(["events"]);
    let mut consumer = group.join(&client).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().value.unwrap(), "before");

    server.kill();
    let calls = tokio::spawn(async move {
        tokio::join!(
            client.put(Put::new("default", "key", "value")),
            async { producer.send(Record::new(b"after")).await?.await },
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
