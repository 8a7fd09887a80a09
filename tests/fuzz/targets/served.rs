//! Calls any method of the services of a node without a port.
//!
//! A method gets the bytes after the HTTP/2 headers, as from the transport, so it runs the same
//! code as for a client.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prkdb::admin::{AdminService, CollectionsService};
use prkdb::node::{
    Config, NodeError,
    context::Admission,
    security::AllowAll,
    service::{GroupsService, KvService, StreamService, TxnService},
    testing::Running,
};
use prkdb_proto::v1::{
    admin_server::AdminServer, collections_server::CollectionsServer, groups_server::GroupsServer,
    kv_server::KvServer, stream_server::StreamServer, txn_server::TxnServer,
};
use tokio_util::sync::CancellationToken;
use tonic::{
    body::Body,
    codegen::{Service as _, http},
};

/// More of an answer is not read.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// A service whose methods are called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Called {
    /// `Kv`.
    Kv,
    /// `Stream`.
    Stream,
    /// `Txn`.
    Txn,
    /// `Collections`.
    Collections,
    /// `Groups`.
    Groups,
    /// `Admin`.
    Admin,
}

/// A node without a port, so that no other calls interfere.
#[derive(Debug)]
pub(super) struct Served {
    running: Running,
    stop: CancellationToken,
}

impl Served {
    /// Starts a node in a directory.
    ///
    /// # Errors
    /// The errors of [`prkdb::node::run`].
    pub(super) fn start(config: Config) -> Result<Self, NodeError> {
        Ok(Self { running: Running::boot(config)?, stop: CancellationToken::new() })
    }

    /// Calls a method with the bytes of a request's body: each message after a zero and its length.
    /// Reads the answer up to a number of bytes, and as long as `patience`; returns how many bytes
    /// came, and the code in the trailers if it got that far.
    ///
    /// # Errors
    /// The error that ended the node.
    pub(super) fn call(
        &self,
        called: Called,
        method: &str,
        headers: &[(&'static str, &str)],
        body: Bytes,
        patience: Duration,
    ) -> Result<(u64, Option<i32>), NodeError> {
        let service = match called {
            Called::Kv => "Kv",
            Called::Stream => "Stream",
            Called::Txn => "Txn",
            Called::Collections => "Collections",
            Called::Groups => "Groups",
            Called::Admin => "Admin",
        };
        let mut request = http::Request::post(format!("/prkdb.v1.{service}/{method}"))
            .header("content-type", "application/grpc");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        // A header that HTTP does not allow never comes here.
        let Ok(request) = request.body(Body::new(Full::new(body))) else { return Ok((0, None)) };
        let answered = self.running.runtime.block_on(async {
            tokio::time::timeout(patience, async {
                let mut answer = Answer::of(self.answer(called, request).await);
                answer.read().await;
                (answer.bytes, answer.code)
            })
            .await
        });
        match self.running.take_error() {
            Some(error) => Err(error),
            None => Ok(answered.unwrap_or_default()),
        }
    }

    async fn answer(&self, called: Called, request: http::Request<Body>) -> http::Response<Body> {
        let bytes_max = self.running.node.config().max_message;
        let admission = Admission::new(Arc::clone(&self.running.node), Arc::new(AllowAll));
        let stop = self.stop.clone();
        let answered = match called {
            Called::Kv => {
                let service = KvServer::new(KvService::new(admission, stop));
                service.max_decoding_message_size(bytes_max).call(request).await
            }
            Called::Stream => {
                let service = StreamServer::new(StreamService::new(admission, stop));
                service.max_decoding_message_size(bytes_max).call(request).await
            }
            Called::Txn => {
                let service = TxnServer::new(TxnService::new(admission));
                service.max_decoding_message_size(bytes_max).call(request).await
            }
            Called::Collections => {
                let service = CollectionsServer::new(CollectionsService::new(admission));
                service.max_decoding_message_size(bytes_max).call(request).await
            }
            Called::Groups => {
                let service = GroupsServer::new(GroupsService::new(admission, stop));
                service.max_decoding_message_size(bytes_max).call(request).await
            }
            Called::Admin => {
                let service = AdminServer::new(AdminService::new(admission, stop));
                service.max_decoding_message_size(bytes_max).call(request).await
            }
        };
        let Ok(answer) = answered;
        answer
    }

    /// Returns how many partitions were ever assigned.
    pub(super) fn partitions(&self) -> u32 {
        self.running.node.catalog().next_partition()
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// An answer as far as it was read.
struct Answer {
    body: Body,
    bytes: u64,
    code: Option<i32>,
}

impl Answer {
    fn of(answer: http::Response<Body>) -> Self {
        let code = code(answer.headers());
        Self { body: answer.into_body(), bytes: 0, code }
    }

    async fn read(&mut self) {
        while let Some(Ok(frame)) = self.body.frame().await {
            if let Some(trailers) = frame.trailers_ref() {
                self.code = code(trailers);
            }
            self.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
            if self.bytes > ANSWER_BYTES_MAX {
                return;
            }
        }
    }
}

fn code(headers: &http::HeaderMap) -> Option<i32> {
    headers.get("grpc-status")?.to_str().ok()?.parse().ok()
}
