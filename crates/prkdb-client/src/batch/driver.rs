//! The stream of a batch writer: sends the batches of the windows, reads the replies, and reconnects after a break.
//!
//! One task owns the stream. After a break all unanswered batches are sent again under the same sequences, in order per
//! partition, and the server recognises repeats. A temporary failure is handled as a break.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use prkdb_proto::v1::{
    Limits, ProduceReply, ProduceRequest,
    produce_reply::{self, Failed, Opened},
    produce_request,
};
use prkdb_types::{ErrorCode, Retry};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use crate::{
    attempts::{Attempts, Effect, Fault, Next},
    batch::{
        BatchAnswer, OnTimeout, Purpose, splits, streams::ask_for_leaders, window::Windows,
        writer::Core,
    },
    client::Client,
    error::{ClientError, Outcome},
    link::Link,
    replies::Replies,
};

/// How many batches are queued for the transport; the windows hold the rest.
const QUEUE_MAX: usize = 4;
/// How long the end of the stream is waited for once everything is answered.
const GOODBYE: Duration = Duration::from_secs(1);
/// The largest overhead of a message around its batch: three tags, two numbers and two lengths.
const ENVELOPE_BYTES: u64 = 48;

/// The driver between its streams.
#[derive(Debug)]
pub(super) struct Driver {
    client: Client,
    core: Arc<Core>,
    /// Where the next stream is opened first; empty: wherever the client sends its calls.
    address: String,
    stream: Option<Stream>,
    /// The leaders were asked for a moment ago.
    is_asked: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Stream {
    link: Arc<Link>,
    requests: mpsc::Sender<ProduceRequest>,
    replies: Replies<ProduceReply>,
}

/// How a stream came to its end.
enum End {
    /// Everything is answered and nothing more will come.
    Done,
    /// The stream broke, or a batch had a temporary failure; `progress` = some batch was answered.
    Fault { fault: Fault, progress: bool },
}

impl Driver {
    /// Returns the driver of a stream that is opened when it runs.
    pub(super) fn at(client: &Client, core: Arc<Core>, address: String) -> Self {
        Self { client: client.clone(), core, address, stream: None, is_asked: Arc::default() }
    }

    /// Opens the first stream.
    pub(super) async fn open(
        client: &Client,
        core: Arc<Core>,
        address: String,
    ) -> Result<(Self, Limits), ClientError> {
        let mut driver = Self::at(client, core, address);
        let mut attempts = driver.attempts();
        let limits = driver.begin_somewhere(&mut attempts).await?;
        driver.client = client.after_opening();
        Ok((driver, limits))
    }

    /// Returns the state that the driver shares with the writer.
    pub(super) fn core(&self) -> Arc<Core> {
        Arc::clone(&self.core)
    }

    /// Sends batches until everything is answered and nothing more will come.
    ///
    /// # Errors
    /// The error that ended the driver early.
    pub(super) async fn run(
        mut self,
        answers: mpsc::Sender<BatchAnswer>,
    ) -> Result<(), ClientError> {
        // This also runs if the task is aborted: callers that wait for a slot must not wait forever.
        let closing = Closing(Arc::clone(&self.core));
        let ended = self.outlast_timeouts(&answers).await;
        let error = ended.clone().err().unwrap_or(ClientError::Closed);
        let operation = self.core.purpose.operation();
        let last = self.core.with(|windows| windows.end(operation, &error));
        self.core.room.notify_waiters();
        for answer in last {
            if answers.send(answer).await.is_err() {
                break;
            }
        }
        drop(closing);
        ended
    }

    async fn outlast_timeouts(
        &mut self,
        answers: &mpsc::Sender<BatchAnswer>,
    ) -> Result<(), ClientError> {
        loop {
            let error = match self.serve_all(answers).await {
                Err(error) if error.is_retryable() && self.core.on_timeout == OnTimeout::Halt => {
                    error
                }
                ended => return ended,
            };
            let operation = self.core.purpose.operation();
            let failed = self.core.with(|windows| windows.fail_all(operation, &error));
            self.core.room.notify_waiters();
            for answer in failed {
                if answers.send(answer).await.is_err() {
                    return Ok(());
                }
            }
            if !self.wait_for_batch().await {
                return Ok(());
            }
        }
    }

    /// Waits until there is a batch to send. Returns false if the writer has finished instead.
    async fn wait_for_batch(&mut self) -> bool {
        while !self.core.with(|windows| windows.is_waiting()) {
            if self.core.with(|windows| windows.is_done()) {
                return false;
            }
            self.core.work.notified().await;
        }
        true
    }

    async fn serve_all(&mut self, answers: &mpsc::Sender<BatchAnswer>) -> Result<(), ClientError> {
        let mut attempts = self.attempts();
        loop {
            let Some(stream) = self.stream.take() else {
                self.begin_somewhere(&mut attempts).await?;
                continue;
            };
            match self.serve(stream, answers).await {
                End::Done => return Ok(()),
                End::Fault { fault, progress } => {
                    if progress || !self.core.with(|windows| windows.is_waiting()) {
                        attempts = self.attempts();
                    } else {
                        attempts.set_deadline(self.client.deadline());
                    }
                    self.ask_for_leaders();
                    self.address = leader(attempts.next(fault).await?);
                    // An idle writer reconnects for its next batch, so that it outlasts any restart in between.
                    if !self.core.with(|windows| windows.is_waiting()) {
                        if !self.wait_for_batch().await {
                            return Ok(());
                        }
                        attempts = self.attempts();
                    }
                }
            }
        }
    }

    fn ask_for_leaders(&self) {
        ask_for_leaders(&self.client, &self.core.collection, &self.is_asked);
    }

    /// Opens a stream at the address, or where the next attempt leads.
    async fn begin_somewhere(&mut self, attempts: &mut Attempts) -> Result<Limits, ClientError> {
        loop {
            let address = std::mem::take(&mut self.address);
            match self.begin(&address, attempts).await {
                Ok(limits) => return Ok(limits),
                Err(fault) => self.address = leader(attempts.next(fault).await?),
            }
        }
    }

    /// Opens a stream and waits for the server's first reply.
    async fn begin(&mut self, address: &str, attempts: &Attempts) -> Result<Limits, Fault> {
        let pool = &self.client.shared().pool;
        let opening = async {
            let link = pool.for_operations(address).await?;
            let (requests, queue) = mpsc::channel(QUEUE_MAX);
            let open = produce_request::Open {
                collection: self.core.collection.clone(),
                collection_id: self.core.collection_id.load(Ordering::Relaxed),
            };
            let open = produce_request::Message::Open(open);
            let first = ProduceRequest { message: Some(open) };
            // The queue is empty, so this fits.
            let _queued = requests.try_send(first);
            let batches = ReceiverStream::new(queue);
            let opened = match (self.core.purpose, link.direct()) {
                (Purpose::Puts, _) => link.kv().batch_put(batches).await.map(Replies::received),
                (Purpose::Events, None) => {
                    link.stream().produce(batches).await.map(Replies::received)
                }
                (Purpose::Events, Some(direct)) => {
                    direct.produce(Request::new(Box::pin(batches))).await.map(Replies::direct)
                }
            };
            let mut replies = opened.map_err(|status| link.fault(status))?;
            let reply = replies.message().await.map_err(|status| link.fault(status))?;
            match reply.and_then(|reply| reply.message) {
                Some(produce_reply::Message::Opened(opened)) => {
                    Ok((Stream { link, requests, replies }, opened))
                }
                Some(_) => Err(link.wrong_answer("the opening of a stream")),
                None => Err(link.fault(Status::unavailable(
                    "the server closed the stream before its first response",
                ))),
            }
        };
        let (stream, opened) = attempts.within(false, opening).await?;
        let limits = limits(&stream.link, &opened);
        let batch_bytes_max = limits.max_message_bytes.saturating_sub(ENVELOPE_BYTES);
        // Repeated batches must not reach a new collection with the same name.
        self.core.collection_id.store(opened.collection_id, Ordering::Relaxed);
        self.core.with(|windows| windows.begin_stream(opened.credit_bytes, batch_bytes_max));
        self.core.room.notify_waiters();
        self.stream = Some(stream);
        Ok(limits)
    }

    /// Sends and receives until the stream ends.
    async fn serve(&self, mut stream: Stream, answers: &mpsc::Sender<BatchAnswer>) -> End {
        let mut progress = false;
        let mut is_open = true;
        loop {
            if self.core.with(|windows| windows.is_done()) {
                drop(stream.requests);
                // The server need not end the stream itself.
                let _end = timeout(GOODBYE, stream.replies.message()).await;
                return End::Done;
            }
            let may_send = is_open && self.core.with(Windows::may_send);
            let reply = tokio::select! {
                reply = stream.replies.message() => reply,
                place = stream.requests.reserve(), if may_send => {
                    match place {
                        Ok(place) => {
                            if let Some(batch) = self.core.with(Windows::next_to_send) {
                                let message = produce_request::Message::Batch(batch);
                                place.send(ProduceRequest { message: Some(message) });
                            }
                        }
                        // The transport has dropped the queue; the replies will have the reason.
                        Err(_closed) => is_open = false,
                    }
                    continue;
                }
                () = self.core.work.notified() => continue,
            };
            let answered = match reply {
                Ok(Some(reply)) => {
                    let learned = splits::learn(&self.client, &self.core, &reply).await;
                    learned.and_then(|()| self.take(&stream.link, reply))
                }
                Ok(None) => {
                    Err(stream.link.fault(Status::unavailable("the server ended the stream")))
                }
                Err(status) => Err(stream.link.fault(status)),
            };
            match answered {
                Ok(answered) => {
                    progress |= !answered.is_empty();
                    self.core.room.notify_waiters();
                    for answer in answered {
                        if answers.send(answer).await.is_err() {
                            return End::Done;
                        }
                    }
                }
                Err(fault) => return End::Fault { fault, progress },
            }
        }
    }

    /// Turns a reply into answers.
    fn take(&self, link: &Link, reply: ProduceReply) -> Result<Vec<BatchAnswer>, Fault> {
        match reply.message {
            Some(produce_reply::Message::Ack(ack)) => {
                if ack.handed_on {
                    self.ask_for_leaders();
                }
                Ok(self.core.with(|windows| windows.ack(ack)))
            }
            Some(produce_reply::Message::Failed(failed)) => self.failed(link, failed),
            Some(produce_reply::Message::Credit(credit)) => {
                self.core.with(|windows| windows.add_credit(credit.bytes));
                Ok(Vec::new())
            }
            Some(produce_reply::Message::Opened(_)) => {
                Err(link.wrong_answer("one opening of a stream"))
            }
            // A message of a newer server, which this client did not ask for.
            None => Ok(Vec::new()),
        }
    }

    /// A temporary failure reopens the stream; any other failure is the batch's answer.
    fn failed(&self, link: &Link, failed: Failed) -> Result<Vec<BatchAnswer>, Fault> {
        if !self.core.with(|windows| windows.expects(&failed)) {
            // The batch was answered when an earlier one failed.
            return Ok(Vec::new());
        }
        let refusal = match link.refused(failed.detail.unwrap_or_default()) {
            Fault::Refused(refusal) => refusal,
            fault => return Err(fault),
        };
        if refusal.code.retry() == Retry::Automatic {
            if refusal.outcome == Some(Outcome::NotApplied) {
                self.core.with(|windows| windows.not_applied(failed.partition, failed.id));
            }
            return Err(Fault::Refused(refusal));
        }
        if refusal.code == ErrorCode::UnknownProducer
            && self.core.with(|windows| windows.reintroduce(failed.partition, failed.id))
        {
            return Ok(Vec::new());
        }
        let error = ClientError::Refused(refusal);
        let operation = self.core.purpose.operation();
        Ok(self.core.with(|windows| windows.fail(failed.partition, failed.id, operation, error)))
    }

    fn attempts(&self) -> Attempts {
        // The windows record for each batch whether to repeat it, and whether its outcome is unknown.
        let (operation, shared) = (self.core.purpose.operation(), self.client.shared());
        shared
            .attempts(operation, Effect::None, self.client.deadline())
            .outlasting_restart(shared.options.timeout)
    }
}

/// Ends the windows when the driver ends, for any reason.
struct Closing(Arc<Core>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.with(Windows::close);
        self.0.room.notify_waiters();
    }
}

fn leader(next: Next) -> String {
    match next {
        Next::Again => String::new(),
        Next::Follow(leader) => leader,
    }
}

/// Returns the limits of a stream, with the link's where the server left them out.
fn limits(link: &Link, opened: &Opened) -> Limits {
    let mut limits = opened.limits.unwrap_or_default();
    if limits.max_message_bytes == 0 {
        limits.max_message_bytes = link.message_bytes_max();
    }
    limits
}
