//! The body of a gRPC response as HTTP/2 receives it. Unlike tonic's body, it reports how much of a page has been sent.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes};
use futures_util::StreamExt as _;
use hyper::body::{Body as HttpBody, Frame};
use tonic::{Status, body::Body, codegen::http::Response};

use crate::service::{EncodedBody, Page, PageFrames};

pub(super) enum ResponseBody {
    Plain(Body),
    Pages(PageFrames),
}

pub(super) enum Chunk {
    Plain(Bytes),
    Page(Box<Page>),
}

impl ResponseBody {
    pub(super) fn of(mut response: Response<Body>) -> Response<Self> {
        let pages = response.extensions_mut().remove::<EncodedBody>().and_then(EncodedBody::take);
        response.map(|body| pages.map_or(Self::Plain(body), Self::Pages))
    }
}

impl HttpBody for ResponseBody {
    type Data = Chunk;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Status>>> {
        match self.get_mut() {
            Self::Plain(body) => {
                Pin::new(body).poll_frame(task).map_ok(|frame| frame.map_data(Chunk::Plain))
            }
            Self::Pages(pages) => {
                pages.poll_next_unpin(task).map_ok(|frame| frame.map_data(Chunk::Page))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Plain(body) if body.is_end_stream())
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.chunk().len()
    }

    fn chunk(&self) -> &[u8] {
        match self {
            Self::Plain(bytes) => bytes,
            Self::Page(page) => page.unsent.rest(),
        }
    }

    fn advance(&mut self, count: usize) {
        match self {
            Self::Plain(bytes) => bytes.advance(count),
            Self::Page(page) => page.unsent.advance(count),
        }
    }
}
