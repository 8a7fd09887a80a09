//! The replica's side of a transfer.

use std::{io, path::Path, sync::Arc};

use futures_util::{Stream, StreamExt as _, stream::BoxStream};
use openraft::{Snapshot, type_config::alias::VoteOf};
use prkdb_proto::v1::{self, snapshot_reply, snapshot_request};
use prkdb_storage::{ShardCopy, StorageError};
use tokio::{sync::mpsc, time::interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::warn;

use super::Group;
use crate::raft::{
    messages,
    snapshot::{SnapshotData, meta},
    transfer::{
        WORKING_EVERY,
        inbox::{self, Inbox, Offered},
    },
    types::{TypeConfig, to_vote},
};

type Replies = mpsc::Sender<Result<v1::SnapshotReply, String>>;

fn reply(result: snapshot_reply::Result) -> v1::SnapshotReply {
    v1::SnapshotReply { result: Some(result) }
}

/// Runs work with files where it may block.
async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

impl Group {
    /// Receives a snapshot from the leader. Stops if the replies are dropped, and keeps the
    /// received bytes for the next offer.
    pub(crate) fn receive(
        self: &Arc<Self>,
        offer: snapshot_request::Offer,
        requests: BoxStream<'static, Result<v1::SnapshotRequest, Status>>,
    ) -> impl Stream<Item = Result<v1::SnapshotReply, String>> + Send + use<> {
        let (replies, answers) = mpsc::channel(4);
        let group = Arc::clone(self);
        tokio::spawn(async move {
            let gone = replies.clone();
            let at_work = async {
                let mut every = interval(WORKING_EVERY);
                loop {
                    every.tick().await;
                    let working = snapshot_reply::Result::Working(snapshot_reply::Working {});
                    // One that waits says the same.
                    let _sent = replies.try_send(Ok(reply(working)));
                }
            };
            let end = tokio::select! {
                taken = group.take(offer, requests, &replies) => taken,
                () = gone.closed() => return,
                () = at_work => return,
            };
            let shard = group.options.shard;
            let end = match end {
                Ok(ballot) => Ok(reply(snapshot_reply::Result::Installed(ballot))),
                Err(error) => {
                    // The leader repeats its offer many times a second, and the repair logs a lack of room once.
                    if group.refused_snapshot().is_none() {
                        warn!(shard, %error, "a snapshot of the leader was not installed");
                    }
                    Err(error.to_string())
                }
            };
            let _sent = gone.send(end).await;
        });
        ReceiverStream::new(answers)
    }

    async fn take(
        &self,
        offer: snapshot_request::Offer,
        mut requests: BoxStream<'static, Result<v1::SnapshotRequest, Status>>,
        replies: &Replies,
    ) -> io::Result<v1::Ballot> {
        // Two leaders may offer a snapshot, the deposed one first.
        let _alone = self.receiving.lock().await;
        let vote = messages::to_ballot(offer.ballot)?;
        let last = offer.last.unwrap_or_default();
        if self.shard.applied().0.is_some_and(|applied| applied.index >= last.index) {
            let own = self.shard.vote().map_or(vote, to_vote);
            return Ok(messages::from_ballot(&own));
        }
        let (disk, dir) = (Arc::clone(&self.options.disk), self.options.incoming.clone());
        let mut inbox = off_runtime(move || Inbox::open(disk, dir, &offer.files)).await??;
        self.check_room(inbox.offered())?;
        let held = snapshot_reply::Held { bytes: inbox.held() };
        let _sent = replies.send(Ok(reply(snapshot_reply::Result::Held(held)))).await;
        while !inbox.is_whole() {
            let request = requests.next().await.transpose().map_err(io::Error::other)?;
            let Some(snapshot_request::Message::Piece(piece)) = request.and_then(|it| it.message)
            else {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the transfer was interrupted",
                ));
            };
            let written = off_runtime(move || {
                let written = inbox.write(&piece);
                (inbox, written)
            });
            let (back, written) = written.await?;
            written?;
            inbox = back;
        }
        // The transfer may have taken hours.
        self.check_room(inbox.offered())?;
        let dir = inbox.dir().to_path_buf();
        drop(inbox);
        let installed = self.install(&dir, vote).await;
        let is_of_no_use = installed.is_ok()
            || matches!(&installed, Err(error) if error.kind() == io::ErrorKind::InvalidData);
        if is_of_no_use {
            let disk = Arc::clone(&self.options.disk);
            off_runtime(move || inbox::remove(disk.as_ref(), &dir)).await??;
        }
        installed
    }

    fn check_room(&self, offered: Offered) -> io::Result<()> {
        let needed = offered.needed_bytes(self.options.segment_bytes);
        let free = self.options.disk.space(&self.options.incoming)?.free;
        self.refused.store((needed > free).then(|| Arc::new((offered, self.shard.revision()))));
        if needed > free {
            let reason = format!("a snapshot needs {needed} bytes, and {free} are free");
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        Ok(())
    }

    /// Returns the snapshot that this replica needs, and has refused for lack of room.
    pub(crate) fn refused_snapshot(&self) -> Option<Offered> {
        let (offered, applied) = **self.refused.load().as_ref()?;
        // Another leader may still have the entries.
        (applied == self.shard.revision()).then_some(offered)
    }

    /// Verifies the files and makes them the state of this replica.
    async fn install(&self, dir: &Path, vote: VoteOf<TypeConfig>) -> io::Result<v1::Ballot> {
        let (shard, cluster_id) = (self.options.shard, self.options.own.cluster_id);
        let (disk, from) = (Arc::clone(&self.options.disk), dir.to_path_buf());
        let copy = off_runtime(move || ShardCopy::open(disk.as_ref(), &from, shard, cluster_id));
        let copy = copy.await?.map_err(damaged)?;
        let copy = copy.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no manifest"))?;
        let meta = meta(&copy.version)?;
        if meta.last_log_id.as_ref().map(|id| **id.committed_leader_id())
            > Some(vote.leader_id.term)
        {
            let reason = "it has entries of a later leader";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        // A failed installation ends consensus, so do all fallible steps before it.
        let prepared = self.installer.prepare(SnapshotData::Received(copy)).await;
        let snapshot = prepared.map_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<StorageError>());
            match cause {
                Some(StorageError::Corrupt { .. }) => {
                    io::Error::new(io::ErrorKind::InvalidData, error)
                }
                _ => error,
            }
        })?;
        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
        let installed = installed.map_err(io::Error::other)?;
        Ok(messages::from_ballot(&installed.vote))
    }
}

fn damaged(error: StorageError) -> io::Error {
    match error {
        StorageError::Io { source, .. } => source,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    }
}
