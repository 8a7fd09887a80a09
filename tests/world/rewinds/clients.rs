//! Checks that offsets, versions and leader epochs never fall, and that no reader skips a record after a rewind.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::messages::MetadataRequest;
use prkdb_client::{Client, ErrorCode, Producer, ProducerOptions, Put, Record, wire};
use prkdb_types::CollectionChanges;

use crate::{
    chance,
    kafka::Kafka,
    keys,
    ledger::Ledger,
    operator, readers,
    run::{Run, assert_soon, refuse_internal},
    streams,
};

/// A collection that gets more partitions, and one that is rarely written.
const GROWING: &str = "growing";
const IDLE: &str = "idle";

pub(super) struct Clients<'a> {
    run: &'a Run,
    ledger: Ledger,
    /// The highest offset of each partition, and the highest version of each key.
    highest: BTreeMap<String, u64>,
    epochs: BTreeMap<(String, i32), i32>,
    /// The positions that a reader of the stream has held.
    positions: Vec<BTreeMap<u32, u64>>,
    idle_eras: usize,
}

impl<'a> Clients<'a> {
    pub(super) async fn create(run: &'a Run) -> Self {
        operator::create_collections(run).await;
        let client = run.hosts.client(None).await;
        let key_index = wire::KeyIndex::Off.into();
        let settings = wire::CollectionSettings { partitions: 1, key_index, ..Default::default() };
        for name in [GROWING, IDLE] {
            client.create_collection(name, settings).await.unwrap();
        }
        operator::await_healthy(run).await;
        let (ledger, highest, epochs, positions, idle_eras) = Default::default();
        let mut clients = Self { run, ledger, highest, epochs, positions, idle_eras };
        Box::pin(clients.check()).await;
        clients
    }

    /// Adds a partition, and perhaps begins a split and a move.
    pub(super) async fn reshape(&self) {
        let client = self.run.hosts.client(None).await;
        let count = u32::try_from(streams::ends(&client, GROWING).await.len()).unwrap();
        let changes = CollectionChanges { partitions: Some(count + 1), ..Default::default() };
        client.alter_collection(GROWING, changes).await.unwrap();
        let was_lost = self.highest.contains_key(&format!("{GROWING}:{count}"));
        self.run.count_up("partitions_added_again", was_lost.into());
        if chance::one_in(3) {
            let split = client.split_partition(keys::COLLECTION, 0, Some(b"b")).await;
            self.run.count_up("splits", split.inspect_err(refuse_internal).is_ok().into());
        }
        if chance::one_in(2) {
            let name = chance::one_of(&[keys::COLLECTION, streams::COLLECTION]);
            let (number, shard) = (chance::one_of(&[0, 1, 2]), chance::one_of(&[1, 2]));
            let moved = client.move_partition(name, number, shard).await;
            self.run.count_up("moves", moved.inspect_err(refuse_internal).is_ok().into());
        }
    }

    fn note(&mut self, place: &str, offset: u64) {
        let before = self.highest.insert(place.to_owned(), offset);
        assert!(before < Some(offset), "an offset is reused in {place}: {offset} after {before:?}");
    }

    async fn append(&mut self, client: &Client, name: &str) {
        let open = async || Producer::open(client, name, ProducerOptions::default()).await.unwrap();
        let mut producer = open().await;
        for (partition, _) in (0..).zip(streams::ends(client, name).await) {
            let delivery = loop {
                match producer.enqueue(Record::new(b"1").partition(partition)).await {
                    // The node that misses the last writes answers with the metadata that it has.
                    Err(error) if error.code() == ErrorCode::PartitionNotFound => {
                        producer = open().await;
                    }
                    sent => break sent.unwrap(),
                }
            };
            self.note(&format!("{name}:{partition}"), delivery.await.unwrap().offset);
        }
    }

    pub(super) async fn write(&mut self) {
        let client = self.run.hosts.client(None).await;
        for name in [GROWING, streams::COLLECTION] {
            Box::pin(self.append(&client, name)).await;
        }
        for key in ["a", "b", "c"] {
            let written = client.put(Put::new(keys::COLLECTION, key, "1")).await.unwrap();
            self.note(key, written.offset);
        }
        for _ in 0..8 {
            self.ledger.write(&client).await.unwrap();
        }
        self.positions.push(readers::positions(&self.ledger));
    }

    /// Writes again, and reads from the last position before the rewind and from any earlier one.
    pub(super) async fn check(&mut self) {
        let (first, held) = (self.ledger.next(), self.positions.clone());
        self.write().await;
        self.idle_eras += 1;
        if held.is_empty() || chance::one_in(3) {
            Box::pin(self.append(&self.run.hosts.client(None).await, IDLE)).await;
            self.run.count_up(
                "writes_after_idle_eras",
                (std::mem::take(&mut self.idle_eras) > 1).into(),
            );
        }
        if let Some(last) = held.last() {
            for position in [last, chance::one_of(&Vec::from_iter(&held))] {
                readers::check_stored_offsets(self.run, &self.ledger, position, first).await;
            }
        }
        assert_soon("a leader epoch has fallen", async || {
            let epochs = leader_epochs(self.run).await;
            epochs.iter().all(|(place, epoch)| epoch >= self.epochs.get(place).unwrap_or(&0))
        })
        .await;
        self.epochs.extend(leader_epochs(self.run).await);
    }
}

async fn leader_epochs(run: &Run) -> BTreeMap<(String, i32), i32> {
    let request = MetadataRequest::default().with_topics(None);
    let mut kafka = Kafka::new(run, Duration::from_secs(2));
    let mut epochs = BTreeMap::new();
    for topic in kafka.ask((None, 9), &request, |_| 0).await.unwrap().topics {
        let name = topic.name.unwrap().to_string();
        for partition in topic.partitions.iter().filter(|_| !topic.is_internal) {
            epochs.insert((name.clone(), partition.partition_index), partition.leader_epoch);
        }
    }
    epochs
}
