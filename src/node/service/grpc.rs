//! How requests of gRPC get their context, and how they are answered.

use std::{sync::Arc, task::Poll, time::Duration};

use futures_util::{StreamExt as _, stream};
use prost::Message;
use tonic::{Request, Response, Status};

use super::kv::Replies;
use crate::{
    context::{Admission, Context},
    forward::parts::Part,
    limits::Connection,
    metrics::Method,
    outcome::{Failure, of_a_read, to_status},
    repeats::{self, Attempt},
    router::Route,
    security::{Caller, Principal},
};

/// The transport drops a call at its deadline before we can answer. To be able to report whether a write was begun, we
/// end it this much earlier, or an eighth of its time if that is less.
const MARGIN_MAX: Duration = Duration::from_millis(5);

/// A smaller answer needs no memory reservation: the limit on requests bounds their number.
const LARGE_ANSWER_BYTES: u64 = 64 << 10;

/// The size of an answer, which counts against the memory limit until the client has read it.
#[derive(Clone, Copy, Debug)]
pub struct AnswerBytes(pub u64);

/// The caller of a request to a node that has a cluster key.
#[derive(Clone, Debug)]
pub struct Identified {
    /// The caller.
    pub caller: Caller,
    /// Service and method.
    pub call: String,
}

impl Admission {
    /// Returns the context of a request.
    pub fn of<T>(&self, request: &Request<T>) -> Context {
        let header = request.metadata().get("grpc-timeout");
        let timeout = header.and_then(|value| parse_timeout(value.to_str().ok()?));
        let timeout = timeout.map(|limit| limit.saturating_sub((limit / 8).min(MARGIN_MAX)));
        let connection = request.extensions().get::<Connection>().cloned();
        let mut context = match request.extensions().get() {
            Some(Identified { caller, call }) => {
                self.admit(caller.clone(), connection, timeout).named(call)
            }
            None => self.admit(Principal::Anonymous, connection, timeout),
        };
        let attempt = request.metadata().get(prkdb_proto::ATTEMPT_HEADER);
        context.attempt = attempt.and_then(|value| Attempt::parse(value.to_str().ok()?));
        context.part = Part::asked(request);
        context
    }
}

impl Context {
    /// Ends a stream with the refusal when `check` fails: see [`Context::revoked`].
    pub fn while_allowed<T: 'static>(
        &self,
        replies: Replies<T>,
        check: impl Fn(&Self) -> Result<(), Failure> + Send + 'static,
    ) -> Replies<T> {
        let context = self.clone();
        let mut open = Some((replies, Box::pin(async move { context.revoked(check).await })));
        let unread = self.client().map_or_default(|client| client.open_stream());
        Box::pin(stream::poll_fn(move |cx| {
            let Some((replies, revoked)) = &mut open else { return Poll::Ready(None) };
            let Poll::Ready(failure) = revoked.as_mut().poll(cx) else {
                // The transport polls again only when it has room for the next message.
                let next = replies.poll_next_unpin(cx);
                if matches!(next, Poll::Ready(Some(_))) {
                    unread.begin();
                } else {
                    unread.end();
                }
                return next;
            };
            open = None;
            Poll::Ready(Some(Err(to_status(&of_a_read(failure)))))
        }))
    }

    /// Ends a stream when its caller may not read a collection any more, or the collection is renamed.
    pub fn while_readable<T: 'static>(&self, replies: Replies<T>, route: Arc<Route>) -> Replies<T> {
        self.while_allowed(replies, move |context| context.check_readable(&route))
    }

    /// Marks a request that this node passes to another one, which then checks the rights of the same caller.
    pub(crate) fn forwarded<T>(&self, mut request: Request<T>) -> Request<T> {
        request.metadata_mut().as_mut().insert("authorization", self.caller().forwarded());
        crate::forward::in_cluster(self.node.cluster_id(), request)
    }

    /// Runs a call to its end and counts it.
    ///
    /// # Errors
    /// The failure as a status.
    pub async fn answer<T: Message>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Response<T>, Status> {
        let mut answer = self.open(method, call).await?;
        let bytes = answer.get_ref().encoded_len() as u64;
        if bytes >= LARGE_ANSWER_BYTES {
            answer.extensions_mut().insert(AnswerBytes(bytes));
        }
        Ok(answer)
    }

    /// As [`Context::answer`], for a call that is answered with a stream: the stream limits its own memory.
    ///
    /// # Errors
    /// The same errors.
    pub async fn open<T>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Response<T>, Status> {
        let began = self.now();
        let _if_dropped = Unanswered(self);
        // The check needs a read of shard 0, which a node that has stepped aside may be unable to do.
        let is_local = matches!(method, Method::Drain) && self.node.is_aside();
        let admitted = match self.attempt.filter(|_| !is_local) {
            // Boxed, or every call would be as large.
            Some(attempt) => Box::pin(repeats::admit(self, attempt)).await,
            None => Ok(()),
        };
        let result = match admitted {
            Ok(()) => call.await,
            Err(failure) => Err(failure),
        };
        self.audit(result.as_ref().err());
        self.count(method, began, result.as_ref().err());
        result.map(Response::new).map_err(|failure| to_status(&failure))
    }

    /// As [`Context::answer`], for a call that writes nothing.
    ///
    /// # Errors
    /// The same errors.
    pub async fn answer_read<T: Message>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Response<T>, Status> {
        self.answer(method, async { call.await.map_err(|it| self.node.read_failed(it)) }).await
    }

    /// As [`Context::open`], for a call that writes nothing.
    ///
    /// # Errors
    /// The same errors.
    pub async fn open_read<T>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Response<T>, Status> {
        self.open(method, async { call.await.map_err(|it| self.node.read_failed(it)) }).await
    }
}

/// Audits a change whose caller hangs up before the answer: the change may still be applied.
struct Unanswered<'a>(&'a Context);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.audit(Some(&Failure::unknown("the caller did not wait for the response")));
    }
}

/// Reads a timeout of gRPC over HTTP/2: at most eight digits and a unit.
pub(crate) fn parse_timeout(header: &str) -> Option<Duration> {
    let (digits, unit) = header.split_at_checked(header.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_in_every_unit_and_nonsense_is_none() {
        for (text, expected) in [
            ("1H", Duration::from_hours(1)),
            ("2M", Duration::from_mins(2)),
            ("3S", Duration::from_secs(3)),
            ("99999999m", Duration::from_millis(99_999_999)),
            ("5u", Duration::from_micros(5)),
            ("1n", Duration::from_nanos(1)),
        ] {
            assert_eq!(parse_timeout(text), Some(expected), "{text}");
        }
        for text in ["", "S", "1", "-1S", "+1S", "1x", "123456789S", "1 S", "1\u{b5}"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }
}
