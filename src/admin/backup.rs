//! Backups: a snapshot of every shard, sent as files. Those of shards on other nodes are passed through.

mod capture;

use std::{collections::VecDeque, sync::Arc};

use futures_util::{StreamExt as _, stream};
use prkdb_node::{
    context::Context,
    forward::parts::{PartReplies, failure_in},
    outcome::Failure,
    service::to_status,
};
use prkdb_proto::v1::{self, backup_reply::Message};
use prkdb_storage::{CopyPart, ShardCopy, SnapshotVersion};
use prkdb_types::ErrorCode;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::capture::Files;
use super::VERSION;

/// Bytes of a file in one message.
const CHUNK_BYTES: usize = 1 << 20;

/// A backup in progress.
pub(super) struct Backup {
    stop: CancellationToken,
    begin: Option<v1::backup_reply::Begin>,
    /// Keeps the files of the snapshots until the backup ends.
    _held: Vec<Arc<SnapshotVersion>>,
    parts: VecDeque<(u32, CopyPart)>,
    /// The files of other nodes, which follow those of this one.
    remote: VecDeque<PartReplies<v1::BackupReply>>,
    /// Position in the first file; `None` before its name was sent.
    position: Option<u64>,
    files: u32,
    bytes: u64,
    is_over: bool,
}

impl Backup {
    /// Takes a checkpoint of every shard that the caller asks for.
    ///
    /// # Errors
    /// Errors of the disk; a shard has no leader.
    pub(super) async fn begin(
        context: &Context,
        request: v1::BackupRequest,
        stop: CancellationToken,
    ) -> Result<Self, Failure> {
        let (node, is_led) = (&context.node, !request.is_stale && context.part.is_none());
        prkdb_node::security::check_backup(node)?;
        let pause = if is_led { prkdb_node::transactions::pause(node).await.ok() } else { None };
        // Two nodes may ask each other for parts, so a part must not wait for the lock.
        let is_whole = context.part.is_none();
        let _catalog_lock = if is_whole { Some(node.catalog_lock().lock().await) } else { None };
        if is_led {
            // The catalogue of another shard may change meanwhile.
            node.check_leads(0).map_err(|failure| {
                failure.with_hint(
                    "to back up the data of the remaining nodes, use --consistency stale",
                )
            })?;
        }
        let (mut shards, mut held) = (Vec::new(), Vec::new());
        let (mut parts, mut remote) = (VecDeque::new(), VecDeque::new());
        for (about, files) in capture::all(context, request).await? {
            match files {
                Files::Here(ShardCopy { version, parts: files }) => {
                    held.push(version);
                    parts.extend(files.into_iter().map(|part| (about.shard, part)));
                }
                Files::Remote(replies) => remote.push_back(replies),
                Files::Lost => {}
            }
            shards.push(about);
        }
        match pause {
            Some(pause) => pause.end().await?,
            None if !is_led => {}
            None => return Err(Failure::new(ErrorCode::NoLeader, "the leader has changed")),
        }
        let begin = v1::backup_reply::Begin {
            cluster_id: node.cluster_id().to_vec().into(),
            node_id: node.node_id(),
            version: VERSION.to_owned(),
            created_ms: node.clock().wall_ms(),
            shards,
        };
        Ok(Self {
            stop,
            begin: Some(begin),
            _held: held,
            parts,
            remote,
            position: None,
            files: 0,
            bytes: 0,
            is_over: false,
        })
    }

    /// Returns the messages. Files are read as the transport asks for them.
    pub(super) fn replies(self) -> impl stream::Stream<Item = Result<v1::BackupReply, Status>> {
        stream::unfold(self, async |mut backup| {
            let reply = backup.next().await.transpose()?;
            backup.is_over |= reply.is_err();
            Some((reply.map_err(|failure| to_status(&failure)), backup))
        })
    }

    async fn next(&mut self) -> Result<Option<v1::BackupReply>, Failure> {
        if self.is_over {
            return Ok(None);
        }
        if self.stop.is_cancelled() {
            return Err(Failure::new(ErrorCode::Stopping, "the node is stopping"));
        }
        let message = match self.begin.take() {
            Some(begin) => Message::Begin(begin),
            None => match self.next_of_file()? {
                Some(message) => message,
                None => self.next_of_remote().await?,
            },
        };
        Ok(Some(v1::BackupReply { message: Some(message) }))
    }

    /// Returns the next message of another node's files, and after the last one the end of the backup.
    async fn next_of_remote(&mut self) -> Result<Message, Failure> {
        while let Some(replies) = self.remote.front_mut() {
            match next_message(replies).await? {
                Message::End(end) => {
                    (self.files, self.bytes) = (self.files + end.files, self.bytes + end.bytes);
                    self.remote.pop_front();
                }
                message => return Ok(message),
            }
        }
        self.is_over = true;
        Ok(Message::End(v1::backup_reply::End { files: self.files, bytes: self.bytes }))
    }

    /// Returns the next message of this node's files; `None` after the last one.
    fn next_of_file(&mut self) -> Result<Option<Message>, Failure> {
        loop {
            let Some((shard, part)) = self.parts.front() else { return Ok(None) };
            match &mut self.position {
                None => {
                    self.position = Some(0);
                    self.files += 1;
                    let (shard, name, bytes) = (*shard, part.name.clone(), part.len);
                    return Ok(Some(Message::File(v1::backup_reply::File { shard, name, bytes })));
                }
                Some(position) if *position < part.len => {
                    let data =
                        part.read(*position, CHUNK_BYTES).map_err(|error| Failure::from(&error))?;
                    *position += data.len() as u64;
                    self.bytes += data.len() as u64;
                    return Ok(Some(Message::Data(data)));
                }
                Some(_) => {
                    self.parts.pop_front();
                    self.position = None;
                }
            }
        }
    }
}

async fn next_message(replies: &mut PartReplies<v1::BackupReply>) -> Result<Message, Failure> {
    let reply = replies.next().await.transpose().map_err(|status| failure_in(&status))?;
    reply.and_then(|reply| reply.message).ok_or_else(cut_short)
}

fn cut_short() -> Failure {
    Failure::new(ErrorCode::NoLeader, "another node did not send its complete shard")
        .with_hint("prkdb status")
}
