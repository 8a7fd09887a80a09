//! Decides what a failure means for a collection.

use prkdb_documents::failure::Failure;
use prkdb_types::{ErrorCode, shell};

/// What happens after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// One side has changed under the process, which reads its state again without a message.
    Outdated,
    /// A cluster is unavailable, and the process waits.
    Transient,
    /// The operator must act. A service retries meanwhile.
    Lasting,
    /// The mirror cannot continue.
    Permanent,
}

pub(crate) fn code(failure: &Failure) -> Option<ErrorCode> {
    ErrorCode::from_name(failure.code())
}

pub(crate) fn severity(failure: &Failure) -> Severity {
    use ErrorCode as E;
    match code(failure) {
        Some(
            E::OutOfOrder | E::OffsetOutOfRange | E::CollectionNotFound | E::PartitionNotFound,
        ) => Severity::Outdated,
        Some(
            E::Unreachable
            | E::NodeUnreachable
            | E::NoLeader
            | E::NotLeader
            | E::Replaying
            | E::Stopping
            | E::Overloaded
            | E::Deadline
            | E::UnknownOutcome,
        ) => Severity::Transient,
        Some(E::MirrorBroken) => Severity::Permanent,
        _ => Severity::Lasting,
    }
}

/// Returns whether a failure may end without the operator.
pub(crate) fn is_passing(failure: &Failure) -> bool {
    matches!(severity(failure), Severity::Outdated | Severity::Transient)
}

/// Returns the failure with which a command exits after it has waited for a cluster in vain.
pub(crate) fn timed_out(failure: &Failure) -> Failure {
    let gave_up = Failure::of(ErrorCode::Unreachable, failure.message()).asking_nodes(false);
    gave_up.hint(
        failure.hint_text().unwrap_or_else(|| "check both clusters, or raise --timeout".to_owned()),
    )
}

pub(crate) fn outdated(message: impl Into<String>) -> Failure {
    Failure::of(ErrorCode::OutOfOrder, message)
}

pub(crate) fn unavailable(message: impl Into<String>) -> Failure {
    Failure::of(ErrorCode::NoLeader, message)
}

pub(crate) fn refused(message: impl Into<String>) -> Failure {
    Failure::of(ErrorCode::MirrorRefused, message)
}

pub(crate) fn broken(message: impl Into<String>) -> Failure {
    Failure::of(ErrorCode::MirrorBroken, message)
}

/// Returns what the operator can do with a mirror that cannot continue. Without the name, the promotion would end every mirror.
pub(crate) fn ways_out(name: &str) -> String {
    format!(
        "to copy it again, run: prkdb collection drop {}; to keep its records instead, run: prkdb mirror promote {}",
        shell::name_with(name, ""),
        shell::name_with(name, "--source-lost")
    )
}

/// Adds the way out to the failure for a batch of the source that PrkDB does not accept.
pub(crate) fn unstorable(failure: Failure) -> Failure {
    failure.hint("PrkDB cannot store this batch; when its consumers have read it, delete the records before that offset at the source, or overwrite its keys and wait for the compaction")
}

/// Returns the failure for a response of the source that breaks its protocol.
pub(crate) fn invalid_response(reason: impl std::fmt::Display) -> Failure {
    Failure::of(
        ErrorCode::BatchInvalid,
        format!("the source has sent an invalid response: {reason}"),
    )
}
