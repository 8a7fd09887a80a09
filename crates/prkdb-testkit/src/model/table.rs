//! What a reader of keys must get: the latest value of each.

use std::{collections::BTreeMap, sync::Arc};

use super::{Model, Stored, Verdict};

/// Keys with the timestamp and the bytes of their value.
pub type Table = BTreeMap<String, (i64, Vec<u8>)>;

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

    fn is_live(&self, record: &Stored) -> bool {
        record.value.is_some() && !record.is_truncated && !self.is_expired(record)
    }

    /// Returns the last record of a key, with its timestamp.
    fn latest(&self, key: &str) -> Option<(i64, &Stored)> {
        self.records.iter().rev().find(|(id, _)| id.1 == key).map(|(id, record)| (id.0, record))
    }

    /// Checks the timestamp and the value that a read of a key gave.
    ///
    /// # Errors
    /// The key has another value, or none.
    pub fn check_key(&self, key: &str, found: Option<&(i64, Vec<u8>)>) -> Verdict {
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

    fn compare(
        &self,
        key: &str,
        latest: Option<(i64, &Stored)>,
        found: Option<&(i64, Vec<u8>)>,
    ) -> Verdict {
        match (latest.filter(|(_, record)| self.is_live(record)), found) {
            (None, None) => Ok(()),
            (Some((_, record)), None) if record.is_released => Ok(()),
            (Some((stamp, _)), None) => Err(format!("key {key} has lost its value of {stamp}")),
            (Some((stamp, record)), Some((at, value)))
                if (stamp, record.value.as_deref()) == (self.stamp_of(*at), Some(value)) =>
            {
                Ok(())
            }
            (live, Some((at, _))) => {
                Err(format!("key {key} has a value of {at}, instead of {:?}", live.map(|it| it.0)))
            }
        }
    }
}
