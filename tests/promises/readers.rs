//! Slow readers of the log. Each takes a little at a time, and stays where it is across the other steps.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use prkdb_client::{
    Client, ClientError, Consumer, ConsumerOptions, ErrorCode, FetchedBatch, GroupConsumer,
    Isolation, Record, RecordView, StartAt, Watch, WatchStream,
};
use prkdb_proto::v1::{WatchEvent, watch_event::Type as EventType};
use prkdb_testkit::model::{Seen, key_name};
use tokio::time::{Instant, timeout_at};

use crate::{
    checks::ends,
    kafka,
    plan::Kind,
    run::{OUTPUT, Run, hold},
};

/// A reader: where it is, and its connection while it has one.
#[derive(Default)]
pub(crate) struct Reader {
    offsets: BTreeMap<u32, u64>,
    until: BTreeMap<u32, u64>,
    token: Option<String>,
    /// The commit of the last batch has failed.
    is_uncommitted: bool,
    link: Option<Link>,
}

enum Link {
    Consumer(Box<Consumer>),
    Watch(Box<WatchStream>),
    Member(Box<GroupConsumer>, Client),
    Kafka,
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn seen(partition: u32, record: &RecordView<'_>) -> Seen {
    let headers = record.headers().filter(|(name, _)| !name.starts_with("prkdb."));
    Seen {
        partition,
        offset: record.offset,
        time_left: None,
        headers: Some(
            headers.map(|(name, value)| (name.to_owned(), value.map(Vec::from))).collect(),
        ),
        id: (record.timestamp_ms, key_name(record.key.unwrap_or_default())),
        value: record.value.map(Vec::from),
        is_from_node: record.value.is_none()
            && record.headers().any(|(name, _)| name == "prkdb.op"),
    }
}

pub(crate) fn records(batch: &FetchedBatch) -> Vec<Seen> {
    batch.records().map(|record| seen(batch.partition, &record.unwrap())).collect()
}

pub(crate) fn change(event: &WatchEvent) -> Seen {
    Seen {
        id: (event.timestamp_ms, key_name(&event.key)),
        partition: event.partition,
        offset: event.version,
        headers: None,
        time_left: event.ttl_ms,
        value: (event.event_type() == EventType::Put).then(|| event.value.to_vec()),
        is_from_node: event.event_type() == EventType::Expired,
    }
}

impl Run {
    async fn begin_reader(&mut self, kind: Kind) -> Reader {
        let (model, mut reader) = (&self.expected.model, Reader::default());
        let reading = match kind {
            // The node has their offsets.
            Kind::Group | Kind::Worker | Kind::Script => return reader,
            Kind::Follower => model.reading(0),
            Kind::Kafka => model.reading(0).unordered(),
            Kind::Export => {
                reader.until = ends(&self.client, &self.expected.name).await;
                model.reading(0).until(self.node.stamps.next())
            }
            Kind::Watch => {
                reader.offsets = ends(&self.client, &self.expected.name).await;
                reader.link = Some(self.connect(kind, &reader).await.unwrap());
                model.reading(self.node.stamps.next())
            }
        };
        self.expected.readings.insert(kind, reading);
        reader
    }

    async fn connect(&self, kind: Kind, reader: &Reader) -> Result<Link, ClientError> {
        let (client, name) = (self.node.client().await, &self.expected.name);
        Ok(match kind {
            Kind::Export | Kind::Follower => {
                let (until, follows) = (reader.until.clone(), kind == Kind::Follower);
                let all = if follows { ends(&client, name).await } else { until.clone() };
                let start = |it| {
                    reader.offsets.get(&it).map_or(StartAt::Earliest, |at| StartAt::Offset(*at))
                };
                let partitions = all.into_keys().map(|it| (it, start(it))).collect();
                let options = ConsumerOptions {
                    partitions,
                    until,
                    reads_added_partitions: follows,
                    ..ConsumerOptions::default()
                };
                let consumer = Consumer::open(&client, name, options).await?.skip_trimmed();
                Link::Consumer(Box::new(consumer))
            }
            Kind::Watch => {
                let watch = reader.token.iter().fold(Watch::new(name, ""), Watch::after);
                Link::Watch(Box::new(client.watch(watch).await?))
            }
            Kind::Group | Kind::Worker | Kind::Script => {
                let member = Consumer::builder().group(format!("{kind:?}")).topics([name]);
                let member = member.instance_id("only").skip_trimmed();
                Link::Member(Box::new(member.join(&client).await?), client)
            }
            Kind::Kafka => Link::Kafka,
        })
    }

    /// Ends the connection of a reader, which continues at the same place later.
    pub(crate) async fn disconnect(&mut self, kind: Kind) {
        let Some(reader) = self.readers.get_mut(&kind) else { return };
        match reader.link.take() {
            Some(Link::Watch(watch)) => reader.token = Some(watch.token().to_owned()),
            // It has committed all that it has read, so it loses nothing if the node has forgotten it.
            Some(Link::Member(member, _)) => drop(member.leave().await),
            _ => {}
        }
    }

    /// Takes up to `count` batches. A reader without an end waits only for records that it must get.
    pub(crate) async fn read(&mut self, kind: Kind, count: usize) {
        if kind == Kind::Watch && !self.is_keyed {
            return;
        }
        let mut reader = match self.readers.remove(&kind) {
            Some(reader) => reader,
            None => self.begin_reader(kind).await,
        };
        let mut reading = self.expected.readings.remove(&kind).unwrap();
        let deadline = Instant::now() + self.patience;
        for _ in 0..count {
            let whole = reading.check_whole(&self.expected.model);
            if whole.is_ok() && kind != Kind::Export {
                break;
            }
            let next = timeout_at(deadline, Box::pin(self.next(kind, &mut reader))).await;
            let next = next.ok().filter(|_| Instant::now() < deadline);
            let model = &self.expected.model;
            match next.unwrap_or_else(|| panic!("{kind:?} waits in vain: {whole:?}")) {
                Ok(Some(all)) => {
                    hold(kind, all.iter().try_for_each(|it| reading.take(model, it)));
                    if reader.is_uncommitted {
                        reading.allow_again(&all);
                    }
                }
                Ok(None) => return hold(kind, whole),
                Err(error) => match error.code() {
                    // Nothing was committed, and the worker gets the batch again.
                    ErrorCode::NotOwner => {}
                    ErrorCode::OffsetOutOfRange if reader.link.is_none() => {}
                    ErrorCode::TokenTooOld if model.may_lack_records() => {
                        return self.check_removed_after(&reader.offsets).await;
                    }
                    _ => assert!(error.is_retryable(), "{kind:?}: {error}"),
                },
            }
        }
        self.expected.readings.insert(kind, reading);
        self.readers.insert(kind, reader);
    }

    /// Returns the next records that a reader has processed; `None` at its end.
    async fn next(
        &mut self,
        kind: Kind,
        reader: &mut Reader,
    ) -> Result<Option<Vec<Seen>>, ClientError> {
        if reader.link.is_none() {
            // A consumer does not open at an offset that was removed.
            let all = self.client.list_offsets(&self.expected.name, Vec::new()).await?;
            for it in all.iter().filter(|_| kind != Kind::Watch) {
                reader.offsets.entry(it.partition).and_modify(|at| *at = it.log_start.max(*at));
            }
            reader.link = Some(self.connect(kind, reader).await?);
        }
        Ok(match reader.link.as_mut().unwrap() {
            Link::Consumer(consumer) => consumer.next_batch().await?.map(|batch| {
                reader.offsets.insert(batch.partition, batch.next_offset());
                records(&batch)
            }),
            Link::Watch(watch) => {
                let event = watch.next_or_progress().await?;
                reader.offsets.extend(event.iter().map(|it| (it.partition, it.version + 1)));
                Some(event.iter().map(change).collect())
            }
            Link::Member(member, client) => {
                let batch = member.next_batch().await?.expect("a member has no end");
                let inputs = records(&batch);
                if kind == Kind::Group {
                    batch.done();
                    let failure = member.commit().await.err();
                    reader.is_uncommitted = failure.is_some();
                    let is_final =
                        |it: &ClientError| it.code() != ErrorCode::NotOwner && !it.is_retryable();
                    failure.filter(is_final).map_or(Ok(()), Err)?;
                } else {
                    process(client, &batch, &inputs).await?;
                    self.expected.processed.extend(inputs.iter().map(|input| input.id.clone()));
                }
                Some(inputs)
            }
            Link::Kafka => Some(self.fetch_each(&mut reader.offsets).await),
        })
    }

    /// Notes where the watch begins to read the child of a split.
    pub(crate) async fn watch_new_partitions(&mut self) {
        let Some(watch) = self.readers.get_mut(&Kind::Watch) else { return };
        for bounds in self.client.list_offsets(&self.expected.name, Vec::new()).await.unwrap() {
            watch.offsets.entry(bounds.partition).or_insert(bounds.log_start);
        }
    }

    /// A token is too old only if a record after it was removed.
    async fn check_removed_after(&self, offsets: &BTreeMap<u32, u64>) {
        let ends = ends(&self.client, &self.expected.name).await;
        let log = self.check_log().await;
        let has_gap = ends.into_iter().any(|(partition, end)| {
            let unread = offsets[&partition]..end;
            let kept =
                log.iter().filter(|it| it.partition == partition && unread.contains(&it.offset));
            (kept.count() as u64) < end - unread.start
        });
        assert!(has_gap, "a watch at {offsets:?} is too old, although no later record was removed");
    }

    /// Reads the whole log as a Kafka consumer with `read_committed`, until a fetch returns nothing more.
    pub(crate) async fn check_kafka_log(&self) {
        let model = &self.expected.model;
        let mut reading = model.reading(0).unordered();
        let mut offsets = BTreeMap::new();
        let deadline = Instant::now() + self.patience;
        loop {
            let before = offsets.clone();
            let records = self.fetch_each(&mut offsets).await;
            hold(Kind::Kafka, records.iter().try_for_each(|it| reading.take(model, it)));
            let whole = reading.check_whole(model);
            if offsets == before && (whole.is_ok() || Instant::now() > deadline) {
                return hold(Kind::Kafka, whole);
            }
        }
    }

    async fn fetch_each(&self, offsets: &mut BTreeMap<u32, u64>) -> Vec<Seen> {
        let (name, mut all) = (&self.expected.name, Vec::new());
        for bounds in self.client.list_offsets(name, Vec::new()).await.unwrap() {
            let offset = offsets.entry(bounds.partition).or_insert(bounds.log_start);
            match kafka::fetch(self.node.kafka, (name, bounds.partition), offset) {
                Ok(records) => all.extend(records),
                Err(ResponseError::OffsetOutOfRange) => *offset = bounds.log_start.max(*offset),
                Err(error) => assert!(error.is_retriable(), "Kafka: {error}"),
            }
        }
        all
    }
}

/// Commits the offset after a batch together with one record of output for each input.
async fn process(
    client: &Client,
    batch: &FetchedBatch,
    inputs: &[Seen],
) -> Result<(), ClientError> {
    let committed = client.run_transaction(Isolation::Serializable, async |mut tx| {
        tx.consumed(batch)?;
        let mut outputs = inputs.iter().map(|input| format!("{:?}", input.id));
        outputs.try_for_each(|output| tx.append(OUTPUT, Record::new(output.as_bytes())))
    });
    committed.await.map(drop)
}
