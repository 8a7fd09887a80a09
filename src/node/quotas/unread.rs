//! Measures how long a response has been waiting for its client.

use std::{sync::Mutex, time::Duration};

use prkdb_driver::signal::lock;
use tokio::time::Instant;

/// The state of one stream of responses.
#[derive(Debug, Default)]
pub struct Unread(Mutex<Option<Instant>>);

impl Unread {
    /// Notes that bytes wait for the client from now on.
    pub fn begin(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    /// Notes that the client has read all bytes.
    pub fn end(&self) {
        *lock(&self.0) = None;
    }

    /// Returns how long the client has not read the bytes that wait for it.
    pub fn time(&self) -> Duration {
        lock(&self.0).map_or(Duration::ZERO, |since| since.elapsed())
    }
}
