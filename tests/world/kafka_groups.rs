//! Members of a group of Kafka's classic protocol. Only an owner commits, and no commit is lost or goes back.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::future::join_all;
use kafka_protocol::{
    ResponseError,
    messages::{
        ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest,
        JoinGroupRequest, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
        OffsetFetchResponse, SyncGroupRequest,
        consumer_protocol_assignment::TopicPartition,
        join_group_request::JoinGroupRequestProtocol,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::OffsetFetchRequestTopic,
        sync_group_request::SyncGroupRequestAssignment,
    },
    protocol::{Decodable as _, Encodable, StrBytes},
};
use prkdb_client::{
    Client, Producer, ProducerOptions, Record,
    wire::{TruncateCollectionRequest, truncate_collection_request::Before},
};
use tokio::time::sleep;

use crate::{
    chance,
    groups::{self, Offsets},
    kafka::{Kafka, text},
    run::Run,
    scheduler, streams,
};

const GROUP: &str = "kafka-readers";
const MEMBERS: usize = 2;
const SESSION_MS: i32 = 3000;
/// A join waits for the other members, at most for their session.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(7);
/// This offset is always sent with too much metadata, so that its partition is refused.
const REFUSED: u64 = 1 << 40;
const METADATA_BYTES_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct KafkaGroups {
    /// The highest offsets that were acknowledged to a member, or fetched.
    committed: RefCell<Offsets>,
    /// By partition, when the latest join began that has given it to a member. Generations cannot order owners: their
    /// numbers begin anew in an empty group.
    claimed: RefCell<BTreeMap<i32, Duration>>,
}

struct Member<'a> {
    kafka: Kafka<'a>,
    id: StrBytes,
    generation: i32,
}

/// Encodes a subscription or an assignment, after its version.
pub(crate) fn embedded(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0).unwrap();
    bytes.freeze()
}

/// Draws a commit that advances one partition. Each other partition advances, stays, is refused or is omitted.
fn draw_commit(partitions: &[i32], offsets: &mut Offsets) -> Vec<(i32, u64)> {
    let advanced = chance::one_of(partitions);
    let mut commit = Vec::new();
    for &partition in partitions {
        let offset = offsets.entry(partition.cast_unsigned()).or_default();
        let state = if partition == advanced { 0 } else { chance::below(4) };
        *offset += u64::from(state == 0);
        match state {
            0 | 1 => commit.push((partition, *offset)),
            2 => commit.push((partition, REFUSED)),
            _ => {}
        }
    }
    commit
}

impl Member<'_> {
    /// Joins the next generation; returns the member's partitions.
    async fn join(&mut self) -> Result<Vec<i32>, ResponseError> {
        let topics =
            ConsumerProtocolSubscription::default().with_topics(vec![text(streams::COLLECTION)]);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(embedded(&topics));
        let request = JoinGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let joined = self.kafka.ask((None, 3), &request, |it| it.error_code).await?;
        (self.id, self.generation) = (joined.member_id, joined.generation_id);
        // Only the group's leader gets the list of members. Each generation gives a partition to another one.
        let count = i32::try_from(joined.members.len()).unwrap();
        let assignments = (0..).zip(joined.members).map(|(place, member)| {
            let own = (0..streams::PARTITIONS.cast_signed())
                .filter(|it| (it + self.generation) % count == place);
            let own = TopicPartition::default()
                .with_topic(text(streams::COLLECTION))
                .with_partitions(own.collect());
            let assignment =
                ConsumerProtocolAssignment::default().with_assigned_partitions(vec![own]);
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id)
                .with_assignment(embedded(&assignment))
        });
        let request = SyncGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(assignments.collect());
        let synced = self.kafka.ask((None, 2), &request, |it| it.error_code).await?;
        let assignment =
            ConsumerProtocolAssignment::decode(&mut synced.assignment.slice(2..), 0).unwrap();
        Ok(assignment.assigned_partitions.into_iter().flat_map(|it| it.partitions).collect())
    }

    /// Commits the offsets of some partitions. A refused partition must not affect the others.
    async fn commit(&mut self, offsets: &[(i32, u64)]) -> Result<(), ResponseError> {
        let partitions = offsets.iter().map(|&(partition, offset)| {
            let metadata_bytes = if offset == REFUSED { METADATA_BYTES_MAX + 1 } else { 0 };
            OffsetCommitRequestPartition::default()
                .with_partition_index(partition)
                .with_committed_offset(offset.cast_signed())
                .with_committed_metadata(Some(StrBytes::from_string("m".repeat(metadata_bytes))))
        });
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text(streams::COLLECTION))
            .with_partitions(partitions.collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![topic]);
        let too_large = ResponseError::OffsetMetadataTooLarge.code();
        let code = |response: &OffsetCommitResponse| {
            let mut codes = response.topics[0].partitions.iter().map(|it| it.error_code);
            codes.find(|code| ![0, too_large].contains(code)).unwrap_or(0)
        };
        let response = self.kafka.ask((None, 6), &request, code).await?;
        let results = &response.topics[0].partitions;
        let found: Vec<(i32, bool)> =
            results.iter().map(|it| (it.partition_index, it.error_code == too_large)).collect();
        let wanted: Vec<(i32, bool)> =
            offsets.iter().map(|&(partition, offset)| (partition, offset == REFUSED)).collect();
        assert_eq!(found, wanted, "a Kafka commit refuses the wrong partitions");
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<(), ResponseError> {
        let request = HeartbeatRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation);
        self.kafka.ask((None, 2), &request, |it| it.error_code).await.map(drop)
    }
}

/// A single node must count each commit of a member that replaces an offset below the log start, and no other commit.
pub(crate) async fn check_skips(run: &Run, client: &Client) {
    let options = ProducerOptions::default();
    let producer = Producer::open(client, streams::COLLECTION, options).await.unwrap();
    for _ in 0..10 {
        let _delivery = producer.enqueue(Record::new(b"record").partition(0)).await.unwrap();
    }
    producer.close().await.unwrap();
    let kafka = Kafka::new(run, ANSWER_TIME_MAX);
    let mut member = Member { kafka, id: StrBytes::default(), generation: 0 };
    member.join().await.unwrap();
    member.commit(&[(0, 1)]).await.unwrap();
    for (log_start, next, skips) in [(1, 2, "0"), (5, 5, "1"), (5, 6, "1")] {
        let request = TruncateCollectionRequest {
            drop_unread: true,
            collection_id: 0,
            name: streams::COLLECTION.to_owned(),
            partition: Some(0),
            before: Some(Before::Offset(log_start)),
        };
        client.truncate_collection(request).await.unwrap();
        member.commit(&[(0, next)]).await.unwrap();
        let metrics = client.metrics().await.unwrap();
        let sample = metrics.lines().find(|it| it.starts_with("prkdb_group_skips"));
        let count = sample.and_then(|it| it.rsplit(' ').next()).unwrap_or("0");
        assert_eq!(count, skips, "after the commit of offset {next}");
    }
}

impl KafkaGroups {
    /// Joins and commits until the run ends.
    pub(crate) async fn work(&self, run: &Run) {
        let member = async |_| {
            let kafka = Kafka::new(run, ANSWER_TIME_MAX);
            let mut member = Member { kafka, id: StrBytes::default(), generation: 0 };
            while !run.is_ending() {
                match self.take_part(run, &mut member).await {
                    Ok(()) | Err(ResponseError::UnknownMemberId) => member.id = StrBytes::default(),
                    Err(ResponseError::RebalanceInProgress | ResponseError::IllegalGeneration) => {}
                    Err(error) => panic!("a Kafka member is told: {error:?}"),
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        join_all((0..MEMBERS).map(member)).await;
    }

    /// Commits during one generation. Returns `Ok` if the member is to be given up.
    async fn take_part(&self, run: &Run, member: &mut Member<'_>) -> Result<(), ResponseError> {
        let (begun, partitions, joined) =
            (scheduler::now(), member.join().await?, scheduler::now());
        for partition in &partitions {
            let mut claimed = self.claimed.borrow_mut();
            let latest = claimed.entry(*partition).or_default();
            *latest = begun.max(*latest);
        }
        let (mut offsets, unanswered) =
            (self.fetch(&mut member.kafka).await, member.kafka.unanswered);
        // In Kafka, a delayed commit can undo a later one of the same member.
        while member.kafka.unanswered == unanswered && !run.is_ending() {
            let stalls = chance::one_in(60);
            sleep(chance::millis(if stalls { 4000..6000 } else { 0..400 })).await;
            if !partitions.is_empty() {
                let commit = draw_commit(&partitions, &mut offsets);
                let mut accepted = commit.clone();
                accepted.retain(|(_, offset)| *offset != REFUSED);
                let is_taken =
                    accepted.iter().any(|(partition, _)| self.claimed.borrow()[partition] > joined);
                member.commit(&commit).await?;
                assert!(!is_taken, "a former owner of a partition has committed {commit:?}");
                for (partition, offset) in accepted {
                    groups::raise(&self.committed, partition.cast_unsigned(), offset);
                }
                if commit.len() > 1 {
                    // The next commit could hide an offset that this one has not stored.
                    self.fetch(&mut member.kafka).await;
                    run.count("kafka_commits_of_several_partitions");
                }
                run.count("kafka_commits");
            }
            member.heartbeat().await?;
        }
        Ok(())
    }

    async fn fetch(&self, kafka: &mut Kafka<'_>) -> Offsets {
        let before = self.committed.borrow().clone();
        let all = (0..streams::PARTITIONS.cast_signed()).collect();
        let topic = OffsetFetchRequestTopic::default()
            .with_name(text(streams::COLLECTION))
            .with_partition_indexes(all);
        let request =
            OffsetFetchRequest::default().with_group_id(text(GROUP)).with_topics(Some(vec![topic]));
        let code = |it: &OffsetFetchResponse| {
            let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.map(|it| it.error_code).find(|code| *code != 0).unwrap_or(it.error_code)
        };
        let response = kafka.ask((None, 5), &request, code).await.unwrap();
        let found: Offsets = response.topics[0]
            .partitions
            .iter()
            .map(|it| {
                (it.partition_index.cast_unsigned(), it.committed_offset.max(0).cast_unsigned())
            })
            .collect();
        let is_kept = before.iter().all(|(partition, offset)| found[partition] >= *offset);
        assert!(is_kept, "a Kafka commit is lost, or has gone back: {found:?} after {before:?}");
        assert!(found.values().all(|offset| *offset < REFUSED), "a refused offset is stored");
        found
            .iter()
            .for_each(|(partition, offset)| groups::raise(&self.committed, *partition, *offset));
        found
    }

    pub(crate) async fn check(&self, run: &Run) {
        self.fetch(&mut Kafka::new(run, ANSWER_TIME_MAX)).await;
    }
}
