//! Many single operations over one stream, answered in any order.
//!
//! Owns the table of the callers that wait for a reply. The transport drains the queue of requests and packs those that
//! are ready into one write; one task reads the replies. When the stream ends every waiting caller gets the reason, and
//! decides for itself whether to send again.

mod requests;

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use prkdb_proto::v1::{
    ExchangeReply, ExchangeRequest, GetReply, exchange_reply, exchange_request, get_run_reply,
    kv_client::KvClient,
};
use prkdb_types::limits::EXCHANGE_LANES_MAX;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};
use tokio_stream::Stream as _;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

pub(crate) use self::requests::{Requests, RunLimits};
use crate::channel::Channel;
use crate::{
    channel::Target,
    detail,
    failing::FailingServers,
    lanes::PartitionKey,
    runs::{OpenRuns, Run},
};

/// How many requests wait for the transport before callers wait for them.
const QUEUE_MAX: usize = 1024;

/// The result of the reply, or the reason why the stream ended.
type Answer = Result<exchange_reply::Result, Arc<Status>>;

/// A request that waits for the transport.
#[derive(Debug)]
pub(crate) struct Queued {
    request: ExchangeRequest,
    /// Supplies the operation when the transport takes the request.
    run: Option<Arc<Run>>,
}

impl Queued {
    fn into_request(mut self) -> ExchangeRequest {
        if let Some(run) = self.run {
            self.request.operation = Some(run.operation(true));
        }
        self.request
    }
}

/// Room for one request in the queue.
pub(crate) type Place<'a> = mpsc::Permit<'a, Queued>;

/// Hashes the consecutive IDs of requests with one multiplication.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A stream. Requests can be queued before it is open.
#[derive(Debug)]
pub(crate) struct Exchange {
    requests: mpsc::Sender<Queued>,
    runtime: Handle,
    waiting: Arc<Waiting>,
    /// Stops with the stream or with its owner, whichever comes first.
    reader: Option<AbortOnDropHandle<()>>,
}

#[derive(Debug, Default)]
struct Waiting {
    table: Mutex<Table>,
    /// Set when the stream opens, if the node offers runs of gets on it.
    accepts_get_runs: AtomicBool,
}

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    answers: HashMap<u64, oneshot::Sender<Answer>, BuildHasherDefault<IdHasher>>,
    open_runs: OpenRuns,
    ended: Option<Arc<Status>>,
}

impl Waiting {
    /// Never held across an await and never while anything is called that could panic.
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self, status: Status) {
        let status = Arc::new(status);
        let answers = {
            let mut table = self.table();
            table.ended.get_or_insert_with(|| Arc::clone(&status));
            std::mem::take(&mut table.answers)
        };
        for answer in answers.into_values() {
            // A caller that stopped waiting needs no answer.
            let _gone = answer.send(Err(Arc::clone(&status)));
        }
    }
}

/// A request that was handed to the transport. Dropping it stops waiting for the answer.
#[derive(Debug)]
pub(crate) struct Ticket {
    id: u64,
    waiting: Arc<Waiting>,
    answer: oneshot::Receiver<Answer>,
}

impl Exchange {
    /// Returns a stream that is not open yet, and the argument for [`Exchange::open`].
    pub(crate) fn new(limits: RunLimits) -> (Self, Requests) {
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        let waiting = Arc::new(Waiting::default());
        let queue = Requests::new(queue, Arc::clone(&waiting), limits);
        (Self { requests, runtime: Handle::current(), waiting, reader: None }, queue)
    }

    /// Opens the stream. The requests that are already queued are sent together with the call.
    pub(crate) async fn open(
        mut self,
        mut client: KvClient<Channel>,
        queue: Requests,
        (failing, server): (Arc<FailingServers>, Target),
    ) -> Result<Self, Status> {
        let (headers, replies, _) = client.exchange(queue).await?.into_parts();
        let accepts_get_runs = headers.contains_key(prkdb_proto::GET_RUNS_HEADER);
        self.waiting.accepts_get_runs.store(accepts_get_runs, Ordering::Release);
        let reader = tokio::spawn(read(replies, Arc::clone(&self.waiting), failing, server));
        self.reader = Some(AbortOnDropHandle::new(reader));
        Ok(self)
    }

    /// Returns why the stream ended, if it did.
    pub(crate) fn ended(&self) -> Option<Arc<Status>> {
        self.waiting.table().ended.clone()
    }

    /// Returns the runtime that reads the replies.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns whether a caller waits for a reply.
    pub(crate) fn is_busy(&self) -> bool {
        !self.waiting.table().answers.is_empty()
    }

    /// Returns the run that a put to a partition may join without overtaking another write.
    pub(crate) fn open_run(&self, key: PartitionKey) -> Option<Arc<Run>> {
        self.waiting.table().open_runs.get(&key)?.upgrade()
    }

    pub(crate) fn try_reserve(&self) -> Option<Place<'_>> {
        self.requests.try_reserve().ok()
    }

    /// Waits for room in the queue.
    pub(crate) async fn reserve(&self) -> Result<Place<'_>, Arc<Status>> {
        self.waiting.table().open_runs.clear();
        let closed = || Arc::new(Status::unavailable("the stream is closed"));
        self.requests.reserve().await.map_err(|_| self.ended().unwrap_or_else(closed))
    }

    /// Hands a request to the transport. An error means that it was not sent.
    pub(crate) fn send(
        &self,
        place: Place<'_>,
        operation: exchange_request::Operation,
        timeout: Option<Duration>,
    ) -> Result<Ticket, Arc<Status>> {
        use exchange_request::Operation::{Get, MultiGet};
        let is_write = !matches!(operation, Get(_) | MultiGet(_));
        let ticket = self.register()?;
        let timeout_ms = timeout.map_or(0, milliseconds);
        let request = ExchangeRequest { id: ticket.id, timeout_ms, operation: Some(operation) };
        place.send(Queued { request, run: None });
        if is_write {
            self.waiting.table().open_runs.clear();
        }
        Ok(ticket)
    }

    /// As [`Exchange::send`], for a run that other puts may join until the transport takes it.
    pub(crate) fn send_run(
        &self,
        place: Place<'_>,
        (key, run): (PartitionKey, &Arc<Run>),
        timeout: Option<Duration>,
    ) -> Result<Ticket, Arc<Status>> {
        let ticket = self.register()?;
        let timeout_ms = timeout.map_or(0, milliseconds);
        let request = ExchangeRequest { id: ticket.id, timeout_ms, operation: None };
        // Under the lock, so that any write behind it in the queue closes the run.
        let mut table = self.waiting.table();
        place.send(Queued { request, run: Some(Arc::clone(run)) });
        if table.open_runs.len() >= EXCHANGE_LANES_MAX {
            table.open_runs.clear();
        }
        table.open_runs.insert(key, Arc::downgrade(run));
        Ok(ticket)
    }

    fn register(&self) -> Result<Ticket, Arc<Status>> {
        let (sender, answer) = oneshot::channel();
        let mut table = self.waiting.table();
        if let Some(status) = &table.ended {
            return Err(Arc::clone(status));
        }
        let id = table.next_id;
        table.next_id += 1;
        table.answers.insert(id, sender);
        Ok(Ticket { id, waiting: Arc::clone(&self.waiting), answer })
    }
}

impl Ticket {
    #[inline]
    pub(crate) fn poll_answer(&mut self, task: &mut Context<'_>) -> Poll<Answer> {
        match Pin::new(&mut self.answer).poll(task) {
            Poll::Ready(Ok(answer)) => Poll::Ready(answer),
            // The reader was stopped with the stream's owner.
            Poll::Ready(Err(_)) => {
                Poll::Ready(Err(Arc::new(Status::cancelled("the client was closed"))))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            self.waiting.table().answers.remove(&self.id);
        }
    }
}

/// Passes each reply to its caller, until the stream ends.
async fn read(
    mut replies: Streaming<ExchangeReply>,
    waiting: Arc<Waiting>,
    failing: Arc<FailingServers>,
    server: Target,
) {
    let is_owed = || !waiting.table().answers.is_empty();
    let ended = || Status::unavailable("the server ended the stream");
    let status = 'stream: loop {
        match failing.watch(&server, pin!(replies.message()), is_owed).await {
            Some(Ok(Some(reply))) => deliver(reply, &waiting),
            Some(Ok(None)) => break ended(),
            Some(Err(status)) => break status,
            None => break Status::unavailable("the server has stopped responding"),
        }
        // Replies arrive in groups, and only the first one needs a timer.
        while is_owed() {
            match Pin::new(&mut replies).poll_next(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Some(Ok(reply))) => deliver(reply, &waiting),
                Poll::Ready(Some(Err(status))) => break 'stream status,
                Poll::Ready(None) => break 'stream ended(),
                Poll::Pending => break,
            }
        }
    };
    tracing::debug!(
        code = ?status.code(),
        detail = detail::in_status(&status).is_some(),
        "exchange stream ended"
    );
    waiting.end(status);
}

fn deliver(reply: ExchangeReply, waiting: &Waiting) {
    let send = |id, result| {
        let answer = waiting.table().answers.remove(&id);
        // The caller no longer waits if its deadline passed or it was dropped.
        if let (Some(answer), Some(result)) = (answer, result) {
            let _gone = answer.send(Ok(result));
        }
    };
    let Some(exchange_reply::Result::GetRun(run)) = reply.result else {
        return send(reply.id, reply.result);
    };
    for get_run_reply::Get { id, found, revision } in run.gets {
        send(id, Some(exchange_reply::Result::Get(GetReply { found, revision })));
    }
}

/// Rounds up, so that a deadline that is near is not sent as none; 0 means no limit on the wire.
fn milliseconds(timeout: Duration) -> u32 {
    let millis = timeout.saturating_add(Duration::from_nanos(999_999)).as_millis().max(1);
    u32::try_from(millis).unwrap_or(u32::MAX)
}
