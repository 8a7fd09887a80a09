//! Calls of a node's services from inside its process, which need neither a socket nor an encoding.

use std::{fmt::Debug, pin::Pin};

use bytes::Bytes;
use tonic::{
    Request, Response, Status,
    codegen::{BoxStream, tokio_stream::Stream},
};

use crate::v1;

/// A call in progress.
pub type Call<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

/// The requests of a batch stream.
pub type Batches = Pin<Box<dyn Stream<Item = v1::ProduceRequest> + Send>>;

/// The most frequent calls of the HTTP API, in the name of one caller. Each runs the handler of the gRPC method with its name.
#[expect(missing_docs, reason = "the methods are those of the services")]
pub trait Direct: Debug + Send + Sync {
    /// Returns the ID of the node.
    fn node_id(&self) -> u64;

    fn get(&self, request: Request<v1::GetRequest>) -> Call<'_, v1::GetReply>;

    fn put(&self, request: Request<v1::PutRequest>) -> Call<'_, v1::WriteReply>;

    fn delete(&self, request: Request<v1::DeleteRequest>) -> Call<'_, v1::WriteReply>;

    /// Returns each [`v1::ScanReply`] encoded, so that its rows are not copied.
    fn scan(&self, request: Request<v1::ScanRequest>) -> Call<'_, BoxStream<Bytes>>;

    fn produce(&self, request: Request<Batches>) -> Call<'_, BoxStream<v1::ProduceReply>>;

    fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Call<'_, v1::ListOffsetsReply>;

    fn fetch(&self, request: Request<v1::FetchRequest>) -> Call<'_, BoxStream<v1::FetchReply>>;
}
