//! The steps that write. The model gets what the node has acknowledged.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use prkdb_client::{
    BatchAnswer, BatchWriter, Client, Compression, Delete, ErrorCode, Isolation, Purpose, Put,
    WriterOptions,
};
use prkdb_testkit::model::Record;
use prkdb_types::BatchBuilder;

use crate::{
    plan::{Keys, key},
    run::{Run, hold},
};

/// Batches, each with its partition.
pub(crate) type Batches = Vec<(u32, Vec<Record>)>;

/// Sends batches one after the other, and returns their sizes.
pub(crate) async fn send(
    client: &Client,
    name: &str,
    batches: &Batches,
    codec: Compression,
) -> Vec<u64> {
    let options = WriterOptions { purpose: Purpose::Events, ..WriterOptions::default() };
    let (writer, mut answers) = BatchWriter::open(client, name, options).await.unwrap();
    let mut sizes = Vec::new();
    for (partition, records) in batches {
        let slot = writer.slot(*partition).await.unwrap();
        let mut builder = BatchBuilder::new(slot.stamp(), codec);
        for Record { id: (stamp, key), value, ttl } in records {
            let ttl = ttl.map(|ttl| ttl.to_string());
            let header = ttl.as_ref().map(|ttl| ("prkdb.ttl-ms", ttl.as_bytes()));
            let key = Some(key.as_bytes()).filter(|key| !key.is_empty());
            builder.push(*stamp, key, value.as_deref(), header.as_slice()).unwrap();
        }
        let (count, batch) = (builder.count(), builder.finish_bytes().unwrap());
        sizes.push(batch.len() as u64);
        slot.send(batch, count, 0).unwrap();
        let answer = answers.next_ack().await;
        assert!(matches!(answer, Some(BatchAnswer::Acked(_))), "{answer:?}");
    }
    sizes
}

/// Returns the bounds of the size of a batch that the node encodes: a header, and some bytes around each record.
pub(crate) fn size_of(records: &[Record]) -> RangeInclusive<u64> {
    let own = |it: &Record| it.id.1.len() + it.value.as_ref().map_or(0, |value| value.len());
    let least = 61 + records.iter().map(own).sum::<usize>() as u64;
    least..=least + 50 * records.len() as u64
}

impl Run {
    pub(crate) fn record(&mut self, keys: Keys, stamp: i64, key: String) -> Record {
        let is_deletion = self.rng.below(10) < keys.deletions && !key.is_empty();
        // A value compresses to about a tenth.
        let mut value = self.rng.bytes(keys.value_bytes.div_ceil(10));
        value.resize(keys.value_bytes, b'.');
        Record { id: (stamp, key), value: (!is_deletion).then(|| value.into()), ttl: keys.ttl }
    }

    pub(crate) fn by_partition(&self, records: &[Record]) -> Batches {
        let mut batches = BTreeMap::<u32, Vec<Record>>::new();
        for record in records {
            let partition = self.partitions.of(record.id.1.as_bytes());
            batches.entry(partition).or_default().push(record.clone());
        }
        batches.into_iter().collect()
    }

    pub(crate) async fn puts(&mut self, keys: Keys) {
        for key in (keys.first..).take(keys.count).map(key) {
            let record = self.record(keys, self.node.stamps.next(), key.clone());
            let name = &self.expected.name;
            let written = match &record.value {
                Some(value) => {
                    let put = Put::new(name, key.clone(), value.to_vec());
                    let ttl = record.ttl.map(Duration::from_millis);
                    self.client.put(ttl.into_iter().fold(put, Put::ttl)).await.unwrap()
                }
                None => self.client.delete(Delete::new(name, key.clone())).await.unwrap(),
            };
            if !written.existed {
                hold("a write", self.expected.model.check_key(&key, None));
            }
            if written.existed || record.value.is_some() {
                let records = vec![record];
                self.expected.model.append(written.partition, size_of(&records), records);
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
        let names = (keys.first..)
            .take(keys.count)
            .map(|it| if has_keys { key(it) } else { String::new() });
        let records: Vec<_> =
            names.map(|key| self.record(keys, self.node.stamps.next(), key)).collect();
        let mut batches: Batches =
            records.chunks(each).flat_map(|it| self.by_partition(it)).collect();
        if !has_keys {
            let all: Vec<u32> = (0..self.describe().await.len().try_into().unwrap()).collect();
            batches.iter_mut().for_each(|(partition, _)| *partition = self.rng.pick(&all));
        }
        batches
    }

    async fn append(&mut self, batches: Batches, codec: Compression) {
        let sizes = send(&self.client, &self.expected.name, &batches, codec).await;
        for ((partition, records), bytes) in batches.into_iter().zip(sizes) {
            self.expected.model.append(partition, bytes..=bytes, records);
        }
    }

    pub(crate) async fn write_to_each_partition(&mut self) {
        let keys =
            (0..crate::plan::KEYS).map(key).map(|key| (self.partitions.of(key.as_bytes()), key));
        let batch = |(partition, key)| {
            let id = (self.node.stamps.next(), key);
            (partition, vec![Record { id, value: Some([].into()), ttl: None }])
        };
        let batches = keys.collect::<BTreeMap<_, _>>().into_iter().map(batch).collect();
        self.append(batches, Compression::None).await;
    }

    pub(crate) async fn transaction(&mut self, keys: Keys) {
        let (stamp, name) = (self.node.stamps.next(), self.expected.name.clone());
        let names = (keys.first..).take(keys.count).map(key);
        let records: Vec<_> = names.map(|key| self.record(keys, stamp, key)).collect();
        let committed = self.client.transact(Isolation::Serializable, async |tx| {
            let mut written = Vec::new();
            for record in &records {
                let key = record.id.1.clone();
                match &record.value {
                    Some(value) => tx.put(&name, key, value.to_vec())?,
                    None if tx.get(&name, key.clone()).await?.is_some() => tx.delete(&name, key)?,
                    None => {
                        hold("a transaction", self.expected.model.check_key(&key, None));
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
