//! The leader's side of a transfer.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use openraft::{
    errors::Unreachable,
    type_config::alias::{LogIdOf, VoteOf},
};
use prkdb_proto::v1::{self, snapshot_reply, snapshot_request};
use prkdb_storage::{ShardCopy, StorageError};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tracing::{info, warn};

use super::{PIECE_BYTES, PIECES_AHEAD, SILENCE_MAX, Transfers};
use crate::raft::{
    messages,
    network::{Link, unreachable},
    types::TypeConfig,
};

/// Sends a snapshot to a replica; returns its vote once the replica has it.
///
/// # Errors
/// The replica does not answer, or refuses. It keeps the bytes that it has received.
pub(in crate::raft) async fn send(
    link: &Link,
    transfers: &Transfers,
    vote: &VoteOf<TypeConfig>,
    last: &LogIdOf<TypeConfig>,
    copy: ShardCopy,
) -> Result<VoteOf<TypeConfig>, Unreachable<TypeConfig>> {
    let to = link.replica_address();
    let (shard, replica, bytes) = (to.shard, to.replica, copy.version.bytes);
    let begun = transfers.begin(replica, last.index());
    let files = copy.parts.iter().map(|part| {
        // The offer needs its own copy.
        snapshot_request::File { name: part.name.clone(), bytes: part.len }
    });
    let offer = snapshot_request::Offer {
        to: Some(to),
        ballot: Some(messages::from_ballot(vote)),
        last: Some(messages::from_id(last)),
        files: files.collect(),
    };
    let (requests, sent) = mpsc::channel(PIECES_AHEAD);
    let offer = snapshot_request::Message::Offer(offer);
    let offered = requests.try_send(v1::SnapshotRequest { message: Some(offer) });
    offered.map_err(unreachable)?;
    let mut client = link.client()?;
    let replies = client.install_snapshot(ReceiverStream::new(sent));
    let mut replies = link.answer(SILENCE_MAX, replies).await?;
    let held = loop {
        match next(&mut replies).await? {
            snapshot_reply::Result::Held(held) => break held.bytes,
            snapshot_reply::Result::Installed(ballot) => {
                begun.done();
                return messages::to_ballot(Some(ballot)).map_err(unreachable);
            }
            // Another transfer has to end first.
            snapshot_reply::Result::Working(_) => {}
        }
    };
    let held_bytes: u64 = held.iter().sum();
    info!(shard, replica, bytes, held_bytes, "a snapshot is sent");
    // Ends with the last piece, or when the receiver is dropped.
    let is_read = Arc::new(AtomicBool::new(false));
    let reading = Arc::clone(&is_read);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = read(&copy, &held, &requests) {
            warn!(shard, replica, %error, "a snapshot could not be read");
        }
        reading.store(!requests.is_closed(), Ordering::Relaxed);
    });
    loop {
        let reply = next(&mut replies).await;
        if reply.is_err() && is_read.load(Ordering::Relaxed) {
            // The line has held, so this side could not read the files, or the other has not found them sound.
            link.shared.damage.is_suspected.store(true, Ordering::Relaxed);
        }
        match reply? {
            snapshot_reply::Result::Installed(ballot) => {
                info!(shard, replica, bytes, "a snapshot is installed");
                begun.done();
                return messages::to_ballot(Some(ballot)).map_err(unreachable);
            }
            snapshot_reply::Result::Held(_) | snapshot_reply::Result::Working(_) => {}
        }
    }
}

async fn next(
    replies: &mut Streaming<v1::SnapshotReply>,
) -> Result<snapshot_reply::Result, Unreachable<TypeConfig>> {
    let reply = tokio::time::timeout(SILENCE_MAX, replies.message()).await;
    let reply = reply.map_err(|_| unreachable("a replica that takes a snapshot is silent"))?;
    let reply = reply.map_err(unreachable)?;
    reply.and_then(|reply| reply.result).ok_or_else(|| unreachable("a transfer broke off"))
}

/// Reads the bytes that the replica lacks.
fn read(
    copy: &ShardCopy,
    held: &[u64],
    requests: &mpsc::Sender<v1::SnapshotRequest>,
) -> Result<(), StorageError> {
    for ((file, part), held) in (0..).zip(&copy.parts).zip(held) {
        let mut position = *held;
        while position < part.len {
            let data = part.read(position, PIECE_BYTES)?;
            let bytes = data.len() as u64;
            let piece = snapshot_request::Piece { file, position, data };
            let message = Some(snapshot_request::Message::Piece(piece));
            if requests.blocking_send(v1::SnapshotRequest { message }).is_err() {
                return Ok(());
            }
            position += bytes;
        }
    }
    Ok(())
}
