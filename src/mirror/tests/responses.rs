//! The Kafka client against a scripted broker on loopback: the responses that a real broker rarely sends.

mod logins;

use std::{cell::RefCell, time::Duration};

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        self as kafka, ApiKey, api_versions_response::ApiVersion,
        describe_configs_response as configs, fetch_response as fetch,
        list_groups_response::ListedGroup, list_offsets_response as offsets,
        metadata_response as metadata, offset_fetch_response as commits,
    },
    protocol::{Decodable as _, Encodable, HeaderVersion, StrBytes},
};
use prkdb_client::wire::define_mirror_request::Original;
use prkdb_mirror::{
    Result, Source as _,
    kafka::{Config, KafkaSource, committed},
    source::{Bounds, FetchLimits, Fetched, Place},
};
use prkdb_types::{Batch, ProducerStamp};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use uuid::Uuid;

const TOPIC_ID: Uuid = Uuid::from_u128(7);

/// The responses of the broker, which a test changes between its calls.
#[derive(Default)]
struct Script {
    versions: kafka::ApiVersionsResponse,
    metadata: kafka::MetadataResponse,
    configs: kafka::DescribeConfigsResponse,
    fetch: kafka::FetchResponse,
    groups: kafka::ListGroupsResponse,
    commits: kafka::OffsetFetchResponse,
    /// The error code of each request for an offset, by partition.
    offsets_errors: [i16; 2],
    /// The end, the stable end and the log start of partition 0. Those of partition 1 are higher by 10.
    bounds: [i64; 3],
    logins: logins::Logins,
    /// It is sent instead of the next response.
    raw: Option<Vec<u8>>,
    connections: usize,
}

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

fn encoded<R: Encodable + HeaderVersion>(response: &R, version: i16) -> Vec<u8> {
    let mut bytes = BytesMut::from(&[0][..usize::from(R::header_version(version) >= 1)]);
    response.encode(&mut bytes, version).unwrap();
    bytes.into()
}

fn batch(offset: u64) -> Vec<u8> {
    let mut batch = Batch::single(ProducerStamp::NONE, 0, None, Some(b"value"), &[]).unwrap();
    batch.set_base_offset(offset);
    batch.to_bytes().into()
}

impl Script {
    fn new(port: u16) -> Self {
        let version =
            |key: ApiKey| ApiVersion::default().with_api_key(key as i16).with_max_version(13);
        let partition = |index| {
            metadata::MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id(1.into())
                .with_leader_epoch(index + 4)
        };
        let topic = metadata::MetadataResponseTopic::default()
            .with_name(Some(text("orders").into()))
            .with_topic_id(TOPIC_ID);
        let broker = metadata::MetadataResponseBroker::default()
            .with_node_id(1.into())
            .with_host(text("127.0.0.1"))
            .with_port(port.into());
        Self {
            versions: kafka::ApiVersionsResponse::default()
                .with_api_keys(vec![version(ApiKey::Metadata), version(ApiKey::Fetch)]),
            metadata: kafka::MetadataResponse::default()
                .with_cluster_id(Some(text("paris")))
                .with_brokers(vec![broker])
                .with_topics(vec![topic.with_partitions(vec![partition(1), partition(0)])]),
            bounds: [9, 8, 3],
            ..Self::default()
        }
    }

    fn offsets(&self, request: &kafka::ListOffsetsRequest) -> kafka::ListOffsetsResponse {
        let partitions = request.topics[0].partitions.iter().map(|asked| {
            assert_eq!(asked.current_leader_epoch, asked.partition_index + 4);
            let kind = if asked.timestamp == -2 { 2 } else { request.isolation_level };
            let offset = self.bounds[usize::try_from(kind).unwrap()];
            let found = offsets::ListOffsetsPartitionResponse::default()
                .with_partition_index(asked.partition_index);
            found.with_offset(offset + i64::from(10 * asked.partition_index)).with_error_code(
                self.offsets_errors[usize::try_from(asked.partition_index).unwrap()],
            )
        });
        let topic = offsets::ListOffsetsTopicResponse::default().with_name(text("orders").into());
        kafka::ListOffsetsResponse::default()
            .with_topics(vec![topic.with_partitions(partitions.collect())])
    }

    fn respond(&mut self, mut request: Bytes) -> Vec<u8> {
        let (key, version) =
            (ApiKey::try_from(request.clone().get_i16()).unwrap(), request.slice(2..).get_i16());
        let header =
            kafka::RequestHeader::decode(&mut request, key.request_header_version(version))
                .unwrap();
        let body = match key {
            ApiKey::ApiVersions => encoded(&self.versions, version),
            ApiKey::Metadata => {
                assert!(
                    !kafka::MetadataRequest::decode(&mut request, version)
                        .unwrap()
                        .allow_auto_topic_creation
                );
                encoded(&self.metadata, version)
            }
            ApiKey::DescribeConfigs => encoded(&self.configs, version),
            ApiKey::ListOffsets => encoded(
                &self.offsets(&kafka::ListOffsetsRequest::decode(&mut request, version).unwrap()),
                version,
            ),
            ApiKey::Fetch => {
                let fetch = kafka::FetchRequest::decode(&mut request, version).unwrap();
                assert_eq!(fetch.max_wait_ms, 500, "a broker interrupts a read of tiered storage");
                assert_eq!(
                    (fetch.isolation_level, fetch.topics[0].partitions[0].current_leader_epoch),
                    (1, 4)
                );
                encoded(&self.fetch, version)
            }
            ApiKey::ListGroups => encoded(&self.groups, version),
            ApiKey::OffsetFetch => {
                assert!(
                    kafka::OffsetFetchRequest::decode(&mut request, version)
                        .unwrap()
                        .require_stable
                );
                encoded(&self.commits, version)
            }
            ApiKey::SaslHandshake => encoded(&self.logins.handshake, version),
            ApiKey::SaslAuthenticate => {
                let step = kafka::SaslAuthenticateRequest::decode(&mut request, version).unwrap();
                encoded(&self.logins.respond(&step), version)
            }
            _ => panic!("a mirror does not send {key:?}"),
        };
        let length = u32::try_from(body.len() + 4).unwrap();
        self.raw.take().unwrap_or_else(|| {
            [&length.to_be_bytes()[..], &header.correlation_id.to_be_bytes(), &body].concat()
        })
    }
}

async fn serve(mut socket: TcpStream, script: &RefCell<Script>) {
    while let Ok(length) = socket.read_u32().await {
        let mut request = vec![0; length as usize];
        socket.read_exact(&mut request).await.unwrap();
        let is_last = script.borrow().raw.is_some();
        let response = script.borrow_mut().respond(request.into());
        if socket.write_all(&response).await.is_err() || is_last {
            return;
        }
    }
}

/// Runs a test with a source whose first bootstrap server closes every connection.
fn with_broker(test: impl AsyncFnOnce(&KafkaSource, &RefCell<Script>)) {
    with_configured_broker(Config::default(), test);
}

fn with_configured_broker(config: Config, test: impl AsyncFnOnce(&KafkaSource, &RefCell<Script>)) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let (closing, listener) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        );
        let script = RefCell::new(Script::new(listener.local_addr().unwrap().port()));
        let bootstrap = [&closing, &listener].map(|it| it.local_addr().unwrap().to_string()).into();
        let source = KafkaSource::new(bootstrap, config, Duration::from_mins(1));
        let accepted = futures_util::stream::unfold((), async |()| {
            Some((listener.accept().await.unwrap().0, ()))
        });
        let served = futures_util::StreamExt::for_each_concurrent(accepted, None, |socket| {
            script.borrow_mut().connections += 1;
            serve(socket, &script)
        });
        tokio::select! {
            () = Box::pin(test(&source, &script)) => {}
            () = served => {}
            () = async { while closing.accept().await.is_ok() {} } => {}
        }
    });
}

#[track_caller]
fn assert_code<T: std::fmt::Debug>(result: &Result<T>, code: &str) {
    assert_eq!(result.as_ref().unwrap_err().code(), code, "{result:?}");
}

async fn places(source: &KafkaSource) -> Vec<Place> {
    source.catalog().await.unwrap().topics[0].places().collect()
}

#[test]
fn bounds_and_settings_are_read_over_one_connection() {
    with_broker(async |source, script| {
        let places = places(source).await;
        let bounds: Vec<_> = source.bounds(&places).await.into_iter().map(Result::unwrap).collect();
        assert_eq!(
            bounds,
            [
                Bounds { log_start: 3, stable_end: 8, end: 9 },
                Bounds { log_start: 13, stable_end: 18, end: 19 }
            ]
        );
        for (error, code) in [
            (ResponseError::FencedLeaderEpoch, "no_leader"),
            (ResponseError::TopicAuthorizationFailed, "permission_denied"),
            (ResponseError::InvalidRequest, "invalid_argument"),
        ] {
            script.borrow_mut().offsets_errors = [error.code(); 2];
            source.bounds(&places).await.iter().for_each(|bounds| assert_code(bounds, code));
        }
        let topics = [places[0].topic.clone()];
        assert_code(&source.settings(&topics).await[0], "no_leader");
        let setting = |(name, value): (&str, Option<&str>)| {
            configs::DescribeConfigsResourceResult::default()
                .with_name(text(name))
                .with_value(value.map(text))
        };
        let all = [
            ("retention.bytes", Some("-5")),
            ("retention.ms", Some("7")),
            ("delete.retention.ms", Some("-1")),
            ("segment.ms", Some("1")),
            ("cleanup.policy", None),
            ("prkdb.key.index", Some("true")),
        ];
        let result = configs::DescribeConfigsResult::default()
            .with_resource_name(text("orders"))
            .with_configs(all.map(setting).into());
        script.borrow_mut().configs.results = vec![result];
        let Original::Topic(topic) = source.settings(&topics).await.remove(0).unwrap() else {
            panic!("not a topic")
        };
        let wanted = [
            ("retention.bytes", "-1"),
            ("retention.ms", "7"),
            ("delete.retention.ms", "9223372036854775807"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!((topic.partitions, topic.settings), (2, wanted.into()));
        script.borrow_mut().configs.results[0].error_code =
            ResponseError::TopicAuthorizationFailed.code();
        assert_code(&source.settings(&topics).await[0], "permission_denied");
        assert_eq!(script.borrow().connections, 1);
    });
}

#[test]
fn each_partition_has_its_own_bounds_whose_end_is_the_highest_offset() {
    with_broker(async |source, script| {
        let places = places(source).await;
        script.borrow_mut().offsets_errors[1] = ResponseError::NotLeaderOrFollower.code();
        // The three offsets are requested one after another, while the partition grows.
        for (sent, log_start, stable_end, end) in
            [([9, 8, 3], 3, 8, 9), ([5, 8, 3], 3, 8, 8), ([5, 6, 7], 7, 6, 7)]
        {
            script.borrow_mut().bounds = sent;
            let mut found = source.bounds(&places).await;
            assert_code(&found[1], "no_leader");
            assert_eq!(found.remove(0).unwrap(), Bounds { log_start, stable_end, end });
        }
        script.borrow_mut().raw = Some(vec![0, 0, 0, 1, 0]);
        source.bounds(&places).await.iter().for_each(|bounds| assert_code(bounds, "batch_invalid"));
    });
}

// A broker does not read from a throttled connection, so an earlier request could time out.
#[test]
fn next_request_waits_for_the_throttle_time() {
    with_broker(async |source, script| {
        script.borrow_mut().metadata.throttle_time_ms = 200;
        let began = tokio::time::Instant::now();
        let places = places(source).await;
        source.bounds(&places).await.remove(0).unwrap();
        assert!(began.elapsed() >= Duration::from_millis(200));
    });
}

#[test]
fn topic_with_an_error_or_a_missing_partition_has_no_leaders() {
    with_broker(async |source, script| {
        script.borrow_mut().metadata.topics[0].error_code =
            ResponseError::LeaderNotAvailable.code();
        assert!(places(source).await.is_empty());
        // Kafka sends no ID with some errors, which must not fail the other topics.
        script.borrow_mut().metadata.topics[0].topic_id = Uuid::nil();
        let topics = source.catalog().await.unwrap().topics;
        script.borrow_mut().configs.results =
            vec![configs::DescribeConfigsResult::default().with_resource_name(text("orders"))];
        assert_code(&source.settings(&topics).await[0], "no_leader");
        script.borrow_mut().metadata.topics[0].topic_id = TOPIC_ID;
        script.borrow_mut().metadata.topics[0].error_code = 0;
        script.borrow_mut().metadata.topics[0].partitions[0].partition_index = 2;
        assert!(places(source).await.is_empty());
        script.borrow_mut().metadata.topics[0].partitions.pop();
        assert!(places(source).await.is_empty());
        script.borrow_mut().metadata.topics[0].topic_id = Uuid::nil();
        assert_code(&source.catalog().await, "unsupported");
    });
}

#[test]
fn old_broker_and_invalid_responses_fail_without_a_panic() {
    with_broker(async |source, script| {
        script.borrow_mut().versions.api_keys[1].max_version = 12;
        assert_code(&source.catalog().await, "unsupported");
        script.borrow_mut().versions.api_keys[1].max_version = 13;
        for (raw, code) in [
            (&[21, 3, 3, 0, 2, 2, 80][..], "unauthenticated"),
            (b"HTTP/1.1 400", "batch_invalid"),
            (&[0, 0, 0, 1, 0], "batch_invalid"),
            (&[0, 0, 0, 10, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0], "batch_invalid"),
            (&[0, 0, 0, 10, 0, 0, 0, 1, 0, 0, 0x7f, 0xff, 0xff, 0xff], "batch_invalid"),
            (&[0, 0, 0, 11, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0], "batch_invalid"),
            (&[0, 0, 0, 99, 0, 0, 0, 1], "unreachable"),
        ] {
            script.borrow_mut().raw = Some(raw.to_vec());
            assert_code(&source.catalog().await, code);
        }
        assert_eq!(source.catalog().await.unwrap().cluster_id, "paris");
    });
}

#[test]
fn topic_counts_as_deleted_only_if_its_id_is_unknown() {
    with_broker(async |source, script| {
        let id = places(source).await[0].topic.id.clone();
        assert_code(&source.confirm_deleted("orders", &id).await, "out_of_order");
        script.borrow_mut().metadata.topics[0].error_code =
            ResponseError::TopicAuthorizationFailed.code();
        assert_code(&source.confirm_deleted("orders", &id).await, "permission_denied");
        script.borrow_mut().metadata.topics[0].error_code = ResponseError::UnknownTopicId.code();
        source.confirm_deleted("orders", &id).await.unwrap();
        script.borrow_mut().metadata.brokers.clear();
        places(source).await;
        assert_code(&source.confirm_deleted("orders", &id).await, "no_leader");
    });
}

#[test]
fn each_partition_of_a_fetch_has_its_own_result() {
    with_broker(async |source, script| {
        let cursors: Vec<_> = places(source).await.into_iter().map(|place| (place, 5)).collect();
        let fetch = async || {
            source.fetch(&cursors, FetchLimits { bytes: 1000, wait: Duration::ZERO }).await
        };
        assert_code(&fetch().await[0], "no_leader");
        script.borrow_mut().fetch.throttle_time_ms = 1;
        assert_eq!(fetch().await.remove(1).unwrap(), Fetched::Unread);
        let data = fetch::PartitionData::default()
            .with_last_stable_offset(9)
            .with_records(Some(batch(5).into()));
        let refused = fetch::PartitionData::default()
            .with_partition_index(1)
            .with_error_code(ResponseError::OffsetOutOfRange.code());
        let leader =
            fetch::LeaderIdAndEpoch::default().with_leader_id(2.into()).with_leader_epoch(9);
        let topic = fetch::FetchableTopicResponse::default()
            .with_topic_id(TOPIC_ID)
            .with_partitions(vec![refused.with_current_leader(leader), data]);
        script.borrow_mut().fetch.responses = vec![topic];
        let found = fetch().await;
        assert!(
            matches!(&found[..], [Ok(Fetched::Piece(piece)), Ok(Fetched::OutOfRange)] if piece.end == 6),
            "{found:?}"
        );
        script.borrow_mut().fetch.responses[0].partitions[0].error_code =
            ResponseError::CorruptMessage.code();
        assert_code(&fetch().await[1], "batch_corrupt");
        script.borrow_mut().fetch.responses[0].partitions[0].error_code =
            ResponseError::UnknownServerError.code();
        assert_code(&fetch().await[1], "no_leader");
        script.borrow_mut().fetch.error_code = ResponseError::UnknownTopicId.code();
        assert_code(&fetch().await[0], "no_leader");
    });
}

#[test]
fn groups_are_complete_only_if_every_coordinator_has_listed_them() {
    with_broker(async |source, script| {
        let listed = |(protocol, state)| {
            ListedGroup::default().with_protocol_type(text(protocol)).with_group_state(text(state))
        };
        script.borrow_mut().groups.groups =
            [("consumer", "Stable"), ("consumer", "Empty"), ("share", "Dead")].map(listed).into();
        places(source).await;
        let found = source.groups().await.unwrap();
        let flags: Vec<_> =
            found.groups.iter().map(|it| (it.has_members, it.is_share_group)).collect();
        assert_eq!(
            (flags, found.failure.is_none()),
            (vec![(true, false), (false, false), (false, true)], true)
        );
        let partition = |(index, offset, error)| {
            commits::OffsetFetchResponsePartition::default()
                .with_partition_index(index)
                .with_committed_offset(offset)
                .with_error_code(error)
                .with_metadata(Some(text("note")))
        };
        let partitions =
            [(0, 4, 0), (1, -1, 0), (2, -1, ResponseError::UnstableOffsetCommit.code())]
                .map(partition)
                .into();
        script.borrow_mut().commits.topics = vec![
            commits::OffsetFetchResponseTopic::default()
                .with_name(text("orders").into())
                .with_partitions(partitions),
        ];
        let wanted = [
            (("orders".to_owned(), 0), Some((4, "note".to_owned()))),
            (("orders".to_owned(), 2), None),
        ];
        assert_eq!(source.offsets(&found.groups[0]).await.unwrap(), wanted.into());
        script.borrow_mut().commits.topics[0].partitions[0].error_code =
            ResponseError::TopicAuthorizationFailed.code();
        assert_code(&source.offsets(&found.groups[0]).await, "permission_denied");
        script.borrow_mut().commits.error_code = ResponseError::NotCoordinator.code();
        assert_code(&source.offsets(&found.groups[0]).await, "no_leader");
        script.borrow_mut().groups.error_code = ResponseError::CoordinatorLoadInProgress.code();
        assert!(source.groups().await.unwrap().failure.is_some());
        script.borrow_mut().groups.error_code = 0;
        script.borrow_mut().metadata.topics[0].partitions[0].leader_id = (-1).into();
        for (name, is_incomplete) in [("orders", false), ("__consumer_offsets", true)] {
            script.borrow_mut().metadata.topics[0].name = Some(text(name).into());
            places(source).await;
            assert_eq!(source.groups().await.unwrap().failure.is_some(), is_incomplete);
        }
    });
}

#[test]
fn batches_are_taken_only_if_they_are_intact_ordered_and_stable() {
    let piece = |batches: &[Vec<u8>]| {
        committed::piece(
            fetch::PartitionData::default()
                .with_last_stable_offset(9)
                .with_records(Some(batches.concat().into())),
            5,
        )
    };
    let changed = |at: usize, byte: u8| {
        let mut bytes = batch(5);
        bytes[at] = byte;
        piece(&[bytes])
    };
    let taken = |batches: &[Vec<u8>]| {
        piece(batches).map(|it| (it.batches.len(), it.end, it.is_thinned)).unwrap()
    };
    assert_eq!(taken(&[batch(4), batch(5), batch(6)]), (2, 7, false));
    assert_eq!(taken(&[batch(5), batch(8), batch(9)]), (2, 9, true));
    assert_code(&piece(&[batch(6), batch(6)]), "batch_invalid");
    assert_code(&changed(16, 1), "unsupported");
    for (at, byte) in [(0, 0xff), (8, 0xff), (16, 3), (22, 0x10)] {
        assert_code(&changed(at, byte), "batch_invalid");
    }
}

// Kafka's compaction removes the marker of a transaction without records, and can keep the header of its batch.
#[test]
fn control_batch_without_a_marker_is_skipped() {
    let mut empty = [&batch(5)[..8], &49_i32.to_be_bytes(), &batch(5)[12..57], &[0; 4]].concat();
    empty[22] |= 0b11_0000;
    let crc = prkdb_types::crc32c(&empty[21..]);
    empty[17..21].copy_from_slice(&crc.to_be_bytes());
    let data = fetch::PartitionData::default()
        .with_last_stable_offset(9)
        .with_records(Some([empty, batch(6)].concat().into()));
    let piece = committed::piece(data, 5).unwrap();
    assert_eq!((piece.batches, piece.end), (vec![Bytes::from(batch(6))], 7));
}
