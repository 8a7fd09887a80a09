//! The first reading of the file. It checks every record, and keeps only digests, so the file need not be sorted or fit into memory.

use std::collections::hash_map::Entry;

use prkdb_client::{Condition, Ttl, wire};
use prkdb_documents::{
    escape::escape_bytes,
    failure::{Failure, Result},
};
use prkdb_types::headers::TTL_MS;

use super::{
    args::Rules,
    input::{Input, Part},
};
use crate::{
    load::{
        conditional::ttl,
        end::no_records,
        intake::excess,
        read::{Item, Record},
    },
    support::digest::{DigestMap, Digests, KeyDigest},
};

/// The number of hash tables. A table needs its old and its new memory while it grows, so one large table would exceed the promised
/// 100 bytes for each key.
const TABLES: usize = 64;

/// The digests of a key and of its value.
#[derive(Clone, Copy)]
pub(super) struct Pair {
    pub(super) key: KeyDigest,
    pub(super) value: u64,
}

/// A checksum of all records, in order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Checksum(u64);

impl Checksum {
    pub(super) fn add(&mut self, Pair { key, value }: Pair) {
        self.0 = self.0.rotate_left(1).wrapping_add(key.0[1]).wrapping_add(value);
    }
}

/// A key of the file.
pub(super) struct Wanted {
    /// The digest of its last value.
    pub(super) value: u64,
    /// The condition of its put: a version, or one of two numbers that are above all offsets. An enum would need 8 more bytes.
    condition: u64,
}

impl Wanted {
    const IF_ABSENT: u64 = u64::MAX;
    const NO_PUT: u64 = u64::MAX - 1;

    /// Sets the version that the put replaces; `None` if the key does not need a put.
    pub(super) fn set_replaced(&mut self, version: Option<u64>) {
        self.condition = version.unwrap_or(Self::NO_PUT);
    }

    /// Returns the condition of the key's put, but only once, because a row may be repeated.
    pub(super) fn take_put(&mut self) -> Option<Condition> {
        match std::mem::replace(&mut self.condition, Self::NO_PUT) {
            Self::NO_PUT => None,
            Self::IF_ABSENT => Some(Condition::Absent),
            version => Some(Condition::Version(version)),
        }
    }
}

// The promise for the memory depends on this size.
const _: () = assert!(size_of::<(KeyDigest, Wanted)>() <= 32);

/// The keys and values of the file.
pub(super) struct Contents {
    digests: Digests,
    tables: [DigestMap<Wanted>; TABLES],
    pub(super) checksum: Checksum,
    /// The longest prefix of all keys; `None` without a key.
    pub(super) shared_prefix: Option<Vec<u8>>,
}

/// Returns the key and the value of a record, or why it is rejected.
fn accept<'a>(
    record: &'a Record,
    prefix: &[u8],
    limits: &wire::Limits,
) -> std::result::Result<(&'a [u8], &'a [u8]), String> {
    let (Some(key), Some(value)) = (&record.key, &record.value) else {
        return Err(
            "the record deletes its key, which --sync does not allow; omit the record".to_owned()
        );
    };
    if !key.starts_with(prefix) {
        let (key, prefix) = (escape_bytes(key), escape_bytes(prefix));
        return Err(format!("the key '{key}' does not begin with --prefix '{prefix}'"));
    }
    if record.headers.iter().any(|(name, _)| name != TTL_MS) {
        return Err("the record has headers, which --sync cannot store".to_owned());
    }
    if !record.headers.is_empty() && ttl(record) != Some(Ttl::Never) {
        return Err(
            "the record has a time to live, which --sync does not allow; remove its ttl_ms"
                .to_owned(),
        );
    }
    excess(record, limits.max_key_bytes, limits.max_value_bytes).map_or(Ok((key, value)), Err)
}

impl Contents {
    /// Reads the whole input.
    ///
    /// # Errors
    /// 1 for the first rejected record, 7 if the input changes meanwhile.
    pub(super) async fn read(
        input: &impl Input,
        rules: &Rules,
        limits: &wire::Limits,
    ) -> Result<Self> {
        let mut contents = Self {
            digests: Digests::default(),
            tables: std::array::from_fn(|_| DigestMap::default()),
            checksum: Checksum::default(),
            shared_prefix: None,
        };
        let added = contents.add_input(input, rules, limits).await;
        // A file that is still being written explains any other error.
        input.check_unchanged().and(added)?;
        if contents.len() == 0 && !rules.allows_empty {
            return Err(no_records(&input.name()).into());
        }
        Ok(contents)
    }

    async fn add_input(
        &mut self,
        input: &impl Input,
        rules: &Rules,
        limits: &wire::Limits,
    ) -> Result {
        let rejected =
            |line, reason: &str| Failure::rejected(format!("{}:{line}: {reason}", input.name()));
        let mut reading = input.open(true).await?;
        loop {
            match input.next(&mut reading).await? {
                Part::Items(items) => {
                    if let Err((item, reason)) = self.add_items(&items, rules, limits) {
                        input.save_rejected(&reading, item, &reason)?;
                        return Err(rejected(item.start.line + 1, &reason).into());
                    }
                }
                Part::End { cut_line: None } => return Ok(()),
                Part::End { cut_line: Some(line) } => {
                    let failure = rejected(
                        line,
                        "the last line is not terminated, so the file may be truncated",
                    );
                    let hint = "if the file is complete, end it with a line break (NUL with -0), or compress it";
                    return Err(failure.hint(hint).into());
                }
            }
        }
    }

    /// Fails with the first rejected item and the reason.
    fn add_items<'a>(
        &mut self,
        items: &'a [Item],
        rules: &Rules,
        limits: &wire::Limits,
    ) -> std::result::Result<(), (&'a Item, String)> {
        // The lookups have a loop of their own, so that the processor can overlap their cache misses.
        let mut pairs = Vec::with_capacity(items.len());
        let accepted = items.iter().try_for_each(|item| {
            let record = item.content.as_ref().map_err(|reason| (item, reason.clone()))?;
            let (key, value) =
                accept(record, &rules.prefix, limits).map_err(|reason| (item, reason))?;
            self.shorten_prefix(key);
            pairs.push(self.pair(key, value));
            Ok(())
        });
        for (item, pair) in items.iter().zip(pairs) {
            if self.insert(pair).is_some_and(|earlier| earlier != pair.value) && !rules.keeps_last {
                let key = item.content.iter().find_map(|record| record.key.as_deref());
                let reason = format!(
                    "an earlier row has another value for the key '{}'; select a unique key, or pass --keep-last",
                    escape_bytes(key.unwrap_or_default())
                );
                return Err((item, reason));
            }
        }
        accepted
    }

    fn shorten_prefix(&mut self, key: &[u8]) {
        let prefix = self.shared_prefix.get_or_insert_with(|| key.to_vec());
        prefix.truncate(prefix.iter().zip(key).take_while(|(one, other)| one == other).count());
    }

    /// Returns the digest of the key's earlier value.
    fn insert(&mut self, pair: Pair) -> Option<u64> {
        self.checksum.add(pair);
        match self.table(pair.key).entry(pair.key) {
            Entry::Occupied(mut known) => {
                Some(std::mem::replace(&mut known.get_mut().value, pair.value))
            }
            Entry::Vacant(vacant) => {
                vacant.insert(Wanted { value: pair.value, condition: Wanted::IF_ABSENT });
                None
            }
        }
    }

    #[expect(clippy::indexing_slicing, reason = "the remainder is below the length")]
    fn table(&mut self, key: KeyDigest) -> &mut DigestMap<Wanted> {
        &mut self.tables[usize::from(key.0[1].to_be_bytes()[0]) % TABLES]
    }

    pub(super) fn pair(&self, key: &[u8], value: &[u8]) -> Pair {
        Pair { key: KeyDigest(self.digests.of(key)), value: self.digests.half_of(value) }
    }

    pub(super) fn get_mut(&mut self, key: KeyDigest) -> Option<&mut Wanted> {
        self.table(key).get_mut(&key)
    }

    /// Returns the number of different keys.
    pub(super) fn len(&self) -> u64 {
        self.tables.iter().map(|table| table.len() as u64).sum()
    }
}
