//! The cluster that has the mirrors.

mod cluster;

use bytes::Bytes;
use prkdb_client::wire;

pub use self::cluster::ClusterTarget;
use crate::{Call, Calls, source::Piece};

/// The name and the ID of a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorId {
    pub name: String,
    pub id: u32,
}

/// The record that has the value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Current {
    pub partition: u32,
    pub offset: u64,
    /// The remaining time, if the value expires.
    pub ttl_ms: Option<u64>,
}

/// The calls of the service `Mirrors`, and the reads of mirrors.
pub trait Target {
    /// Counts the connections that were opened without failing a call. The target may have lost records before each.
    fn connections(&self) -> u64;

    fn list(&self) -> Call<'_, wire::ListMirrorsReply>;

    fn define(&self, request: wire::DefineMirrorRequest) -> Call<'_, wire::Collection>;

    /// Returns the end and the last record of the first partitions.
    fn ends<'a>(&'a self, mirror: &'a MirrorId, partitions: u32) -> Call<'a, Vec<wire::MirrorEnd>>;

    /// Returns the offsets before which a retention would remove the records of the first partitions, or 0. Without `settings`,
    /// it is the mirror's own retention.
    fn retained_from<'a>(
        &'a self,
        mirror: &'a MirrorId,
        partitions: u32,
        settings: Option<wire::CollectionSettings>,
    ) -> Call<'a, Vec<u64>>;

    /// Returns the next batches of a partition from an offset on.
    fn fetch<'a>(&'a self, mirror: &'a MirrorId, partition: u32, from: u64) -> Call<'a, Piece>;

    /// Looks up keys in a collection with a key index.
    fn current<'a>(&'a self, name: &'a str, keys: &'a [Bytes]) -> Call<'a, Vec<Option<Current>>>;

    /// Appends to partitions whose ends were read since the last failure. After a failure, a part of an append may be stored.
    fn append<'a>(
        &'a self,
        mirror: &'a MirrorId,
        appends: Vec<wire::MirrorAppend>,
    ) -> Calls<'a, wire::MirrorEnd>;

    /// Lists the groups that the user may see.
    fn groups(&self) -> Call<'_, Vec<wire::Group>>;

    fn read_group(
        &self,
        request: wire::ReadMirrorGroupRequest,
    ) -> Call<'_, wire::ReadMirrorGroupReply>;

    fn commit(&self, request: wire::CommitMirrorGroupRequest) -> Call<'_, ()>;

    fn report(&self, reports: Vec<wire::MirrorReport>) -> Call<'_, ()>;

    fn promote(&self, request: wire::PromoteMirrorRequest) -> Call<'_, ()>;
}
