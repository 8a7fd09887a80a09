//! Watching keys without an async runtime.

use std::sync::Arc;

use tokio_stream::StreamExt as _;

use super::{Client, Thread};
use crate::{ClientError, Watch, WatchEvent};

/// The events of a watch, as [`crate::WatchStream`]. The iterator blocks until the next event.
#[derive(Debug)]
pub struct WatchStream {
    stream: crate::WatchStream,
    thread: Arc<Thread>,
}

impl Client {
    /// Watches keys.
    ///
    /// # Errors
    /// As [`crate::Client::watch`].
    pub fn watch(&self, watch: impl Into<Watch>) -> Result<WatchStream, ClientError> {
        let stream = self.thread.wait(self.client.watch(watch))?;
        Ok(WatchStream { stream, thread: Arc::clone(&self.thread) })
    }
}

impl WatchStream {
    /// Waits for the next event; returns `None` about once a second while there is none.
    ///
    /// # Errors
    /// As [`crate::Client::watch`].
    pub fn next_or_progress(&mut self) -> Result<Option<WatchEvent>, ClientError> {
        self.thread.wait(self.stream.next_or_progress())
    }

    /// As [`crate::WatchStream::token`].
    pub fn token(&self) -> &str {
        self.stream.token()
    }

    /// As [`crate::WatchStream::is_synced`].
    pub fn is_synced(&self) -> bool {
        self.stream.is_synced()
    }

    /// As [`crate::WatchStream::is_compacted`].
    pub fn is_compacted(&self) -> bool {
        self.stream.is_compacted()
    }
}

impl Iterator for WatchStream {
    type Item = Result<WatchEvent, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.thread.wait(self.stream.try_next()).transpose()
    }
}
