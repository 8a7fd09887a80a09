//! Readers that have a position from before a recovery. Each gets every later write or an error, and never skips silently.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use prkdb_client::{Client, Consumer, ConsumerOptions, StartAt, Watch};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::sleep,
};

use crate::{
    hosts,
    kafka::Kafka,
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
    let mut kafka = Kafka::new(run, Duration::from_secs(2));
    for ((partition, offset), end) in
        from.iter().zip(streams::ends(&client, streams::COLLECTION).await)
    {
        let is_here =
            |place: &Place| matches!(place, Place::Event { partition: it, .. } if it == partition);
        let wanted = written_since(ledger, first, is_here);
        let consumed = consume(&client, *partition, *offset, end).await;
        assert!(consumed.is_superset(&wanted), "a consumer skips records after offset {offset}");
        let fetched =
            kafka.fetch(streams::COLLECTION, partition.cast_signed(), offset.cast_signed());
        let fetched = ledger::numbers_in(&fetched.await);
        assert!(fetched.is_superset(&wanted), "a Kafka fetch skips records after offset {offset}");
        let read = read_over_http(run, *partition, *offset).await;
        assert!(read.is_superset(&wanted), "an HTTP reader skips records after offset {offset}");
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

async fn read_over_http(run: &Run, partition: u32, from: u64) -> BTreeSet<u64> {
    let (at, name) = (hosts::http_address(run.hosts.any()), streams::COLLECTION);
    let path =
        format!("/v1/collections/{name}/records?partition={partition}&after={partition}:{from}");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n");
    loop {
        let (mut socket, mut response) = (TcpStream::connect(at).await.unwrap(), String::new());
        socket.write_all(request.as_bytes()).await.unwrap();
        socket.read_to_string(&mut response).await.unwrap();
        if !response.starts_with("HTTP/1.1 503") {
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            return ledger::numbers_in(response.as_bytes());
        }
        sleep(Duration::from_millis(200)).await;
    }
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
