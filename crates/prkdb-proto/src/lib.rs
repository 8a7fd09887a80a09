//! The wire protocol of PrkDB: messages, services and clients of the package `prkdb.v1`.
//!
//! The code under `gen/` is generated from `proto/` and committed, so that nobody needs `protoc`;
//! `tests/generated` keeps it fresh (`UPDATE=1 cargo test --workspace --test generated` writes it).

#[doc(hidden)]
pub mod direct;
#[doc(hidden)]
pub mod membership;
#[doc(hidden)]
pub mod scan_page;
#[doc(hidden)]
pub mod tally;
#[doc(hidden)]
pub mod unread;

/// The package `prkdb.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::pedantic,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
pub mod v1 {
    include!("gen/prkdb.v1.rs");
}

/// The descriptor set of every file in `proto/`, for reflection and for tests that walk the services.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!("gen/descriptor_set.bin");

/// The service of the gRPC health protocol by which a secured node reports that it takes reads and writes.
pub const READINESS_SERVICE: &str = "prkdb.ready";

/// The same for a node without a cluster key, for the accounts of its machine that may not read.
pub const OPEN_READINESS_SERVICE: &str = "prkdb.open-ready";

/// The name in the health service that serves once a node has caught up in all its shards after its start.
pub const CAUGHT_UP_SERVICE: &str = "prkdb.caught-up";

/// Metadata of a call of `Admin/Metadata` whose caller is about to write. It changes only the words of a refusal.
pub const FOR_WRITE_HEADER: &str = "prkdb-for-write";

/// Metadata of a call that changes something: `ID-N`. `ID` is a random number of up to 32 hexadecimal digits that all
/// attempts of the call share, and `N` counts the earlier attempts that have no certain answer. A node refuses an
/// attempt that arrives after a later one.
pub const ATTEMPT_HEADER: &str = "prkdb-attempt";

/// Metadata with the id of a cluster, as 32 hexadecimal digits. A node names its cluster in each answer, and refuses a
/// call that names another one with `identity_mismatch`. A call without it is served by any cluster.
pub const CLUSTER_HEADER: &str = "prkdb-cluster";

/// Metadata of the response to `Kv/Exchange`, if the node accepts `ExchangeRequest.get_run` on this stream.
pub const GET_RUNS_HEADER: &str = "prkdb-get-runs";

/// The user agent with which the HTTP API of a node calls its own cluster. The list of clients leaves such calls out.
#[doc(hidden)]
pub const HTTP_API_AGENT: &str = "prkdb-http-api";

/// Returns the value of [`CLUSTER_HEADER`]; `None` for the id of a node that has no cluster yet.
pub fn cluster_header(id: &[u8]) -> Option<tonic::codegen::http::HeaderValue> {
    let id = u128::from_be_bytes(id.try_into().ok()?);
    format!("{id:032x}").try_into().ok().filter(|_| id != 0)
}

/// The `google.rpc.Status` that carries an [`v1::ErrorDetail`] in `grpc-status-details-bin`.
///
/// Source: google/rpc/status.proto of the public googleapis definitions.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RpcStatus {
    /// The gRPC code.
    #[prost(int32, tag = "1")]
    pub code: i32,
    /// The message, as in the status itself.
    #[prost(string, tag = "2")]
    pub message: String,
    /// Details, each behind its type's name.
    #[prost(message, repeated, tag = "3")]
    pub details: Vec<prost_types::Any>,
}

impl std::fmt::Debug for v1::AlterUserRequest {
    /// Leaves the password out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AlterUserRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for v1::CreateTokenReply {
    /// Leaves the token out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateTokenReply").field("info", &self.info).finish_non_exhaustive()
    }
}
