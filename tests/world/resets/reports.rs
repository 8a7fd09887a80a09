//! What a node reports about groups: the Kafka members that a reset removes, and partitions that are out of range.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::messages::{
    ConsumerProtocolSubscription, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
    join_group_request::JoinGroupRequestProtocol,
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
    offset_fetch_request::OffsetFetchRequestTopic,
};
use prkdb_client::{
    Client, CollectionChanges, Consumer, ConsumerOptions, ErrorCode, StartAt,
    wire::{
        self,
        plan_offset_reset_request::{Destination, Scope},
    },
    wire::{TruncateCollectionRequest, truncate_collection_request::Before},
};

use super::{CALL_TIMEOUT, COLLECTION, append, create, plan};
use crate::{
    chance,
    hosts::Hosts,
    kafka::{Kafka, text},
    kafka_groups::embedded,
    run::{Run, assert_soon},
};

/// The name of a collection, and of the group that reads it.
const TRIMMED: &str = "trimmed";
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(7);

/// A forced reset cannot fence a Kafka member, so it must report that member.
pub(super) async fn check_kafka_member(run: &Run) {
    let topics = ConsumerProtocolSubscription::default().with_topics(vec![text(COLLECTION)]);
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(embedded(&topics));
    let request = JoinGroupRequest::default()
        .with_group_id(text("kafka"))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let client = run.hosts.client(CALL_TIMEOUT).await;
    Kafka::new(run, RESPONSE_TIME_MAX).ask((None, 3), &request, |it| it.error_code).await.unwrap();
    // The member has no assignment yet, but `truncate --keep-unread` must already count it.
    let described = client.describe_groups(vec!["kafka".to_owned()]).await.unwrap();
    assert_eq!(described[0].members[0].collections, [COLLECTION]);
    let mut request = plan(&client, "kafka", 0).await.unwrap();
    let refusal = client.reset_consumer_offset(request.clone()).await.unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::GroupActive);
    request.force = true;
    let reply = client.reset_consumer_offset(request).await;
    assert_eq!(
        reply.unwrap().removed_kafka_members,
        Some(1),
        "a reset does not report a Kafka member"
    );
    run.count("reported_kafka_members");
}

/// A partition must be reported as out of range exactly if the group's next fetch is refused.
pub(super) async fn check_out_of_range(run: &Run, client: &Client) {
    let mut kafka = Kafka::new(run, RESPONSE_TIME_MAX);
    create(client, TRIMMED, 2).await;
    commit(&mut kafka, 0).await;
    let changes = CollectionChanges { partitions: Some(3), ..CollectionChanges::default() };
    client.alter_collection(TRIMMED, changes).await.unwrap();
    append(client, TRIMMED, 0..3, 10).await;
    let mut count = 0;
    for before in 1..=4 {
        let committed = chance::one_of(&[before - 1, before, 9, 11]);
        commit(&mut kafka, committed).await;
        let request = TruncateCollectionRequest {
            drop_unread: true,
            collection_id: 0,
            name: TRIMMED.to_owned(),
            partition: chance::one_of(&[None, Some(0), Some(1)]),
            before: Some(Before::Offset(before)),
        };
        client.truncate_collection(request).await.unwrap();
        let described = client.describe_groups(vec![TRIMMED.to_owned()]).await.unwrap();
        // The group has no offset in partition 1, and partition 2 was added after its first commit.
        let starts = [StartAt::Offset(committed), StartAt::Earliest, StartAt::Offset(0)];
        count = 0;
        for (partition, start) in (0..).zip(starts) {
            let is_refused = is_refused_in(client, TRIMMED, partition, start).await;
            let reported = &described[0].partitions[partition as usize];
            assert_eq!(reported.out_of_range, is_refused, "{reported:?}");
            assert_eq!(reported.missing_offset, partition == 1, "{reported:?}");
            count += u32::from(is_refused);
            run.count(match (is_refused, partition) {
                (false, _) => "in_range",
                (true, 0) => "out_of_range",
                (true, _) => "added_out_of_range",
            });
        }
        let lookup = client.group_starts(TRIMMED, TRIMMED, StartAt::Earliest, false).await;
        assert_eq!(lookup.is_err(), count > 0, "a member's lookup disagrees: {lookup:?}");
    }
    let samples = [("out_of_range", count), ("missing_offsets", 1)]
        .map(|(name, count)| format!("prkdb_group_{name}{{group=\"{TRIMMED}\"}} {count}\n"));
    assert_soon("the metrics of a group disagree with its description", async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let groups = client.describe_groups(vec![TRIMMED.to_owned()]).await.unwrap();
        let host = groups[0].group.as_ref().unwrap().coordinator.try_into().unwrap();
        let metrics = Hosts::try_client_of(host).await.unwrap().metrics().await.unwrap();
        samples.iter().all(|sample| metrics.contains(sample))
    })
    .await;
}

/// The log start advances after a plan or a lookup, as it does under a retention. Only a position at the log start follows it.
pub(super) async fn check_moving_log_start(client: &Client) {
    const NAME: &str = "moving";
    create(client, NAME, 1).await;
    append(client, NAME, 0..1, 10).await;
    let mut resets = Vec::new();
    for offset in [0, 1] {
        let request = wire::PlanOffsetResetRequest {
            group: NAME.to_owned(),
            scopes: vec![Scope { collection: NAME.to_owned(), partitions: Vec::new() }],
            destination: Some(Destination::Offset(offset)),
            allow_new: true,
            strict: false,
        };
        let offsets = client.plan_offset_reset(request).await.unwrap().offsets;
        resets.push(wire::ResetConsumerOffsetRequest {
            group: NAME.to_owned(),
            offsets,
            ..Default::default()
        });
    }
    let starts = client.group_starts(NAME, NAME, StartAt::Earliest, false).await.unwrap();
    let before = Some(Before::Offset(5));
    let request = TruncateCollectionRequest {
        drop_unread: true,
        collection_id: 0,
        name: NAME.to_owned(),
        partition: None,
        before,
    };
    client.truncate_collection(request).await.unwrap();

    assert!(!is_refused_in(client, NAME, 0, starts[&0]).await, "a new group cannot start");
    let refusal = client.reset_consumer_offset(resets.pop().unwrap()).await.unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::OffsetsMoved);
    let reply = client.reset_consumer_offset(resets.pop().unwrap()).await.unwrap();
    assert_eq!(reply.offsets[0].new, Some(5));
}

/// A plan must warn that its offset expires exactly if the oldest record has reached half of the retention.
pub(super) async fn check_expiring(client: &Client) {
    const NAME: &str = "expiring";
    let (key_index, retention_ms) = (wire::KeyIndex::Off.into(), 20_000);
    let settings =
        wire::CollectionSettings { partitions: 1, key_index, retention_ms, ..Default::default() };
    client.create_collection(NAME, settings).await.unwrap();
    append(client, NAME, 0..1, 10).await;
    let before = Some(Before::Offset(1));
    let request = TruncateCollectionRequest {
        drop_unread: true,
        collection_id: 0,
        name: NAME.to_owned(),
        partition: None,
        before,
    };
    client.truncate_collection(request).await.unwrap();
    for is_expiring in [false, true] {
        tokio::time::sleep(Duration::from_secs(6)).await;
        let request = wire::PlanOffsetResetRequest {
            group: NAME.to_owned(),
            scopes: vec![Scope { collection: NAME.to_owned(), partitions: Vec::new() }],
            destination: Some(Destination::Offset(1)),
            allow_new: true,
            strict: false,
        };
        let planned = client.plan_offset_reset(request).await.unwrap().offsets;
        assert_eq!(planned[0].is_expiring, is_expiring, "{planned:?}");
    }
}

/// A Kafka client that removes its commit must get "no offset" back, also in the partition that [`check_out_of_range`] has added.
pub(super) async fn check_removed_commit(run: &Run) {
    let mut kafka = Kafka::new(run, RESPONSE_TIME_MAX);
    for partition in [1, 2] {
        for offset in [5, -1] {
            commit_in(&mut kafka, partition, offset).await;
            let topic = OffsetFetchRequestTopic::default()
                .with_name(text(TRIMMED))
                .with_partition_indexes(vec![partition]);
            let request = OffsetFetchRequest::default()
                .with_group_id(text(TRIMMED))
                .with_topics(Some(vec![topic]));
            let response = kafka.ask((None, 5), &request, |it| it.error_code).await.unwrap();
            assert_eq!(response.topics[0].partitions[0].committed_offset, offset, "{response:?}");
        }
    }
}

/// Commits an offset in partition 0. A Kafka client can commit an offset beyond the end.
async fn commit(kafka: &mut Kafka<'_>, offset: u64) {
    commit_in(kafka, 0, offset.cast_signed()).await;
}

async fn commit_in(kafka: &mut Kafka<'_>, partition: i32, offset: i64) {
    let offset = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset);
    let topic =
        OffsetCommitRequestTopic::default().with_name(text(TRIMMED)).with_partitions(vec![offset]);
    let request =
        OffsetCommitRequest::default().with_group_id(text(TRIMMED)).with_topics(vec![topic]);
    kafka.ask((None, 6), &request, |it| it.topics[0].partitions[0].error_code).await.unwrap();
}

async fn is_refused_in(client: &Client, name: &str, partition: u32, start: StartAt) -> bool {
    let options =
        ConsumerOptions { partitions: BTreeMap::from([(partition, start)]), ..Default::default() };
    let fetch = async { Consumer::open(client, name, options).await?.next_batch().await };
    fetch.await.inspect_err(|error| assert_eq!(error.code(), ErrorCode::OffsetOutOfRange)).is_err()
}
