//! Generated requests of every supported version, answered by a real node and read back by `kafka-protocol`.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};
use kafka_protocol::{
    messages::{self, ApiKey, ResponseHeader},
    protocol::Decodable,
    records::RecordBatchDecoder,
};
use prkdb_node::{
    Node,
    batches::kafka_write_of,
    catalog,
    catalog::{Definition, define},
    context::Admission,
    security::{AllowAll, Origin},
    testing::Running,
};
use prkdb_storage::sequencer::{Condition, WriteRequest};
use prkdb_types::{Batch, CollectionName, CollectionSettings, ErrorCode, ProducerStamp};
use proptest::{
    prelude::Rng as _,
    test_runner::{RngAlgorithm, TestRng},
};
use tokio_util::sync::CancellationToken;

use prkdb_types::kafka_shape::Field;

use super::{
    connection::Session,
    fetch_response::empty_batch,
    requests::{APIS, Api, Request},
};

/// Makes requests from their shapes, with values that often name the topic `t`.
struct Generator {
    random: TestRng,
    topic_id: u128,
    version: i16,
    is_flexible: bool,
    bytes: Vec<u8>,
}

impl Generator {
    fn new() -> Self {
        let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        Self { random, topic_id: 0, version: 0, is_flexible: false, bytes: Vec::new() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.next_u32() as usize % choices.len()]
    }

    fn request(&mut self, api: &Api, version: i16) -> Bytes {
        (self.version, self.is_flexible) = (version, api.key.request_header_version(version) >= 2);
        [api.key as i16, version, 0, 7, -1].into_iter().for_each(|word| self.bytes.put_i16(word));
        self.structure(&[]);
        self.structure(api.shape);
        std::mem::take(&mut self.bytes).into()
    }

    fn structure(&mut self, fields: &[Field]) {
        fields.iter().for_each(|field| self.field(*field));
        if self.is_flexible {
            let tags = self.pick(&[&[0][..], &[1, 99, 2, 0xff, 0xff]]);
            self.bytes.extend(tags);
        }
    }

    fn length(&mut self, length: usize, size: usize) {
        if self.is_flexible {
            prost::encoding::encode_varint(length as u64 + 1, &mut self.bytes);
        } else {
            self.bytes.put_uint(length as u64, size);
        }
    }

    fn count(&mut self) -> usize {
        let count = self.pick(&[0, 1, 1, 1, 2, 3]);
        self.length(count, 4);
        count
    }

    fn field(&mut self, field: Field) {
        match field {
            Field::Fixed(16) => {
                let id = self.pick(&[self.topic_id, self.topic_id, 0, 5]);
                self.bytes.put_u128(id);
            }
            Field::Fixed(size) => {
                let max = i64::MAX >> (64 - 8 * size);
                let number =
                    self.pick(&[0, 0, 0, 0, 1, 1, -1, -1, 2, -3, 200_000, 200_000, max, !max]);
                self.bytes.put_int(number, size);
            }
            Field::Text => {
                let fresh = self.random.next_u32().to_string();
                let (setting, quorum) = ("retention.ms", "__cluster_metadata");
                let text = self.pick(&["t", "t", "t", "t", "", "", "T", setting, quorum, &fresh]);
                self.length(text.len(), 2);
                self.bytes.extend(text.as_bytes());
            }
            Field::Blob => {
                let batch =
                    Batch::single(ProducerStamp::NONE, 5, None, Some(&[7; 3000]), &[]).unwrap();
                let length = self.pick(&[batch.len(), batch.len(), 70, 0]);
                self.length(length, 4);
                self.bytes.extend(&batch.to_bytes()[..length]);
            }
            Field::List(item) => (0..self.count()).for_each(|_| self.field(*item)),
            Field::Structs(fields) => (0..self.count()).for_each(|_| self.structure(fields)),
            Field::Since(first, field) if self.version >= first => self.field(*field),
            Field::Until(last, field) if self.version <= last => self.field(*field),
            Field::Since(..) | Field::Until(..) | Field::Tagged(..) | Field::TaggedStruct(..) => {}
        }
    }
}

fn every_version() -> impl Iterator<Item = (&'static Api, i16)> {
    APIS.iter().flat_map(|api| api.versions.clone().map(move |version| (api, version)))
}

/// Returns the answer without its length. Requests that would wait for long are cut short.
async fn answer(node: &Arc<Node>, mut request: Bytes) -> Option<Bytes> {
    let (host, closing) = ([127, 0, 0, 1].into(), CancellationToken::new());
    let admission = Admission::new(Arc::clone(node), Arc::new(AllowAll));
    let session = Session::new(
        admission,
        node.limits().connect(host).unwrap(),
        Origin::new(host, false, None),
        0,
        closing.clone(),
    );
    let mut pending =
        pin!(Request::read(&mut request).unwrap().begin(&Arc::new(session)).await.unwrap());
    let answered = match tokio::time::timeout(Duration::from_millis(20), &mut pending).await {
        Ok(answered) => answered,
        Err(_) => {
            closing.cancel();
            pending.await
        }
    };
    let frame = answered
        .inspect_err(|closed| assert!(closed.to_string().contains("acks=0"), "{closed}"))
        .ok()??;
    let mut sent = Vec::new();
    frame.send(&mut sent, || ()).await.unwrap();
    let mut sent = Bytes::from(sent);
    assert_eq!(sent.get_u32() as usize, sent.len());
    Some(sent)
}

#[test]
#[ignore = "slow"]
fn every_answer_can_be_encoded_in_every_advertised_version() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let (node, mut generator, mut fetched) = (&running.node, Generator::new(), 0);
    node.cluster().advertise_kafka(&[([127, 0, 0, 1], 1).into()]);
    running.runtime.block_on(async {
        for (api, version) in every_version() {
            // An earlier request may have deleted the topic, or made another of its name.
            let name = CollectionName::parse("t").unwrap();
            let _exists = catalog::create(node, name, CollectionSettings::default()).await;
            let id = node.route("t").unwrap().collection.id;
            generator.topic_id = u128::from_be_bytes(node.cluster_id()) << 32 | u128::from(id);
            for _ in 0..60 {
                let Some(mut sent) = answer(node, generator.request(api, version)).await else {
                    continue;
                };
                let header =
                    ResponseHeader::decode(&mut sent, api.key.response_header_version(version));
                assert_eq!(header.unwrap().correlation_id, 7);
                // The library has encoded all other answers itself.
                if api.key == ApiKey::Fetch {
                    let topics =
                        messages::FetchResponse::decode(&mut sent, version).unwrap().responses;
                    assert!(sent.is_empty(), "version {version}");
                    for partition in topics.into_iter().flat_map(|topic| topic.partitions) {
                        fetched += RecordBatchDecoder::decode_all(&mut partition.records.unwrap())
                            .unwrap()
                            .len();
                    }
                }
            }
        }
    });
    assert!(fetched > 0, "the requests reach the log");
    running.stop();
}

#[test]
fn shapes_and_decoder_agree_and_no_count_is_believed() {
    let mut generator = Generator::new();
    for (api, version) in every_version().flat_map(|row| [row; 10]) {
        let request = generator.request(api, version);
        let mut rest = request.clone();
        Request::read(&mut rest).unwrap();
        assert!(rest.is_empty(), "{:?} {version}", api.key);
        for at in 8..request.len().min(80) {
            assert!(Request::read(&mut request.slice(..at)).is_err());
            // The decoder alone would ask for more than 100 GB here, and end the process.
            let huge: &[u8] =
                if generator.is_flexible { b"\xff\xff\xff\xff\x0f" } else { b"\x7f\xff\xff\xff" };
            let _either =
                Request::read(&mut [&request[..at], huge, &request[at..]].concat().into());
        }
    }
}

#[test]
fn the_empty_batch_is_a_valid_one() {
    let mut batch = empty_batch(41, 3);
    assert!(RecordBatchDecoder::decode(&mut batch).unwrap().records.is_empty() && batch.is_empty());
}

#[test]
fn a_condition_sees_a_batch_under_way_in_another_partition() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let node = &running.node;
    running.runtime.block_on(async {
        let (name, settings) = (CollectionName::parse("t").unwrap(), CollectionSettings::default());
        let plain = Definition { name, replaces: None, settings, properties: [].into() };
        define(node, plain.with_client_partitioner()).await.unwrap();
        let route = node.route("t").unwrap();
        for key in (0..20).map(|number| Bytes::from(vec![number])) {
            let batch =
                Batch::single(ProducerStamp::NONE, 0, Some(&key), Some(b"first"), &[]).unwrap();
            let batch =
                kafka_write_of(node, &route, route.place(1).unwrap(), batch.to_bytes()).unwrap();
            let put = WriteRequest::Put {
                partition: route.place(0).unwrap().partition,
                collection: route.collection.id,
                key,
                value: "second".into(),
                timestamp_ms: 0,
                producer: None,
                condition: Condition::IfAbsent,
                ttl: None,
                headers: Vec::new(),
            };
            let (first, second) =
                tokio::join!(biased; node.write(1, batch, None), node.write(1, put, None));
            first.unwrap();
            assert_eq!(second.unwrap_err().code, ErrorCode::VersionMismatch);
        }
    });
    running.stop();
}
