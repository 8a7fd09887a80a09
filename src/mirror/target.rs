//! The cluster that has the mirrors.

mod cluster;

use prkdb_client::wire;

pub use self::cluster::ClusterTarget;
use crate::{Call, Calls};

/// The name and the ID of a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorId {
    pub name: String,
    pub id: u32,
}

/// The calls of the service `Mirrors`.
pub trait Target {
    fn list(&self) -> Call<'_, wire::ListMirrorsReply>;

    fn define(&self, request: wire::DefineMirrorRequest) -> Call<'_, wire::Collection>;

    /// Returns the end and the last record of the first partitions.
    fn ends<'a>(&'a self, mirror: &'a MirrorId, partitions: u32) -> Call<'a, Vec<wire::MirrorEnd>>;

    /// Appends to partitions whose ends were read since the last failure. After a failure, a part of an append may be stored.
    fn append<'a>(
        &'a self,
        mirror: &'a MirrorId,
        appends: Vec<wire::MirrorAppend>,
    ) -> Calls<'a, wire::MirrorEnd>;

    fn read_group<'a>(&'a self, group: &'a str) -> Call<'a, wire::ReadMirrorGroupReply>;

    fn commit(&self, request: wire::CommitMirrorGroupRequest) -> Call<'_, ()>;

    fn report(&self, reports: Vec<wire::MirrorReport>) -> Call<'_, ()>;

    fn promote(&self, request: wire::PromoteMirrorRequest) -> Call<'_, ()>;
}
