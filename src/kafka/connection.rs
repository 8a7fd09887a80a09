//! One connection: reads requests ahead, and answers them in their order.

use std::{
    io,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{BufMut as _, Bytes};
use kafka_protocol::messages::ApiKey;
use prkdb_node::{
    Node,
    context::{Admission, Context},
    limits::{Connection, HANDSHAKE_TIME_MAX, HeldBytes, NoRoom, REQUEST_TIME_MAX, names},
    quotas::{Direction, Protocol, REQUEST_BYTES_MIN, Unread},
    security::{Action, Caller, Origin, Resource},
    transactions::ClientConnection,
};
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader},
    sync::{Semaphore, mpsc},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    commits::OpenCommits,
    errors::Closed,
    frame::Frame,
    login::{Login, State},
    pattern::LastPattern,
    requests::{Pending, Request},
    sequences::OpenSequences,
    stalls::Stalls,
};

/// Requests of a connection that are read and not answered (`kafka-requests`).
const REQUESTS_MAX: usize = 32;
/// Batches of a connection that are submitted and not applied (`kafka-batches`): a part of a shard's queue.
const BATCHES_MAX: usize = 512;
/// Size of a request (`kafka-request-bytes`).
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// Size of a request, and the time until it arrives, while the client has yet to log in.
const LOGIN_BYTES_MAX: usize = 64 << 10;
const LOGIN_TIME_MAX: Duration = Duration::from_secs(30);
/// A connection is closed when it has had no request in progress for this long.
const IDLE_TIME_MAX: Duration = Duration::from_mins(10);
/// While memory for answers is short, a connection is closed if its client has read nothing of an answer for this long.
const STALL_TIME_MAX: Duration = Duration::from_secs(10);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two attempts to get memory: Kafka's protocol has no error for an overloaded node.
const ROOM_PAUSE: Duration = Duration::from_millis(2);

/// State shared by the requests of a connection.
pub(super) struct Session {
    admission: Admission,
    place: Connection,
    fetches: AtomicUsize,
    pub(super) host: IpAddr,
    pub(super) origin: Arc<Origin>,
    /// Which of the node's Kafka listeners the client has reached, from 0.
    pub(super) listener: usize,
    pub(super) sequences: OpenSequences,
    pub(super) login: Login,
    pub(super) batches: Arc<Semaphore>,
    pub(super) commits: OpenCommits,
    pub(super) pattern: LastPattern,
    pub(super) accepted: ClientConnection,
    pub(super) stalls: Stalls,
    /// Cancelled when no more requests are read. Requests then stop waiting for records or members.
    pub(super) closing: CancellationToken,
}

impl Session {
    pub(super) fn new(
        admission: Admission,
        place: Connection,
        origin: Arc<Origin>,
        listener: usize,
        closing: CancellationToken,
    ) -> Self {
        Self {
            admission,
            place,
            fetches: AtomicUsize::new(0),
            host: origin.address(),
            listener,
            sequences: OpenSequences::default(),
            login: Login::new(Arc::clone(&origin)),
            origin,
            batches: Arc::new(Semaphore::new(BATCHES_MAX)),
            commits: OpenCommits::default(),
            pattern: LastPattern::default(),
            accepted: ClientConnection::accepted(),
            stalls: Stalls::default(),
            closing,
        }
    }

    pub(super) fn context(&self, caller: Caller) -> Context {
        self.admission.admit(caller, Some(self.place.clone()), None)
    }

    /// Returns the context of a request. The connection ends if its credential was revoked or has expired.
    pub(super) async fn admit(&self, call: &str) -> Result<Context, Closed> {
        let node = &self.admission.node;
        let caller = self.login.caller(node, call).await?;
        self.place.clients().enter(node, &caller, Protocol::Kafka);
        let context = self.context(caller);
        let context = if node.security().keys().is_some() { context.named(call) } else { context };
        context.permits(Action::Observe, Resource::Cluster)?;
        Ok(context)
    }

    /// Waits until the caller has no debt, and charges a `Produce` request that is still in the socket.
    async fn take_turn(&self, bytes: usize) -> Result<(), Closed> {
        let node = &self.admission.node;
        let caller = self.login.caller(node, "Kafka/Produce").await?;
        let client = self.place.clients().enter(node, &caller, Protocol::Kafka);
        let sizes = (bytes.max(REQUEST_BYTES_MIN), 0);
        Ok(client.wait_and_charge(node, Direction::Write, sizes, None).await?)
    }

    fn must_log_in(&self) -> bool {
        self.admission.node.security().needs_credentials() && !self.login.has_credential()
    }

    /// Counts a fetch, and returns how many came before it.
    pub(super) fn next_turn(&self) -> usize {
        self.fetches.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) async fn wait_for_room(
        &self,
        hold: impl Fn() -> Result<HeldBytes, NoRoom>,
    ) -> HeldBytes {
        let mut held = hold().inspect_err(|full| self.admission.node.metrics().limit(full.limit));
        loop {
            if let Ok(held) = held {
                return held;
            }
            sleep(ROOM_PAUSE).await;
            held = hold();
        }
    }
}

/// Waits for a client to speak. Go's clients connect long before they do, so a silent one stays while the node has half
/// of its connections free.
pub(super) async fn first_bytes<T>(
    node: &Node,
    reading: impl Future<Output = io::Result<T>>,
) -> io::Result<()> {
    let has_room = || node.limits().open_connections() <= node.config().max_connections as u64 / 2;
    let mut reading = pin!(within(IDLE_TIME_MAX, reading));
    loop {
        match timeout(HANDSHAKE_TIME_MAX, &mut reading).await {
            Err(_) if has_room() => {}
            read => return read?.map(drop),
        }
    }
}

pub(super) async fn serve(
    session: &Arc<Session>,
    socket: impl AsyncRead + AsyncWrite,
) -> Result<(), Closed> {
    let (input, output) = tokio::io::split(socket);
    let (queue, queued) = mpsc::channel(REQUESTS_MAX);
    let reading = async {
        let read = read_requests(session, BufReader::new(input), queue).await;
        session.closing.cancel();
        Ok(read)
    };
    tokio::try_join!(reading, write_answers(session, output, queued))?.0
}

async fn read_requests(
    session: &Arc<Session>,
    mut input: impl AsyncBufRead + Unpin,
    queue: mpsc::Sender<(Pending, HeldBytes)>,
) -> Result<(), Closed> {
    let speaks = first_bytes(&session.admission.node, input.fill_buf());
    session.closing.run_until_cancelled(speaks).await.transpose()?;
    let mut patience = HANDSHAKE_TIME_MAX;
    while let Ok(slot) = queue.reserve().await {
        let reading = read_frame(session, &mut input, patience);
        let Some(read) = session.closing.run_until_cancelled(reading).await else { break };
        let (mut bytes, held) = read?;
        let pending: Pending =
            if matches!(*session.login.state(), State::Handshaken { is_bare: true, .. }) {
                let mut frame = Frame::default();
                frame.append(session.login.step(&session.admission.node, &bytes).await?);
                Box::pin(async { Ok(Some(frame)) })
            } else {
                Request::read(&mut bytes)?.begin(session).await?
            };
        slot.send((pending, held));
        if let State::Failed(failure) = &*session.login.state() {
            return Err(failure.clone().into());
        }
        // The writer ends an idle connection: it knows whether a request is in progress.
        patience = if session.must_log_in() { LOGIN_TIME_MAX } else { Duration::MAX };
    }
    Ok(())
}

async fn read_frame(
    session: &Session,
    input: &mut (impl AsyncRead + Unpin),
    patience: Duration,
) -> Result<(Bytes, HeldBytes), Closed> {
    let node = &session.admission.node;
    let length = within(patience, input.read_u32()).await?;
    let size = length as usize;
    let limit = if session.must_log_in() { LOGIN_BYTES_MAX } else { REQUEST_BYTES_MAX };
    if size > limit {
        node.metrics().limit(names::KAFKA_REQUEST_BYTES);
        return Err(Closed::new(match &length.to_be_bytes() {
            b"GET " | b"POST" | b"PRI " => {
                "the client speaks HTTP or gRPC to the Kafka port".to_owned()
            }
            _ => format!("a request of {size} bytes, limit {limit} (kafka-request-bytes)"),
        }));
    }
    let mut key = [0; 2];
    let key = key.get_mut(..size.min(2)).unwrap_or_default();
    within(patience.min(REQUEST_TIME_MAX), input.read_exact(key)).await?;
    // A bare frame of a login has no key.
    if *key == (ApiKey::Produce as i16).to_be_bytes()
        && !matches!(*session.login.state(), State::Handshaken { .. })
    {
        session.take_turn(size).await?;
    }
    let held =
        session.wait_for_room(|| node.limits().hold(Some(&session.place), length.into())).await;
    // A buffer of its own: the log's cache keeps slices of it.
    let mut buffer = Vec::with_capacity(size).limit(size);
    buffer.put_slice(key);
    let filling = async {
        while buffer.has_remaining_mut() {
            if input.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    };
    within(patience.min(REQUEST_TIME_MAX), filling).await?;
    Ok((buffer.into_inner().into(), held))
}

async fn write_answers(
    session: &Session,
    mut output: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<(Pending, HeldBytes)>,
) -> Result<(), Closed> {
    let limits = session.admission.node.limits();
    while let Some((pending, request_bytes)) =
        within(IDLE_TIME_MAX, async { Ok(queued.recv().await) }).await?
    {
        let Some(frame) = pending.await? else { continue };
        drop(request_bytes);
        let hold = || limits.hold_answer(Some(&session.place), frame.len() as u64);
        let _held =
            if frame.held.is_empty() { Some(session.wait_for_room(hold).await) } else { None };
        within(IDLE_TIME_MAX, send(session, &frame, &mut output)).await?;
    }
    Ok(())
}

/// Sends an answer, unless its client stalls while other clients need the memory.
async fn send(
    session: &Session,
    frame: &Frame,
    output: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let (node, unread) = (&session.admission.node, OnceLock::<Arc<Unread>>::new());
    let mut sending = pin!(frame.send(output, || unread.get().iter().for_each(|it| it.begin())));
    loop {
        if let Ok(sent) = timeout(STALL_CHECK_INTERVAL, &mut sending).await {
            return sent;
        }
        let unread = unread.get_or_init(|| {
            let client = session.place.clients().first();
            let unread = client.map_or_default(|client| client.open_stream());
            unread.begin();
            unread
        });
        if unread.time() >= STALL_TIME_MAX
            && node.limits().is_short_of_answers()
            && !session.origin.has_read_within(STALL_TIME_MAX)
        {
            node.metrics().limit(names::NODE_ANSWERS);
            let reason = format!(
                "the client is not reading its response, and memory is short ({})",
                names::NODE_ANSWERS
            );
            tracing::warn!(client = %session.host, "closing a connection: {reason}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
        }
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await?
}
