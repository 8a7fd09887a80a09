//! The node does not trust the caller of the service `Mirrors`.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        FetchRequest, FetchResponse, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::{Decodable as _, Encodable as _},
};
use prkdb_client::{
    Client, ClientError, ErrorCode,
    wire::{self, define_mirror_request},
};
use prkdb_mirror::{
    Target as _,
    target::{ClusterTarget, MirrorId},
};
use prkdb_types::{Batch, ProducerStamp};

use super::client_options;
use crate::{gaps::with_gap, serve::Node, support::Home};

/// A node with the mirror `m`, which has one partition.
struct Target {
    node: Node,
    client: Client,
    id: u32,
}

pub(super) fn definition(name: &str, cluster_id: &str, policy: &str) -> wire::DefineMirrorRequest {
    let settings = [("cleanup.policy".to_owned(), policy.to_owned())].into();
    let topic = define_mirror_request::Topic { partitions: 1, settings };
    wire::DefineMirrorRequest {
        name: name.to_owned(),
        source: Some(wire::MirrorSource { cluster_id: cluster_id.into(), topic_id: "t".into() }),
        original: Some(define_mirror_request::Original::Topic(topic)),
        dry_run: false,
    }
}

/// Returns an append with a record at each of some offsets. Its key is `k` and its offset modulo 10.
fn append(from: u64, offsets: &[u64], end: u64, log_start: u64) -> wire::MirrorAppend {
    let batch = |offset: &u64| {
        let key = format!("k{}", offset % 10);
        let mut batch =
            Batch::single(ProducerStamp::NONE, 0, Some(key.as_bytes()), Some(b"v"), &[]).unwrap();
        batch.set_base_offset(*offset);
        batch.to_bytes()
    };
    let batches = offsets.iter().map(batch).collect();
    wire::MirrorAppend { from, batches, end, log_start, ..Default::default() }
}

fn code<T>(result: Result<T, ClientError>) -> Option<ErrorCode> {
    result.err().map(|error| error.code())
}

/// Returns the error code and the readable end of a Kafka fetch, and whether its first batch is a control batch.
async fn fetch(
    client: &Client,
    (name, number): (&'static str, i32),
    version: u8,
    isolation: i8,
    offset: i64,
) -> (i16, i64, Option<bool>) {
    let address = client.status().await.unwrap().node.unwrap().kafka_address;
    let partition =
        FetchPartition::default().with_partition(number).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(TopicName(name.into()))
        .with_partitions(vec![partition.with_fetch_offset(offset)]);
    let request = FetchRequest::default().with_isolation_level(isolation);
    let mut bytes = vec![0, 1, 0, version, 0, 0, 0, 0, 0, 0];
    request.with_topics(vec![topic]).encode(&mut bytes, version.into()).unwrap();
    let (mut socket, mut length) = (TcpStream::connect(address).unwrap(), [0; 4]);
    socket.write_all(&u32::try_from(bytes.len()).unwrap().to_be_bytes()).unwrap();
    socket.write_all(&bytes).unwrap();
    socket.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut bytes).unwrap();
    let response = FetchResponse::decode(&mut Bytes::from(bytes).slice(4..), version.into());
    let data = &response.unwrap().responses[0].partitions[0];
    let attributes = data.records.as_ref().and_then(|records| records.get(22));
    let end = if isolation == 1 { data.last_stable_offset } else { data.high_watermark };
    (data.error_code, end, attributes.map(|it| it & 0x20 != 0))
}

impl Target {
    async fn new(policy: &str) -> Self {
        let node = Node::start_with(Home::new(), &["--shards", "2", "--kafka", "127.0.0.1:0"]);
        let client = Client::connect(client_options(&node)).await.unwrap();
        let defined = client.define_mirror(definition("m", "paris", policy)).await;
        Self { id: defined.unwrap().collection.unwrap().id, node, client }
    }

    async fn send(&self, appends: Vec<wire::MirrorAppend>) -> Result<(u64, u64), ClientError> {
        let (collection, collection_id) = ("m".to_owned(), self.id);
        let request = wire::AppendMirrorRequest { collection, collection_id, partitions: appends };
        let reply = self.client.append_mirror(self.node.address.clone(), request).await;
        let end = reply?.partitions.remove(0);
        end.error.map_or(Ok((end.log_start, end.end)), |error| Err(Client::item_error(error)))
    }

    /// Returns the log start and the end after an append.
    async fn append(&self, append: wire::MirrorAppend) -> Result<(u64, u64), ErrorCode> {
        self.send(vec![append]).await.map_err(|error| error.code())
    }

    async fn fetch(&self, version: u8, isolation: i8, offset: i64) -> (i16, i64, Option<bool>) {
        fetch(&self.client, ("m", 0), version, isolation, offset).await
    }

    async fn commit(&self, offset: u64, continues: Option<u64>, note: usize) -> Option<ErrorCode> {
        let (collection, collection_id, metadata) = ("m".to_owned(), self.id, "x".repeat(note));
        let offsets = vec![wire::MirrorOffset {
            collection,
            collection_id,
            offset,
            metadata,
            continues,
            ..Default::default()
        }];
        let request = wire::CommitMirrorGroupRequest { group: "g".to_owned(), offsets };
        code(self.client.commit_mirror_group(request).await)
    }

    async fn promote(&self, final_ends: Vec<u64>) -> Option<ErrorCode> {
        let (collection, collection_id) = ("m".to_owned(), self.id);
        let request = wire::PromoteMirrorRequest {
            collection,
            collection_id,
            final_ends,
            source_lost: false,
        };
        code(self.client.promote_mirror(request).await)
    }

    async fn report(&self, report: wire::MirrorReport) -> Option<ErrorCode> {
        let reports = vec![wire::MirrorReport { collection_id: self.id, ..report }];
        code(self.client.report_mirrors(wire::ReportMirrorsRequest { reports }).await)
    }
}

#[tokio::test]
async fn append_must_continue_at_the_end_with_ordered_offsets() {
    let target = Target::new("delete").await;
    assert_eq!(target.append(append(0, &[1, 3], 5, 0)).await, Ok((0, 5)));
    for (wrong, expected) in [
        (append(0, &[1, 3], 5, 0), ErrorCode::OutOfOrder),
        (append(6, &[6], 7, 0), ErrorCode::OutOfOrder),
        (append(4, &[], 4, 2), ErrorCode::OutOfOrder),
        (append(4, &[], 4, 4), ErrorCode::OutOfOrder),
        (append(4, &[], 9, 9), ErrorCode::OutOfOrder),
        (append(5, &[7, 6], 9, 0), ErrorCode::BatchInvalid),
        (append(5, &[4], 9, 0), ErrorCode::BatchInvalid),
        (append(5, &[9], 9, 0), ErrorCode::BatchInvalid),
        (append(5, &[], 9, 10), ErrorCode::InvalidArgument),
    ] {
        assert_eq!(target.append(wrong.clone()).await, Err(expected), "{wrong:?}");
    }
    let twice = target.send(vec![append(5, &[], 6, 0), append(6, &[], 7, 0)]).await;
    assert_eq!(code(twice), Some(ErrorCode::InvalidArgument));
    assert_eq!(target.append(append(5, &[], 5, 2)).await, Ok((2, 5)));
    assert_eq!(target.node.done("consume m --exit-at-end -f %o,"), "3,");
    assert_eq!(target.append(append(5, &[], 20, 20)).await, Ok((20, 20)));
    assert_eq!(target.append(append(20, &[31], 32, 30)).await, Ok((30, 32)));

    assert_eq!(target.promote(vec![32, 0]).await, Some(ErrorCode::VersionMismatch));
    assert_eq!(target.promote(vec![32]).await, None);
    assert_eq!(target.append(append(32, &[32], 33, 0)).await, Err(ErrorCode::MirrorRefused));
    assert_eq!(target.node.done("consume m --exit-at-end -f %o,"), "31,");
}

#[tokio::test]
async fn log_start_never_passes_the_current_value_of_a_key() {
    let target = Target::new("compact").await;
    assert_eq!(target.append(append(0, &[1, 2], 3, 0)).await, Ok((0, 3)));
    assert_eq!(target.append(append(3, &[], 3, 2)).await, Ok((0, 3)));
    assert_eq!(target.append(append(3, &[], 3, 3)).await, Ok((0, 3)));
    assert_eq!(target.append(append(2, &[], 9, 9)).await, Err(ErrorCode::OutOfOrder));
    assert_eq!(target.append(append(3, &[], 9, 9)).await, Err(ErrorCode::MirrorBroken));
    assert_eq!(target.append(append(3, &[11], 12, 2)).await, Ok((2, 12)));
    assert_eq!(
        target.node.done("scan -c m --columns key,version --no-headers -o csv"),
        "k1,11\nk2,2\n"
    );
}

#[tokio::test]
async fn commit_replaces_only_the_mirrored_offset_that_the_caller_has_read() {
    let target = Target::new("delete").await;
    target.append(append(0, &[0, 1, 2], 3, 0)).await.unwrap();
    assert_eq!(target.commit(4, None, 0).await, Some(ErrorCode::OffsetOutOfRange));
    assert_eq!(target.commit(1, None, 32_768).await, Some(ErrorCode::InvalidArgument));
    assert_eq!(target.commit(1, None, 32_767).await, None);
    assert_eq!(target.commit(2, None, 0).await, Some(ErrorCode::OffsetsMoved));
    assert_eq!(target.commit(0, Some(1), 0).await, None);
    target.node.done("consume m --group g --commit-on-write -n 1");
    assert_eq!(target.commit(2, Some(1), 0).await, Some(ErrorCode::OffsetsMoved));

    target.node.done("consumer delete g --yes");
    assert_eq!(target.promote(vec![3]).await, None);
    assert_eq!(target.commit(1, None, 0).await, Some(ErrorCode::MirrorRefused));
    let again = target.client.define_mirror(definition("m", "paris", "delete")).await;
    assert_eq!(code(again), Some(ErrorCode::MirrorRefused));
}

#[tokio::test]
async fn mirrored_group_needs_a_valid_name() {
    let target = Target::new("delete").await;
    let invalid = Some(ErrorCode::InvalidArgument);
    for (group, expected) in [("g", None), ("", invalid), ("two\nlines", invalid)] {
        let offsets = vec![wire::MirrorOffset {
            collection: "m".to_owned(),
            collection_id: target.id,
            ..Default::default()
        }];
        let request = wire::CommitMirrorGroupRequest { group: group.to_owned(), offsets };
        let committed = target.client.commit_mirror_group(request).await;
        assert_eq!(code(committed), expected, "{group:?}");
    }
}

#[tokio::test]
async fn definition_cannot_take_over_another_collection() {
    let target = Target::new("delete").await;
    for (name, cluster_id, expected) in [
        ("m", "paris", None),
        ("m", "lyon", Some(ErrorCode::MirrorRefused)),
        ("M", "paris", Some(ErrorCode::MirrorRefused)),
        ("default", "paris", Some(ErrorCode::CollectionExists)),
        ("new", "", Some(ErrorCode::InvalidArgument)),
        ("new", &"x".repeat(256), Some(ErrorCode::InvalidArgument)),
        ("new", &"x".repeat(255), None),
    ] {
        let defined = target.client.define_mirror(definition(name, cluster_id, "delete"));
        assert_eq!(code(defined.await), expected, "{name} {cluster_id}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn status_and_metrics_show_a_report_until_the_promotion() {
    let target = Target::new("delete").await;
    let (node, collection) = (&target.node, "m".to_owned());
    let working = wire::MirrorReport { collection, lag: Some(7), ..Default::default() };
    let broken =
        wire::MirrorReport { error: "diverged".into(), is_broken: true, ..working.clone() };
    let misnamed = wire::MirrorReport { collection: "default".into(), ..broken.clone() };
    let too_long = wire::MirrorReport { synced_ends: vec![0, 0], ..broken.clone() };
    assert_eq!(target.report(too_long).await, Some(ErrorCode::InvalidArgument));
    assert_eq!([target.report(working).await, target.report(misnamed).await], [None, None]);
    let metrics = || node.done("metrics --match ^prkdb_mirror");
    assert!(metrics().contains("prkdb_mirror_lag_offsets\tcollection=\"m\"\t7"), "{}", metrics());
    assert!(!node.run("status -o json").text().contains("mirror"));

    assert_eq!(target.report(broken).await, None);
    let status = node.run("status -o json").text();
    assert!(status.contains("1 mirror has stopped copying: m"), "{status}");
    assert!(status.contains("prkdb mirror list"), "{status}");
    assert_eq!(
        node.done("mirror list --columns state,error,lag --no-headers -o csv"),
        "stalled,diverged,\n"
    );

    assert_eq!(target.promote(vec![0]).await, None);
    assert!(!node.run("status -o json").text().contains("mirror"));
    assert!(!node.run("metrics").text().contains("prkdb_mirror_lag_offsets\t"));
}

#[tokio::test]
async fn problems_list_the_first_stalled_mirrors_and_each_mirror_keeps_its_own_report() {
    let target = Target::new("delete").await;
    assert_eq!(target.promote(vec![0]).await, None);
    let client = &target.client;
    for (name, listed) in [
        ("f", "f"),
        ("e", "e, f"),
        ("d", "d, e, f"),
        ("c", "c, d, e, f"),
        ("b", "b, c, d, e, f"),
        ("a", "a, b, c, d, e, and others"),
    ] {
        let defined = client.define_mirror(definition(name, "paris", "delete")).await.unwrap();
        let broken = wire::MirrorReport {
            collection: name.to_owned(),
            collection_id: defined.collection.unwrap().id,
            error: "diverged".to_owned(),
            is_broken: true,
            ..Default::default()
        };
        let reports = vec![broken];
        client.report_mirrors(wire::ReportMirrorsRequest { reports }).await.unwrap();
        let reasons = client.status().await.unwrap().reasons;
        let stalled = reasons.iter().find(|it| it.code == "mirror_stalled").unwrap();
        assert_eq!(stalled.message.split_once(": ").unwrap().1, listed);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn old_kafka_client_waits_before_a_gap_at_the_end_of_an_ordinary_collection() {
    let node = Node::start_with(with_gap().0.killed(), &["--kafka", "127.0.0.1:0"]);
    node.done("consume t --partition 1 --exit-at-end");
    let client = Client::connect(client_options(&node)).await.unwrap();
    let (error, end, is_control) = fetch(&client, ("t", 1), 11, 0, 0).await;
    assert!(
        error == 0 && end > 1 << 40 && is_control == Some(false),
        "{error} {end} {is_control:?}"
    );
    assert_eq!(fetch(&client, ("t", 1), 10, 0, 0).await, (0, 0, None));
}

// kafka-go repeated its partition without end after an empty batch.
#[tokio::test]
async fn old_kafka_client_waits_before_a_hole_at_the_end_and_an_early_one_keeps_its_position() {
    const OFFSET_OUT_OF_RANGE: i16 = 1;
    const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    let target = Target::new("delete").await;
    target.append(append(0, &[0], 2, 0)).await.unwrap();
    target.append(append(2, &[], 6, 0)).await.unwrap();
    for beyond_end in [NOT_LEADER_OR_FOLLOWER, OFFSET_OUT_OF_RANGE] {
        for isolation in [0, 1] {
            assert_eq!(target.fetch(10, isolation, 0).await, (0, 2, Some(false)));
            assert_eq!(target.fetch(10, isolation, 2).await, (0, 2, None));
            // Only a reader of committed records passes the hole as aborted offsets.
            assert_eq!(target.fetch(11, isolation, 2).await, (0, 6, Some(isolation == 1)));
        }
        assert_eq!(target.fetch(11, 0, 7).await.0, beyond_end);
        assert_eq!(target.promote(vec![6]).await, None);
    }
}

#[tokio::test]
async fn ends_show_what_a_retention_would_remove_and_an_append_shows_a_key_before_its_log_start() {
    let target = Target::new("compact").await;
    target.append(append(0, &[0, 1, 2], 3, 0)).await.unwrap();
    let (cluster, mirror) = (
        ClusterTarget::new(target.client.clone()),
        MirrorId { name: "m".to_owned(), id: target.id },
    );
    for (retention_bytes, retention_ms, wanted) in [(1, 0, 2), (1 << 20, 0, 0), (0, 1 << 30, 0)] {
        let settings =
            wire::CollectionSettings { retention_ms, retention_bytes, ..Default::default() };
        assert_eq!(cluster.retained_from(&mirror, 1, Some(settings)).await.unwrap(), [wanted]);
    }
    let is_held = async |append| {
        cluster.append(&mirror, vec![append]).await.remove(0).unwrap().is_held_by_key
    };
    assert!(is_held(append(3, &[], 3, 1)).await);
    assert!(!is_held(append(3, &[10], 11, 1)).await);
}

#[tokio::test]
async fn list_has_the_compaction_that_a_definition_has_ended() {
    let target = Target::new("compact").await;
    for (policy, has_ended) in [("compact", false), ("delete", true)] {
        target.client.define_mirror(definition("m", "paris", policy)).await.unwrap();
        let listed = target.client.list_mirrors(wire::ListMirrorsRequest {}).await.unwrap();
        let [compaction] = listed.mirrors[0].compactions[..] else { panic!("{listed:?}") };
        assert_eq!(
            (compaction.tombstone_retention_ms, compaction.until_ms.is_some()),
            (86_400_000, has_ended)
        );
    }
}

#[tokio::test]
async fn batch_with_a_header_name_that_is_not_utf8_is_refused_with_a_way_out() {
    let target = Target::new("delete").await;
    let (cluster, mirror) = (
        ClusterTarget::new(target.client.clone()),
        MirrorId { name: "m".to_owned(), id: target.id },
    );
    cluster.ends(&mirror, 1).await.unwrap();
    let batch = Batch::single(ProducerStamp::NONE, 0, None, None, &[("a", b"")]).unwrap();
    let mut bytes = Vec::from(batch.to_bytes());
    let name_at = bytes.len() - 2;
    bytes[name_at] = 0xf6;
    let crc = prkdb_types::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    let append = wire::MirrorAppend { batches: vec![bytes.into()], end: 1, ..Default::default() };
    let failure = cluster.append(&mirror, vec![append]).await.remove(0).unwrap_err();
    assert!(
        failure.message().contains("before offset 1") && failure.message().contains("UTF-8"),
        "{failure:?}"
    );
    assert!(failure.hint_text().unwrap().contains("delete the records before that offset"));
}
