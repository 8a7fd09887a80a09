//! Turns errors of the client into failures.

use std::error::Error as _;

use prkdb_client::{ClientError, ErrorCode};

use super::failure::{Failure, Outcome, Stop};

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        failure(&error)
    }
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        failure(&error).into()
    }
}

/// Turns an error of the client into one of a command.
pub fn failure(error: &ClientError) -> Failure {
    if let ClientError::Address { .. } = error {
        return Failure::usage(error.to_string());
    }
    let (code, message) = match error {
        // A status without a cause was sent by a server, not made by the transport.
        ClientError::Broken { source, operation, .. } if source.source().is_none() => {
            (code_of(source.code()), format!("{operation}: {}", source.message()))
        }
        _ => (error.code(), error.to_string()),
    };
    let mut failure = Failure::of(code, message).retryable(error.is_retryable());
    if let Some(hint) = hint(error) {
        failure = failure.hint(hint);
    }
    if let Some(outcome) = error.outcome() {
        failure = failure.outcome(match outcome {
            prkdb_client::Outcome::NotApplied => Outcome::NotApplied,
            prkdb_client::Outcome::Unknown => Outcome::Unknown,
            prkdb_client::Outcome::Applied => Outcome::Applied,
        });
    }
    match error {
        ClientError::Broken { address, .. } | ClientError::Protocol { address, .. } => {
            failure.node(address.clone())
        }
        ClientError::Refused(refusal) if !refusal.leader_address.is_empty() => {
            failure.node(refusal.leader_address.clone())
        }
        _ => failure,
    }
}

/// Returns the error code for a status without details.
pub fn code_of(code: tonic::Code) -> ErrorCode {
    match code {
        tonic::Code::Cancelled => ErrorCode::Deadline,
        tonic::Code::Unavailable => ErrorCode::Unreachable,
        _ => ErrorCode::Internal,
    }
}

pub fn hint(error: &ClientError) -> Option<String> {
    match error {
        ClientError::Unreachable { attempts } if attempts.iter().any(|it| it.was_accepted) => {
            Some("check that the address has the node's gRPC port (serve --listen), and not its HTTP or Kafka port".to_owned())
        }
        ClientError::Unreachable { .. } => {
            Some("start a node with: prkdb serve, or specify one with: --server HOST:PORT; to wait for a node that is starting: prkdb health --ready --wait 30s".to_owned())
        }
        ClientError::Broken { operation: "scan", source, .. } if source.code() == tonic::Code::Cancelled => {
            Some("a node cancels an unread scan when memory is short (read-stream-bytes); write to a file instead of a pager".to_owned())
        }
        ClientError::Refused(refusal) if !refusal.hint.is_empty() => Some(refusal.hint.clone()),
        ClientError::UnknownOutcome { operation: "put" | "delete" | "expire", .. } => {
            Some("read the key to see whether it was applied".to_owned())
        }
        _ if error.code() == ErrorCode::KeyTooLarge => {
            Some("use a shorter key, or raise the limit: prkdb serve --max-key SIZE".to_owned())
        }
        _ if error.code() == ErrorCode::ValueTooLarge => {
            Some("use a smaller value, or raise the limit: prkdb serve --max-value SIZE".to_owned())
        }
        _ if error.outcome() == Some(prkdb_client::Outcome::Unknown) => {
            Some("the request may have been applied: check that before you retry it".to_owned())
        }
        _ => None,
    }
}
