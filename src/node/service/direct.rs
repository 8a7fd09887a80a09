//! The calls that the HTTP API makes to its own node without a socket.
//!
//! They run the handlers of gRPC, which check permissions, write the audit log and count the calls. This file only adds to a request
//! what the gate of the gRPC server would add. Like any call of the API, they count towards no rate, because the API has charged it.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use prkdb_proto::{
    direct::{Batches, Call, Direct},
    v1::{self, kv_server::Kv as _, stream_server::Stream as _},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, codegen::BoxStream};

use super::{Identified, KvService, StreamService, pages::Reply};
use crate::{
    Node,
    context::Admission,
    limits::Connection,
    security::{Caller, Principal},
};

/// The audit log has this name for operations on keys, as it does if the API sends them to another node.
const OF_KEYS: &str = "Kv/Exchange";

#[derive(Debug)]
struct DirectCalls {
    node: Arc<Node>,
    kv: KvService,
    streams: StreamService,
    caller: Caller,
    /// Gives the caller a flow in the fair queue, and the memory limits of a connection.
    connection: Connection,
}

/// Returns the services of a node for a caller that it has authenticated. `own` is the address from which the API connects to it.
/// Returns `None` for a private node, whose gate refuses other callers than the holder of its key.
pub fn direct_calls(node: &Arc<Node>, caller: &Caller, own: IpAddr) -> Option<Arc<dyn Direct>> {
    if node.config().is_private {
        return None;
    }
    // A direct call works only during an HTTP request, and a stopping node completes those before its services stop.
    let (admission, stop) = (Admission::of_node(node), CancellationToken::new());
    // All anonymous callers share one client.
    let address = if caller.principal == Principal::Anonymous { Some(own) } else { caller.address };
    Some(Arc::new(DirectCalls {
        node: Arc::clone(node),
        kv: KvService::new(admission.clone(), stop.clone()),
        streams: StreamService::new(admission, stop),
        caller: Caller { principal: caller.principal.clone(), address },
        connection: node.limits().connect_inside(own),
    }))
}

impl DirectCalls {
    fn admitted<T>(&self, call: &str, mut request: Request<T>) -> Request<T> {
        request.extensions_mut().insert(self.connection.clone());
        if self.node.security().keys().is_some() {
            let identified = Identified { caller: self.caller.clone(), call: call.to_owned() };
            request.extensions_mut().insert(identified);
        }
        request
    }
}

impl Direct for DirectCalls {
    fn node_id(&self) -> u64 {
        self.node.node_id()
    }

    fn get(&self, request: Request<v1::GetRequest>) -> Call<'_, v1::GetReply> {
        self.kv.get(self.admitted(OF_KEYS, request))
    }

    fn put(&self, request: Request<v1::PutRequest>) -> Call<'_, v1::WriteReply> {
        self.kv.put(self.admitted(OF_KEYS, request))
    }

    fn delete(&self, request: Request<v1::DeleteRequest>) -> Call<'_, v1::WriteReply> {
        self.kv.delete(self.admitted(OF_KEYS, request))
    }

    fn scan(&self, request: Request<v1::ScanRequest>) -> Call<'_, BoxStream<Bytes>> {
        Box::pin(async {
            let (_, opened) = self.kv.open_scan(self.admitted("Kv/Scan", request)).await?;
            Ok(opened.map(|pages| pages.map_ok(Reply::into_bytes).boxed()))
        })
    }

    fn produce(&self, request: Request<Batches>) -> Call<'_, BoxStream<v1::ProduceReply>> {
        Box::pin(self.streams.open_produce(self.admitted("Stream/Produce", request)))
    }

    fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Call<'_, v1::ListOffsetsReply> {
        self.streams.list_offsets(self.admitted("Stream/ListOffsets", request))
    }

    fn fetch(&self, request: Request<v1::FetchRequest>) -> Call<'_, BoxStream<v1::FetchReply>> {
        self.streams.fetch(self.admitted("Stream/Fetch", request))
    }
}
