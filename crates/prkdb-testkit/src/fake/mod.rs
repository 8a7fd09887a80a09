//! A server in memory that speaks enough of the protocol for the tests of the client and the command line.
//!
//! It applies every write once, records what it receives, and fails according to a script.

/// Implements calls that no test needs: each is answered with `Unimplemented`.
macro_rules! unimplemented_calls {
    ($($call:ident($request:ty) -> $reply:ty;)*) => {$(
        fn $call<'own, 'call>(
            &'own self,
            _: tonic::Request<$request>,
        ) -> std::pin::Pin<
            Box<dyn Future<Output = Result<tonic::Response<$reply>, tonic::Status>> + Send + 'call>,
        >
        where
            'own: 'call,
        {
            let message = concat!("the fake server has no ", stringify!($call));
            Box::pin(std::future::ready(Err(tonic::Status::unimplemented(message))))
        }
    )*};
}

mod admin;
mod batches;
mod collections;
mod groups;
mod kv;
mod logs;

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

pub use batches::Seen;
pub use logs::{COLLECTION_ID, Event, FetchStep, Layout, Logs};
use prkdb_proto::{
    RpcStatus,
    v1::{
        self, ErrorDetail, admin_server::AdminServer, collections_server::CollectionsServer,
        exchange_request::Operation, groups_server::GroupsServer, kv_server::KvServer,
        stream_server::StreamServer,
    },
};
use prkdb_types::ErrorCode;
use prost::Message as _;
use tokio::{net::TcpListener, sync::watch};
use tokio_stream::Stream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Code, Status,
    transport::{Server, server::TcpIncoming},
};

use crate::within_limit;

/// The number of partitions of a collection, unless the test sets another.
pub const PARTITIONS: u32 = 3;

type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The server's action for the next operation or batch.
#[derive(Clone, Debug)]
pub enum Step {
    /// Applies it, and ends the stream instead of answering.
    ApplyAndCut,
    /// Applies it, and never answers.
    ApplyAndHold,
    /// Ends the stream.
    Cut,
    /// Answers with this error, and applies nothing.
    Refuse(ErrorDetail),
    /// Never answers.
    Hold,
    /// Serves it correctly.
    Serve,
}

/// A call that prepares operations on keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// A call for the metadata of collections.
    Lookup,
    /// The call that opens a stream of single operations.
    Exchange,
}

/// What the server stores, how it behaves, and what it has received.
#[derive(Debug, Default)]
pub struct State {
    /// Values and versions by key, of all collections together.
    pub keys: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// The logs of the partitions, of all collections together.
    pub stream: Logs,
    /// The collections that were created.
    pub collections: BTreeMap<String, v1::CollectionSettings>,
    /// The consumer groups.
    pub groups: Vec<v1::Group>,

    /// The next actions. Without any, the server serves correctly.
    pub script: VecDeque<Step>,
    /// Whether metadata describes a collection of any name, and batches may have any key in any partition.
    pub has_every_collection: bool,
    /// The number of partitions of such a collection.
    pub partitions: u32,
    /// The address of the leader; empty for the server's own.
    pub leader: String,
    /// The other nodes that the metadata lists.
    pub peers: Vec<v1::Node>,
    /// The problems that `status` reports.
    pub reasons: Vec<v1::Reason>,
    /// The limits that the server announces.
    pub limits: v1::Limits,
    /// The credit of each stream of batches.
    pub credit_bytes: u64,
    /// The number of batches to apply before every stream of batches is cut.
    pub fails_after: Option<u64>,
    /// Whether the last of these batches gets no answer.
    pub loses_last_answer: bool,
    /// A key whose deletion is refused.
    pub kept: Option<Vec<u8>>,
    /// The error of the next such call.
    pub failing_call: Option<(Call, Status)>,
    /// The calls whose response headers [`Fake::hold_acks`] delays.
    pub held_call: Option<Call>,
    /// The answer to a call for metrics.
    pub metrics_error: Option<Status>,

    /// Every put and delete, as it arrived.
    pub writes: Vec<Operation>,
    /// The number of gets.
    pub reads: usize,
    /// The timeout of each operation.
    pub timeouts_ms: Vec<u32>,
    /// Every batch, as it arrived.
    pub batches: Vec<Seen>,
    /// The collection id with which each stream of batches was opened.
    pub opened: Vec<u32>,
    /// The most bytes of batches that waited for their answers at once.
    pub waiting_bytes_max: usize,
    /// Whether the metadata offers runs of puts.
    pub accepts_put_runs: bool,
    /// Whether new streams offer runs of gets.
    pub accepts_get_runs: bool,
    /// Every run of gets, as it arrived.
    pub get_runs: Vec<v1::GetRunRequest>,
    /// The number of calls for metadata.
    pub metadata_calls: usize,
    /// The number of requests that changed something.
    pub changes: u64,
    /// The number of batches that were applied.
    pub applied: u64,
    /// The number of batches that arrived again.
    pub duplicates: u64,

    waiting_bytes: usize,
    standbys: Vec<String>,
    /// The committed offsets by partition, of all groups and collections together.
    commits: BTreeMap<u32, v1::CommittedOffset>,
    /// The answers to writes, by producer, partition and sequence.
    answered: HashMap<(u64, u32, u32), v1::WriteReply>,
    next_offset: u64,
}

/// A handle to the server, which stops when the test drops its last one.
#[derive(Clone, Debug)]
pub struct Fake {
    /// Where it listens.
    pub address: String,
    state: Arc<Mutex<State>>,
    /// Counts operations, batches, and the pages of scans as they are sent.
    received: watch::Sender<usize>,
    /// Batches are answered, and offsets are committed, while this is true.
    acks: watch::Sender<bool>,
    assignment: watch::Sender<v1::JoinReply>,
    task: Option<Arc<AbortOnDropHandle<()>>>,
}

impl Fake {
    /// Starts a server without collections on the current runtime.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let limits = v1::Limits {
            max_key_bytes: 4096,
            max_value_bytes: 1 << 20,
            max_message_bytes: 8 << 20,
            max_keyed_batch_records: 4096,
        };
        let state =
            State { limits, credit_bytes: 16 << 20, partitions: PARTITIONS, ..State::default() };
        let mut fake = Self {
            address: listener.local_addr().unwrap().to_string(),
            state: Arc::new(Mutex::new(state)),
            received: watch::Sender::new(0),
            acks: watch::Sender::new(true),
            assignment: watch::Sender::default(),
            task: None,
        };
        let serving = Server::builder()
            .add_service(KvServer::new(fake.clone()).max_decoding_message_size(8 << 20))
            .add_service(AdminServer::new(fake.clone()))
            .add_service(StreamServer::new(fake.clone()))
            .add_service(CollectionsServer::new(fake.clone()))
            .add_service(GroupsServer::new(fake.clone()))
            .add_service(tonic_health::server::health_reporter().1)
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        let task = tokio::spawn(async move { serving.await.unwrap() });
        fake.task = Some(Arc::new(AbortOnDropHandle::new(task)));
        fake
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends actions to the script.
    pub fn script(&self, steps: impl IntoIterator<Item = Step>) {
        self.state().script.extend(steps);
    }

    /// Waits until the server has received so many operations and batches. Each page of a scan counts as one.
    pub async fn received(&self, count: usize) {
        let mut received = self.received.subscribe();
        let enough = received.wait_for(|received| *received >= count);
        within_limit("the fake server receives the requests", enough).await.unwrap();
    }

    /// Delays the responses to batches, and the commits of offsets.
    pub fn hold_acks(&self) {
        self.acks.send_replace(false);
    }

    /// Sends the answers that were kept back, and all later ones.
    pub fn release_acks(&self) {
        self.acks.send_replace(true);
    }

    fn check_call(&self, call: Call) -> Result<(), Status> {
        let failing = self.state().failing_call.take_if(|(failing, _)| *failing == call);
        failing.map_or(Ok(()), |(_, status)| Err(status))
    }

    async fn wait_if_held(&self, call: Call) {
        if self.state().held_call == Some(call) {
            self.acks.subscribe().wait_for(|is_released| *is_released).await.unwrap();
        }
    }
}

/// Returns an error as a node describes it.
pub fn refusal(code: ErrorCode, outcome: v1::Outcome) -> ErrorDetail {
    ErrorDetail {
        code: code.name().to_owned(),
        message: format!("scripted {}", code.name()),
        outcome: outcome.into(),
        ..ErrorDetail::default()
    }
}

/// Returns a status with a detail, as a node sends it.
pub fn status_with(code: Code, detail: &ErrorDetail) -> Status {
    let any = prost_types::Any {
        type_url: "type.googleapis.com/prkdb.v1.ErrorDetail".to_owned(),
        value: detail.encode_to_vec(),
    };
    let message = "the status's own words".to_owned();
    let status = RpcStatus { code: code.into(), message: message.clone(), details: vec![any] };
    Status::with_details(code, message, status.encode_to_vec().into())
}
