//! Changes the row of an id, and sends its decision to the shards.
//!
//! Every write is conditional on the row's version, and every end on the transaction's number. So requests, the upkeep
//! and an earlier coordinator may all do this at once.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Mutex,
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_storage::{bug::bug, sequencer::WriteRequest};
use prkdb_types::{ErrorCode, command::EndTransaction, crc::crc32c};
use tokio::{
    sync::{RwLock, RwLockWriteGuard},
    time::{Instant, timeout_at},
};

use super::{Phase, Refusal, Row, connections::LastRequests, moves, store};
use crate::{Node, forward, outcome::Failure, proposer::no_leader, rows::Attempts};

/// How long one change may take. Its client then repeats it, or the upkeep finishes it.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(10);

/// What a node knows of transactions besides their rows. It may lose all of it.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    /// Shared by the changes in progress; a backup takes it alone.
    running: RwLock<()>,
    /// By transactional id.
    sent: Mutex<HashMap<String, Sent>>,
    pub(super) room: super::memory::Room,
    pub(super) requests: LastRequests,
}

/// A decision that is being sent.
#[derive(Debug)]
struct Sent {
    end: EndTransaction,
    /// The term of the sender. Another coordinator may have moved a partition without its knowledge.
    term: u64,
    /// The shards that have not confirmed it.
    left: BTreeSet<u32>,
}

impl Coordinator {
    /// Returns the shards that have not confirmed the decision of a row; `None` if this node has not sent it.
    pub(super) fn waits_for(&self, id: &str, row: &Row) -> Option<BTreeSet<u32>> {
        let sent = lock(&self.sent);
        sent.get(id)
            .filter(|sent| row.is_decided() && sent.end == end_of(row))
            .map(|sent| sent.left.clone())
    }

    /// Returns a row as clients see it: complete as soon as all shards have confirmed.
    pub(super) fn shown(&self, id: &str, row: Row) -> Row {
        if self.waits_for(id, &row).is_some_and(|shards| shards.is_empty()) {
            row.completed()
        } else {
            row
        }
    }

    /// Forgets the decisions that were sent, when this node no longer coordinates.
    pub(super) fn resign(&self) {
        lock(&self.sent).clear();
    }
}

/// Keeps all transactions as they are, until it is dropped.
#[derive(Debug)]
pub struct Pause<'a> {
    node: &'a Node,
    term: u64,
    _changes: RwLockWriteGuard<'a, ()>,
}

/// Waits for the changes in progress, and lets no transaction begin or end. Shards that are copied meanwhile, each
/// after a read barrier, have every transaction whole or not at all.
///
/// # Errors
/// [`ErrorCode::NotLeader`] unless this node leads the metadata shard.
pub async fn pause(node: &Node) -> Result<Pause<'_>, Failure> {
    let changes = node.transactions.running.write().await;
    Ok(Pause { node, term: node.check_leads(0)?, _changes: changes })
}

impl Pause<'_> {
    /// Ends the pause.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`] if another node may have coordinated meanwhile.
    pub async fn end(self) -> Result<(), Failure> {
        confirm(self.node, self.term).await
    }
}

/// Fails unless this node still leads the metadata shard in a term.
pub(super) async fn confirm(node: &Node, term: u64) -> Result<(), Failure> {
    node.catch_up_catalog().await?;
    if node.shard(0)?.term() == term { Ok(()) } else { Err(no_leader()) }
}

/// Returns the time of the metadata shard's log, by which transactions time out. If that time is paused, they
/// follow the clock.
pub(super) fn now_ms(node: &Node) -> Result<i64, Failure> {
    Ok(if node.config().pauses_retention {
        node.clock().wall_ms()
    } else {
        node.shard(0)?.now_ms()
    })
}

pub(super) fn cluster(node: &Node) -> u32 {
    crc32c(&node.history_id())
}

/// Returns a checksum that changes when the rows of the transactional IDs go back in time. It is never 0.
pub(super) fn metadata_history(node: &Node) -> u32 {
    let loss = node.last_loss(|shard| shard == 0).to_be_bytes();
    crc32c(&[node.cluster_id().as_slice(), &loss].concat()).max(1)
}

/// Returns a random producer id, so that nodes need not agree on a counter.
pub(super) fn new_producer() -> Result<i64, Failure> {
    let bits = getrandom::u64()
        .map_err(|error| Failure::new(ErrorCode::Internal, format!("generate an ID: {error}")))?;
    Ok((bits >> 1).cast_signed())
}

fn end_of(row: &Row) -> EndTransaction {
    EndTransaction {
        producer: row.writer.producer,
        number: row.number,
        is_commit: row.phase() == Phase::Committing,
    }
}

/// Changes the row of an id, and returns it when every shard has ended a transaction that the change decides.
///
/// `step` gets the row with no decision outstanding, and the term. It runs again if the row has changed meanwhile.
pub(super) async fn change(
    node: &Node,
    id: &str,
    step: impl Fn(Option<Row>, u64) -> Result<Row, Refusal>,
) -> Result<Row, Refusal> {
    let deadline = Instant::now() + CHANGE_TIME_MAX;
    let changing = async {
        let _running = node.transactions.running.read().await;
        let (term, mut attempts) = (node.check_leads(0)?, Attempts::default());
        loop {
            let stored = store::read(node, id)?;
            let known = match &stored {
                Some((row, _)) if row.is_decided() && bug!(DecidedTakenForComplete) => {
                    Some(row.clone().completed())
                }
                Some((row, _)) if row.is_decided() => {
                    Some(carry_out(node, term, id, row.clone()).await?)
                }
                other => other.as_ref().map(|(row, _)| row.clone()),
            };
            let (history, was_recovered) =
                (metadata_history(node), node.last_loss(|shard| shard == 0) > 0);
            let (next, is_own) = match known {
                Some(row) if row.is_from_other_history(cluster(node), history, was_recovered) => {
                    (Ok(row.restored(new_producer()?, history)), false)
                }
                known => (step(known, term), true),
            };
            let next = match next {
                Ok(next) if stored.as_ref().is_none_or(|(row, _)| *row != next) => next,
                unchanged => {
                    return confirm(node, term).await.map_err(Refusal::from).and(unchanged);
                }
            };
            let written = store::write(node, (id, stored.as_ref()), &next, (term, deadline)).await;
            if !attempts.is_applied(written)? || !is_own {
                continue;
            }
            if next.is_decided() {
                // The row says "complete" later, with the next transaction or by the upkeep. That saves a write here.
                return Ok(carry_out(node, term, id, next).await?);
            }
            lock(&node.transactions.sent).remove(id);
            return Ok(next);
        }
    };
    let late = || Failure::unknown("the transaction's state could not be changed in time").into();
    timeout_at(deadline, changing).await.unwrap_or_else(|_| Err(late()))
}

/// Ends a decided transaction in all its shards, unless this node has done so in this term.
async fn carry_out(node: &Node, term: u64, id: &str, row: Row) -> Result<Row, Failure> {
    let (own, end) = (&node.transactions, end_of(&row));
    let is_it = |sent: &Sent| (sent.end, sent.term) == (end, term);
    if lock(&own.sent).get(id).is_some_and(|sent| is_it(sent) && sent.left.is_empty()) {
        return Ok(row.completed());
    }
    let send = |shard| async move {
        end_in(node, shard, end).await?;
        // The last one stays until it is known that no partition has moved.
        if let Some(sent) = lock(&own.sent).get_mut(id).filter(|it| is_it(it) && it.left.len() > 1)
        {
            sent.left.remove(&shard);
        }
        Ok::<_, Failure>(())
    };
    loop {
        let places = moves::places(&node.catalog(), &row);
        let left: BTreeSet<u32> = places.iter().map(|place| place.shard).collect();
        lock(&own.sent).insert(id.to_owned(), Sent { end, term, left: left.clone() });
        let failed = join_all(left.into_iter().map(send)).await.into_iter().find_map(Result::err);
        if let Some(failure) = failed {
            // The address of a data shard's leader would mislead a client of the coordinator.
            return Err(Failure::unknown(failure.message));
        }
        if moves::settled_places(node, &row).await == places {
            lock(&own.sent).insert(id.to_owned(), Sent { end, term, left: BTreeSet::new() });
            return Ok(row.completed());
        }
    }
}

/// Ends a transaction in one shard, here or at its leader.
async fn end_in(node: &Node, shard: u32, end: EndTransaction) -> Result<(), Failure> {
    if let Some(leader) = node.leader_elsewhere(shard) {
        return forward::transactions::end(node, &leader, shard, end).await;
    }
    end_here(node, shard, end).await
}

/// Ends a transaction in a shard that this node leads.
pub(crate) async fn end_here(node: &Node, shard: u32, end: EndTransaction) -> Result<(), Failure> {
    node.write(shard, WriteRequest::End(end), Some(Instant::now() + CHANGE_TIME_MAX))
        .await
        .map(drop)
}
