//! Broken streams, moved leaders, damaged batches and refusals.

use super::*;

#[tokio::test]
async fn nothing_comes_twice_or_is_lost_when_streams_are_cut() {
    let mut rounds = JoinSet::new();
    for replies in 0..8 {
        rounds.spawn(async move {
            let fake = fake_with(2, 10).await;
            let cuts = [0, replies, replies / 2, 0, replies].map(FetchStep::CutAfter);
            fake.state().stream.fetch_script.extend(cuts);
            let options = ClientOptions { retries: 10, ..fake.options() };
            let client = Client::connect(options).await.unwrap();
            let ends = until(&[(0, 50), (1, 50)]);
            let mut consumer = Consumer::open(&client, "events", ends).await.unwrap();
            let read = read(&mut consumer).await;
            assert_eq!(read, BTreeMap::from([(0, offsets(0..50)), (1, offsets(0..50))]));
        });
    }
    rounds.join_all().await;
}

#[tokio::test]
async fn a_connection_that_was_cut_is_made_again() {
    let fake = fake_with(1, 4).await;
    let proxy = crate::proxy::Proxy::start(&fake.address).await;
    fake.state().leader = proxy.endpoint.to_string();
    let options = ClientOptions { servers: vec![proxy.endpoint.clone()], ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    let mut consumer = Consumer::open(&client, "events", until(&[(0, 25)])).await.unwrap();
    for offset in 0..20 {
        assert_eq!(consumer.next().await.unwrap().unwrap().offset, offset);
    }
    proxy.cut();
    append(&fake, 0, batch(20, 5, Compression::None));
    assert_eq!(read(&mut consumer).await[&0], offsets(20..25));
}

#[tokio::test]
async fn a_damaged_batch_is_named_and_is_the_last_word() {
    let fake = fake_with(1, 2).await;
    let whole = batch(10, 5, Compression::None);
    let mut tail = whole.tail().to_vec();
    *tail.last_mut().unwrap() ^= 1;
    append(&fake, 0, Batch::from_parts(*whole.head(), Bytes::from(tail)).unwrap());
    let mut consumer = open(&fake, ConsumerOptions::default()).await;
    for _ in 0..2 {
        consumer.next_batch().await.unwrap().unwrap();
    }
    let error = consumer.next_batch().await.unwrap_err();
    let ClientError::Corrupt { collection, partition, offset, .. } = &error else {
        panic!("{error}")
    };
    assert_eq!((collection.as_ref(), *partition, *offset), ("events", 0, 10));
    assert_eq!((error.kind(), error.exit_code()), (ErrorKind::Corrupt, 12));
    assert_eq!(
        error.to_string(),
        "collection 'events', partition 0: the batch at offset 10 is damaged"
    );
    assert!(consumer.next_batch().await.is_err());
    assert!(consumer.next().await.is_none(), "a stream ends with it");
    assert_eq!(consumer.position(0), Some(10));
}

#[tokio::test]
async fn batches_that_go_back_are_refused() {
    let fake = fake_with(1, 2).await;
    append(&fake, 0, batch(8, 5, Compression::None));
    let mut consumer = open(&fake, ConsumerOptions::default()).await;
    for _ in 0..2 {
        consumer.next_batch().await.unwrap().unwrap();
    }
    let error = consumer.next_batch().await.unwrap_err();
    assert!(matches!(error, ClientError::Protocol { .. }), "{error}");
    assert!(error.to_string().contains("from offset 10 to a batch at 8"), "{error}");
}

#[tokio::test]
async fn an_offset_that_is_not_there_is_final_and_keeps_the_servers_words() {
    let fake = fake_with(1, 2).await;
    fake.state().stream.log_start = 5;
    let options = ConsumerOptions { start: StartAt::Offset(3), ..ConsumerOptions::default() };
    let mut consumer = open(&fake, options).await;
    let error = consumer.next_batch().await.unwrap_err();
    assert_eq!((error.code(), error.kind()), (ErrorCode::OffsetOutOfRange, ErrorKind::Invalid));
    assert_eq!(error.to_string(), "scripted offset_out_of_range");
    assert_eq!(fake.state().stream.fetches.len(), 1, "it is not tried again");
}

#[tokio::test]
async fn a_refusal_of_an_offset_that_was_skipped_meanwhile_is_forgotten() {
    let fake = fake_with(3, 2).await;
    fake.state().stream.log_start = 5;
    // The reply for partition 1 arrives between two refusals, and the first skip moves both other partitions.
    let partitions = [(0, 3), (1, 5), (2, 3)].map(|(number, at)| (number, StartAt::Offset(at)));
    let options =
        ConsumerOptions { partitions: partitions.into(), ..until(&[(0, 10), (1, 10), (2, 10)]) };
    let client = fake.client().await;
    let mut consumer = Consumer::open(&client, "events", options).await.unwrap().skip_trimmed();
    // The three replies arrive during another call.
    client.list_offsets("events", Vec::new()).await.unwrap();
    let all = BTreeMap::from([0, 1, 2].map(|number| (number, offsets(5..10))));
    assert_eq!(read(&mut consumer).await, all);
    assert_eq!(consumer.trimmed(), 4);
}

#[tokio::test]
async fn a_partition_that_does_not_exist_is_named() {
    let fake = fake_with(2, 1).await;
    let options = ConsumerOptions {
        partitions: BTreeMap::from([(2, StartAt::Earliest)]),
        ..ConsumerOptions::default()
    };
    let error = Consumer::open(&fake.client().await, "events", options).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::PartitionNotFound);
    assert_eq!(
        error.to_string(),
        "collection 'events' has no partition 2; its partition count is 2"
    );
}

#[tokio::test]
async fn a_leader_that_moved_is_followed() {
    let old = fake_with(1, 4).await;
    let new = fake_with(1, 4).await;
    let mut detail = refusal(ErrorCode::NotLeader, v1::Outcome::Unspecified);
    detail.leader_address.clone_from(&new.address);
    let status = status_with(Code::Unavailable, &detail);
    old.state().stream.fetch_script.extend([FetchStep::CutAfter(2), FetchStep::Refuse(status)]);
    let mut consumer = open(&old, until(&[(0, 20)])).await;
    assert_eq!(read(&mut consumer).await[&0], offsets(0..20));
    assert_eq!(new.state().stream.fetches.len(), 1);
    // From then on another collection of that name is not what is asked for.
    let asked = |fake: &Fake| fake.state().stream.fetches.last().unwrap().collection_id;
    assert_eq!(old.state().stream.fetches[0].collection_id, 0);
    assert_eq!((asked(&old), asked(&new)), (COLLECTION_ID, COLLECTION_ID));
}

#[tokio::test]
async fn retries_run_out_and_the_next_call_goes_on_from_the_same_place() {
    let fake = fake_with(1, 4).await;
    let client = Client::connect(ClientOptions { retries: 1, ..fake.options() }).await.unwrap();
    let gone = FetchStep::Refuse(Status::unavailable("gone"));
    let script = [FetchStep::CutAfter(2), gone.clone(), gone];
    fake.state().stream.fetch_script.extend(script);
    let mut consumer = Consumer::open(&client, "events", until(&[(0, 20)])).await.unwrap();
    for _ in 0..2 {
        consumer.next_batch().await.unwrap().unwrap();
    }
    let error = consumer.next_batch().await.unwrap_err();
    assert!(matches!(error, ClientError::Broken { .. }), "{error}");
    assert_eq!((error.exit_code(), error.is_retryable()), (4, true));
    assert_eq!(read(&mut consumer).await[&0], offsets(10..20));
}

#[tokio::test]
async fn a_partition_without_a_leader_stops_no_other() {
    let fake = fake_with(2, 4).await;
    fake.state().stream.fetch_script.push_back(FetchStep::WithoutLeader(1));
    let mut consumer = open(&fake, until(&[(0, 20), (1, 20)])).await;
    let all = BTreeMap::from([(0, offsets(0..20)), (1, offsets(0..20))]);
    assert_eq!(read(&mut consumer).await, all);
    let again = fake.state().stream.fetches[1].starts.clone();
    assert_eq!(again.iter().map(|start| start.partition).collect::<Vec<_>>(), [1]);
}

#[tokio::test]
async fn a_consumer_that_rests_while_it_reconnects_holds_up_no_call() {
    let fake = fake_with(1, 0).await;
    fake.state().stream.fetch_script.push_back(FetchStep::CutAfter(0));
    let client = fake.client().await;
    let mut consumer = Consumer::open(&client, "events", ConsumerOptions::default()).await.unwrap();
    let before = fake.state().metadata_calls;
    // The consumer is last polled while it asks for the leaders, which only one caller does at a time.
    while fake.state().metadata_calls == before {
        tokio::select! {
            biased;
            batch = consumer.next_batch() => panic!("{batch:?}"),
            () = std::future::ready(()) => tokio::task::yield_now().await,
        }
    }
    timeout(TIME_LIMIT, client.partitions("events")).await.unwrap().unwrap();
}
