//! The allowed changes of an existing collection.

use crate::{
    Cleanup, CollectionSettings, ErrorCode, KeyIndex, Retention, SettingsError, headers::Ttl,
};

/// Changes of a collection's settings; a field that is `None` stays unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CollectionChanges {
    /// The new number of partitions: more than now, and only without a key index.
    pub partitions: Option<u32>,
    /// The default time to live of values that are appended from then on.
    pub ttl: Option<Ttl>,
    /// The maximum age of records, in milliseconds; 0 = unlimited.
    pub retention_ms: Option<u64>,
    /// How many bytes of a partition are kept; 0 = all.
    pub retention_bytes: Option<u64>,
    /// Which records are removed. Without it, the retention decides between `Keep` and `Expire`.
    pub cleanup: Option<Cleanup>,
    /// Allows producers to choose the partition of each key, as Kafka clients expect. It cannot be undone, and an embedded
    /// database refuses it.
    pub client_partitioner: bool,
}

/// Why a collection is not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AlterError {
    /// The collection has a key index, and its keys would map to other partitions.
    #[error(
        "cannot change the partition count: it has a key index, and existing keys would map to different partitions"
    )]
    Keyed,
    /// Fewer partitions would lose the records of the last ones.
    #[error("it has {partitions} partitions, and reducing the count would lose records")]
    Fewer {
        /// How many there are.
        partitions: u32,
    },
    /// The resulting settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
}

impl AlterError {
    /// Returns the code a caller sees.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Keyed | Self::Fewer { .. } => ErrorCode::AlterRefused,
            Self::Settings(error) => error.code(),
        }
    }

    /// Returns a remedy; empty if there is none.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Keyed => {
                "create another collection with the desired partition count, and copy the records to it"
            }
            Self::Fewer { .. } | Self::Settings(_) => "",
        }
    }
}

impl CollectionChanges {
    /// Returns the settings after the change.
    ///
    /// # Errors
    /// [`AlterError`].
    pub fn of(self, known: &CollectionSettings) -> Result<CollectionSettings, AlterError> {
        let changed = |to: Option<u64>, from: Option<u64>| match to {
            Some(to) => (to > 0).then_some(to),
            None => from,
        };
        let retention = Retention {
            ms: changed(self.retention_ms, known.retention.ms),
            bytes: changed(self.retention_bytes, known.retention.bytes),
        };
        let settings = CollectionSettings {
            partitions: self.partitions.unwrap_or(known.partitions),
            ttl_ms: match self.ttl {
                Some(Ttl::Ms(ms)) => Some(ms),
                Some(Ttl::Never) => None,
                None => known.ttl_ms,
            },
            cleanup: match (self.cleanup, known.cleanup) {
                (Some(cleanup), _) => cleanup,
                (None, Cleanup::Keep) if !retention.is_none() => Cleanup::Expire,
                (None, Cleanup::Expire) if retention.is_none() => Cleanup::Keep,
                (None, cleanup) => cleanup,
            },
            retention,
            ..*known
        };
        if settings.partitions != known.partitions && known.key_index == KeyIndex::On {
            return Err(AlterError::Keyed);
        }
        if settings.partitions < known.partitions {
            return Err(AlterError::Fewer { partitions: known.partitions });
        }
        settings.check()?;
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_named_stays_and_a_retention_says_the_cleanup() {
        let known = CollectionSettings { ttl_ms: Some(5), ..CollectionSettings::default() };
        assert_eq!(CollectionChanges::default().of(&known), Ok(known));
        let kept = CollectionChanges { retention_ms: Some(60_000), ..Default::default() };
        let altered = kept.of(&known).unwrap();
        assert_eq!((altered.cleanup, altered.ttl_ms), (Cleanup::Expire, Some(5)));
        let all = CollectionChanges {
            retention_ms: Some(0),
            ttl: Some(Ttl::Never),
            ..Default::default()
        };
        let altered = all.of(&altered).unwrap();
        assert_eq!((altered.cleanup, altered.retention.is_none()), (Cleanup::Keep, true));
        assert_eq!(altered.ttl_ms, None);
    }

    #[test]
    fn a_cleanup_is_changed_by_its_name() {
        let known = CollectionSettings::default();
        let compacted =
            CollectionChanges { cleanup: Some(Cleanup::Compact), ..Default::default() }.of(&known);
        let compacted = compacted.unwrap();
        assert_eq!(compacted, CollectionSettings { cleanup: Cleanup::Compact, ..known });
        let week = CollectionChanges { retention_ms: Some(604_800_000), ..Default::default() };
        let both = week.of(&compacted).unwrap();
        assert_eq!((both.cleanup, both.retention.ms), (Cleanup::Compact, Some(604_800_000)));
        let expiring =
            CollectionChanges { cleanup: Some(Cleanup::Expire), ..week }.of(&compacted).unwrap();
        assert_eq!((expiring.cleanup, expiring.retention.is_none()), (Cleanup::Expire, false));
    }

    #[test]
    fn what_would_lose_keys_or_records_is_refused() {
        let keyed = CollectionSettings::with_partitions(4);
        let events = CollectionSettings { key_index: KeyIndex::Off, ..keyed };
        let to =
            |partitions| CollectionChanges { partitions: Some(partitions), ..Default::default() };
        assert_eq!(to(8).of(&keyed), Err(AlterError::Keyed));
        assert_eq!(to(4).of(&keyed), Ok(keyed));
        assert_eq!(to(8).of(&events).unwrap().partitions, 8);
        let fewer = to(2).of(&events).unwrap_err();
        assert_eq!(fewer, AlterError::Fewer { partitions: 4 });
        assert_eq!(fewer.code(), ErrorCode::AlterRefused);
        let nothing = CollectionChanges { ttl: Some(Ttl::Ms(0)), ..Default::default() };
        assert_eq!(nothing.of(&keyed).unwrap_err().code(), ErrorCode::InvalidArgument);
    }
}
