//! Kafka producers that commit, abort and abandon transactions. Each is there whole or not at all, and none stays open.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Buf as _;
use futures_util::future::join_all;
use kafka_protocol::{
    ResponseError,
    messages::{
        AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::RecordBatchDecoder,
};
use prkdb_client::{Client, Consumer, ConsumerOptions, ProducerOptions, Record, wire};
use prkdb_types::{Batch, ProducerStamp, batch::CheckedBatch};
use tokio::time::{sleep, timeout};

use crate::{
    chance,
    kafka::{Kafka, text},
    log, network,
    run::{Run, assert_soon},
};

/// Each transaction writes its number to every partition of this collection.
pub(crate) const TOPIC: &str = "outputs";
const PARTITIONS: [i32; 3] = [0, 1, 2];
const IDS: [&str; 2] = ["first", "second"];
const TIMEOUT_MS: i32 = 4000;
/// The value that a check writes behind all transactions.
const LAST: &[u8] = b"last";

/// Numbers of transactions.
pub(crate) type Numbers = BTreeSet<u64>;

#[derive(Default)]
pub(crate) struct KafkaTransactions {
    count: Cell<u64>,
    /// A commit was sent for these.
    asked: RefCell<Numbers>,
    /// The commits of these were acknowledged.
    committed: RefCell<Numbers>,
    /// The transaction and the partition of each record that Kafka fetches have returned.
    fetched: RefCell<BTreeSet<(u64, i32)>>,
    /// The number of partitions in which those fetches have reached [`LAST`].
    fetched_ends: Cell<usize>,
}

struct Producer<'a> {
    kafka: Kafka<'a>,
    id: &'static str,
    stamp: ProducerStamp,
    sequences: BTreeMap<i32, i32>,
}

impl Producer<'_> {
    /// Gets a new epoch, which aborts the open transaction.
    async fn start(&mut self) -> Result<(), ResponseError> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(self.id)))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let started = self.kafka.ask((None, 4), &request, |it| it.error_code).await?;
        (self.stamp.id, self.stamp.epoch) = (started.producer_id.0, started.producer_epoch);
        self.sequences.clear();
        Ok(())
    }

    async fn begin(&mut self) -> Result<(), ResponseError> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(text(TOPIC))
            .with_partitions(PARTITIONS.into());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(self.id))
            .with_v3_and_below_producer_id(self.stamp.id.into())
            .with_v3_and_below_producer_epoch(self.stamp.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let added = self.kafka.ask((None, 3), &request, |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        });
        added.await.map(drop)
    }

    async fn write(&mut self, partition: i32, key: u64, number: u64) -> Result<(), ResponseError> {
        let sequence = self.sequences.entry(partition).or_default();
        let stamp = ProducerStamp { base_sequence: *sequence, ..self.stamp };
        *sequence += 1;
        let (key, value) = (key.to_string(), number.to_string());
        let batch =
            Batch::single(stamp, 1, Some(key.as_bytes()), Some(value.as_bytes()), &[]).unwrap();
        let batch = CheckedBatch::check(batch.to_bytes(), None).unwrap().in_transaction().unwrap();
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.batch().to_bytes()));
        let topic =
            TopicProduceData::default().with_name(text(TOPIC)).with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(text(self.id)))
            .with_acks(-1)
            .with_topic_data(vec![topic]);
        let written = self.kafka.ask((Some(partition), 9), &request, |it| {
            it.responses[0].partition_responses[0].error_code
        });
        written.await.map(drop)
    }

    async fn end(&mut self, is_commit: bool) -> Result<(), ResponseError> {
        let request = EndTxnRequest::default()
            .with_transactional_id(text(self.id))
            .with_producer_id(self.stamp.id.into())
            .with_producer_epoch(self.stamp.epoch)
            .with_committed(is_commit);
        self.kafka.coordinator().into_iter().for_each(network::aim_at_commit);
        self.kafka.ask((None, 3), &request, |it| it.error_code).await.map(drop)
    }
}

/// Waits until no transaction is open, and returns those that readers get. Each must be whole, and `wanted` among them.
pub(crate) async fn read_all(client: &Client, wanted: &Numbers) -> Numbers {
    let found = read_partitions(client).await;
    for (number, partitions) in &found {
        assert_eq!(*partitions, PARTITIONS, "transaction {number} is not there once and whole");
    }
    let found: Numbers = found.into_keys().collect();
    assert_eq!(wanted.difference(&found).next(), None, "a committed transaction is lost");
    found
}

/// Waits until no transaction is open, and returns the partitions in which readers get each transaction, in order.
async fn read_partitions(client: &Client) -> BTreeMap<u64, Vec<i32>> {
    let producer =
        prkdb_client::Producer::open(client, TOPIC, ProducerOptions::default()).await.unwrap();
    for partition in PARTITIONS {
        let last = Record::new(LAST).key(LAST).partition(partition.cast_unsigned());
        producer.send(last).await.unwrap();
    }
    let mut reader = Consumer::open(client, TOPIC, ConsumerOptions::default()).await.unwrap();
    let (mut found, mut ends) = (BTreeMap::<u64, Vec<i32>>::new(), 0);
    // A reader stops at an open transaction, so it gets the last records only if there is none.
    while ends < PARTITIONS.len() {
        let next = timeout(Duration::from_secs(40), reader.next_batch()).await;
        let batch = next.expect("a Kafka transaction stays open in a partition").unwrap().unwrap();
        for value in batch.records().map(|record| record.unwrap().value.unwrap()) {
            if value == LAST {
                ends += 1;
            } else {
                let number = str::from_utf8(value).unwrap().parse().unwrap();
                found.entry(number).or_default().push(batch.partition.cast_signed());
            }
        }
    }
    found.values_mut().for_each(|partitions| partitions.sort_unstable());
    found
}

impl KafkaTransactions {
    pub(crate) async fn create(client: &Client) {
        let key_index = wire::KeyIndex::Off.into();
        let cleanup = chance::one_of(&[wire::Cleanup::Unspecified, wire::Cleanup::Compact]).into();
        let settings =
            wire::CollectionSettings { partitions: 3, key_index, cleanup, ..Default::default() };
        client.create_collection(TOPIC, settings).await.unwrap();
    }

    pub(crate) fn committed(&self) -> Numbers {
        self.committed.borrow().clone()
    }

    pub(crate) fn requested(&self) -> Numbers {
        self.asked.borrow().clone()
    }

    /// Follows every partition as a Kafka consumer with `read_committed` does. Never returns.
    pub(crate) async fn follow(&self, run: &Run) {
        let follow = async |partition| {
            let (mut kafka, mut next) = (Kafka::new(run, Duration::from_secs(2)), 0);
            loop {
                let mut batches = kafka.fetch(TOPIC, partition, next).await;
                while !batches.is_empty() {
                    // The base offset and the last offset delta, which a batch without records has too.
                    let last = (&batches[..]).get_i64() + i64::from((&batches[23..]).get_i32());
                    let records = RecordBatchDecoder::decode(&mut batches).unwrap().records;
                    for record in records.iter().filter(|it| it.offset >= next && !it.control) {
                        self.note_fetched(partition, record.value.as_ref().unwrap());
                    }
                    next = last + 1;
                }
                sleep(chance::millis(0..1000)).await;
            }
        };
        join_all(PARTITIONS.map(follow)).await;
    }

    fn note_fetched(&self, partition: i32, value: &[u8]) {
        if value == LAST {
            return self.fetched_ends.update(|count| count + 1);
        }
        let number = str::from_utf8(value).unwrap().parse().unwrap();
        assert!(self.asked.borrow().contains(&number), "a fetch gets an uncommitted transaction");
        let is_new = self.fetched.borrow_mut().insert((number, partition));
        assert!(is_new, "a fetch gets transaction {number} twice");
    }

    /// Runs transactions until the run ends. The last ones stay open, for the cluster to abort.
    pub(crate) async fn work(&self, run: &Run) {
        let producer = async |id| {
            let kafka = Kafka::new(run, Duration::from_secs(2));
            let mut producer =
                Producer { kafka, id, stamp: ProducerStamp::NONE, sequences: BTreeMap::new() };
            while !run.is_ending() {
                if let Err(error) = self.transact(run, &mut producer).await {
                    log::note(&format!("the Kafka producer {id} is told: {error:?}"));
                    sleep(Duration::from_millis(100)).await;
                }
            }
        };
        join_all(IDS.map(producer)).await;
    }

    /// Runs the transactions of one epoch, and abandons the last.
    async fn transact(&self, run: &Run, producer: &mut Producer<'_>) -> Result<(), ResponseError> {
        producer.start().await?;
        loop {
            let number = self.count.replace(self.count.get() + 1);
            let ending = chance::below(10);
            // A transaction that will not commit overwrites a committed key, which compaction must keep all the same.
            let overwritten = self.committed.borrow().last().copied().filter(|_| ending <= 2);
            producer.begin().await?;
            for partition in PARTITIONS {
                producer.write(partition, overwritten.unwrap_or(number), number).await?;
                sleep(chance::millis(0..100)).await;
            }
            match ending {
                _ if run.is_ending() => return Ok(()),
                0 => return Ok(()),
                1 | 2 => producer.end(false).await?,
                _ => {
                    self.asked.borrow_mut().insert(number);
                    producer.end(true).await?;
                    self.committed.borrow_mut().insert(number);
                    run.count("kafka_transactions");
                }
            }
            sleep(chance::millis(0..200)).await;
        }
    }

    /// Returns the partitions in which a recovery has lost a committed transaction. No transaction may stay open.
    pub(crate) async fn lost_partitions(&self, client: &Client) -> BTreeSet<i32> {
        let (found, mut lost) = (read_partitions(client).await, BTreeSet::new());
        for number in found.keys().chain(&self.committed()) {
            assert!(self.asked.borrow().contains(number), "a transaction without a commit is read");
            let present = found.get(number).cloned().unwrap_or_default();
            assert!(present.is_sorted_by(|a, b| a < b), "transaction {number} is there twice");
            lost.extend(PARTITIONS.into_iter().filter(|it| !present.contains(it)));
        }
        lost
    }

    pub(crate) async fn check(&self, client: &Client) {
        let is_idle = async || client.list_transactions().await.unwrap().is_empty();
        assert_soon("a Kafka transaction stays open", is_idle).await;
        let (found, asked) = (read_all(client, &self.committed()).await, self.requested());
        assert_eq!(found.difference(&asked).next(), None, "a transaction without a commit is read");
        while self.count.get() > 0 && self.fetched_ends.get() < PARTITIONS.len() {
            sleep(Duration::from_millis(100)).await;
        }
        let wanted = found.iter().flat_map(|number| PARTITIONS.map(|it| (*number, it))).collect();
        assert_eq!(self.fetched.take(), wanted, "Kafka fetches and a consumer disagree");
    }
}
