//! Passes writes to the proposer of their shard.

use std::{fmt, sync::Arc};

use prkdb_storage::sequencer::WriteRequest;
use prkdb_types::ErrorCode;
use tokio::{sync::oneshot, time::Instant};

use super::{Node, Phase};
use crate::{
    limits::names,
    outcome::{Failure, Reply, Written},
    proposer::{
        no_leader,
        queue::{Flow, PushError, QUEUE_WRITES_MAX},
    },
    router::Route,
};

/// A write on its way to a proposer.
pub struct Submission {
    /// The write.
    pub request: WriteRequest,
    /// The routes by which the names in the request were resolved. The write is refused if one is outdated.
    pub routes: Vec<Arc<Route>>,
    /// The source of the write, for fair queueing.
    pub from: Flow,
    /// Its weight in the fair queue.
    pub bytes: u64,
    /// The only term in which it may be decided; `None`: in any.
    pub term: Option<u64>,
    /// When the caller stops waiting.
    pub deadline: Option<Instant>,
    /// Whether the network may deliver another attempt of it later. An answer without a record then uses up its
    /// sequence.
    pub may_arrive_again: bool,
    /// The answer if it would append something. [`Node::submit`] sets it for a space quota that is used up.
    pub refusal: Option<Box<prkdb_storage::sequencer::Refusal>>,
    /// The callback for the answer.
    pub reply: Reply,
}

impl fmt::Debug for Submission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Submission").field("request", &self.request).finish_non_exhaustive()
    }
}

impl Node {
    /// Hands a write to a shard. Never blocks; the reply is called once, or dropped if the outcome is unknown.
    pub fn submit(&self, shard: u32, mut write: Submission) {
        if write.from != Flow::Node
            && let Err(failure) = self.cluster().accept_client_write()
        {
            return (write.reply)(Err(failure));
        }
        // `Turn` checks the changes of the catalogue, one of which stores the level.
        if let Err(failure) = crate::catalog::level_gate::check_previous_level(self)
            && !(shard == 0 && matches!(write.request, WriteRequest::Catalog { .. }))
        {
            return (write.reply)(Err(failure));
        }
        if self.quotas().has_full_space() {
            crate::quotas::refuse_if_full(self, &mut write);
        }
        if let Some(read_only) = write.routes.iter().find_map(|it| it.check_not_mirror().err()) {
            name_mirror(&mut write, read_only);
        }
        let refuse = match (self.phase(), self.shard(shard)) {
            (Phase::Stopping, _) => Failure::new(ErrorCode::Stopping, "the node is stopping"),
            (_, Err(failure)) => failure,
            (_, Ok(handle)) if !handle.is_leading() && self.leader_elsewhere(shard).is_some() => {
                self.check_leads(shard).err().unwrap_or_else(no_leader)
            }
            (_, Ok(_)) if self.waits_for_recovery(shard, &write.request) => {
                crate::fence::recovering()
            }
            (_, Ok(handle)) => match handle.queue.push(write) {
                Ok(()) => return,
                Err(PushError::Full(write)) => {
                    self.metrics.limit(names::SHARD_QUEUE);
                    let message = format!(
                        "shard {shard} has {QUEUE_WRITES_MAX} writes waiting ({})",
                        names::SHARD_QUEUE
                    );
                    (write.reply)(Err(Failure::new(ErrorCode::Overloaded, message)));
                    return;
                }
                Err(PushError::Closed(write)) => {
                    (write.reply)(Err(no_leader()));
                    return;
                }
            },
        };
        (write.reply)(Err(refuse));
    }

    /// Writes for the node itself and waits for the answer.
    ///
    /// # Errors
    /// The [`Failure`] the write was answered with; unknown if the deadline passed.
    ///
    /// Cancel safety: dropped, the write may still be applied.
    pub async fn write(
        &self,
        shard: u32,
        request: WriteRequest,
        deadline: Option<Instant>,
    ) -> Result<Written, Failure> {
        self.write_in(shard, None, request, deadline).await
    }

    /// As [`Node::write`], but only in `term` if there is one.
    pub(crate) async fn write_in(
        &self,
        shard: u32,
        term: Option<u64>,
        request: WriteRequest,
        deadline: Option<Instant>,
    ) -> Result<Written, Failure> {
        let (answer, answered) = oneshot::channel();
        let reply: Reply = Box::new(move |result| drop(answer.send(result)));
        self.submit(
            shard,
            Submission {
                request,
                routes: Vec::new(),
                from: Flow::Node,
                bytes: 0,
                term,
                deadline,
                may_arrive_again: false,
                refusal: None,
                reply,
            },
        );
        let unknown = || Failure::unknown("the node stopped before the write was applied");
        let answered = async { answered.await.unwrap_or_else(|_| Err(unknown())) };
        match deadline {
            None => answered.await,
            Some(deadline) => {
                tokio::time::timeout_at(deadline, answered).await.unwrap_or_else(|_| {
                    Err(Failure::unknown("the deadline passed; the write may still be applied"))
                })
            }
        }
    }
}

/// Gives the sequencer's refusal of a write to a mirror the name of that mirror, which a data shard does not know.
fn name_mirror(write: &mut Submission, Failure { message, hint, .. }: Failure) {
    let reply = std::mem::replace(&mut write.reply, Box::new(|_| {}));
    write.reply = Box::new(move |written| {
        reply(written.map_err(|failure| match failure.code {
            ErrorCode::ReadOnly => Failure { message, hint, ..failure },
            _ => failure,
        }));
    });
}
