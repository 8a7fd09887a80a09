//! Passes on the wire: both ends of a call between nodes check the other's, and again when their fence changes.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::{Body as HttpBody, Frame};
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service, StdError,
        http::{self, HeaderMap, HeaderValue},
    },
};

use super::{Fencing, Pass};

/// The header with the pass of the sender: four hexadecimal numbers.
const PASS: &str = "prkdb-pass";
/// The header of an answer that refuses the caller's pass.
const REFUSED: &str = "prkdb-fenced";

impl Pass {
    fn to_header(self) -> HeaderValue {
        let Self { cluster, incarnation, fence: (number, sum) } = self;
        format!("{cluster:x}-{incarnation:x}-{number:x}-{sum:x}")
            .try_into()
            .expect("digits are a valid header")
    }

    fn of(headers: &HeaderMap) -> Option<Self> {
        let mut parts = headers.get(PASS)?.to_str().ok()?.split('-');
        let mut next = || u128::from_str_radix(parts.next()?, 16).ok();
        Some(Self {
            cluster: next()?,
            incarnation: next()?.try_into().ok()?,
            fence: (next()?.try_into().ok()?, next()?.try_into().ok()?),
        })
    }
}

fn lost() -> Status {
    Status::unavailable("one of the two nodes was declared lost in a recovery")
}

/// A call of another node, or its answer.
#[derive(Debug)]
pub(crate) struct Visit {
    fencing: Arc<Fencing>,
    pass: Option<Pass>,
    /// The number of the fence that has admitted it.
    admitted_by: u64,
}

impl Visit {
    /// Returns the visit, unless the call is one of a client.
    pub(crate) fn of_call(fencing: &Arc<Fencing>, head: &http::request::Parts) -> Option<Self> {
        let is_of_node =
            head.headers.contains_key(PASS) || head.uri.path().starts_with("/prkdb.v1.Peer/");
        is_of_node.then(|| Self::new(fencing, &head.headers))
    }

    fn new(fencing: &Arc<Fencing>, headers: &HeaderMap) -> Self {
        Self { fencing: Arc::clone(fencing), pass: Pass::of(headers), admitted_by: 0 }
    }

    fn is_admitted(&mut self) -> bool {
        let number = self.fencing.number();
        if number != self.admitted_by && self.fencing.own.load().admits(self.pass) {
            self.admitted_by = number;
        }
        number == self.admitted_by
    }

    /// Returns a body that fails as soon as a fence shuts its sender out; `None` if one does so now.
    pub(crate) fn admit(mut self, body: Body) -> Option<Body> {
        self.is_admitted().then(|| Body::new(Watched { body, visit: self }))
    }
}

impl Fencing {
    /// Adds this node's pass to a call or an answer.
    pub(crate) fn sign(&self, headers: &mut HeaderMap) {
        headers.insert(PASS, self.own.load().pass.to_header());
    }
}

/// Returns the answer to a caller that is not admitted.
pub(crate) fn refusal() -> http::Response<Body> {
    let mut answer = lost().into_http();
    answer.headers_mut().insert(REFUSED, HeaderValue::from_static("1"));
    answer
}

/// A stream that was open before a fence can go on for hours, and a frozen node can wake up.
struct Watched {
    body: Body,
    visit: Visit,
}

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.visit.is_admitted() {
            return Poll::Ready(Some(Err(lost())));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// A connection to another node.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    pub(crate) inner: tonic::transport::Channel,
    pub(crate) fencing: Arc<Fencing>,
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, StdError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let fencing = Arc::clone(&self.fencing);
        fencing.sign(request.headers_mut());
        let answer = self.inner.call(request);
        Box::pin(async move {
            let (head, body) = answer.await?.into_parts();
            let visit = Visit::new(&fencing, &head.headers);
            let is_later = visit.pass.is_some_and(|pass| pass.fence.0 > fencing.number());
            if is_later && head.headers.contains_key(REFUSED) {
                fencing.shut_out.cancel();
            }
            Ok(http::Response::from_parts(head, visit.admit(body).ok_or_else(lost)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::{BodyExt as _, Full};
    use prkdb_proto::v1::Fence;

    use super::*;
    use crate::fence::Own;

    #[test]
    fn an_open_stream_ends_when_a_fence_shuts_its_sender_out() {
        let (fencing, pass) = (
            Arc::new(Fencing::default()),
            Pass { cluster: u128::MAX, incarnation: 5, fence: (0, 0) },
        );
        let mut headers = HeaderMap::new();
        headers.insert(PASS, pass.to_header());
        assert_eq!(Pass::of(&headers), Some(pass));
        let open =
            || Visit::new(&fencing, &headers).admit(Body::new(Full::new(Bytes::from("entry"))));
        let (mut early, mut late) = (open().unwrap(), open().unwrap());
        early.frame().now_or_never().unwrap().unwrap().unwrap();

        let fence = Arc::new(Fence { number: 1, ..Fence::default() });
        fencing
            .own
            .store(Arc::new(Own { pass: Pass { incarnation: 6, fence: (1, 1), ..pass }, fence }));
        fencing.number.store(1, std::sync::atomic::Ordering::Release);
        late.frame().now_or_never().unwrap().unwrap().unwrap_err();
        assert!(open().is_none());
    }
}
