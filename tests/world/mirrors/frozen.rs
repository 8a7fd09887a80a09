//! The target of a process that freezes just before it sends its appends.

use std::cell::RefCell;

use bytes::Bytes;
use prkdb_client::{Client, wire};
use prkdb_mirror::{
    Call, Calls, Target,
    source::Piece,
    target::{ClusterTarget, Current, MirrorId},
};

pub(super) struct Frozen {
    cluster: ClusterTarget,
    unsent: RefCell<Vec<(MirrorId, Vec<wire::MirrorAppend>)>>,
}

impl Frozen {
    pub(super) fn new(client: Client) -> Self {
        Self { cluster: ClusterTarget::new(client), unsent: RefCell::default() }
    }

    /// Sends the appends, which the cluster may refuse. Returns their number.
    pub(super) async fn resume(&self, client: Client) -> usize {
        let (cluster, mut sent) = (ClusterTarget::new(client), 0);
        for (mirror, appends) in self.unsent.take() {
            // This finds the leaders. It fails if the mirror is lost.
            if cluster.ends(&mirror, 1).await.is_ok() {
                sent += cluster.append(&mirror, appends).await.len();
            }
        }
        sent
    }
}

impl Target for Frozen {
    fn connections(&self) -> u64 {
        self.cluster.connections()
    }

    fn list(&self) -> Call<'_, wire::ListMirrorsReply> {
        self.cluster.list()
    }

    fn define(&self, request: wire::DefineMirrorRequest) -> Call<'_, wire::Collection> {
        self.cluster.define(request)
    }

    fn ends<'a>(&'a self, mirror: &'a MirrorId, partitions: u32) -> Call<'a, Vec<wire::MirrorEnd>> {
        self.cluster.ends(mirror, partitions)
    }

    fn retained_from<'a>(
        &'a self,
        mirror: &'a MirrorId,
        partitions: u32,
        settings: Option<wire::CollectionSettings>,
    ) -> Call<'a, Vec<u64>> {
        self.cluster.retained_from(mirror, partitions, settings)
    }

    fn fetch<'a>(&'a self, mirror: &'a MirrorId, partition: u32, from: u64) -> Call<'a, Piece> {
        self.cluster.fetch(mirror, partition, from)
    }

    fn current<'a>(&'a self, name: &'a str, keys: &'a [Bytes]) -> Call<'a, Vec<Option<Current>>> {
        self.cluster.current(name, keys)
    }

    fn groups(&self) -> Call<'_, Vec<wire::Group>> {
        self.cluster.groups()
    }

    fn append<'a>(
        &'a self,
        mirror: &'a MirrorId,
        appends: Vec<wire::MirrorAppend>,
    ) -> Calls<'a, wire::MirrorEnd> {
        self.unsent.borrow_mut().push((mirror.clone(), appends));
        Box::pin(std::future::pending())
    }

    fn read_group(
        &self,
        request: wire::ReadMirrorGroupRequest,
    ) -> Call<'_, wire::ReadMirrorGroupReply> {
        self.cluster.read_group(request)
    }

    fn commit(&self, request: wire::CommitMirrorGroupRequest) -> Call<'_, ()> {
        self.cluster.commit(request)
    }

    fn report(&self, reports: Vec<wire::MirrorReport>) -> Call<'_, ()> {
        self.cluster.report(reports)
    }

    fn promote(&self, request: wire::PromoteMirrorRequest) -> Call<'_, ()> {
        self.cluster.promote(request)
    }
}
