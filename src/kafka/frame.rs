//! An answer on its way to the socket: encoded pieces, and slices of the log between them.

use std::io::{self, IoSlice};

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::protocol::Encodable;
use prkdb_node::limits::HeldBytes;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use super::errors::Closed;

/// A smaller part is copied: a slice of its own would cost more.
const COPY_BELOW: usize = 2048;

/// An answer without its length.
#[derive(Debug, Default)]
pub(super) struct Frame {
    parts: Vec<Bytes>,
    /// The bytes after the parts.
    pub(super) tail: BytesMut,
    /// Memory that was reserved before the answer was built; empty if it is reserved afterwards.
    pub(super) held: Vec<HeldBytes>,
}

/// The body of an answer.
pub(super) trait Body {
    fn write(self, version: i16, frame: &mut Frame) -> Result<(), Closed>;
}

impl<T: Encodable> Body for T {
    fn write(self, version: i16, frame: &mut Frame) -> Result<(), Closed> {
        let encoded = self.encode(&mut frame.tail, version);
        encoded.map_err(|error| Closed::new(format!("cannot encode the response: {error}")))
    }
}

impl Frame {
    pub(super) fn new(correlation_id: i32, has_tags: bool) -> Self {
        let mut tail = BytesMut::with_capacity(256);
        tail.put_i32(correlation_id);
        tail.put_bytes(0, has_tags.into());
        Self { tail, ..Self::default() }
    }

    pub(super) fn append(&mut self, part: Bytes) {
        if part.len() < COPY_BELOW {
            return self.tail.put_slice(&part);
        }
        if !self.tail.is_empty() {
            self.parts.push(self.tail.split().freeze());
        }
        self.parts.push(part);
    }

    pub(super) fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum::<usize>() + self.tail.len()
    }

    /// Writes the answer. Calls `progress` whenever the socket has taken a part, and more is left.
    pub(super) async fn send(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        progress: impl Fn(),
    ) -> io::Result<()> {
        let length = i32::try_from(self.len()).map_err(io::Error::other)?.to_be_bytes();
        let mut slices = vec![IoSlice::new(&length)];
        slices.extend(self.parts.iter().map(|part| IoSlice::new(part)));
        slices.push(IoSlice::new(&self.tail));
        let mut rest = slices.as_mut_slice();
        while !rest.is_empty() {
            match socket.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
            if !rest.is_empty() {
                progress();
            }
        }
        socket.flush().await
    }
}
