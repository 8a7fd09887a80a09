//! A model of a source, and the checks of a copy against it. The simulation in `tests/world` uses it too.
//!
//! It stores batches as Kafka does, with markers and aborted transactions. Apart from them, it remembers every record that
//! was ever committed, which is the expected result.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use prkdb_client::wire::{
    self,
    define_mirror_request::{self, Original},
    mirror_append::Expiry,
};
use prkdb_documents::failure::Failure;
use prkdb_mirror::{
    Call, Calls, Result, Source,
    kafka::committed,
    source::{Bounds, Catalog, FetchLimits, Fetched, Group, Groups, Leader, Offsets, Place, Topic},
};
use prkdb_testkit::Rng;
use prkdb_types::{
    BatchBuilder, Compression, ErrorCode, ProducerStamp,
    batch::{Batches, Retained, mirrored},
    crc32c,
    headers::{OPERATION, Operation},
};
use tokio::time::{Instant, sleep};

/// The time to live of the keys that expire.
pub(crate) const TTL: Duration = Duration::from_secs(8);

/// A record's key and value. The value `None` is a tombstone.
pub(crate) type Record = (String, Option<String>);
/// Records by their offset.
pub(crate) type Records = BTreeMap<u64, Record>;

/// The settings of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Kind {
    /// How long it keeps tombstones, if it is compacted.
    pub(crate) tombstones: Option<Duration>,
    /// It is a collection of PrkDB with a key index, whose keys can expire.
    pub(crate) is_native: bool,
    /// It is compacted, and also has a retention, so that its mirror has no key index.
    pub(crate) has_retention: bool,
    /// Its retention keeps one byte at the target, although the source keeps more.
    pub(crate) is_short: bool,
}

impl Kind {
    pub(crate) fn is_keyed(self) -> bool {
        self.is_native || (self.tombstones.is_some() && !self.has_retention)
    }
}

#[derive(Clone, Debug)]
struct Stored {
    base: u64,
    /// Its records at the time of the append; none in a marker.
    records: Vec<Record>,
    /// The offsets that compaction has removed.
    removed: BTreeSet<u64>,
    /// The producer of a transaction.
    producer: Option<i64>,
    /// Whether a marker aborts.
    marker: Option<bool>,
    /// When compaction first passed it. As in Kafka and PrkDB, its tombstones are kept from then on.
    cleaned: Option<Instant>,
    /// It tells a tombstone from an equal one that the source has lost at the same offset.
    timestamp_ms: i64,
    /// The header of a tombstone that the source itself has written, or that a client has relayed.
    operation: Option<Operation>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    batches: Vec<Stored>,
    pub(crate) start: u64,
    pub(crate) end: u64,
    epoch: i64,
    /// The first offset of each open transaction, by producer.
    open: BTreeMap<i64, u64>,
    /// The producer, the first offset and the marker's offset of each aborted transaction.
    aborted: Vec<(i64, u64, u64)>,
    /// Every record that was committed since the last divergence, or survived it.
    committed: Records,
    /// The same before each divergence.
    lost: Vec<Records>,
    /// When a record expires, by offset.
    expiries: BTreeMap<u64, Instant>,
}

#[derive(Clone, Debug)]
pub(crate) struct Hosted {
    pub(crate) id: String,
    pub(crate) kind: Kind,
    pub(crate) logs: Vec<Log>,
    /// The cleaner pauses until then.
    pub(crate) cleans_from: Instant,
}

/// The source.
pub(crate) struct Broker {
    pub(crate) rng: RefCell<Rng>,
    pub(crate) cluster_id: RefCell<String>,
    pub(crate) topics: RefCell<BTreeMap<String, Hosted>>,
    pub(crate) groups: RefCell<BTreeMap<String, (Group, Offsets)>>,
    /// One in so many calls fails as if a broker were down; 0 is none.
    pub(crate) failure_odds: Cell<usize>,
    /// The calls that fail until further notice, by their name in [`Source`].
    pub(crate) failing: RefCell<BTreeMap<&'static str, Failure>>,
    /// A fetch leaves out the partitions after this many, as if its quota were used up.
    pub(crate) served_max: Cell<usize>,
    /// So many fetches of a partition are out of range, as at a new leader that has not caught up.
    pub(crate) refused_fetches: Cell<usize>,
    /// A fetch from an earlier offset gets no records.
    pub(crate) served_from: Cell<u64>,
    pub(crate) connections: Cell<u64>,
    /// Makes values and topic IDs unique.
    counter: Cell<u64>,
}

pub(crate) fn down() -> Failure {
    Failure::of(ErrorCode::Unreachable, "the broker is down")
}

impl Stored {
    fn end(&self) -> u64 {
        self.base + self.records.len().max(1) as u64
    }

    fn all(&self) -> impl Iterator<Item = (u64, &Record)> {
        (self.base..).zip(&self.records)
    }

    fn encode(&self) -> Bytes {
        let stamp = self.producer.map_or(ProducerStamp::NONE, |id| ProducerStamp {
            id,
            epoch: 0,
            base_sequence: 0,
        });
        let mut builder = BatchBuilder::new(
            stamp,
            if self.base.is_multiple_of(3) { Compression::Lz4 } else { Compression::None },
        );
        if let Some(aborts) = self.marker {
            builder.push(1, Some(&[0, 0, 0, u8::from(!aborts)]), Some(&[0; 6]), &[]).unwrap();
        }
        let header = self.operation.map(|it| (OPERATION, it.name().as_bytes()));
        for (key, value) in &self.records {
            builder
                .push(
                    self.timestamp_ms,
                    Some(key.as_bytes()),
                    value.as_ref().map(String::as_bytes),
                    header.as_slice(),
                )
                .unwrap();
        }
        let mut batch = builder.finish().unwrap();
        batch.set_base_offset(self.base);
        let mut bytes: Vec<u8> = match batch
            .retain(mirrored::LIMIT, |_, it| !self.removed.contains(&it.offset))
            .unwrap()
        {
            Retained::All => batch.to_bytes().into(),
            Retained::Some(rest) => rest.to_bytes().into(),
            // Kafka keeps the header of an empty batch.
            Retained::None => {
                [&batch.to_bytes()[..8], &49_i32.to_be_bytes(), &batch.to_bytes()[12..57], &[0; 4]]
                    .concat()
            }
        };
        bytes[22] |= u8::from(self.producer.is_some()) << 4 | u8::from(self.marker.is_some()) << 5;
        if self.marker.is_some() {
            bytes[53..57].fill(0xff);
        }
        let crc = crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes.into()
    }
}

/// Returns the offset and the value of each key's last record, unless that is a tombstone.
pub(crate) fn table(records: &Records) -> BTreeMap<String, (u64, String)> {
    let last: BTreeMap<_, _> =
        records.iter().map(|(offset, (key, value))| (key, (*offset, value))).collect();
    last.into_iter()
        .filter_map(|(key, (offset, value))| Some((key.clone(), (offset, value.clone()?))))
        .collect()
}

/// Adds the records of fetched batches from an offset on.
pub(crate) fn add_records(records: &mut Records, parts: Vec<Bytes>, from: u64) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    for batch in Batches::new(parts) {
        for record in &batch.unwrap().records(mirrored::LIMIT).unwrap() {
            let record = record.unwrap();
            if record.offset >= from {
                let earlier = records
                    .insert(record.offset, (text(record.key.unwrap()), record.value.map(text)));
                assert_eq!(earlier, None, "offset {} is read twice", record.offset);
            }
        }
    }
}

impl Log {
    pub(crate) fn stable_end(&self) -> u64 {
        self.open.values().copied().fold(self.end, u64::min)
    }

    fn push(&mut self, records: Vec<Record>, producer: Option<i64>, marker: Option<bool>) {
        let batch = Stored {
            base: self.end,
            records,
            removed: BTreeSet::new(),
            producer,
            marker,
            cleaned: None,
            timestamp_ms: self.lost.len().try_into().unwrap(),
            operation: None,
        };
        self.end = batch.end();
        self.batches.push(batch);
    }

    /// Appends a batch, in the transaction of a producer if there is one.
    pub(crate) fn append(&mut self, records: Vec<Record>, producer: Option<i64>) {
        match producer {
            Some(producer) => drop(self.open.entry(producer).or_insert(self.end)),
            None => self.committed.extend((self.end..).zip(records.clone())),
        }
        self.push(records, producer, None);
    }

    /// Appends a tombstone with the header that tells why PrkDB has written it.
    pub(crate) fn delete(&mut self, key: String, operation: Operation) {
        self.append(vec![(key, None)], None);
        self.batches.last_mut().unwrap().operation = Some(operation);
    }

    pub(crate) fn end_transaction(&mut self, producer: i64, aborts: bool) {
        let Some(first) = self.open.remove(&producer) else { return };
        if aborts {
            self.aborted.push((producer, first, self.end));
        } else {
            let own =
                self.batches.iter().filter(|it| it.producer == Some(producer) && it.base >= first);
            self.committed
                .extend(own.flat_map(Stored::all).map(|(offset, record)| (offset, record.clone())));
        }
        self.push(Vec::new(), Some(producer), Some(aborts));
    }

    /// Returns the committed records that it still has.
    pub(crate) fn present(&self) -> Records {
        let kept = self
            .batches
            .iter()
            .flat_map(|it| it.all().filter(|(offset, _)| !it.removed.contains(offset)));
        let visible = kept.filter(|(offset, _)| {
            (self.start..self.stable_end()).contains(offset) && self.committed.contains_key(offset)
        });
        visible.map(|(offset, record)| (offset, record.clone())).collect()
    }

    /// Removes replaced records, aborted records and old tombstones.
    pub(crate) fn compact(&mut self, tombstones: Duration) {
        let (present, stable_end, end) = (self.present(), self.stable_end(), self.end);
        let last: BTreeMap<_, _> =
            present.iter().map(|(offset, (key, _))| (key, *offset)).collect();
        for batch in self.batches.iter_mut().filter(|batch| batch.end() <= stable_end) {
            let is_old = batch.cleaned.get_or_insert_with(Instant::now).elapsed() > tombstones;
            let is_obsolete = |(offset, (key, value)): &(u64, &Record)| {
                last.get(key) != Some(offset) || (value.is_none() && is_old)
            };
            batch.removed.extend(
                batch.all().filter(is_obsolete).map(|(offset, _)| offset).collect::<Vec<_>>(),
            );
        }
        self.batches.retain(|it| {
            it.marker.is_some()
                || it.removed.len() < it.records.len()
                || it.end() >= stable_end.min(end)
        });
    }

    /// Moves the log start. As in PrkDB, the keys before it get tombstones first if `deletes_keys` is set.
    pub(crate) fn trim(&mut self, offset: u64, deletes_keys: bool) {
        let offset = offset.clamp(self.start, self.stable_end().max(self.start));
        let keys = table(&self.present())
            .into_iter()
            .filter(|(_, (version, _))| *version < offset && deletes_keys);
        keys.for_each(|(key, _)| self.delete(key, Operation::Trimmed));
        self.start = offset;
        self.batches.retain(|batch| batch.end() > offset);
    }

    pub(crate) fn expire(&mut self) {
        let is_due =
            |offset: &u64| self.expiries.get(offset).is_some_and(|at| *at <= Instant::now());
        let due: Vec<_> =
            table(&self.present()).into_iter().filter(|(_, (offset, _))| is_due(offset)).collect();
        due.into_iter().for_each(|(key, _)| self.delete(key, Operation::Expired));
    }

    /// Returns how long a record is still valid, if it expires.
    pub(crate) fn remaining(&self, offset: u64) -> Option<Duration> {
        self.expiries.get(&offset).map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Loses the last batches, as in an unclean election.
    pub(crate) fn lose(&mut self, batches: usize) {
        let before = self.lost.len();
        self.return_to_snapshot(batches);
        self.epoch += i64::from(self.lost.len() > before);
    }

    /// Loses the last batches without a new epoch, unless that would open a transaction again or undo a compaction.
    pub(crate) fn return_to_snapshot(&mut self, batches: usize) {
        let kept = self.batches.len().saturating_sub(batches);
        let Some(cut) =
            self.batches.get(kept).map(|batch| batch.base).filter(|cut| *cut >= self.start)
        else {
            return;
        };
        let is_balanced = |producer: i64| {
            let last = self.batches[..kept].iter().rfind(|it| it.producer == Some(producer));
            let begins_before = self.batches[kept..]
                .iter()
                .find(|it| it.producer == Some(producer))
                .is_some_and(|it| it.marker.is_some());
            last.is_none_or(|it| it.marker.is_some()) && !begins_before
        };
        if !self.open.is_empty()
            || self.batches[kept].cleaned.is_some()
            || ![1, 2].into_iter().all(is_balanced)
            || self.aborted.iter().any(|it| (it.1 + 1..=it.2).contains(&cut))
        {
            return;
        }
        self.lost.push(self.committed.clone());
        self.batches.truncate(kept);
        self.committed.split_off(&cut);
        self.aborted.retain(|(_, first, _)| *first < cut);
        self.end = cut;
    }

    pub(crate) fn has_diverged(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Checks the records that a mirror has within some offsets: they are those of one history of this log.
    pub(crate) fn check_copy(&self, kind: Kind, copy: &Records, offsets: std::ops::Range<u64>) {
        let histories = || self.lost.iter().chain([&self.committed]);
        for (offset, record) in copy {
            let is_committed = histories().any(|history| history.get(offset) == Some(record));
            assert!(
                is_committed,
                "the mirror has a record that the source never committed: {record:?} at {offset}"
            );
        }
        // A lost record whose key has a newer one cannot be told from a compacted record, so only the keys must be equal in the end.
        if kind.tombstones.is_some() && self.has_diverged() {
            return;
        }
        let is_obsolete = |offset: u64, (key, value): &Record| {
            let is_replaced =
                self.committed.range(offset + 1..).any(|(_, (later, _))| later == key);
            kind.tombstones.is_some() && (value.is_none() || is_replaced)
        };
        let is_copied = |history: &Records| {
            let mut wanted = history.range(offsets.clone());
            copy.iter().all(|(offset, record)| history.get(offset) == Some(record))
                && wanted.all(|(offset, record)| {
                    copy.contains_key(offset) || is_obsolete(*offset, record)
                })
        };
        assert!(
            histories().any(is_copied),
            "the mirror misses a record, or mixes two histories, in {offsets:?}: {copy:?}"
        );
    }

    /// Checks a mirror that has caught up.
    pub(crate) fn check_complete(&self, kind: Kind, copy: &Records, offsets: std::ops::Range<u64>) {
        assert_eq!(offsets, self.start..self.end, "the mirror has other bounds than its source");
        if kind.tombstones.is_some() {
            assert_eq!(
                table(copy),
                table(&self.present()),
                "the mirror has other keys than its source"
            );
        } else {
            assert_eq!(*copy, self.present(), "the mirror has other records than its source");
        }
    }

    fn fetch(&self, from: u64, batches: usize) -> Result<Fetched> {
        if !(self.start..=self.end).contains(&from) {
            return Ok(Fetched::OutOfRange);
        }
        let readable =
            self.batches.iter().filter(|it| it.end() > from && it.end() <= self.stable_end());
        let mut bytes: Vec<u8> = readable.take(batches).flat_map(Stored::encode).collect();
        // A response may end inside a batch.
        bytes.extend(
            self.batches.last().map(Stored::encode).iter().flat_map(|batch| &batch[..batches * 7]),
        );
        let aborted = self.aborted.iter().filter(|(_, _, last)| *last >= from).rev().map(
            |(producer, first, _)| {
                AbortedTransaction::default()
                    .with_producer_id((*producer).into())
                    .with_first_offset(first.cast_signed())
            },
        );
        let data = PartitionData::default()
            .with_log_start_offset(self.start.cast_signed())
            .with_last_stable_offset(self.stable_end().cast_signed())
            .with_aborted_transactions(Some(aborted.collect()))
            .with_records(Some(bytes.into()));
        committed::piece(data, from).map(Fetched::Piece)
    }
}

impl Broker {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: RefCell::new(Rng::new(seed)),
            cluster_id: RefCell::new("paris".to_owned()),
            topics: RefCell::default(),
            groups: RefCell::default(),
            failure_odds: Cell::new(0),
            failing: RefCell::default(),
            served_max: Cell::new(usize::MAX),
            refused_fetches: Cell::new(0),
            served_from: Cell::new(0),
            connections: Cell::new(0),
            counter: Cell::new(0),
        }
    }

    pub(crate) fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().below(end)
    }

    fn unique(&self) -> u64 {
        self.counter.replace(self.counter.get() + 1)
    }

    pub(crate) fn create(&self, name: &str, kind: Kind, partitions: usize) {
        let hosted = Hosted {
            id: format!("topic-{}", self.unique()),
            kind,
            logs: vec![Log::default(); partitions],
            cleans_from: Instant::now(),
        };
        self.topics.borrow_mut().insert(name.to_owned(), hosted);
    }

    pub(crate) fn log<T>(
        &self,
        name: &str,
        partition: usize,
        change: impl FnOnce(&mut Log) -> T,
    ) -> T {
        change(&mut self.topics.borrow_mut().get_mut(name).unwrap().logs[partition])
    }

    /// Returns records with new values. Each partition has its own keys.
    pub(crate) fn records(&self, partition: usize, count: usize) -> Vec<Record> {
        let record = |_| {
            (
                format!("key-{partition}-{}", self.below(6)),
                (self.below(5) > 0).then(|| format!("value-{}", self.unique())),
            )
        };
        (0..count).map(record).collect()
    }

    pub(crate) fn commit(&self, group: &str, (topic, partition): (&str, u32), offset: u64) {
        let new = || (Group { name: group.to_owned(), ..Group::default() }, Offsets::new());
        let mut groups = self.groups.borrow_mut();
        let offsets = &mut groups.entry(group.to_owned()).or_insert_with(new).1;
        offsets.insert((topic.to_owned(), partition), Some((offset, format!("note-{offset}"))));
    }

    /// Draws the kind of a topic. Only a topic that is not compacted shows every divergence.
    pub(crate) fn draw_kind(&self, may_diverge: bool) -> Kind {
        let retention =
            self.rng.borrow_mut().pick(&[None, Some(20), Some(100_000)]).filter(|_| !may_diverge);
        let is_native = !may_diverge && self.below(3) == 0;
        Kind {
            tombstones: retention.map(Duration::from_secs),
            is_native,
            has_retention: !is_native && self.below(3) == 0,
            is_short: true,
        }
    }

    /// Changes a topic as its clients and its broker would.
    pub(crate) fn step(&self, name: &str, may_diverge: bool) {
        let Hosted { kind, logs, cleans_from, .. } = self.topics.borrow()[name].clone();
        let (partition, producer) = (self.below(logs.len()), i64::from(self.below(2) == 0) + 1);
        let (records, end) = (self.records(partition, 1 + self.below(5)), logs[partition].end);
        let offset = self.below(usize::try_from(end).unwrap() + 1) as u64;
        let (choice, coin, lost) = (self.below(20), self.below(2) == 0, 1 + self.below(4));
        match choice {
            0 | 1 => {
                return self.commit(
                    ["billing", "search"][usize::from(coin)],
                    (name, partition.try_into().unwrap()),
                    offset,
                );
            }
            2 if logs.len() < 3 && coin => {
                return self.topics.borrow_mut().get_mut(name).unwrap().logs.push(Log::default());
            }
            _ => {}
        }
        self.log(name, partition, |log| match choice {
            3 => log.epoch += 1,
            4 if may_diverge => log.lose(lost),
            // A trim could hide a divergence, and Kafka does not trim a table.
            5 if !log.has_diverged()
                && (kind.is_native || !kind.is_keyed())
                && log.open.is_empty() =>
            {
                log.trim(offset, kind.is_native);
            }
            6 | 7 if cleans_from > Instant::now() => {}
            6 | 7 => kind.tombstones.into_iter().for_each(|tombstones| log.compact(tombstones)),
            8..=10 if kind.is_native => log.expire(),
            8..=10 => log.append(records, Some(producer)),
            11..=13 => log.end_transaction(producer, coin),
            _ => {
                let offsets = (end..).take(records.len()).filter(|_| kind.is_native && coin);
                log.expiries.extend(offsets.map(|offset| (offset, Instant::now() + TTL)));
                log.append(records, None);
            }
        });
    }

    /// Ends all failures and transactions.
    pub(crate) fn settle(&self) {
        self.failure_odds.set(0);
        for log in self.topics.borrow_mut().values_mut().flat_map(|hosted| &mut hosted.logs) {
            log.end_transaction(1, true);
            log.end_transaction(2, false);
        }
    }

    /// Takes the time of a request, and perhaps fails.
    async fn request(&self, call: &str) -> Result<()> {
        sleep(Duration::from_millis(1 + self.below(20) as u64)).await;
        let odds = self.failure_odds.get();
        let failure = self.failing.borrow().get(call).cloned();
        failure.or_else(|| (odds > 0 && self.below(odds) == 0).then(down)).map_or(Ok(()), Err)
    }

    fn at<T>(&self, place: &Place, read: impl FnOnce(&Log) -> Result<T>) -> Result<T> {
        let topics = self.topics.borrow();
        let log = topics
            .values()
            .find(|it| it.id == place.topic.id)
            .map(|hosted| &hosted.logs[place.number as usize]);
        read(log.filter(|log| log.epoch == place.leader().epoch).ok_or_else(down)?)
    }
}

fn original(hosted: &Hosted) -> Original {
    let (Kind { tombstones, is_native, has_retention, is_short }, partitions) =
        (hosted.kind, hosted.logs.len().try_into().unwrap());
    let tombstone_retention_ms = tombstones.map(|time| u64::try_from(time.as_millis()).unwrap());
    if is_native {
        let mut settings = wire::CollectionSettings { partitions, ..Default::default() };
        settings.set_key_index(wire::KeyIndex::On);
        settings.set_cleanup(if tombstones.is_some() {
            wire::Cleanup::Compact
        } else {
            wire::Cleanup::Keep
        });
        let compaction =
            tombstones.map(|_| wire::Compaction { lag_ms: None, tombstone_retention_ms });
        let collection = Some(wire::CreateCollectionRequest {
            settings: Some(settings),
            compaction,
            ..Default::default()
        });
        return Original::Collection(wire::DefineCollectionRequest {
            collection,
            client_partitioner: true,
            ..Default::default()
        });
    }
    let policy = match tombstones {
        None => "delete",
        Some(_) if has_retention => "compact,delete",
        Some(_) => "compact",
    };
    let settings = [
        ("cleanup.policy", Some(policy.to_owned())),
        ("retention.bytes", is_short.then(|| "1".to_owned())),
        ("delete.retention.ms", tombstone_retention_ms.map(|ms| ms.to_string())),
    ];
    let settings =
        settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    Original::Topic(define_mirror_request::Topic { partitions, settings })
}

impl Source for Broker {
    fn connections(&self) -> u64 {
        self.connections.get()
    }

    fn catalog(&self) -> Call<'_, Catalog> {
        Box::pin(async {
            self.request("catalog").await?;
            let topic = |(name, hosted): (&String, &Hosted)| {
                let leaders = (0..)
                    .zip(&hosted.logs)
                    .map(|(number, log)| Leader { broker: number / 2, epoch: log.epoch });
                Rc::new(Topic {
                    name: name.clone(),
                    id: hosted.id.clone(),
                    deletes_keys: hosted.kind.is_native,
                    leaders: leaders.collect(),
                })
            };
            Ok(Catalog {
                cluster_id: self.cluster_id.borrow().clone(),
                topics: self.topics.borrow().iter().map(topic).collect(),
            })
        })
    }

    fn confirm_deleted<'a>(&'a self, _name: &'a str, _id: &'a str) -> Call<'a, ()> {
        Box::pin(self.request("confirm_deleted"))
    }

    fn settings<'a>(&'a self, topics: &'a [Rc<Topic>]) -> Calls<'a, Original> {
        let one = |topic: &Rc<Topic>| {
            let mut hosted = self.topics.borrow().get(&topic.name).cloned().ok_or_else(down)?;
            hosted.logs.truncate(topic.leaders.len());
            Ok(original(&hosted))
        };
        Box::pin(async move {
            let requested = self.request("settings").await;
            topics.iter().map(|topic| requested.clone().and_then(|()| one(topic))).collect()
        })
    }

    fn bounds<'a>(&'a self, places: &'a [Place]) -> Calls<'a, Bounds> {
        Box::pin(async move {
            let requested = self.request("bounds").await;
            let bounds = |log: &Log| {
                requested.clone().map(|()| Bounds {
                    log_start: log.start,
                    stable_end: log.stable_end(),
                    end: log.end,
                })
            };
            places.iter().map(|place| self.at(place, bounds)).collect()
        })
    }

    fn fetch<'a>(&'a self, cursors: &'a [(Place, u64)], limits: FetchLimits) -> Calls<'a, Fetched> {
        Box::pin(async move {
            if cursors.iter().all(|(place, from)| {
                self.at(place, |log| Ok(log.stable_end() == *from)).unwrap_or(false)
            }) {
                sleep(limits.wait).await;
            }
            let requested = self.request("fetch").await;
            // Only the first partition with records is certain to get a batch.
            let mut least = 1;
            let mut fetch = |(place, from): &(Place, u64)| {
                if let Some(left) = self.refused_fetches.get().checked_sub(1) {
                    self.refused_fetches.set(left);
                    return Ok(Fetched::OutOfRange);
                }
                if *from < self.served_from.get() {
                    return self.at(place, |log| log.fetch(*from, 0));
                }
                let fetched = self.at(place, |log| log.fetch(*from, self.below(4).max(least)))?;
                least &=
                    usize::from(!matches!(&fetched, Fetched::Piece(piece) if piece.end > *from));
                Ok(fetched)
            };
            let served = cursors.iter().take(self.served_max.get());
            let served = served.map(|cursor| requested.clone().and_then(|()| fetch(cursor)));
            served.chain(std::iter::repeat(Ok(Fetched::Unread))).take(cursors.len()).collect()
        })
    }

    fn expiries<'a>(
        &'a self,
        place: &'a Place,
        batches: &'a [Bytes],
    ) -> Call<'a, Option<Vec<Expiry>>> {
        Box::pin(async move {
            self.request("expiries").await?;
            let mut records = Records::new();
            for batch in batches {
                add_records(&mut records, vec![mirrored::readable(batch).unwrap().to_bytes()], 0);
            }
            let is_native =
                self.topics.borrow().get(&place.topic.name).is_some_and(|it| it.kind.is_native);
            self.at(place, |log| {
                let expiry = |offset: &u64| Expiry {
                    offset: *offset,
                    ttl_ms: log.remaining(*offset).map(|it| it.as_millis().try_into().unwrap()),
                };
                Ok(is_native.then(|| records.keys().map(expiry).collect()))
            })
        })
    }

    fn groups(&self) -> Call<'_, Groups> {
        Box::pin(async {
            let failure = self.request("groups").await.err();
            Ok(Groups {
                groups: self.groups.borrow().values().map(|(group, _)| group.clone()).collect(),
                failure,
            })
        })
    }

    fn offsets<'a>(&'a self, group: &'a Group) -> Call<'a, Offsets> {
        Box::pin(async {
            let offsets = self.groups.borrow().get(&group.name).map(|(_, offsets)| offsets.clone());
            // The response is late, so that another process can read newer offsets meanwhile.
            self.request("offsets").await.map(|()| offsets.unwrap_or_default())
        })
    }
}
