//! Watching keys. A broken stream is opened again after its last token, so no event is lost or repeated.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::OnceLock,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use prkdb_proto::v1::{WatchReply, WatchRequest};
use prkdb_types::{CollectionName, ErrorCode, ErrorKind, watch_token::Token};
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::{Status, Streaming};

use crate::{
    Client, PrkDbClient,
    attempts::{Effect, Fault},
    error::ClientError,
    link::ConsumerLink,
    work::Work,
};

pub use crate::wire::{WatchEvent, watch_event::Type as EventType};

/// Which keys to watch, and from when. A prefix alone converts into a watch of the collection `default`.
#[derive(Clone, Debug)]
pub struct Watch(WatchRequest);

impl Watch {
    /// Watches the keys of a collection that start with a prefix, from now on.
    pub fn new(collection: impl Into<String>, prefix: impl AsRef<[u8]>) -> Self {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        Self(WatchRequest { collection: collection.into(), prefix, ..WatchRequest::default() })
    }

    /// Sends the current keys first, as puts, with no gap to the changes that follow.
    #[must_use]
    pub fn initial(mut self) -> Self {
        self.0.initial = true;
        self
    }

    /// Continues after a token, instead of sending the initial keys. An empty token has no effect.
    #[must_use]
    pub fn after(mut self, token: impl Into<String>) -> Self {
        self.0.token = token.into();
        self
    }

    /// Adds the replaced value to each event.
    #[must_use]
    pub fn prev_value(mut self) -> Self {
        self.0.prev_value = true;
        self
    }

    /// Leaves the field `token` of most events empty, which is faster. [`WatchStream::token`] still returns each token.
    #[doc(hidden)]
    #[must_use]
    pub fn without_event_tokens(mut self) -> Self {
        self.0.first_token_only = true;
        self
    }
}

impl<Prefix: AsRef<[u8]>> From<Prefix> for Watch {
    fn from(prefix: Prefix) -> Self {
        Self::new(CollectionName::DEFAULT, prefix)
    }
}

impl Client {
    /// Watches keys. The stream has every change that is written after this call has returned.
    ///
    /// # Errors
    /// See [`ClientError`]; [`ErrorCode::TokenTooOld`] if the changes after a token were removed.
    pub async fn watch(&self, watch: impl Into<Watch>) -> Result<WatchStream, ClientError> {
        let Watch(request) = watch.into();
        let (feed, first) = Box::pin(open(self.clone(), request.clone(), None)).await?;
        let mut stream = WatchStream {
            client: self.with_own_timeouts(),
            request,
            derived: None,
            state: State::Open(feed),
            events: VecDeque::new(),
            last: WatchReply::default(),
            is_synced: false,
            interrupted: None,
        };
        stream.accept(first);
        Ok(stream)
    }
}

impl PrkDbClient {
    /// Watches keys, as [`Client::watch`].
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub async fn watch(&self, watch: impl Into<Watch>) -> Result<WatchStream, ClientError> {
        self.client().watch(watch).await
    }
}

/// The events of a watch, in order for each key.
///
/// It reconnects automatically. If no node answers within the client's timeout it returns that error, and tries again when
/// it is polled again. It ends after any other error.
#[derive(Debug)]
pub struct WatchStream {
    client: Client,
    /// Its token is the last one that the node has sent for an event or a reply that was returned.
    request: WatchRequest,
    /// The position after later events without a token, and its text if that was requested.
    derived: Option<(Token, OnceLock<String>)>,
    state: State,
    events: VecDeque<WatchEvent>,
    /// The last reply, without its events.
    last: WatchReply,
    is_synced: bool,
    interrupted: Option<Instant>,
}

type Opened = Result<(Box<Feed>, WatchReply), ClientError>;

enum State {
    Open(Box<Feed>),
    Opening(Work<Opened>),
    /// Opening has failed, and the next call tries again.
    Closed,
    Ended(ClientError),
}

struct Feed {
    link: ConsumerLink,
    replies: Streaming<WatchReply>,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open(_) => "Open",
            Self::Opening(_) => "Opening",
            Self::Closed => "Closed",
            Self::Ended(_) => "Ended",
        })
    }
}

impl WatchStream {
    /// Waits for the next event. Returns `None` about once a second while there is none: [`Self::token`] and
    /// [`Self::is_synced`] may have changed then.
    ///
    /// Cancel safety: dropping the future loses no event.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub async fn next_or_progress(&mut self) -> Result<Option<WatchEvent>, ClientError> {
        poll_fn(|context| self.poll_step(context)).await
    }

    /// Returns the token that continues after the last event that was returned. It also advances without events.
    pub fn token(&self) -> &str {
        match &self.derived {
            Some((token, text)) => text.get_or_init(|| token.text()),
            None => &self.request.token,
        }
    }

    /// Returns whether everything that was written before the watch began was returned, including the initial keys.
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Returns whether compaction removed replaced values before the watch read them.
    pub fn is_compacted(&self) -> bool {
        self.last.compacted
    }

    /// Returns since when the watch has been reconnecting; `None` while it is connected, and after its end.
    pub fn interrupted_since(&self) -> Option<Instant> {
        self.interrupted
    }

    fn accept(&mut self, mut reply: WatchReply) {
        self.events = std::mem::take(&mut reply.events).into();
        reply.compacted |= self.last.compacted;
        self.last = reply;
        self.finish_reply();
    }

    fn finish_reply(&mut self) {
        if self.events.is_empty() {
            self.request.token.clone_from(&self.last.token);
            self.derived = None;
            self.is_synced |= self.last.synced;
        }
    }

    /// Moves the position past an event.
    fn pass(&mut self, event: &WatchEvent) -> Result<(), ClientError> {
        if !event.token.is_empty() {
            self.request.token.clone_from(&event.token);
            self.derived = None;
            return Ok(());
        }
        let before = self.derived.take().map(|(token, _)| token);
        let mut token = before.or_else(|| Token::parse(&self.request.token)).ok_or_else(|| {
            let reason = "an event has no token, and the previous token is invalid".to_owned();
            ClientError::Protocol { address: "the server".to_owned(), reason }
        })?;
        if event.initial {
            token.pass_initial(event.key.clone());
        } else {
            token.pass_change(event.partition, event.version);
        }
        self.derived = Some((token, OnceLock::new()));
        Ok(())
    }

    fn poll_step(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<WatchEvent>, ClientError>> {
        if self.events.is_empty() {
            let reply = ready!(self.poll_reply(context))?;
            self.accept(reply);
        }
        let event = self.events.pop_front();
        if let Some(event) = &event {
            if let Err(error) = self.pass(event) {
                self.events.clear();
                self.state = State::Ended(error.clone());
                return Poll::Ready(Err(error));
            }
            self.finish_reply();
        }
        Poll::Ready(Ok(event))
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, ClientError>> {
        loop {
            match &mut self.state {
                State::Ended(error) => return Poll::Ready(Err(error.clone())),
                State::Closed => self.reopen(None),
                State::Open(feed) => {
                    let status = match ready!(Pin::new(&mut feed.replies).poll_next(context)) {
                        Some(Ok(reply)) => return Poll::Ready(Ok(reply)),
                        Some(Err(status)) => status,
                        None => ended(),
                    };
                    let fault = fault(&feed.link, status);
                    self.interrupted = Some(Instant::now());
                    self.reopen(Some(fault));
                }
                State::Opening(opening) => match ready!(opening.poll(context)) {
                    Ok((feed, first)) => {
                        (self.state, self.interrupted) = (State::Open(feed), None);
                        return Poll::Ready(Ok(first));
                    }
                    Err(error)
                        if matches!(
                            error.code().kind(),
                            ErrorKind::Retry | ErrorKind::Unavailable
                        ) =>
                    {
                        self.state = State::Closed;
                        return Poll::Ready(Err(error));
                    }
                    Err(error) => (self.state, self.interrupted) = (State::Ended(error), None),
                },
            }
        }
    }

    fn reopen(&mut self, fault: Option<Fault>) {
        self.state =
            State::Opening(Work::spawn(open(self.client.clone(), self.request.clone(), fault)));
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchEvent, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !matches!(self.state, State::Ended(_)) {
            if let Some(next) = ready!(self.poll_step(context)).transpose() {
                return Poll::Ready(Some(next));
            }
        }
        Poll::Ready(None)
    }
}

/// Opens a stream, with retries. `fault` ended the stream before it.
async fn open(client: Client, request: WatchRequest, mut fault: Option<Fault>) -> Opened {
    let mut attempts = client.attempts("watch", Effect::None);
    let routes = &client.shared().routes;
    loop {
        if let Some(fault) = fault {
            if let Some(known) = routes.known(&request.collection) {
                routes.forget(&known);
            }
            attempts.next(fault).await?;
        }
        match attempts.within(true, attempt(&client, &request)).await {
            Ok(opened) => return Ok(opened),
            Err(again) => fault = Some(again.in_another_cluster(ErrorCode::TokenTooOld)),
        }
    }
}

async fn attempt(
    client: &Client,
    request: &WatchRequest,
) -> Result<(Box<Feed>, WatchReply), Fault> {
    // Every node serves a watch, but the leader applies a write first.
    let partitions = client.shared().partitions(&request.collection).await?;
    let link = client.shared().pool.for_consumer(partitions.leader(0)).await?;
    let opened = link.link().watches().watch(request.clone()).await;
    let mut replies = opened.map_err(|status| fault(&link, status))?.into_inner();
    let first = replies.message().await.and_then(|first| first.ok_or_else(ended));
    let first = first.map_err(|status| fault(&link, status))?;
    Ok((Box::new(Feed { link, replies }), first))
}

fn ended() -> Status {
    Status::unavailable("the server ended the stream")
}

fn fault(link: &ConsumerLink, status: Status) -> Fault {
    let fault = link.link().fault(status);
    if fault.refused_with() == Some(ErrorCode::Stopping) {
        // The next attempt looks for another server.
        link.link().set_broken();
    }
    fault
}
