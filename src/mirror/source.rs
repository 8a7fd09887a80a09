//! What a mirror reads from its source, which is Kafka or another PrkDB cluster.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use bytes::Bytes;
use prkdb_client::wire::{define_mirror_request::Original, mirror_append::Expiry};
use prkdb_documents::failure::Failure;

use crate::{Call, Calls};

/// The topics that the user may see.
#[derive(Clone, Debug)]
pub struct Catalog {
    pub cluster_id: String,
    pub topics: Vec<Rc<Topic>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// A topic that is created again has another ID.
    pub id: String,
    /// The source itself appends a tombstone for each key that expires or is trimmed.
    pub deletes_keys: bool,
    /// One for each partition.
    pub leaders: Vec<Leader>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leader {
    /// The partitions of one broker share their fetches.
    pub broker: i32,
    /// Changes whenever the partition may have lost records. The source refuses a fetch with another epoch.
    pub epoch: i64,
}

/// A partition.
#[derive(Clone, Debug)]
pub struct Place {
    pub topic: Rc<Topic>,
    pub number: u32,
}

impl Place {
    pub fn leader(&self) -> Leader {
        self.topic.leaders.get(self.number as usize).copied().unwrap_or_default()
    }
}

impl Topic {
    pub fn places(self: &Rc<Self>) -> impl Iterator<Item = Place> {
        (0..).zip(&self.leaders).map(|(number, _)| Place { topic: Rc::clone(self), number })
    }
}

/// The offsets of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub log_start: u64,
    /// The first offset of an open transaction, or else `end`.
    pub stable_end: u64,
    /// The high watermark.
    pub end: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// A first batch may exceed it.
    pub bytes: usize,
    /// How long to wait if no partition has records.
    pub wait: Duration,
}

/// The committed batches of a partition from the requested offset on. The first may begin before that offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    pub batches: Vec<Bytes>,
    /// The offset after the last batch or hole that was received. It is the requested one if the response had nothing.
    pub end: u64,
    pub log_start: u64,
    pub stable_end: u64,
    /// Compaction may have removed records between the requested offset and `end`.
    pub is_thinned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    Piece(Piece),
    /// The offset is before the log start, or beyond the end.
    OutOfRange,
    /// The partition was left out, because of a quota or the limit of the fetch.
    Unread,
}

#[derive(Clone, Debug, Default)]
pub struct Group {
    pub name: String,
    pub has_members: bool,
    /// A share group has no offsets that could be copied.
    pub is_share_group: bool,
    /// The broker that has listed it.
    pub broker: i32,
}

#[derive(Clone, Debug, Default)]
pub struct Groups {
    pub groups: Vec<Group>,
    /// Why the list may be incomplete.
    pub failure: Option<Failure>,
}

/// The committed offset and its metadata, by topic and partition; `None` while a transaction is changing it.
pub type Offsets = BTreeMap<(String, u32), Option<(u64, String)>>;

/// A cluster that is read. No call changes it.
pub trait Source {
    /// Counts the connections that were opened without failing a call. The source may have lost records before each.
    fn connections(&self) -> u64;

    fn catalog(&self) -> Call<'_, Catalog>;

    /// Succeeds only if a topic was deleted, and is not merely hidden from the user or unknown to one broker.
    fn confirm_deleted<'a>(&'a self, name: &'a str, id: &'a str) -> Call<'a, ()>;

    /// Returns the settings of topics of the last catalog.
    fn settings<'a>(&'a self, topics: &'a [Rc<Topic>]) -> Calls<'a, Original>;

    fn bounds<'a>(&'a self, places: &'a [Place]) -> Calls<'a, Bounds>;

    /// Reads partitions of one broker, each from an offset. The first partitions are served first.
    fn fetch<'a>(&'a self, cursors: &'a [(Place, u64)], limits: FetchLimits) -> Calls<'a, Fetched>;

    /// Returns the remaining time of the records in some batches that are the current values of their keys; `None` if keys
    /// never expire at this source.
    fn expiries<'a>(
        &'a self,
        place: &'a Place,
        batches: &'a [Bytes],
    ) -> Call<'a, Option<Vec<Expiry>>>;

    fn groups(&self) -> Call<'_, Groups>;

    fn offsets<'a>(&'a self, group: &'a Group) -> Call<'a, Offsets>;

    /// Returns the topics and partitions in which compaction has removed a deletion that a group had not read. Kafka
    /// does not record that.
    fn missed_deletions<'a>(&'a self, _group: &'a Group) -> Call<'a, Vec<(String, u32)>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}
