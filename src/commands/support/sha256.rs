//! SHA-256 of a file's content. Long content is hashed on a second thread, so that the caller can read and write meanwhile.

use std::{
    io,
    panic::resume_unwind,
    sync::mpsc::{Receiver, SyncSender, channel, sync_channel},
    thread::{self, JoinHandle},
};

use ring::digest::{Context, SHA256};

/// The size of a buffer for the second thread. Shorter content does not start a thread.
const BUFFER_BYTES: usize = 256 << 10;
/// The number of full buffers that may wait for the second thread.
const QUEUED_BUFFERS_MAX: usize = 32;

/// A checksum that is being computed.
pub(crate) struct Sha256 {
    buffer: Vec<u8>,
    hasher: Hasher,
}

enum Hasher {
    Inline(Box<Context>),
    Thread { full: SyncSender<Vec<u8>>, empty: Receiver<Vec<u8>>, thread: JoinHandle<Context> },
}

impl Sha256 {
    pub(crate) fn new() -> Self {
        Self { buffer: Vec::new(), hasher: Hasher::Inline(Box::new(Context::new(&SHA256))) }
    }

    /// Adds bytes. It waits while the queue of the second thread is full.
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while let Some((part, rest)) = bytes.split_at_checked(BUFFER_BYTES - self.buffer.len()) {
            self.buffer.extend_from_slice(part);
            self.hash_buffer();
            bytes = rest;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the checksum as hexadecimal digits.
    pub(crate) fn finish(self) -> String {
        let mut context = match self.hasher {
            Hasher::Inline(context) => *context,
            Hasher::Thread { full, thread, .. } => {
                drop(full);
                thread.join().unwrap_or_else(|panic| resume_unwind(panic))
            }
        };
        context.update(&self.buffer);
        hex::encode(context.finish())
    }

    fn hash_buffer(&mut self) {
        // If the process may not start another thread, hashing is only slower.
        if let Hasher::Inline(context) = &self.hasher
            && let Ok(started) = start_thread(Context::clone(context))
        {
            self.hasher = started;
        }
        match &mut self.hasher {
            Hasher::Inline(context) => context.update(&self.buffer),
            Hasher::Thread { full, empty, .. } => {
                let next = empty.try_recv().unwrap_or_else(|_| Vec::with_capacity(BUFFER_BYTES));
                // The queue closes only after a panic of the thread, which `finish` passes on.
                let _closed = full.send(std::mem::replace(&mut self.buffer, next));
            }
        }
        self.buffer.clear();
    }
}

/// Starts a thread that continues a checksum, and exits when its queue is closed.
fn start_thread(mut context: Context) -> io::Result<Hasher> {
    let (full, queued) = sync_channel::<Vec<u8>>(QUEUED_BUFFERS_MAX);
    let (hashed, empty) = channel();
    let thread = thread::Builder::new().name("sha256".to_owned()).spawn(move || {
        for buffer in queued {
            context.update(&buffer);
            let _unneeded = hashed.send(buffer);
        }
        context
    })?;
    Ok(Hasher::Thread { full, empty, thread })
}

impl io::Write for Sha256 {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_does_not_depend_on_how_the_content_is_split() {
        let longest = (QUEUED_BUFFERS_MAX + 3) * BUFFER_BYTES + 1;
        let content = (0..251).collect::<Vec<u8>>().repeat(longest / 251 + 1);
        for len in [0, 1, BUFFER_BYTES - 1, BUFFER_BYTES, BUFFER_BYTES + 1, longest] {
            let expected = hex::encode(ring::digest::digest(&SHA256, &content[..len]));
            for piece in [1000, BUFFER_BYTES, 3 * BUFFER_BYTES + 7] {
                let mut checksum = Sha256::new();
                content[..len].chunks(piece).for_each(|piece| checksum.update(piece));
                assert_eq!(checksum.finish(), expected, "{len} bytes in pieces of {piece}");
            }
        }
    }
}
