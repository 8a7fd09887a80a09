//! Readers that have a position from before a recovery. Each gets every later write or an error, and never skips silently.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    FetchRequest,
    fetch_request::{FetchPartition, FetchTopic},
};
use prkdb_client::{Client, Consumer, ConsumerOptions, StartAt, Watch};

use crate::{
    kafka::{Kafka, text},
    keys,
    ledger::{self, Ledger, Place},
    run::{Run, refuse_internal},
    streams,
};

/// By partition, an offset.
type Offsets = BTreeMap<u32, u64>;

/// Returns the positions of a reader that has read every acknowledged event.
pub(crate) fn positions(ledger: &Ledger) -> Offsets {
    let mut positions: Offsets = (0..streams::PARTITIONS).map(|partition| (partition, 0)).collect();
    for place in ledger.acknowledged.borrow().values() {
        if let Place::Event { partition, offset } = place {
            positions.entry(*partition).and_modify(|next| *next = (offset + 1).max(*next));
        }
    }
    positions
}

/// Returns the writes from number `first` on whose places pass a filter.
fn written_since(ledger: &Ledger, first: u64, filter: impl Fn(&Place) -> bool) -> BTreeSet<u64> {
    let acknowledged = ledger.acknowledged.borrow();
    acknowledged.range(first..).filter(|(_, it)| filter(it)).map(|(number, _)| *number).collect()
}

/// Checks the readers that store only an offset, such as a Kafka consumer or an SQL sink: they cannot detect the loss.
pub(crate) async fn check_stored_offsets(run: &Run, ledger: &Ledger, from: &Offsets, first: u64) {
    let client = run.hosts.client(None).await;
    let mut kafka = Kafka::new(run, std::time::Duration::from_secs(2));
    for ((partition, offset), end) in
        from.iter().zip(streams::ends(&client, streams::COLLECTION).await)
    {
        let is_here =
            |place: &Place| matches!(place, Place::Event { partition: it, .. } if it == partition);
        let wanted = written_since(ledger, first, is_here);
        let consumed = consume(&client, *partition, *offset, end).await;
        assert!(consumed.is_superset(&wanted), "a consumer skips records after offset {offset}");
        let fetched = fetch(&mut kafka, partition.cast_signed(), *offset).await;
        assert!(fetched.is_superset(&wanted), "a Kafka fetch skips records after offset {offset}");
    }
}

async fn consume(client: &Client, partition: u32, from: u64, end: u64) -> BTreeSet<u64> {
    let options = ConsumerOptions {
        partitions: [(partition, StartAt::Offset(from))].into(),
        until: [(partition, end)].into(),
        ..Default::default()
    };
    let mut consumer = Consumer::open(client, streams::COLLECTION, options).await.unwrap();
    let mut got = BTreeSet::new();
    while let Some(batch) = consumer.next_batch().await.unwrap() {
        got.extend(
            batch.records().flat_map(|record| ledger::numbers_in(record.unwrap().value.unwrap())),
        );
    }
    got
}

async fn fetch(kafka: &mut Kafka<'_>, partition: i32, from: u64) -> BTreeSet<u64> {
    let asked = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(from.cast_signed())
        .with_partition_max_bytes(i32::MAX);
    let topic =
        FetchTopic::default().with_topic(text(streams::COLLECTION)).with_partitions(vec![asked]);
    let request = FetchRequest::default().with_max_bytes(i32::MAX).with_topics(vec![topic]);
    let fetched =
        kafka.ask((Some(partition), 11), &request, |it| it.responses[0].partitions[0].error_code);
    let batches = fetched.await.unwrap().responses.remove(0).partitions.remove(0).records;
    ledger::numbers_in(&batches.unwrap_or_default())
}

/// A consumer and a watch that stay open across the recovery.
#[derive(Default)]
pub(crate) struct Running {
    consumed: Progress,
    watched: Progress,
}

/// The writes that a reader has got; `None` after an error.
struct Progress(std::cell::RefCell<Option<BTreeSet<u64>>>);

impl Default for Progress {
    fn default() -> Self {
        Self(Some(BTreeSet::new()).into())
    }
}

impl Progress {
    fn add(&self, value: &[u8]) {
        self.0.borrow_mut().as_mut().unwrap().extend(ledger::numbers_in(value));
    }

    fn has_all_or_an_error(&self, wanted: &BTreeSet<u64>) -> bool {
        self.0.borrow().as_ref().is_none_or(|got| got.is_superset(wanted))
    }
}

impl Running {
    /// Reads until the first error of each reader. Never returns.
    pub(crate) async fn follow(&self, client: &Client) {
        let consuming = async {
            let options = ConsumerOptions { start: StartAt::Earliest, ..Default::default() };
            let mut consumer = Consumer::open(client, streams::COLLECTION, options).await.unwrap();
            while let Ok(batch) = consumer.next_batch().await.inspect_err(refuse_internal) {
                for record in batch.unwrap().records() {
                    self.consumed.add(record.unwrap().value.unwrap());
                }
            }
            self.consumed.0.take();
        };
        let watching = async {
            let mut watch = client.watch(Watch::new(keys::COLLECTION, "").initial()).await.unwrap();
            while let Ok(event) = watch.next_or_progress().await.inspect_err(refuse_internal) {
                event.into_iter().for_each(|event| self.watched.add(&event.value));
            }
            self.watched.0.take();
        };
        tokio::join!(consuming, watching, std::future::pending::<()>());
    }

    /// Returns whether each reader has got all writes from number `first` on, or an error.
    pub(crate) fn have_skipped_nothing(&self, ledger: &Ledger, first: u64) -> bool {
        let events = written_since(ledger, first, |place| matches!(place, Place::Event { .. }));
        let keys = written_since(ledger, first, |place| matches!(place, Place::Key(_)));
        self.consumed.has_all_or_an_error(&events) && self.watched.has_all_or_an_error(&keys)
    }
}
