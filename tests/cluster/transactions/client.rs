//! A transactional Kafka producer that takes one step at a time.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    ops::Range,
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        AddPartitionsToTxnRequest, EndTxnRequest, FetchRequest, FetchResponse,
        InitProducerIdRequest, ListOffsetsRequest, ProduceRequest, RequestHeader, ResponseHeader,
        TopicName,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request, StrBytes},
};
use prkdb_testkit::wait_until;
use prkdb_types::{
    Batch, ProducerStamp,
    batch::{Batches, CheckedBatch},
};

pub(super) const PARTITIONS: [i32; 3] = [0, 1, 2];

fn topic() -> TopicName {
    StrBytes::from_static_str("t").into()
}

pub(super) fn send<R: Request>(socket: &mut TcpStream, version: i16, request: &R) -> Option<()> {
    let mut bytes = BytesMut::new();
    let header =
        RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    header.encode(&mut bytes, R::header_version(version)).unwrap();
    request.encode(&mut bytes, version).unwrap();
    socket.write_all(&[&u32::try_from(bytes.len()).unwrap().to_be_bytes(), &*bytes].concat()).ok()
}

pub(crate) fn exchange<R: Request>(
    socket: &mut TcpStream,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    send(socket, version, request)?;
    let mut length = [0; 4];
    socket.read_exact(&mut length).ok()?;
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut bytes).ok()?;
    let mut bytes = Bytes::from(bytes);
    ResponseHeader::decode(&mut bytes, R::Response::header_version(version)).unwrap();
    Some(R::Response::decode(&mut bytes, version).unwrap())
}

/// A batch of a fetch.
pub(super) struct Fetched {
    pub(super) offsets: Range<u64>,
    pub(super) leader_epoch: i32,
    /// `None` if it only stands in for offsets without records.
    pub(super) records: Option<Batch>,
}

impl Fetched {
    fn of(bytes: Bytes) -> Self {
        const CONTROL: i16 = 0x20;
        let at = |position: usize| bytes.slice(position..);
        let (first, leader_epoch) = (at(0).get_u64(), at(12).get_i32());
        let offsets = first..first + u64::from(at(23).get_u32()) + 1;
        let has_records = at(21).get_i16() & CONTROL == 0 && at(57).get_u32() > 0;
        let records = has_records.then(|| Batches::new(vec![bytes]).next().unwrap().unwrap());
        Self { offsets, leader_epoch, records }
    }
}

/// Writes to the topic `t`. It sends each request on a new connection, to one node after the other.
pub(super) struct Producer {
    nodes: Vec<SocketAddr>,
    id: &'static str,
    stamp: ProducerStamp,
    sequences: [i32; 3],
}

impl Producer {
    pub(super) fn start(nodes: &[SocketAddr], id: &'static str, timeout_ms: i32) -> Self {
        let mut producer =
            Self { nodes: nodes.to_vec(), id, stamp: ProducerStamp::NONE, sequences: [0; 3] };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(StrBytes::from_static_str(id).into()));
        let started = producer
            .ask(4, &request.with_transaction_timeout_ms(timeout_ms), |it| it.error_code)
            .unwrap();
        (producer.stamp.id, producer.stamp.epoch) = (started.producer_id.0, started.producer_epoch);
        producer
    }

    /// Repeats a request until a node gives a final answer.
    fn ask<R: Request>(
        &self,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ResponseError> {
        let mut answer = None;
        wait_until("a node answers", || {
            answer = self.nodes.iter().find_map(|node| {
                let mut socket = TcpStream::connect(node).ok()?;
                socket.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
                let response = exchange(&mut socket, version, request)?;
                match ResponseError::try_from_code(code(&response)) {
                    None => Some(Ok(response)),
                    Some(ResponseError::ConcurrentTransactions) => None,
                    Some(error) => (!error.is_retriable()).then_some(Err(error)),
                }
            });
            answer.is_some()
        });
        answer.unwrap()
    }

    pub(super) fn begin(&self) {
        self.try_begin().unwrap();
    }

    pub(super) fn try_begin(&self) -> Result<(), ResponseError> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic())
            .with_partitions(PARTITIONS.into());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(StrBytes::from_static_str(self.id).into())
            .with_v3_and_below_producer_id(self.stamp.id.into())
            .with_v3_and_below_producer_epoch(self.stamp.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let added = self.ask(3, &request, |it| {
            it.results_by_topic_v3_and_below
                .first()
                .unwrap()
                .results_by_partition
                .first()
                .unwrap()
                .partition_error_code
        });
        added.map(drop)
    }

    pub(super) fn write(
        &mut self,
        partition: i32,
        key: Option<&str>,
        value: &str,
    ) -> Result<(), ResponseError> {
        let at = usize::try_from(partition).unwrap();
        let stamp = ProducerStamp { base_sequence: *self.sequences.get(at).unwrap(), ..self.stamp };
        let batch =
            Batch::single(stamp, 1, key.map(str::as_bytes), Some(value.as_bytes()), &[]).unwrap();
        let batch = CheckedBatch::check(batch.to_bytes(), None).unwrap().in_transaction().unwrap();
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.batch().to_bytes()));
        let request = ProduceRequest::default()
            .with_transactional_id(Some(StrBytes::from_static_str(self.id).into()))
            .with_acks(-1)
            .with_topic_data(vec![
                TopicProduceData::default().with_name(topic()).with_partition_data(vec![data]),
            ]);
        self.ask(9, &request, |it| {
            it.responses.first().unwrap().partition_responses.first().unwrap().error_code
        })?;
        *self.sequences.get_mut(at).unwrap() += 1;
        Ok(())
    }

    /// Begins a transaction, and writes a value to every partition.
    pub(super) fn write_all(&mut self, value: &str) {
        self.begin();
        PARTITIONS.into_iter().for_each(|partition| self.write(partition, None, value).unwrap());
    }

    pub(super) fn end_request(&self, is_commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(StrBytes::from_static_str(self.id).into())
            .with_producer_id(self.stamp.id.into())
            .with_producer_epoch(self.stamp.epoch)
            .with_committed(is_commit)
    }

    pub(super) fn end(&self, is_commit: bool) -> Result<(), ResponseError> {
        self.ask(3, &self.end_request(is_commit), |it| it.error_code).map(drop)
    }

    /// Returns the batches of one fetch from partition 0, and the offset at which a reader has no lag.
    pub(super) fn fetch(&self, offset: u64, is_committed: bool) -> (Vec<Fetched>, u64) {
        let asked = FetchPartition::default()
            .with_fetch_offset(offset.cast_signed())
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(topic()).with_partitions(vec![asked]);
        let request = FetchRequest::default()
            .with_isolation_level(is_committed.into())
            .with_topics(vec![topic]);
        let only = |it: &FetchResponse| it.responses.first()?.partitions.first().cloned();
        let data =
            only(&self.ask(11, &request, |it| only(it).unwrap().error_code).unwrap()).unwrap();
        let end = if is_committed { data.last_stable_offset } else { data.high_watermark };
        let (mut rest, mut batches) = (data.records.unwrap_or_default(), Vec::new());
        while !rest.is_empty() {
            let length = (rest.slice(8..).get_u32() + 12) as usize;
            batches.push(Fetched::of(rest.split_to(length)));
        }
        (batches, end.cast_unsigned())
    }

    /// Returns whether readers of committed records can reach the end of every partition.
    pub(super) fn is_all_stable(&self) -> bool {
        let end = |partition, isolation| {
            let asked =
                ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(-1);
            let topic = ListOffsetsTopic::default().with_name(topic()).with_partitions(vec![asked]);
            let request = ListOffsetsRequest::default()
                .with_isolation_level(isolation)
                .with_topics(vec![topic]);
            let found = self.ask(6, &request, |it| {
                it.topics.first().unwrap().partitions.first().unwrap().error_code
            });
            found.unwrap().topics.first().unwrap().partitions.first().unwrap().offset
        };
        PARTITIONS.into_iter().all(|partition| end(partition, 0) == end(partition, 1))
    }
}
