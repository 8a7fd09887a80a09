//! Calls `Kv.Scan`, and returns its replies without decoding their rows.

use bytes::{Buf as _, Bytes};
use prkdb_proto::v1::ScanRequest;
use prost::Message as _;
use tonic::{
    Request, Response, Status, Streaming,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::http::uri::PathAndQuery,
};

use crate::link::Link;

pub(super) async fn open(
    link: &Link,
    request: Request<ScanRequest>,
) -> Result<Response<Streaming<Bytes>>, Status> {
    let mut grpc = link.grpc();
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
    let path = PathAndQuery::from_static("/prkdb.v1.Kv/Scan");
    grpc.server_streaming(request, path, ScanCodec).await
}

struct ScanCodec;

impl Codec for ScanCodec {
    type Encode = ScanRequest;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for ScanCodec {
    type Item = ScanRequest;
    type Error = Status;

    fn encode(&mut self, request: ScanRequest, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        request.encode(to).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for ScanCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
