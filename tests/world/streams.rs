//! Producers and a reader that never give up. Each reader gets each acknowledged record once, at its offset.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{Client, Consumer, ConsumerOptions, Producer, ProducerOptions, Record, StartAt};
use tokio::time::sleep;

use crate::{chance, deadlines::bounded, run::Run};

/// A collection without a key index, whose partitions the operator moves.
pub(crate) const COLLECTION: &str = "events";
pub(crate) const PARTITIONS: u32 = 3;
const PRODUCERS: usize = 2;

/// Values by partition and offset.
pub(crate) type Records = BTreeMap<(u32, u64), String>;

#[derive(Default)]
pub(crate) struct Streams {
    acknowledged: RefCell<Records>,
    /// What the reader has got that follows the collection through all faults.
    followed: RefCell<Records>,
}

async fn open_reader(client: &Client) -> Consumer {
    let options = ConsumerOptions { start: StartAt::Earliest, ..Default::default() };
    Consumer::open(client, COLLECTION, options).await.unwrap()
}

/// Adds the next batch to what a reader has got. It must continue its partition.
async fn read_next(reader: &mut Consumer, got: &RefCell<Records>) {
    let batch = reader.next_batch().await.unwrap().unwrap();
    let (mut got, partition) = (got.borrow_mut(), batch.partition);
    for record in batch.records().map(Result::unwrap) {
        let last = got.range((partition, 0)..(partition + 1, 0)).next_back();
        let next = last.map_or(0, |((_, offset), _)| offset + 1);
        assert_eq!(record.offset, next, "a gap or a repeat in partition {partition}");
        let value = str::from_utf8(record.value.unwrap()).unwrap();
        got.insert((partition, next), value.trim().to_owned());
    }
}

/// Returns the offset that the next record of each partition gets.
pub(crate) async fn ends(client: &Client, collection: &str) -> Vec<u64> {
    let described = client.describe_collection(collection).await.unwrap();
    described.partitions.iter().map(|partition| partition.log_end).collect()
}

/// Checks that a restored cluster has some records.
pub(crate) async fn check_restored(client: &Client, wanted: &Records) {
    let (count, got) = (ends(client, COLLECTION).await.iter().sum::<u64>(), RefCell::default());
    let mut reader = open_reader(client).await;
    while (Records::len(&got.borrow()) as u64) < count {
        read_next(&mut reader, &got).await;
    }
    let wrong = wanted.iter().find(|(at, value)| got.borrow().get(at) != Some(value));
    assert_eq!(wrong, None, "a backup lacks a record that was acknowledged before it");
}

impl Streams {
    /// Produces until the run ends, and waits for the last answers.
    pub(crate) async fn produce(&self, run: &Run) {
        let producer = async |number| {
            let client = run.hosts.client(None).await;
            let producer =
                Producer::open(&client, COLLECTION, ProducerOptions::default()).await.unwrap();
            let (mut count, mut last) = (0, BTreeMap::new());
            while !run.is_ending() {
                let mut sent = Vec::new();
                for _ in 0..=chance::below(8) {
                    count += 1;
                    let value = format!("{:500}", format!("{number}-{count}"));
                    let partition = u32::try_from(chance::below(PARTITIONS.into())).unwrap();
                    let record = Record::new(value.as_bytes()).partition(partition);
                    sent.push((producer.enqueue(record).await.unwrap(), value.trim().to_owned()));
                    sleep(chance::millis(0..10)).await;
                }
                for (delivery, value) in sent {
                    let delivered = bounded("a record", delivery).await.unwrap();
                    let at = (delivered.partition, delivered.offset);
                    assert!(
                        last.insert(at.0, at.1) < Some(at.1),
                        "{value} is out of order at {at:?}"
                    );
                    let other = self.acknowledged.borrow_mut().insert(at, value);
                    assert_eq!(other, None, "two records were acknowledged at {at:?}");
                    run.count("records");
                }
                sleep(chance::millis(0..300)).await;
            }
        };
        join_all((0..PRODUCERS).map(producer)).await;
    }

    /// Follows the collection. Never returns.
    pub(crate) async fn follow(&self, run: &Run) {
        let mut reader = open_reader(&run.hosts.client(None).await).await;
        loop {
            read_next(&mut reader, &self.followed).await;
        }
    }

    pub(crate) fn acknowledged(&self) -> Records {
        self.acknowledged.borrow().clone()
    }

    /// Checks that the follower, a new reader and the ends of the partitions agree with the acknowledgements.
    pub(crate) async fn check(&self, client: &Client) {
        let (wanted, again) = (self.acknowledged.take(), RefCell::default());
        let partitions = client.describe_collection(COLLECTION).await.unwrap().partitions;
        let stored: u64 = partitions.iter().map(|partition| partition.log_end).sum();
        assert_eq!(stored, wanted.len() as u64, "records are lost or doubled");
        let mut reader = open_reader(client).await;
        while Records::len(&again.borrow()) < wanted.len() {
            read_next(&mut reader, &again).await;
        }
        while self.followed.borrow().len() < wanted.len() {
            sleep(Duration::from_millis(100)).await;
        }
        for got in [&again, &self.followed] {
            let wrong = wanted.iter().find(|(at, value)| got.borrow().get(at) != Some(value));
            assert_eq!(wrong, None, "a reader has got another record");
        }
    }
}
