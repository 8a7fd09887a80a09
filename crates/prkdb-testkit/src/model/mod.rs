//! What the guide promises about one collection.
//!
//! A test tells the [`Model`] what was acknowledged, how the settings changed and how much time passed. The model then
//! says of each record whether readers must, may or must not get it. It uses no code of the node, no clock and no network,
//! and knows nothing of splits, moves, segments or restarts: none of these may change what a reader gets.

mod offsets;
mod reading;
mod table;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
};

pub use reading::{Reading, Seen};
pub use table::{Found, Live, Table};

/// The broken promise, if there is one.
pub type Verdict = Result<(), String>;

/// The time to live of a value that never expires.
pub const NEVER: u64 = u64::MAX;

/// The settings that decide which records stay. Times are milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    /// The retention by age.
    pub age: Option<u64>,
    /// The retention by size.
    pub bytes: Option<u64>,
    /// The default time to live.
    pub ttl: Option<u64>,
    /// Whether replaced records may be removed.
    pub compacts: bool,
    /// How long a replaced record stays.
    pub lag: u64,
    /// How long a tombstone stays in a compacted collection.
    pub tombstone_retention: u64,
}

/// Names a record: its timestamp, which must rise from write to write, and its key. An empty key stands for none.
pub type Id = (i64, String);

/// Returns the bytes of a key. Each character stands for one byte, so that a key need not be valid UTF-8.
pub fn key_bytes(key: &str) -> Vec<u8> {
    key.chars().map(|it| u8::try_from(it).unwrap()).collect()
}

/// The reverse of [`key_bytes`].
pub fn key_name(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// The headers of a user, in their order.
pub type Headers = Vec<(String, Option<Vec<u8>>)>;

/// A run takes less real time than this, and times to live differ by more.
const REAL_TIME_MS: u64 = 20 * 60_000;

/// A record as a user wrote it.
#[derive(Clone, Debug)]
pub struct Record {
    /// Its name.
    pub id: Id,
    /// `None` for a deletion.
    pub value: Option<Arc<[u8]>>,
    /// Its own time to live, which may be [`NEVER`].
    pub ttl: Option<u64>,
    /// Its headers, without that of the time to live.
    pub headers: Headers,
}

impl Record {
    /// Returns a record without headers and without its own time to live.
    pub fn new(id: Id, value: Option<Arc<[u8]>>) -> Self {
        Self { id, value, ttl: None, headers: Headers::new() }
    }
}

#[derive(Clone, Debug)]
struct Stored {
    headers: Headers,
    /// Clones of the model share it, because a restored cluster has the same offsets.
    offset: Arc<OnceLock<u64>>,
    value: Option<Arc<[u8]>>,
    batch: usize,
    expires: Option<u64>,
    /// Retention or a truncation may have removed it, and its key with it.
    is_released: bool,
    /// Compaction may have removed it, which changes no key.
    is_obsolete: bool,
    is_truncated: bool,
}

impl Stored {
    fn must_be_read(&self) -> bool {
        !self.is_released && !self.is_obsolete
    }
}

#[derive(Clone, Debug)]
struct Batch {
    partition: u32,
    appended: u64,
    bytes: RangeInclusive<u64>,
}

/// One collection.
#[derive(Clone, Debug, Default)]
pub struct Model {
    now: u64,
    rules: Rules,
    /// Since when the collection has had a retention.
    limited_since: Option<u64>,
    records: BTreeMap<Id, Stored>,
    batches: Vec<Batch>,
    /// The records of open and aborted transactions.
    uncommitted: BTreeSet<Id>,
    /// The partitions that have been responsible for each key.
    homes: BTreeMap<String, BTreeSet<u32>>,
    /// For each program that used its own clock: when it began, when it ended, and the timestamp that names its records.
    aliases: BTreeMap<i64, (i64, i64)>,
}

impl Model {
    /// Returns the settings.
    pub fn rules(&self) -> Rules {
        self.rules
    }

    /// Changes the settings.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
        self.limited_since = rules.age.or(rules.bytes).and(self.limited_since.or(Some(self.now)));
        self.release();
    }

    /// Advances the time.
    pub fn pass_to(&mut self, now: u64) {
        self.now = now;
        self.release();
    }

    /// Notes which partition is responsible for each key from now on.
    pub fn place(&mut self, partition_of: impl Fn(&str) -> u32) {
        for (key, homes) in self.homes.iter_mut().filter(|(key, _)| !key.is_empty()) {
            homes.insert(partition_of(key));
        }
    }

    /// Adds an acknowledged batch, whose size as stored is within `bytes`.
    pub fn append(&mut self, partition: u32, bytes: RangeInclusive<u64>, records: Vec<Record>) {
        for Record { id, value, ttl, headers } in records {
            self.uncommitted.remove(&id);
            self.homes.entry(id.1.clone()).or_default();
            let ttl = ttl.or(self.rules.ttl).filter(|_| value.is_some());
            let stored = Stored {
                headers,
                offset: Arc::default(),
                value,
                batch: self.batches.len(),
                expires: ttl.filter(|ttl| *ttl != NEVER).map(|ttl| self.now + ttl),
                is_released: false,
                is_obsolete: false,
                is_truncated: false,
            };
            assert!(self.records.insert(id, stored).is_none(), "two records have one name");
        }
        self.batches.push(Batch { partition, appended: self.now, bytes });
        self.release();
    }

    /// Adds a batch of an open transaction, which takes space but must not be read. Append it again after a commit.
    pub fn append_uncommitted(&mut self, partition: u32, bytes: u64, records: &[Record]) {
        self.uncommitted.extend(records.iter().map(|record| record.id.clone()));
        self.append(partition, 0..=bytes, Vec::new());
    }

    /// Adds acknowledged records of a partition, whose order and batches are unknown. Together they have `bytes`.
    pub fn append_unbatched(
        &mut self,
        partition: u32,
        bytes: RangeInclusive<u64>,
        records: Vec<Record>,
    ) {
        self.append(partition, *bytes.start()..=*bytes.start(), records);
        // Any of the records may be followed by all others.
        self.append(partition, 0..=*bytes.end(), Vec::new());
    }

    /// Notes that a program took the timestamps of its records from its own clock. They are added with `stamp`.
    pub fn alias(&mut self, times: RangeInclusive<i64>, stamp: i64) {
        self.aliases.insert(*times.start(), (*times.end(), stamp));
    }

    /// Returns the first timestamp from which a search by time finds what the model expects. It passes over the records
    /// of [`Model::alias`], whose real timestamps are old.
    pub fn searchable_from(&self) -> i64 {
        self.aliases.values().map(|(_, stamp)| stamp + 1).max().unwrap_or(0)
    }

    /// Returns the timestamp by which the model knows a record.
    pub fn stamp_of(&self, real: i64) -> i64 {
        let alias = self.aliases.range(..=real).next_back().map(|(_, alias)| *alias);
        alias.filter(|(end, _)| real <= *end).map_or(real, |(_, stamp)| stamp)
    }

    /// Removes the records before a timestamp, of one partition or of all.
    pub fn truncate(&mut self, partition: Option<u32>, before: i64) {
        for (_, record) in self.records.range_mut(..(before, String::new())) {
            let written_to = self.batches.get(record.batch).unwrap().partition;
            record.is_truncated |= partition.is_none_or(|partition| partition == written_to);
        }
        self.release();
    }

    /// Returns whether the settings have let any record go so far.
    pub fn may_lack_records(&self) -> bool {
        !(self.records.values().all(Stored::must_be_read) && self.uncommitted.is_empty())
    }

    /// Returns for each batch the sum of a figure over the later batches of its partition.
    fn sums_after(&self, figure: impl Fn(usize, &Batch) -> u64) -> Vec<u64> {
        let mut sums = BTreeMap::new();
        let after = self.batches.iter().enumerate().rev().map(|(at, batch)| {
            let sum = sums.entry(batch.partition).or_insert(0);
            std::mem::replace(sum, *sum + figure(at, batch))
        });
        let mut after: Vec<u64> = after.collect();
        after.reverse();
        after
    }

    /// Marks the records that the settings give up now. Later settings bring no record back.
    fn release(&mut self) {
        let (Self { now, rules, .. }, after) = (&*self, self.sums_after(|_, it| *it.bytes.end()));
        let (now, rules) = (*now, *rules);
        let (mut cut, mut replaced) = (BTreeSet::new(), BTreeMap::new());
        for ((_, key), record) in self.records.iter_mut().rev() {
            let Batch { partition, appended, .. } = *self.batches.get(record.batch).unwrap();
            if record.is_truncated
                || rules.age.is_some_and(|age| now - appended >= age)
                || rules.bytes.is_some_and(|bytes| after.get(record.batch) >= Some(&bytes))
            {
                cut.insert(partition);
            }
            // A partition loses its oldest records first, wherever the older records of its keys were written.
            record.is_released |= cut.contains(&partition)
                || (!cut.is_empty() && !self.homes.get(key).unwrap().is_disjoint(&cut));
            if rules.compacts && !key.is_empty() {
                let ended = replaced.insert(key, appended).into_iter().chain(record.expires).min();
                record.is_obsolete |= ended.is_some_and(|ended| ended + rules.lag <= now)
                    || (record.value.is_none() && appended + rules.tombstone_retention <= now);
            }
        }
    }

    /// Checks that a reading of the whole log has nothing that the retention must remove. That holds once the node has
    /// had a few seconds.
    ///
    /// # Errors
    /// The first record that should be gone.
    pub fn check_removed(&self, log: &Reading) -> Verdict {
        let obsolete = self.records.values().filter(|record| record.is_obsolete);
        let shrunk: BTreeSet<usize> = obsolete.map(|record| record.batch).collect();
        let after = self.sums_after(|at, it| *it.bytes.start() * u64::from(!shrunk.contains(&at)));
        for id in &log.seen {
            let at = self.records.get(id).unwrap().batch;
            let (batch, after) = (self.batches.get(at).unwrap(), *after.get(at).unwrap());
            let age = self.now - batch.appended.max(self.limited_since.unwrap_or(0));
            // The newest batch of a partition stays.
            if after > 0 && self.rules.age.is_some_and(|limit| age > limit + limit / 64) {
                return Err(format!("{id:?} is kept beyond the retention by age"));
            }
            if !self.rules.compacts && self.rules.bytes.is_some_and(|limit| after >= limit) {
                return Err(format!("{id:?} is kept beyond the retention by size"));
            }
        }
        Ok(())
    }

    fn is_expired(&self, record: &Stored) -> bool {
        record.expires.is_some_and(|expires| expires <= self.now)
    }
}

#[cfg(test)]
mod tests;
