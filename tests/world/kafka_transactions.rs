//! Kafka producers that commit, abort and abandon transactions. Each is there whole or not at all, and none stays open.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use kafka_protocol::{
    ResponseError,
    messages::{
        AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
};
use prkdb_client::{Client, Consumer, ConsumerOptions, ProducerOptions, Record, wire};
use prkdb_types::{Batch, ProducerStamp, batch::CheckedBatch};
use tokio::time::sleep;

use crate::{
    chance,
    kafka::{Kafka, text},
    log, network,
    run::Run,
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

    async fn write(&mut self, partition: i32, number: u64) -> Result<(), ResponseError> {
        let sequence = self.sequences.entry(partition).or_default();
        let stamp = ProducerStamp { base_sequence: *sequence, ..self.stamp };
        *sequence += 1;
        let batch =
            Batch::single(stamp, 1, None, Some(number.to_string().as_bytes()), &[]).unwrap();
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
        let last = Record::new(LAST).partition(partition.cast_unsigned());
        producer.send(last).await.unwrap().await.unwrap();
    }
    let mut reader = Consumer::open(client, TOPIC, ConsumerOptions::default()).await.unwrap();
    let (mut found, mut ends) = (BTreeMap::<u64, Vec<i32>>::new(), 0);
    // A reader stops at an open transaction, so it gets the last records only if there is none.
    while ends < PARTITIONS.len() {
        let batch = reader.next_batch().await.unwrap().unwrap();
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
        let settings = wire::CollectionSettings { partitions: 3, key_index, ..Default::default() };
        client.create_collection(TOPIC, settings).await.unwrap();
    }

    pub(crate) fn committed(&self) -> Numbers {
        self.committed.borrow().clone()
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
            producer.begin().await?;
            for partition in PARTITIONS {
                producer.write(partition, number).await?;
                sleep(chance::millis(0..100)).await;
            }
            match chance::below(10) {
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
        while !client.latest().list_transactions().await.unwrap().is_empty() {
            sleep(Duration::from_millis(300)).await;
        }
        let (found, asked) = (read_all(client, &self.committed()).await, self.asked.take());
        assert_eq!(found.difference(&asked).next(), None, "a transaction without a commit is read");
    }
}
