//! The node's part in the archive. `docs/internals/archive.md` describes the protocol.
//!
//! The leader of shard 0 is the *writer*: it alone adds pages to the journal, in rounds (`round`), and sweeps (`sweep`).
//! The leader of each shard answers its steps (`steps`): it compares the archive with its log (`compare`), takes bases
//! (`bases`), stops proposing for a moment (`raft/hold`), and uploads (`upload`). Every replica keeps the entries that are not
//! archived (`backlog`).
//!
//! Shard 0 stores the settings (`settings`) and which folder the cluster writes (`record`, `identity`).
//!
//! No write, election or restart waits for anything here, except for a hold, which ends by itself.

mod advice;
mod backlog;
mod bases;
mod clock;
mod compare;
mod failing;
mod identity;
mod journal;
mod record;
mod report;
mod round;
mod settings;
mod steps;
mod sweep;
mod sync;
mod upload;
mod writer;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use prkdb_storage::sequencer::LogClock;
use prkdb_types::ErrorCode;
use tokio::sync::{Semaphore, watch};

pub(crate) use self::{
    advice::check_recovery,
    backlog::keep_backlog,
    identity::check_shared,
    report::{failed_attempts, hold_time, lag, oldest_point, reasons, traffic},
    settings::{check_options, options, window},
    steps::answer,
    sync::{prepare_last_point, request_point, take_last_point},
    writer::keep,
};
pub use self::{
    identity::accept,
    report::status,
    sync::{is_used, report, sync},
};
use crate::outcome::Failure;

/// Objects that a node has in memory at once, for log and for bases. Each takes twice `OBJECT_BYTES`.
const LOGS_IN_MEMORY: usize = 4;
const BASE_PARTS_IN_MEMORY: usize = 3;

/// What a node remembers about the archive.
#[derive(Debug)]
pub(crate) struct State {
    view: watch::Sender<writer::View>,
    requests: sync::Requests,
    /// By shard, for those that the writer has asked about.
    led: Mutex<BTreeMap<u32, compare::Led>>,
    /// The id of the folder, once this node has read it.
    folder_id: Mutex<String>,
    /// By shard: the entry from which the backlog counts.
    backlog_from: Mutex<BTreeMap<u32, u64>>,
    /// The time of pages while retention is paused.
    unpaused: Mutex<LogClock>,
    log_room: Arc<Semaphore>,
    base_room: Arc<Semaphore>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            view: watch::Sender::default(),
            requests: sync::Requests::default(),
            led: Mutex::default(),
            folder_id: Mutex::default(),
            backlog_from: Mutex::default(),
            unpaused: Mutex::default(),
            log_room: Arc::new(Semaphore::new(LOGS_IN_MEMORY)),
            base_room: Arc::new(Semaphore::new(BASE_PARTS_IN_MEMORY)),
        }
    }
}

impl From<prkdb_archive::Error> for Failure {
    fn from(error: prkdb_archive::Error) -> Self {
        let code = match error.code {
            // The node's files and credentials are not those of its caller.
            ErrorCode::Io | ErrorCode::PermissionDenied => ErrorCode::ArchiveUnavailable,
            code => code,
        };
        Self::new(code, error.message).with_hint(error.hint)
    }
}

/// Returns a failure that lasts until an operator acts.
fn conflict(message: String, hint: &'static str) -> Failure {
    Failure::new(ErrorCode::ArchiveRefused, message).with_hint(hint)
}

fn unavailable(message: String) -> Failure {
    Failure::new(ErrorCode::ArchiveUnavailable, message)
}

fn millis(time: std::time::Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
