//! The steps of an idempotent Kafka producer and of a transactional one. Both outlive restarts, and weeks without a write.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::{
    ResponseError,
    messages::{
        AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest,
        ProduceResponse, TopicName, TransactionalId,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Request, StrBytes},
};
use prkdb_client::Compression;
use prkdb_testkit::wait_until;
use prkdb_types::{ProducerStamp, batch::CheckedBatch};

use crate::{
    kafka::exchange,
    paths::Path,
    plan::{Keys, Step},
    run::Run,
    writes::{Batches, Sent, encode},
};

const TRANSACTION_TIMEOUT_MS: i32 = 20 * 60_000;
/// No collection has this partition.
const MISSING_PARTITION: i32 = 9999;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Idempotent,
    Transactional,
}

impl Mode {
    fn id(self) -> Option<TransactionalId> {
        (self == Self::Transactional).then(|| StrBytes::from_static_str("model").into())
    }
}

pub(crate) struct Producer {
    id: i64,
    epoch: i16,
    sequences: BTreeMap<u32, i32>,
}

impl Run {
    fn topic(&self) -> TopicName {
        StrBytes::from_string(self.expected.name.clone()).into()
    }

    /// Returns the first final response. Sometimes an earlier response is ignored, as if it had been lost.
    fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ResponseError> {
        if self.rng.below(3) == 0 {
            exchange(self.node.kafka, version, request);
        }
        let mut outcome = None;
        wait_until("a Kafka request gets a final response", || {
            let response = exchange(self.node.kafka, version, request);
            outcome = match ResponseError::try_from_code(code(&response)) {
                None => Some(Ok(response)),
                Some(ResponseError::ConcurrentTransactions) => None,
                Some(error) => (!error.is_retriable()).then_some(Err(error)),
            };
            outcome.is_some()
        });
        outcome.unwrap()
    }

    fn start_producer(&mut self, mode: Mode) -> Producer {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(mode.id())
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let started = self.ask(4, &request, |it| it.error_code).unwrap();
        Producer {
            id: started.producer_id.0,
            epoch: started.producer_epoch,
            sequences: BTreeMap::new(),
        }
    }

    fn producer(&mut self, mode: Mode) -> &mut Producer {
        let producer = self.producers.remove(&mode).unwrap_or_else(|| self.start_producer(mode));
        self.producers.entry(mode).or_insert(producer)
    }

    /// Encodes batches with the next sequences of a producer.
    fn stamp_batches(&mut self, mode: Mode, batches: &Batches) -> Vec<(u32, Bytes)> {
        let codec = self.rng.pick(Compression::ALL);
        let producer = self.producer(mode);
        let mut encoded = Vec::new();
        for (partition, records) in batches {
            let sequence = producer.sequences.entry(*partition).or_default();
            let stamp =
                ProducerStamp { id: producer.id, epoch: producer.epoch, base_sequence: *sequence };
            *sequence += i32::try_from(records.len()).unwrap();
            let mut batch = encode(stamp, records, codec);
            if mode == Mode::Transactional {
                batch = CheckedBatch::check(batch, None)
                    .unwrap()
                    .in_transaction()
                    .unwrap()
                    .batch()
                    .to_bytes();
            }
            encoded.push((*partition, batch));
        }
        encoded
    }

    /// Sends one request, with at most one batch for each partition. It may also have a partition that must be refused.
    fn produce_by_kafka(&mut self, mode: Mode, batches: &[(u32, Bytes)]) -> Vec<Sent> {
        let data_of = |index: i32, batch: &Bytes| {
            PartitionProduceData::default().with_index(index).with_records(Some(batch.clone()))
        };
        let mut data: Vec<PartitionProduceData> =
            batches.iter().map(|(number, batch)| data_of(number.cast_signed(), batch)).collect();
        if self.rng.below(3) == 0 {
            let at = self.rng.below(batches.len() + 1);
            data.insert(at, data_of(MISSING_PARTITION, &batches[0].1));
        }
        let wanted: Vec<(i32, bool)> =
            data.iter().map(|it| (it.index, it.index == MISSING_PARTITION)).collect();
        let topic = TopicProduceData::default().with_name(self.topic()).with_partition_data(data);
        let request = ProduceRequest::default()
            .with_transactional_id(mode.id())
            .with_acks(-1)
            .with_topic_data(vec![topic]);
        let code = |response: &ProduceResponse| {
            let mut results = response.responses[0].partition_responses.iter();
            let failed = results.find(|it| it.index != MISSING_PARTITION && it.error_code != 0);
            failed.map_or(0, |it| it.error_code)
        };
        let response = self.ask(9, &request, code).unwrap();
        let results = &response.responses[0].partition_responses;
        let found: Vec<(i32, bool)> =
            results.iter().map(|it| (it.index, it.error_code != 0)).collect();
        assert_eq!(found, wanted, "a Kafka request refuses the wrong partitions");
        let stored = results.iter().filter(|it| it.index != MISSING_PARTITION).zip(batches);
        stored
            .map(|(result, (_, batch))| Sent {
                bytes: batch.len() as u64,
                offset: result.base_offset.cast_unsigned(),
            })
            .collect()
    }

    /// Sends the batches of different partitions together. Sometimes one of them is stored first, and is then a duplicate.
    fn send_by_kafka(&mut self, mode: Mode, batches: &[(u32, Bytes)]) -> Vec<Sent> {
        let mut sent = Vec::new();
        for together in batches.chunk_by(|one, next| one.0 < next.0) {
            if together.len() > 1 && self.rng.below(2) == 0 {
                let at = self.rng.below(together.len());
                self.produce_by_kafka(mode, &together[at..=at]);
            }
            sent.extend(self.produce_by_kafka(mode, together));
        }
        sent
    }

    /// Writes batches with the idempotent producer. Returns what it has sent, and the acknowledgements.
    pub(crate) fn append_by_kafka(&mut self, batches: Batches) -> (Vec<(u32, Bytes)>, Vec<Sent>) {
        let encoded = self.stamp_batches(Mode::Idempotent, &batches);
        let sent = self.send_by_kafka(Mode::Idempotent, &encoded);
        self.acknowledge(batches, &sent);
        (encoded, sent)
    }

    pub(crate) async fn kafka_retry(&mut self, keys: Keys, meanwhile: Step) {
        let batches = self.draw_batches(keys, 25, true).await;
        let (encoded, sent) = self.append_by_kafka(batches);
        self.step(meanwhile).await;
        assert_eq!(
            self.send_by_kafka(Mode::Idempotent, &encoded),
            sent,
            "a retry gets its first response"
        );
        Path::Retry.enter();
    }

    fn begin_transaction(&mut self, batches: &Batches) -> Result<(), ResponseError> {
        let mut partitions: Vec<_> =
            batches.iter().map(|(number, _)| number.cast_signed()).collect();
        partitions.sort_unstable();
        partitions.dedup();
        if partitions.len() > 1 && self.rng.below(2) == 0 {
            // The next request then has partitions that are new, and one that the transaction already has.
            let first = self.rng.pick(&partitions);
            self.add_to_transaction(vec![first])?;
        }
        self.add_to_transaction(partitions)
    }

    fn add_to_transaction(&mut self, partitions: Vec<i32>) -> Result<(), ResponseError> {
        let topic =
            AddPartitionsToTxnTopic::default().with_name(self.topic()).with_partitions(partitions);
        let producer = self.producer(Mode::Transactional);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(Mode::Transactional.id().unwrap())
            .with_v3_and_below_producer_id(producer.id.into())
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.ask(3, &request, |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .map(drop)
    }

    pub(crate) async fn kafka_transaction(&mut self, keys: Keys, commits: bool, meanwhile: Step) {
        // The command would wait for the transaction.
        let meanwhile = if matches!(meanwhile, Step::Erase) { Step::Clean } else { meanwhile };
        // Compaction must keep the values that an open or aborted transaction has overwritten.
        let keys = Keys { first: self.used_key(keys.first), ..keys };
        let batches = self.draw_batches(keys, 25, true).await;
        if let Err(error) = self.begin_transaction(&batches) {
            assert!(
                error == ResponseError::InvalidProducerIdMapping
                    && self.node.now >= 7 * crate::plan::DAY,
                "{error}"
            );
            // The node has removed the idle ID, so a client starts again.
            self.producers.remove(&Mode::Transactional);
            self.begin_transaction(&batches).unwrap();
        }
        let encoded = self.stamp_batches(Mode::Transactional, &batches);
        let sent = self.send_by_kafka(Mode::Transactional, &encoded);
        for ((partition, records), sent) in batches.iter().zip(&sent) {
            self.expected.model.append_uncommitted(*partition, sent.bytes, records);
        }
        self.step(meanwhile).await;
        self.check_log().await;
        self.check_kafka_log().await;
        let producer = self.producer(Mode::Transactional);
        let request = EndTxnRequest::default()
            .with_transactional_id(Mode::Transactional.id().unwrap())
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(commits);
        self.ask(3, &request, |it| it.error_code).unwrap();
        if commits {
            self.acknowledge(batches, &sent);
            Path::KafkaCommit.enter();
        } else {
            Path::KafkaAbort.enter();
        }
        if self.expected.model.rules().compacts {
            Path::CompactedTransaction.enter();
        }
    }
}
