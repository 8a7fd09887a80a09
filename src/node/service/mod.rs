//! The data plane: each handler takes the [`crate::context::Context`] of its request, authorises, makes one call, encodes.
//!
//! Does not know: how a write is decided, leaders, terminals.

mod convert;
mod direct;
mod exchange;
mod expire;
mod forwarder;
mod gathered;
mod groups;
mod grpc;
mod inbound;
mod kv;
mod paced;
mod pages;
mod paused;
mod peer;
pub(crate) mod produce;
mod rates;
mod scan;
mod split_repeats;
mod stream;
mod txn;
mod watch;

pub use convert::limits as limits_message;
pub use direct::direct_calls;
pub use groups::GroupsService;
pub(crate) use grpc::parse_timeout;
pub use grpc::{AnswerBytes, Identified};
pub(crate) use inbound::divert_batches;
pub use kv::KvService;
pub(crate) use pages::{CALL, CallControl, EncodedBody, Page, PageFrames};
pub use peer::PeerService;
pub use stream::StreamService;
pub use txn::TxnService;
pub use watch::WatchService;

pub use crate::outcome::{to_detail, to_status};
