//! Keeps a follower from receiving entries faster than it applies them.
//!
//! An entry stays in memory until it is applied. So a request with entries waits while the *backlog*, the committed entries that
//! are not applied, exceeds the shard's tail cache. Uncommitted entries do not count, because their commit may be in the waiting
//! request. The leader limits those itself.
//!
//! A request waits only until about one earlier request is applied, so the leader keeps receiving responses. Heartbeats and votes
//! use another connection, and never wait.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::{EntryPayload, raft::AppendEntriesRequest};
use prkdb_storage::{Shard, bug::bug, log::entry::LogId};
use tokio::sync::watch;

use super::Group;
use crate::raft::{published::Published, types::TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;

/// The unapplied requests that one stream has passed to Raft. Raft queues dozens of requests before the log has their entries,
/// so the log alone would show a backlog too late.
#[derive(Debug, Default)]
struct Passed {
    /// The last index and the size of each request.
    uncommitted: VecDeque<(u64, u64)>,
    committed: VecDeque<(u64, u64)>,
    committed_bytes: u64,
}

impl Passed {
    fn add(&mut self, request: &Request) {
        let sizes = request.entries.iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.0.body_bytes(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        });
        self.uncommitted
            .extend(request.entries.last().map(|last| (last.log_id.index, sizes.sum())));
        let Some(commit) = request.leader_commit else { return };
        while let Some((last, bytes)) =
            self.uncommitted.pop_front_if(|(last, _)| *last <= commit.index)
        {
            self.committed.push_back((last, bytes));
            self.committed_bytes += bytes;
        }
    }

    /// Forgets the applied requests, and returns the size of the other committed requests.
    fn backlog_bytes(&mut self, applied: u64) -> u64 {
        while let Some((_, bytes)) = self.committed.pop_front_if(|(last, _)| *last <= applied) {
            self.committed_bytes -= bytes;
        }
        self.committed_bytes
    }
}

struct Backlog {
    /// Weak, because the leader's stream can outlive the replica.
    shard: Weak<Shard>,
    published: Arc<Published>,
    applied: watch::Receiver<Option<LogId>>,
    passed: Passed,
}

impl Backlog {
    fn is_over_limit(&mut self) -> bool {
        let Some(shard) = self.shard.upgrade() else { return false };
        let applied = self.applied.borrow_and_update().map_or(0, |id| id.index);
        // After a restart, the log's own commit index can be ahead of the entries that Raft is going to apply.
        let (in_log, limit) = shard.backlog_bytes(applied, self.published.committed());
        in_log.max(self.passed.backlog_bytes(applied)) > limit && !bug!(BacklogUnlimited)
    }

    async fn admit(&mut self, request: &Request) {
        while !request.entries.is_empty() && self.is_over_limit() {
            if self.applied.changed().await.is_err() {
                // Raft has stopped, and refuses the request.
                break;
            }
        }
        self.passed.add(request);
    }
}

/// Delays the leader's requests while the replica's backlog is over its limit. Drop the stream when Raft has refused a request,
/// because it would wait for those entries to be applied.
pub(super) fn limited<S: Stream<Item = Request>>(
    group: &Group,
    requests: S,
) -> impl Stream<Item = Request> + use<S> {
    let backlog = Backlog {
        shard: Arc::downgrade(&group.shard),
        published: Arc::clone(&group.links.published),
        applied: group.applied.clone(),
        passed: Passed::default(),
    };
    stream::unfold((Box::pin(requests), backlog), |(mut requests, mut backlog)| async move {
        let request = requests.next().await?;
        backlog.admit(&request).await;
        Some((request, (requests, backlog)))
    })
}
