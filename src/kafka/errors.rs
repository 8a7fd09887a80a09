//! From PrkDB's errors to Kafka's codes.

use std::io;

pub(super) use kafka_protocol::ResponseError as Code;
use prkdb_node::{groups::classic::Refusal, outcome::Failure};
use prkdb_types::{ErrorCode, ErrorKind, kafka_shape::Malformed};

/// Why a connection is closed. Kafka's protocol has no answer to a request that cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Closed {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Closed {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self::Refused(reason.into())
    }

    pub(super) fn truncated() -> Self {
        Self::new("the request is shorter than its length fields specify")
    }
}

impl From<Failure> for Closed {
    fn from(failure: Failure) -> Self {
        Self::new(failure.to_string())
    }
}

impl From<Malformed> for Closed {
    fn from(reason: Malformed) -> Self {
        Self::new(reason.to_string())
    }
}

impl From<bytes::TryGetError> for Closed {
    fn from(_: bytes::TryGetError) -> Self {
        Self::truncated()
    }
}

/// The node that a client sends a request to. Each has its own code for "ask another one".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Any,
    Leader,
    Coordinator,
    /// The coordinator of transactions.
    Transactions,
    Controller,
}

/// An error of a request, or of one of its items.
#[derive(Clone, Debug)]
pub(super) enum Error {
    Node(Box<Failure>),
    /// An error that only Kafka's protocol has; the message may be empty.
    Kafka(Code, String),
}

pub(super) type Result<T, E = Error> = std::result::Result<T, E>;

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Node(Box::new(failure))
    }
}

impl From<Code> for Error {
    fn from(code: Code) -> Self {
        Self::Kafka(code, String::new())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::from(match refusal {
            Refusal::MemberIdRequired(_) => Code::MemberIdRequired,
            Refusal::UnknownMember => Code::UnknownMemberId,
            Refusal::IllegalGeneration => Code::IllegalGeneration,
            Refusal::Rebalancing => Code::RebalanceInProgress,
            Refusal::Fenced => Code::FencedInstanceId,
            Refusal::InstanceInUse => Code::UnreleasedInstanceId,
            Refusal::FencedEpoch => Code::FencedMemberEpoch,
            Refusal::StaleEpoch => Code::StaleMemberEpoch,
            Refusal::InconsistentProtocol => Code::InconsistentGroupProtocol,
            Refusal::Full => Code::GroupMaxSizeReached,
            Refusal::Subscribed => Code::GroupSubscribedToTopic,
            Refusal::Failed(failure) => return failure.into(),
        })
    }
}

impl Error {
    pub(super) fn code(&self, role: Role) -> Code {
        match self {
            Self::Node(failure) => code_of(failure.code, role),
            Self::Kafka(code, _) => *code,
        }
    }

    /// Returns the nearest error of PrkDB, for the audit log.
    pub(super) fn failure(&self) -> Failure {
        let code = match self {
            Self::Node(failure) => return Failure::clone(failure),
            Self::Kafka(code, _) => match code {
                Code::TopicAuthorizationFailed | Code::TransactionalIdAuthorizationFailed => {
                    ErrorCode::PermissionDenied
                }
                Code::TopicAlreadyExists => ErrorCode::CollectionExists,
                Code::UnknownTopicId => ErrorCode::CollectionNotFound,
                Code::OffsetOutOfRange => ErrorCode::OffsetOutOfRange,
                Code::NotLeaderOrFollower => ErrorCode::NotLeader,
                Code::RequestTimedOut => ErrorCode::VersionMismatch,
                Code::UnknownMemberId
                | Code::IllegalGeneration
                | Code::RebalanceInProgress
                | Code::GroupSubscribedToTopic => ErrorCode::GroupActive,
                _ => ErrorCode::InvalidArgument,
            },
        };
        Failure::new(code, "")
    }

    pub(super) fn message(&self) -> Option<String> {
        let message = match self {
            Self::Node(failure) if failure.hint.is_empty() => failure.to_string(),
            Self::Node(failure) => format!("{failure}; hint: {}", failure.hint),
            Self::Kafka(_, message) => message.clone(),
        };
        // A message may quote the request, and older versions take only short strings.
        (!message.is_empty()).then(|| message.chars().take(1000).collect())
    }
}

/// Refuses a request for which PrkDB has a command of its own.
pub(super) fn use_command(reason: &str, command: &str) -> Result<()> {
    Err(Error::Kafka(Code::PolicyViolation, format!("{reason}; use: prkdb {command}")))
}

fn code_of(code: ErrorCode, role: Role) -> Code {
    use ErrorCode as E;
    let is_transient = matches!(code.kind(), ErrorKind::Retry | ErrorKind::Unavailable);
    match (code, role) {
        (E::NotLeader | E::NoLeader | E::Replaying | E::Stopping, _) => match role {
            Role::Any => Code::LeaderNotAvailable,
            Role::Leader => Code::NotLeaderOrFollower,
            Role::Coordinator | Role::Transactions => Code::NotCoordinator,
            Role::Controller => Code::NotController,
        },
        // Consumers treat most other codes of a coordinator as fatal.
        (E::DiskFull, Role::Transactions) => Code::CoordinatorNotAvailable,
        (_, Role::Coordinator | Role::Transactions)
            if is_transient || code == E::VersionMismatch =>
        {
            Code::CoordinatorNotAvailable
        }
        (E::InvalidArgument, Role::Coordinator) => Code::InvalidGroupId,
        (E::MessageTooLarge, Role::Coordinator) => Code::InvalidCommitOffsetSize,
        (E::PermissionDenied, Role::Coordinator) => Code::GroupAuthorizationFailed,
        (E::PermissionDenied, _) => Code::ClusterAuthorizationFailed,
        (E::Unauthenticated, _) => Code::SaslAuthenticationFailed,
        (E::CollectionNotFound | E::PartitionNotFound, _) => Code::UnknownTopicOrPartition,
        (E::CollectionExists, _) => Code::TopicAlreadyExists,
        (E::OffsetOutOfRange, _) => Code::OffsetOutOfRange,
        (E::BatchCorrupt, _) => Code::CorruptMessage,
        (E::MessageTooLarge | E::ValueTooLarge, _) => Code::MessageTooLarge,
        (E::BatchInvalid | E::WrongPartition | E::KeyTooLarge | E::KeyEmpty, _) => {
            Code::InvalidRecord
        }
        (E::OutOfOrder | E::SequenceReused, _) => Code::OutOfOrderSequenceNumber,
        (E::ProducerFenced, _) => Code::InvalidProducerEpoch,
        (E::UnknownProducer, _) => Code::UnknownProducerId,
        (E::DiskFull | E::IndexMemory | E::Corrupt, _) => Code::KafkaStorageError,
        (E::QuotaExceeded | E::ReadOnly, _) => Code::PolicyViolation,
        (E::GroupNotFound, _) => Code::GroupIdNotFound,
        (E::GroupActive, _) => Code::NonEmptyGroup,
        // The table of errors is open to additions: their kind decides.
        _ => match code.kind() {
            ErrorKind::Retry | ErrorKind::Unavailable => Code::RequestTimedOut,
            ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Conflict => Code::InvalidRequest,
            ErrorKind::Corrupt | ErrorKind::Internal => Code::UnknownServerError,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_clients_retry_what_our_client_retries() {
        for code in
            ErrorCode::ALL.iter().filter(|code| code.retry() == prkdb_types::Retry::Automatic)
        {
            for role in [Role::Any, Role::Leader, Role::Coordinator, Role::Controller] {
                assert!(code_of(*code, role).is_retriable(), "{code:?} of {role:?}");
            }
        }
    }
}
