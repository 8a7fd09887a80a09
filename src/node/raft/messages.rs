//! Converts between wire messages and openraft's types.

use std::{io, sync::Arc};

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
    type_config::alias::{EntryOf, LogIdOf, VoteOf},
};
use prkdb_proto::v1::{self, append_reply, log_entry};
use prkdb_storage::log::entry::{Frame, LogId, Vote, Write};
use prkdb_types::Batch;

use super::{
    membership::{membership_from_bytes, membership_to_bytes},
    types::{Proposal, TypeConfig, from_log_id, from_vote, to_log_id, to_vote},
};

/// Smaller batches are copied out of the receive buffer. The tail cache counts only the bytes of a batch, but a slice keeps the
/// whole buffer in memory, including its heartbeats and its unused capacity.
const SHARED_BYTES_MIN: usize = 64 << 10;

fn missing(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a peer's message has no {what}"))
}

pub(super) fn from_id(id: &LogIdOf<TypeConfig>) -> v1::EntryId {
    let LogId { term, index } = from_log_id(id);
    v1::EntryId { term, index }
}

pub(super) fn to_id(id: v1::EntryId) -> LogIdOf<TypeConfig> {
    to_log_id(LogId { term: id.term, index: id.index })
}

pub(super) fn from_ballot(vote: &VoteOf<TypeConfig>) -> v1::Ballot {
    let Vote { term, replica, is_committed } = from_vote(vote);
    v1::Ballot { term, replica, is_committed }
}

pub(super) fn to_ballot(ballot: Option<v1::Ballot>) -> io::Result<VoteOf<TypeConfig>> {
    let v1::Ballot { term, replica, is_committed } = ballot.ok_or_else(|| missing("ballot"))?;
    Ok(to_vote(Vote { term, replica, is_committed }))
}

pub(super) fn from_vote_request(
    request: &VoteRequest<TypeConfig>,
    to: v1::ReplicaAddress,
    is_pre_vote: bool,
) -> v1::VoteRequest {
    v1::VoteRequest {
        to: Some(to),
        ballot: Some(from_ballot(&request.vote)),
        last: request.last_log_id.as_ref().map(from_id),
        is_pre_vote,
        is_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Reads a request as that of an ordinary election. The message does not name the leader of a transfer.
pub(super) fn to_vote_request(request: &v1::VoteRequest) -> io::Result<VoteRequest<TypeConfig>> {
    Ok(VoteRequest::new(to_ballot(request.ballot)?, request.last.map(to_id)))
}

pub(super) fn from_vote_response(response: &VoteResponse<TypeConfig>) -> v1::VoteReply {
    v1::VoteReply {
        ballot: Some(from_ballot(&response.vote)),
        last: response.last_log_id.as_ref().map(from_id),
        is_granted: response.vote_granted,
    }
}

pub(super) fn to_vote_response(reply: v1::VoteReply) -> io::Result<VoteResponse<TypeConfig>> {
    Ok(VoteResponse {
        vote: to_ballot(reply.ballot)?,
        last_log_id: reply.last.map(to_id),
        vote_granted: reply.is_granted,
    })
}

pub(super) fn from_transfer(
    request: &TransferLeaderRequest<TypeConfig>,
    to: v1::ReplicaAddress,
) -> v1::TakeOverRequest {
    v1::TakeOverRequest {
        to: Some(to),
        leader: Some(from_ballot(request.from_leader())),
        last: request.last_log_id().map(from_id),
        next: *request.to_node_id(),
    }
}

pub(super) fn to_transfer(
    request: &v1::TakeOverRequest,
) -> io::Result<TransferLeaderRequest<TypeConfig>> {
    let last = request.last.map(to_id);
    Ok(TransferLeaderRequest::new(to_ballot(request.leader)?, request.next, last))
}

/// Returns a request to append. The bytes of batches are shared.
pub(super) fn from_append(
    request: &AppendEntriesRequest<TypeConfig>,
    cluster_id: [u8; 16],
) -> v1::AppendRequest {
    v1::AppendRequest {
        to: None,
        ballot: Some(from_ballot(&request.vote)),
        previous: request.prev_log_id.as_ref().map(from_id),
        committed: request.leader_commit.as_ref().map(from_id),
        entries: request.entries.iter().map(|entry| from_entry(entry, cluster_id)).collect(),
    }
}

/// Reads a request to append; the checksum of each batch is compared.
pub(super) fn to_append(
    request: v1::AppendRequest,
) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    Ok(AppendEntriesRequest {
        vote: to_ballot(request.ballot)?,
        prev_log_id: request.previous.map(to_id),
        entries: request.entries.into_iter().map(to_entry).collect::<io::Result<_>>()?,
        leader_commit: request.committed.map(to_id),
    })
}

pub(super) fn from_appended(result: &AppendResult<TypeConfig>) -> v1::AppendReply {
    use append_reply::{Matching, Result as Reply};
    let result = match result {
        Ok(last) => Reply::Matching(Matching { last: last.as_ref().map(from_id) }),
        Err(AppendError::Conflict { log_id, hint: _ }) => Reply::Conflict(from_id(log_id)),
        Err(AppendError::HigherVote(vote)) => Reply::Later(from_ballot(vote)),
    };
    v1::AppendReply { result: Some(result), ..Default::default() }
}

pub(super) fn to_appended(reply: v1::AppendReply) -> io::Result<AppendResult<TypeConfig>> {
    use append_reply::Result as Reply;
    Ok(match reply.result.ok_or_else(|| missing("result"))? {
        Reply::Matching(matching) => Ok(matching.last.map(to_id)),
        Reply::Conflict(id) => Err(AppendError::Conflict { log_id: to_id(id), hint: None }),
        Reply::Later(ballot) => Err(AppendError::HigherVote(to_ballot(Some(ballot))?)),
    })
}

fn from_entry(entry: &EntryOf<TypeConfig>, cluster_id: [u8; 16]) -> v1::LogEntry {
    use log_entry::Payload;
    let payload = match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Membership(set) => {
            Some(Payload::Membership(membership_to_bytes(set, cluster_id)))
        }
        EntryPayload::Normal(Proposal(write)) => Some(Payload::Write(from_write(write))),
    };
    v1::LogEntry { id: Some(from_id(&entry.log_id)), payload }
}

fn from_write(write: &Write) -> log_entry::Write {
    let frames = write.frames.iter().map(|frame| log_entry::Frame {
        partition: frame.partition,
        record_count: frame.record_count,
        base_offset: frame.base_offset,
        batch: frame.batch.to_bytes(),
    });
    log_entry::Write {
        sequencer_term: write.sequencer_term,
        sequence: write.sequence,
        append_time_ms: write.append_time_ms,
        frames: frames.collect(),
    }
}

fn to_entry(entry: v1::LogEntry) -> io::Result<EntryOf<TypeConfig>> {
    use log_entry::Payload;
    let payload = match entry.payload {
        None => EntryPayload::Blank,
        Some(Payload::Membership(bytes)) => {
            EntryPayload::Membership(membership_from_bytes(&bytes)?)
        }
        Some(Payload::Write(write)) => EntryPayload::Normal(Proposal(Arc::new(to_write(write)?))),
    };
    let id = entry.id.ok_or_else(|| missing("name of an entry"))?;
    Ok(openraft::Entry { log_id: to_id(id), payload })
}

fn to_write(write: log_entry::Write) -> io::Result<Write> {
    let frames = write.frames.into_iter().map(|frame| {
        let is_small = frame.batch.len() < SHARED_BYTES_MIN;
        let bytes = if is_small { Bytes::copy_from_slice(&frame.batch) } else { frame.batch };
        let batch = Batch::parse(bytes).map_err(io::Error::other)?;
        batch.verify_crc().map_err(io::Error::other)?;
        Ok(Frame {
            partition: frame.partition,
            record_count: frame.record_count,
            base_offset: frame.base_offset,
            batch,
        })
    });
    Ok(Write {
        sequencer_term: write.sequencer_term,
        sequence: write.sequence,
        append_time_ms: write.append_time_ms,
        frames: frames.collect::<io::Result<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use prkdb_types::ProducerStamp;

    use super::*;

    // A follower's tail cache used much more memory than it counted, because each small entry kept a receive buffer.
    #[test]
    fn replicated_batch_shares_the_receive_buffer_only_if_it_is_large() {
        for (size, is_shared) in [(100, false), (SHARED_BYTES_MIN, true)] {
            let batch =
                Batch::single(ProducerStamp::NONE, 0, None, Some(&vec![7; size]), &[]).unwrap();
            let buffer = batch.to_bytes();
            let frames = vec![log_entry::Frame { batch: buffer.clone(), ..Default::default() }];
            let write = to_write(log_entry::Write { frames, ..Default::default() }).unwrap();
            assert_eq!(!buffer.is_unique(), is_shared);
            assert_eq!(write.frames.first().unwrap().batch, batch);
        }
    }
}
