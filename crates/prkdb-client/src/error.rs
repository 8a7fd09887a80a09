//! The errors of the client, and the outcome of a write that fails with one.
//!
//! Every error takes its name, kind and exit code from the table in `prkdb-types`. A server's own detail has priority;
//! the bare gRPC code is used only if there is none.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use prkdb_proto::v1::ErrorDetail;
use prkdb_types::{BatchError, ErrorCode, ErrorKind, Retry, batch::InputError};

use crate::detail;

/// The outcome of a write that ended with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write was not and never will be applied.
    NotApplied,
    /// The write may or may not be applied.
    Unknown,
    /// The write is applied; a later step failed.
    Applied,
}

impl Outcome {
    /// Returns the name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::NotApplied => "not_applied",
            Self::Unknown => "unknown",
            Self::Applied => "applied",
        }
    }
}

/// One address that could not be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attempt {
    /// The address, as `host:port`.
    pub address: String,
    /// Why, in the words of the system.
    pub reason: String,
    /// Whether something accepted the connection, although it did not respond with gRPC.
    pub was_accepted: bool,
}

impl Attempt {
    pub(crate) fn new(address: impl std::fmt::Display, reason: String) -> Self {
        Self { address: address.to_string(), reason, was_accepted: false }
    }
}

/// A server's refusal of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The code of the table.
    pub code: ErrorCode,
    /// The failed operation, its object, and the reason.
    pub message: String,
    /// A command or flag that helps, or empty.
    pub hint: String,
    /// Where the leader is, for `not_leader`; else empty.
    pub leader_address: String,
    /// The outcome of the write; `None` if the request was no write.
    pub outcome: Option<Outcome>,
    /// For `version_mismatch`: the version the key has now.
    pub current_version: Option<u64>,
    /// For `conflict_detected`: the first key at fault.
    pub conflict: Option<ConflictKey>,
    /// Whether the server sent these details; otherwise they were derived from the gRPC code.
    pub detailed: bool,
    /// For a run of changes: those that prevent it.
    pub(crate) refused_changes: Vec<RefusedChange>,
}

/// The position of a change in its run, and its own refusal; `None` for the deletion of a key without a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RefusedChange {
    pub(crate) position: usize,
    pub(crate) refusal: Option<Box<Refusal>>,
}

/// The key on which a transaction failed: another write of it came first.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConflictKey {
    /// Its collection.
    pub collection: String,
    /// The key.
    pub key: Bytes,
}

/// An operation that failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The address of a server cannot be read.
    #[error("server address '{address}': {reason}")]
    Address {
        /// The address as it was given.
        address: String,
        /// The part of the address that is wrong.
        reason: String,
    },
    /// The caller asked for something that cannot be sent.
    #[error("{message}")]
    Request {
        /// The code that a server would answer with.
        code: ErrorCode,
        /// The problem with the request.
        message: String,
    },
    /// None of the servers answered.
    #[error("no server could be reached: {}", list(.attempts))]
    Unreachable {
        /// Every address tried, in order, with its reason.
        attempts: Vec<Attempt>,
    },
    /// A server answered with an error.
    #[error("{}", .0.message)]
    Refused(Box<Refusal>),
    /// The connection broke and the retries ran out; nothing was or will be written.
    #[error("{operation}: the connection to {address} broke")]
    Broken {
        /// The operation in progress.
        operation: &'static str,
        /// The server.
        address: String,
        /// The transport's error message.
        #[source]
        source: Arc<tonic::Status>,
    },
    /// The deadline passed; nothing was or will be written.
    #[error("{operation}: no response within {timeout:?}")]
    Deadline {
        /// The operation in progress.
        operation: &'static str,
        /// How long the client waited.
        timeout: Duration,
    },
    /// The write was sent, and its outcome is unknown.
    #[error("{operation}: the write may or may not be applied: {reason}")]
    UnknownOutcome {
        /// The operation in progress.
        operation: &'static str,
        /// Why nothing more is known.
        reason: String,
    },
    /// A write with `return_previous` is applied, but the response with the previous value was lost.
    #[error(
        "{operation}: the write is applied as version {offset}, but the response with the previous value was lost; do not repeat the write; to always know that value, read the key first, and write with its version as a condition"
    )]
    PreviousValueLost {
        /// The operation in progress.
        operation: &'static str,
        /// The number of the partition in its collection.
        partition: u32,
        /// The offset of the write's record.
        offset: u64,
    },
    /// The partition of a batch writer stopped after a failure and waits for `resume`.
    ///
    /// This is expected in an outage. The record was not stored, so send it again after `resume`.
    #[error(
        "writes to partition {partition} are halted because an earlier batch failed; the result of that batch, or a flush, has the cause; call `resume`, and resend the failed records"
    )]
    Halted {
        /// The number of the partition in its collection.
        partition: u32,
    },
    /// The batch writer was finished or ended with an error before.
    #[error("the batch writer is closed")]
    Closed,
    /// The system returned no random bytes for a producer id.
    #[error("generate a producer ID")]
    Random {
        /// The operating system's error.
        #[source]
        source: getrandom::Error,
    },
    /// A batch that a server sent is damaged.
    #[error(
        "collection '{collection}', partition {partition}: the batch at offset {offset} is damaged"
    )]
    Corrupt {
        /// The collection.
        collection: Arc<str>,
        /// The number of the partition in it.
        partition: u32,
        /// The offset of the batch's first record; if not even that can be read, the offset that the partition was read
        /// up to.
        offset: u64,
        /// The cause.
        #[source]
        source: Arc<BatchError>,
    },
    /// A blocking call was made inside of an async runtime, which it would have blocked.
    #[error("the blocking client cannot be used inside an async runtime")]
    InsideRuntime,
    /// The thread for the runtime of a blocking client could not be started.
    #[error("start the client's runtime")]
    Runtime {
        /// The operating system's error.
        #[source]
        source: Arc<io::Error>,
    },
    /// A server answered with something that no server of this version sends.
    #[error("{address} violated the protocol: {reason}")]
    Protocol {
        /// The server.
        address: String,
        /// The problem with the answer.
        reason: String,
    },
}

impl ClientError {
    /// Returns the code of the table.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Address { .. } | Self::InsideRuntime => ErrorCode::InvalidArgument,
            Self::Request { code, .. } => *code,
            Self::Unreachable { .. } => ErrorCode::Unreachable,
            Self::Broken { source, .. } => detail::broken_code(source),
            Self::Refused(refusal) => refusal.code,
            Self::Deadline { .. } => ErrorCode::Deadline,
            Self::UnknownOutcome { .. } | Self::PreviousValueLost { .. } => {
                ErrorCode::UnknownOutcome
            }
            Self::Corrupt { .. } => ErrorCode::Corrupt,
            Self::Runtime { .. } => ErrorCode::Io,
            Self::Halted { .. } => ErrorCode::Halted,
            Self::Closed | Self::Random { .. } | Self::Protocol { .. } => ErrorCode::Internal,
        }
    }

    /// Returns what the caller should do about it.
    pub fn kind(&self) -> ErrorKind {
        self.code().kind()
    }

    /// Returns the exit code of a command that ends with it.
    pub fn exit_code(&self) -> u8 {
        self.code().exit_code()
    }

    /// Returns whether sending the request again, later, may help.
    pub fn is_retryable(&self) -> bool {
        self.code().retry() == Retry::Automatic
            || matches!(
                self,
                Self::Unreachable { .. } | Self::Broken { .. } | Self::Deadline { .. }
            )
    }

    /// Returns the outcome of the write: `NotApplied` also if there was nothing to write, `None` if the error does not
    /// determine it.
    pub fn outcome(&self) -> Option<Outcome> {
        match self {
            Self::Refused(refusal) => refusal.outcome,
            Self::UnknownOutcome { .. } => Some(Outcome::Unknown),
            Self::PreviousValueLost { .. } => Some(Outcome::Applied),
            Self::Protocol { .. } => None,
            _ => Some(Outcome::NotApplied),
        }
    }

    /// Returns a command or flag that helps.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::Refused(refusal) if !refusal.hint.is_empty() => Some(&refusal.hint),
            Self::Unreachable { .. } => Some("prkdb serve"),
            _ => None,
        }
    }

    /// Returns the key's current version, if a write required another one.
    pub fn current_version(&self) -> Option<u64> {
        match self {
            Self::Refused(refusal) => refusal.current_version,
            _ => None,
        }
    }

    /// Returns the key on which a transaction failed.
    pub fn conflict(&self) -> Option<&ConflictKey> {
        match self {
            Self::Refused(refusal) => refusal.conflict.as_ref(),
            _ => None,
        }
    }

    /// Returns whether a transaction that ended with it may be run again from its start: nothing of it
    /// was applied, and on another snapshot it may be.
    pub fn is_conflict(&self) -> bool {
        crate::transaction::is_conflict(self.code())
    }

    /// Returns whether node and client disagree on the next sequence.
    pub(crate) fn has_lost_count(&self) -> bool {
        matches!(
            self.code(),
            ErrorCode::SequenceReused | ErrorCode::OutOfOrder | ErrorCode::UnknownProducer
        )
    }

    /// Makes the error of a detail that came inside a stream.
    pub fn from_detail(detail: ErrorDetail) -> Self {
        Self::Refused(Box::new(detail::refusal(detail, None)))
    }

    /// Makes the error of a call: of its detail, or of its gRPC code where there is none.
    pub fn from_status(status: &tonic::Status) -> Self {
        Self::Refused(Box::new(detail::of_status(status)))
    }
}

impl From<InputError> for ClientError {
    /// The client does not send a request that a server would refuse.
    fn from(error: InputError) -> Self {
        Self::Request { code: error.code, message: error.message }
    }
}

fn list(attempts: &[Attempt]) -> String {
    let each: Vec<String> =
        attempts.iter().map(|attempt| format!("{}: {}", attempt.address, attempt.reason)).collect();
    each.join("; ")
}
