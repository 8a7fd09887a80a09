//! The steps that write. The model gets what the node has acknowledged.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use prkdb_client::{
    BatchAnswer, BatchAnswers, BatchWriter, Client, ClientError, Compression, Delete, ErrorCode,
    Isolation, Purpose, Put, WriterOptions,
};
use prkdb_testkit::model::{Headers, NEVER, Record, key_bytes};
use prkdb_types::{BatchBuilder, ProducerStamp};

use crate::{
    plan::{Keys, key},
    run::{Run, hold},
};

/// The end of a key that is not valid UTF-8.
pub(crate) const BINARY: &str = "\0\n\u{ff}";
/// A drawn header takes at most so many bytes in a record.
const HEADER_BYTES_MAX: u64 = 24;

/// Batches, each with its partition.
pub(crate) type Batches = Vec<(u32, Vec<Record>)>;

/// The size of an acknowledged batch, and its first offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) bytes: u64,
    pub(crate) offset: u64,
}

/// Returns the headers of a record, with that of its time to live.
pub(crate) fn all_headers(record: &Record) -> Headers {
    let ttl = record.ttl.map(|ttl| if ttl == NEVER { "never".to_owned() } else { ttl.to_string() });
    let ttl = ttl.map(|ttl| ("prkdb.ttl-ms".to_owned(), Some(ttl.into_bytes())));
    record.headers.iter().cloned().chain(ttl).collect()
}

pub(crate) fn encode(stamp: ProducerStamp, records: &[Record], codec: Compression) -> Bytes {
    let mut builder = BatchBuilder::new(stamp, codec);
    for record in records {
        let headers = all_headers(record);
        let headers: Vec<_> =
            headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        let key = Some(key_bytes(&record.id.1)).filter(|key| !key.is_empty());
        builder.push_with(record.id.0, key.as_deref(), record.value.as_deref(), &headers).unwrap();
    }
    builder.finish_bytes().unwrap()
}

/// One producer of batches.
pub(crate) struct Writer(BatchWriter, BatchAnswers);

impl Writer {
    pub(crate) async fn open(client: &Client, name: &str, producer_id: Option<u64>) -> Self {
        let options =
            WriterOptions { purpose: Purpose::Events, producer_id, ..WriterOptions::default() };
        let (writer, answers) = BatchWriter::open(client, name, options).await.unwrap();
        Self(writer, answers)
    }

    /// Sends batches one after the other.
    pub(crate) async fn send(
        &mut self,
        batches: &Batches,
        codec: Compression,
    ) -> Result<Vec<Sent>, ClientError> {
        let mut sent = Vec::new();
        for (partition, records) in batches {
            let slot = self.0.slot(*partition).await.unwrap();
            let batch = encode(slot.stamp(), records, codec);
            let bytes = batch.len() as u64;
            slot.send(batch, records.len().try_into().unwrap(), 0).unwrap();
            match self.1.next_ack().await {
                Some(BatchAnswer::Acked(acked)) => {
                    sent.push(Sent { bytes, offset: acked.base_offset });
                }
                Some(BatchAnswer::Failed(failed)) => return Err(failed.error),
                other => panic!("{other:?}"),
            }
        }
        Ok(sent)
    }
}

/// Sends batches as a new producer.
pub(crate) async fn send(
    client: &Client,
    name: &str,
    batches: &Batches,
    codec: Compression,
) -> Vec<Sent> {
    Writer::open(client, name, None).await.send(batches, codec).await.unwrap()
}

/// Returns the bounds of the size of a batch that the node encodes: a header, and some bytes around each record.
pub(crate) fn size_of(records: &[Record]) -> RangeInclusive<u64> {
    let own = |it: &Record| it.id.1.len() + it.value.as_ref().map_or(0, |value| value.len());
    let least = 61 + records.iter().map(own).sum::<usize>() as u64;
    least
        ..=least
            + records.iter().map(|it| 50 + HEADER_BYTES_MAX * it.headers.len() as u64).sum::<u64>()
}

impl Run {
    pub(crate) fn draw_key(&mut self, number: usize) -> String {
        let is_binary = self.options.has_all_fields && self.rng.below(6) == 0;
        key(number) + if is_binary { BINARY } else { "" }
    }

    /// Names repeat, and values are missing, empty, text or binary.
    fn draw_headers(&mut self) -> Headers {
        let count = if self.options.has_all_fields { self.rng.pick(&[0, 0, 1, 3]) } else { 0 };
        let values: [Option<&[u8]>; 4] = [None, Some(b""), Some(b"a \"text\""), Some(b"\0\xff")];
        let header = |_| {
            (self.rng.pick(&["trace", "größe"]).to_owned(), self.rng.pick(&values).map(Vec::from))
        };
        (0..count).map(header).collect()
    }

    pub(crate) fn record(&mut self, keys: Keys, stamp: i64, key: String) -> Record {
        let is_deletion = self.rng.below(10) < keys.deletions && !key.is_empty();
        // A value compresses to about a tenth.
        let mut value = self.rng.bytes(keys.value_bytes.div_ceil(10));
        value.resize(keys.value_bytes, b'.');
        Record { ttl: keys.ttl, ..Record::new((stamp, key), (!is_deletion).then(|| value.into())) }
    }

    pub(crate) fn by_partition(&self, records: &[Record]) -> Batches {
        let mut batches = BTreeMap::<u32, Vec<Record>>::new();
        for record in records {
            let partition = self.partitions.of(&key_bytes(&record.id.1));
            batches.entry(partition).or_default().push(record.clone());
        }
        batches.into_iter().collect()
    }

    pub(crate) async fn puts(&mut self, keys: Keys) {
        for number in (keys.first..).take(keys.count) {
            let key = self.draw_key(number);
            let record = self.record(keys, self.node.stamps.next(), key.clone());
            let name = &self.expected.name;
            let written = match &record.value {
                Some(value) => {
                    let put = Put::new(name, key_bytes(&key), value.to_vec());
                    let ttl = record.ttl.map(Duration::from_millis);
                    self.client.put(ttl.into_iter().fold(put, Put::ttl)).await.unwrap()
                }
                None => self.client.delete(Delete::new(name, key_bytes(&key))).await.unwrap(),
            };
            if written.existed == Some(false) {
                hold("a write", self.expected.model.check_key(&key, None));
            }
            if written.existed == Some(true) || record.value.is_some() {
                let id = record.id.clone();
                let records = vec![record];
                self.expected.model.append(written.partition, size_of(&records), records);
                self.expected.model.acknowledge(&id, written.offset);
            }
        }
    }

    pub(crate) async fn batches(
        &mut self,
        keys: Keys,
        each: usize,
        codec: Compression,
        has_keys: bool,
    ) {
        let batches = self.draw_batches(keys, each, has_keys).await;
        self.append(batches, codec).await;
    }

    pub(crate) async fn draw_batches(
        &mut self,
        keys: Keys,
        each: usize,
        has_keys: bool,
    ) -> Batches {
        let mut records = Vec::new();
        for number in (keys.first..).take(keys.count) {
            let key = if has_keys { self.draw_key(number) } else { String::new() };
            let record = self.record(keys, self.node.stamps.next(), key);
            records.push(Record { headers: self.draw_headers(), ..record });
        }
        let mut batches: Batches =
            records.chunks(each).flat_map(|it| self.by_partition(it)).collect();
        if !has_keys {
            let all: Vec<u32> = (0..self.describe().await.len().try_into().unwrap()).collect();
            batches.iter_mut().for_each(|(partition, _)| *partition = self.rng.pick(&all));
        }
        batches
    }

    pub(crate) async fn writer(&self, producer: Option<u64>) -> Writer {
        Writer::open(&self.client, &self.expected.name, producer).await
    }

    pub(crate) async fn append(&mut self, batches: Batches, codec: Compression) {
        let sent = send(&self.client, &self.expected.name, &batches, codec).await;
        self.acknowledge(batches, &sent);
    }

    /// Adds batches to the model.
    pub(crate) fn acknowledge(&mut self, batches: Batches, sent: &[Sent]) {
        for ((partition, records), sent) in batches.into_iter().zip(sent) {
            let ids: Vec<_> = records.iter().map(|record| record.id.clone()).collect();
            self.expected.model.append(partition, sent.bytes..=sent.bytes, records);
            for (id, offset) in ids.iter().zip(sent.offset..) {
                self.expected.model.acknowledge(id, offset);
            }
        }
    }

    pub(crate) async fn write_to_each_partition(&mut self) {
        let keys =
            (0..crate::plan::KEYS).map(key).map(|key| (self.partitions.of(key.as_bytes()), key));
        let batch = |(partition, key)| {
            let id = (self.node.stamps.next(), key);
            (partition, vec![Record::new(id, Some([].into()))])
        };
        let batches = keys.collect::<BTreeMap<_, _>>().into_iter().map(batch).collect();
        self.append(batches, Compression::None).await;
    }

    pub(crate) async fn transaction(&mut self, keys: Keys) {
        let (stamp, name) = (self.node.stamps.next(), self.expected.name.clone());
        let names: Vec<_> = (keys.first..).take(keys.count).map(|it| self.draw_key(it)).collect();
        let records: Vec<_> = names.into_iter().map(|key| self.record(keys, stamp, key)).collect();
        let committed = self.client.run_transaction(Isolation::Serializable, async |mut tx| {
            let mut written = Vec::new();
            for record in &records {
                let key = key_bytes(&record.id.1);
                match &record.value {
                    Some(value) => tx.put(&name, key, value.to_vec())?,
                    None if tx.get(&name, key.clone()).await?.is_some() => tx.delete(&name, key)?,
                    None => {
                        hold("a transaction", self.expected.model.check_key(&record.id.1, None));
                        continue;
                    }
                }
                written.push(record.clone());
            }
            Ok(written)
        });
        match committed.await {
            Ok((written, _)) => {
                for (partition, records) in self.by_partition(&written) {
                    self.expected.model.append(partition, size_of(&records), records);
                }
            }
            Err(error) => assert_eq!(error.code(), ErrorCode::CrossShard, "{error}"),
        }
    }
}
