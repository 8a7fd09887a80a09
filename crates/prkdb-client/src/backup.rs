//! Receiving a backup.

use std::sync::Arc;

use prkdb_proto::v1;
use tonic::{Status, Streaming};

use crate::{
    attempts::{Attempts, Next},
    detail,
    error::ClientError,
    shared::Shared,
    wire::backup_reply::Message,
};

/// The messages of a backup, in order: its description, then each file's name and its bytes, then the end. The deadline
/// covers its beginning; the rest has no time limit. It has a connection of its own, so that a slow reader of the
/// backup delays no other call.
#[derive(Debug)]
pub struct BackupStream {
    replies: Streaming<v1::BackupReply>,
    address: String,
    is_over: bool,
}

impl BackupStream {
    /// Opens the stream, with retries: no message was returned yet.
    pub(crate) async fn open(
        shared: &Shared,
        mut attempts: Attempts,
        request: v1::BackupRequest,
    ) -> Result<Self, ClientError> {
        let mut address = String::new();
        loop {
            let attempt = async {
                let link = shared.pool.apart(&address).await?;
                let opened = link.admin().backup(request).await;
                let replies = opened.map_err(|status| link.fault(status))?.into_inner();
                Ok(Self { replies, address: link.address().to_owned(), is_over: false })
            };
            let fault = match attempts.within(true, attempt).await {
                Ok(stream) => return Ok(stream),
                Err(fault) => fault,
            };
            address = match attempts.next(fault).await? {
                Next::Again => String::new(),
                Next::Follow(leader) => leader,
            };
        }
    }

    /// Returns the next message; `None` after the end.
    ///
    /// # Errors
    /// The server's error, or an error for a stream that ended early.
    pub async fn next(&mut self) -> Result<Option<Message>, ClientError> {
        if self.is_over {
            return Ok(None);
        }
        match self.replies.message().await {
            Ok(Some(reply)) => {
                self.is_over = matches!(reply.message, Some(Message::End(_)));
                Ok(reply.message)
            }
            Ok(None) => {
                Err(self
                    .broken(Status::unavailable("the backup stream ended before it was complete")))
            }
            Err(status) if detail::is_transport(&status) => Err(self.broken(status)),
            Err(status) => Err(ClientError::from_status(&status)),
        }
    }

    fn broken(&self, status: Status) -> ClientError {
        ClientError::Broken {
            operation: "backup",
            address: self.address.clone(),
            source: Arc::new(status),
        }
    }
}
