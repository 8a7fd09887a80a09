//! Workers that hold batches, seek, or receive batches that are too large for a transaction.

use std::time::Duration;

use prkdb_client::{
    Client, Consumer, ConsumerBuilder, ErrorCode, Producer, ProducerOptions, Record,
    TransactionOptions,
    wire::{TruncateCollectionRequest, truncate_collection_request::Before},
};

use crate::{
    handles::commit,
    once::{member, next, offset, scene},
    server::Server,
};

fn worker() -> ConsumerBuilder {
    let builder = Consumer::builder().group("g").topics(["in"]);
    builder.commit_interval(Duration::from_millis(1))
}

/// Appends one batch to the two records of the scene.
pub(crate) async fn append(client: &Client, records: u32) {
    let options = ProducerOptions { linger: Duration::from_hours(1), ..ProducerOptions::default() };
    let producer = Producer::open(client, "in", options).await.unwrap();
    for _ in 0..records {
        let _delivery = producer.enqueue(Record::new(b"more")).await.unwrap();
    }
    producer.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_passes_only_confirmed_batches() {
    let (_server, client) = scene(Server::start()).await;
    append(&client, 1).await;
    let mut member = member(&client).await;
    let [held, skipped, last] =
        [next(&mut member).await, next(&mut member).await, next(&mut member).await];
    skipped.done();
    assert_eq!(commit(&client, &[&last]).await, Err(ErrorCode::NotOwner));
    assert_eq!(offset(&client).await, 0);
    held.done();
    assert_eq!(commit(&client, &[&last]).await, Ok(()));
    assert_eq!(offset(&client).await, 3);
}

/// A forward seek was committed in the background, so a restart lost the batch that the worker held.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forward_seek_is_stored_only_by_the_next_commit() {
    let (_server, client) = scene(Server::start()).await;
    append(&client, 5).await;
    for commits in [false, true] {
        let mut member = worker().batch_records(1).join(&client).await.unwrap();
        let held = next(&mut member).await;
        member.seek("in", 0, 3).unwrap();
        let sought = next(&mut member).await;
        assert_eq!((held.base_offset(), sought.base_offset()), (0, 3));
        if commits {
            assert_eq!(commit(&client, &[&held, &sought]).await, Ok(()));
            member.seek("in", 0, 6).unwrap();
            member.commit().await.unwrap();
        }
        member.leave().await.unwrap();
        assert_eq!(offset(&client).await, if commits { 6 } else { 0 });
    }
}

/// The group stored the removed offset, and then no member could start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seek_to_a_removed_offset_is_not_committed() {
    let (_server, client) = scene(Server::start()).await;
    let mut member = worker().join(&client).await.unwrap();
    assert_eq!(commit(&client, &[&next(&mut member).await]).await, Ok(()));
    member.leave().await.unwrap();
    let request = TruncateCollectionRequest {
        drop_unread: true,
        collection_id: 0,
        name: "in".to_owned(),
        partition: None,
        before: Some(Before::Offset(1)),
    };
    client.truncate_collection(request).await.unwrap();
    for builder in [worker(), Consumer::builder().group("g").topics(["in"])] {
        let mut member = builder.join(&client).await.unwrap();
        let _held = next(&mut member).await;
        member.seek("in", 0, 0).unwrap();
        assert_eq!(member.next_batch().await.unwrap_err().code(), ErrorCode::OffsetOutOfRange);
        assert!(member.next().await.is_none());
        assert_eq!(member.commit().await.unwrap_err().code(), ErrorCode::OffsetOutOfRange);
        assert_eq!(offset(&client).await, 1);
    }
    let mut member = worker().skip_trimmed().join(&client).await.unwrap();
    assert_eq!(commit(&client, &[&next(&mut member).await]).await, Ok(()));
    member.seek("in", 0, 0).unwrap();
    assert_eq!(next(&mut member).await.base_offset(), 1);
    assert_eq!((offset(&client).await, member.trimmed()), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_records_gets_a_worker_past_a_batch_whose_output_is_too_large() {
    let (_server, client) = scene(Server::start()).await;
    append(&client, 20).await;
    let work = async |builder: ConsumerBuilder| {
        let mut member = builder.join(&client).await?;
        let mut transactions = 0;
        while offset(&client).await < 22 {
            let batch = next(&mut member).await;
            let mut tx =
                client.begin_with(TransactionOptions { bytes_max: 8000, ..Default::default() });
            tx.consumed(&batch)?;
            for record in batch.records() {
                tx.put("out", record?.offset.to_string(), vec![0; 1000])?;
            }
            tx.commit().await?;
            transactions += 1;
        }
        Ok::<_, prkdb_client::ClientError>(transactions)
    };
    let error = work(worker()).await.unwrap_err();
    assert!(error.to_string().contains("batch_records"), "{error}");
    assert_eq!(work(worker().batch_records(5)).await.unwrap(), 4);
}
