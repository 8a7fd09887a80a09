//! A group commits only confirmed records, and `Ok` from a write is true in every field.

use std::time::Duration;

use prkdb_client::{
    ClientError, ConsumedRecord, Delete, ErrorCode, Get, GroupConsumer, Outcome, Producer,
    ProducerOptions, Put, Record, Transport,
};
use prkdb_testkit::{wait_until_async, within_limit};

use crate::{
    clients::client,
    once::{member, next, offset, scene},
    proxy::Proxy,
    server::Server,
    workers::append,
};

async fn record(member: &mut GroupConsumer) -> Result<ConsumedRecord, ClientError> {
    within_limit("a record arrives", member.next()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_records_are_committed_up_to_the_first_unconfirmed_one() {
    let (_server, client) = scene(Server::start()).await;
    append(&client, 4).await;
    let mut member = member(&client).await;
    let mut rows = Vec::new();
    for _ in 0..6 {
        rows.push(record(&mut member).await.unwrap());
    }
    for (confirmed, committed) in [(3, 0), (0, 1), (2, 1), (1, 4), (5, 4)] {
        rows[confirmed].done();
        member.commit().await.unwrap();
        assert_eq!(offset(&client).await, committed);
    }
    member.leave().await.unwrap();
    assert_eq!(offset(&client).await, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_record_fails_one_read_and_comes_again() {
    let (_server, client) = scene(Server::start()).await;
    append(&client, 4).await;
    let mut member = member(&client).await;
    for _ in 0..3 {
        let original = record(&mut member).await.unwrap();
        let copy = original.clone();
        drop(original);
        copy.done();
    }
    let [failed, later] = [record(&mut member).await.unwrap(), record(&mut member).await.unwrap()];
    drop((failed.clone(), failed));
    let error = record(&mut member).await.unwrap_err();
    assert!(
        error.to_string().contains("offset 3 of in/0") && error.to_string().contains("done()"),
        "{error}"
    );
    drop(later);
    for expected in 3..5 {
        let again = record(&mut member).await.unwrap();
        assert_eq!(again.offset, expected);
        again.done();
    }
    drop(record(&mut member).await);
    assert_eq!(member.leave().await.unwrap_err().code(), ErrorCode::InvalidArgument);
    assert_eq!(offset(&client).await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn done_skips_a_batch_whose_transaction_has_failed() {
    let (_server, client) = scene(Server::start()).await;
    let mut member = member(&client).await;
    let batch = next(&mut member).await;
    client.begin().consumed(&batch).unwrap();
    batch.done();
    assert_eq!(next(&mut member).await.base_offset(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sent_record_is_stored_although_its_producer_lingers_and_is_dropped() {
    let (_server, client) = scene(Server::start()).await;
    let options = ProducerOptions { linger: Duration::from_hours(1), ..ProducerOptions::default() };
    let producer = Producer::open(&client, "in", options).await.unwrap();
    let stored = within_limit("the record is stored", producer.send(Record::new(b"three"))).await;
    drop(producer);
    assert_eq!(stored.unwrap().offset, 2);
    assert_eq!(client.list_offsets("in", Vec::new()).await.unwrap()[0].log_end, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_write_reports_nothing_false_about_the_previous_value() {
    let (server, direct) = scene(Server::start()).await;
    for key in ["lost-previous", "lost-put", "lost-delete"] {
        let proxy = Proxy::start(server.address).await;
        let behind = client(proxy.address, Transport::Stream).await;
        direct.put(Put::new("out", key, "old")).await.unwrap();
        proxy.lose_reply_to(key.as_bytes());
        let write = async {
            match key {
                "lost-previous" => behind.put(Put::new("out", key, "new").return_previous()).await,
                "lost-put" => behind.put(Put::new("out", key, "new")).await,
                _ => behind.delete(Delete::new("out", key)).await,
            }
        };
        let cut = async {
            let is_changed = async || {
                direct
                    .get(Get::new("out", key))
                    .await
                    .unwrap()
                    .value
                    .is_none_or(|it| it.value != "old")
            };
            wait_until_async("the write is applied", is_changed).await;
            proxy.cut();
        };
        let result = tokio::join!(write, cut).0.map(|it| it.existed).map_err(|it| it.outcome());
        let expected = match key {
            "lost-previous" => Err(Some(Outcome::Applied)),
            "lost-put" => Ok(None),
            _ => Ok(Some(true)),
        };
        assert_eq!(result, expected, "{key}");
    }
}
