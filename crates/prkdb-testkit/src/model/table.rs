//! What a reader of keys must get: the latest value of each.

use std::{collections::BTreeMap, sync::Arc};

use super::{Id, Model, NEVER, REAL_TIME_MS, Stored, Verdict};

/// Keys with their values.
pub type Table = BTreeMap<String, Found>;

/// A value as a reader of keys got it.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// Its timestamp; `None` if the reader does not get that.
    pub stamp: Option<i64>,
    /// Its bytes.
    pub value: Vec<u8>,
    /// The offset of its record.
    pub version: u64,
    /// The milliseconds until it expires, if it does.
    pub time_left: Option<u64>,
}

/// The value that a key has.
#[derive(Clone, Debug)]
pub struct Live {
    /// Its bytes.
    pub value: Arc<[u8]>,
    /// The milliseconds until it expires, if it does.
    pub time_left: Option<u64>,
    /// Whether retention may have removed the key.
    pub may_be_gone: bool,
}

impl Model {
    /// Returns the value of a key.
    pub fn live(&self, key: &str) -> Option<Live> {
        let (_, record) = self.latest(key).filter(|(_, record)| self.is_live(record))?;
        Some(Live {
            value: record.value.clone()?,
            time_left: record.expires.map(|expires| expires - self.now),
            may_be_gone: record.is_released,
        })
    }

    /// Returns every key that was ever written.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.homes.keys().map(String::as_str)
    }

    /// Checks the time to live in an event, which the node has sent at some time since the append. That time is exact
    /// only for the current value of a key.
    pub(super) fn check_watched_time(&self, id: &Id, left: u64) -> Verdict {
        let current = self
            .latest(&id.1)
            .filter(|(stamp, it)| *stamp == id.0 && self.is_live(it) && !it.is_released);
        let Some((_, record)) = current else { return Ok(()) };
        let appended = self.batches.get(record.batch).unwrap().appended;
        let possible = record.expires.map_or(NEVER..=NEVER, |expires| {
            (expires - self.now).saturating_sub(REAL_TIME_MS)..=expires - appended + REAL_TIME_MS
        });
        if possible.contains(&left) {
            Ok(())
        } else {
            Err(format!("{id:?} expires in {left}, instead of {possible:?}"))
        }
    }

    fn is_live(&self, record: &Stored) -> bool {
        record.value.is_some() && !record.is_truncated && !self.is_expired(record)
    }

    /// Returns the last record of a key, with its timestamp.
    fn latest(&self, key: &str) -> Option<(i64, &Stored)> {
        self.records.iter().rev().find(|(id, _)| id.1 == key).map(|(id, record)| (id.0, record))
    }

    /// Checks the value that a read of a key gave.
    ///
    /// # Errors
    /// The key has another value, or none.
    pub fn check_key(&self, key: &str, found: Option<&Found>) -> Verdict {
        self.compare(key, self.latest(key), found)
    }

    /// Checks a scan of all keys.
    ///
    /// # Errors
    /// The first wrong key.
    pub fn check_table(&self, table: &Table) -> Verdict {
        let latest: BTreeMap<_, _> =
            self.records.iter().map(|(id, it)| (&id.1, (id.0, it))).collect();
        let mut keys = latest.keys().copied().chain(table.keys());
        keys.try_for_each(|key| self.compare(key, latest.get(key).copied(), table.get(key)))
    }

    fn compare(&self, key: &str, latest: Option<(i64, &Stored)>, found: Option<&Found>) -> Verdict {
        match (latest.filter(|(_, record)| self.is_live(record)), found) {
            (None, None) => Ok(()),
            (Some((_, record)), None) if record.is_released => Ok(()),
            (Some((stamp, _)), None) => Err(format!("key {key} has lost its value of {stamp}")),
            (Some((stamp, record)), Some(found))
                if found.stamp.is_none_or(|at| self.stamp_of(at) == stamp)
                    && record.value.as_deref() == Some(&found.value) =>
            {
                let left = record.expires.map(|expires| expires - self.now);
                if left.unwrap_or(NEVER).abs_diff(found.time_left.unwrap_or(NEVER)) >= REAL_TIME_MS
                {
                    return Err(format!(
                        "key {key} expires in {:?}, instead of {left:?}",
                        found.time_left
                    ));
                }
                record.check_offset(&(stamp, key.to_owned()), found.version)
            }
            (live, Some(Found { stamp, time_left, version, .. })) => Err(format!(
                "key {key} has a value of {:?} at offset {version} that expires in {time_left:?}, instead of {:?}; its last record is {:?} at {}",
                stamp.map(|at| self.stamp_of(at)),
                live.map(|it| it.0),
                latest.map(|(stamp, it)| (
                    stamp,
                    it.offset.get(),
                    it.value.is_some(),
                    it.expires,
                    it.is_truncated,
                    it.is_released
                )),
                self.now
            )),
        }
    }
}
