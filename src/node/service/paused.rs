//! Ends a reader of a snapshot whose client has stalled, once the snapshot keeps removed files on the disk.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// A reader is ended if its client has not read for this long (`scan-stall`), and it keeps so many bytes of removed files.
const STALL_TIME_MAX: Duration = Duration::from_mins(1);
pub(super) const REMOVED_BYTES_MAX: u64 = 32 << 20;
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A reader between two pages.
pub(super) enum Paused<T> {
    /// It is never ended.
    Unwatched(T),
    Watched {
        reader: Arc<Mutex<Option<T>>>,
        _timer: AbortOnDropHandle<()>,
    },
}

impl<T: Send + 'static> Paused<T> {
    /// Pauses a reader that has a snapshot. `on_stall` frees its caches, and returns the size of the removed files that it keeps.
    pub(super) fn watched(reader: T, on_stall: fn(&mut T) -> u64) -> Self {
        let reader = Arc::new(Mutex::new(Some(reader)));
        let shared = Arc::clone(&reader);
        let timer = tokio::spawn(async move {
            sleep(STALL_TIME_MAX).await;
            loop {
                let ended = lock(&shared).take_if(|it| on_stall(it) >= REMOVED_BYTES_MAX);
                if ended.is_some() {
                    // Closing the files frees their blocks, which takes time.
                    tokio::task::spawn_blocking(move || drop(ended));
                    return;
                }
                sleep(STALL_CHECK_INTERVAL).await;
            }
        });
        Self::Watched { reader, _timer: AbortOnDropHandle::new(timer) }
    }

    /// Returns the reader, or the reason why it was ended. `kind` is the reader's name in that message.
    pub(super) fn resume(self, kind: &str) -> Result<T, String> {
        match self {
            Self::Unwatched(reader) => Ok(reader),
            Self::Watched { reader, .. } => lock(&reader).take().ok_or_else(|| {
                format!(
                    "the {kind} was not read for at least {} s, and kept removed files on the disk (scan-stall)",
                    STALL_TIME_MAX.as_secs()
                )
            }),
        }
    }
}
