//! Linearizable reads: waits until this replica has every write acknowledged before the read.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::ReadPolicy;
use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use tokio::sync::{Mutex, watch};

use super::{Group, Leadership};
use crate::{raft::connections::Purpose, timeouts::PeerTimeout};

/// How long a read may wait for the leader, and for this replica to catch up.
const READ_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);
/// How long the leader may take to say its read index. After that another replica may lead: the client tries again and
/// finds it.
const INDEX_TIME_MAX: PeerTimeout = PeerTimeout::from_millis(800);
/// How long a read waits for the rounds before its own. A task whose thread hangs in a disk read may never end its round.
const TURN_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);

/// How long a read waits for the first sweep of a term. A full disk or a lost majority may hold that up.
const FIRST_SWEEP_TIME_MAX: PeerTimeout = PeerTimeout::from_millis(500);

/// The log's time decides what has expired, and stops without a leader or a majority. The first sweep of expired keys
/// after that carries it on, so reads wait for that.
#[derive(Debug, Default)]
pub(super) struct FirstSweep {
    /// The last term with a sweep; `None` if nobody sweeps.
    term: watch::Sender<Option<u64>>,
    /// This replica has not taken writes at some time since its last sweep. Its majority may return in the same term.
    is_due: watch::Sender<bool>,
}

/// Batches requests for the read index: one round answers all callers that asked before it began.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    asked: AtomicU64,
    /// The number of requests when the last round began, and its result.
    last: Mutex<(u64, Option<Result<ReadIndex, String>>)>,
}

/// A leader's answer after a majority has confirmed its leadership.
#[derive(Clone, Copy, Debug)]
struct ReadIndex {
    /// A replica that has applied this entry has everything that was acknowledged.
    index: u64,
    /// The term in which this replica itself leads; `None` if another one does.
    own_term: Option<u64>,
}

impl Group {
    /// Waits until a read here sees every write that was acknowledged before the call.
    ///
    /// # Errors
    /// No leader has a majority, or this replica does not catch up.
    ///
    /// Cancel safety: nothing is lost.
    pub(crate) async fn read_barrier(&self) -> Result<(), String> {
        if self.is_alone() {
            // A single voter acknowledges only applied writes.
            return match self.leadership() {
                Leadership::Leading(term) => {
                    self.wait_for_sweep_of(term).await;
                    Ok(())
                }
                _ => Err("no leader is known".to_owned()),
            };
        }
        let reading = async {
            self.wait_for_first_sweep().await;
            let index = self.index_after_sweep(self.read_index_of_round().await?).await;
            let mut applied = self.applied.clone();
            let reached = applied.wait_for(|id| id.is_some_and(|id| id.index >= index)).await;
            reached.map(drop).map_err(|_| "the node is stopping".to_owned())
        };
        // Boxed, or every call would be as large as a question to the leader.
        let read = tokio::time::timeout(self.timeouts().of(READ_TIME_MAX), Box::pin(reading)).await;
        read.unwrap_or_else(|_| Err("a quorum did not respond in time".to_owned()))
    }

    /// Waits until a majority has confirmed, after the call, that this replica leads in `term`: what it decided in that
    /// term before the call was decided on everything that was acknowledged.
    ///
    /// # Errors
    /// No majority answers, or the leader or the term has changed.
    ///
    /// Cancel safety: nothing is lost.
    pub(crate) async fn confirm_term(&self, term: u64) -> Result<(), String> {
        if bug!(TermNotConfirmed) {
            return Ok(());
        }
        let asked = tokio::time::timeout(
            self.timeouts().of(READ_TIME_MAX),
            Box::pin(self.read_index_of_round()),
        );
        let confirmed =
            asked.await.unwrap_or_else(|_| Err("a quorum did not respond in time".into()));
        match confirmed?.own_term {
            Some(own) if own == term => Ok(()),
            _ => Err(format!("this replica does not lead in term {term} any more")),
        }
    }

    async fn read_index_of_round(&self) -> Result<ReadIndex, String> {
        loop {
            let rounds = self.read_rounds.load_full();
            if let Some(result) = self.take_part(&rounds).await {
                return result;
            }
            drop(self.read_rounds.compare_and_swap(&rounds, Arc::default()));
        }
    }

    /// Returns the result of a round that begins after this call, or `None` if an earlier round does not end.
    async fn take_part(&self, rounds: &Rounds) -> Option<Result<ReadIndex, String>> {
        let number = rounds.asked.fetch_add(1, Ordering::SeqCst) + 1;
        let turn = tokio::time::timeout(self.timeouts().of(TURN_TIME_MAX), rounds.last.lock());
        let mut last = turn.await.ok()?;
        if last.0 >= number
            && let Some(result) = &last.1
        {
            return Some(result.clone());
        }
        // Everybody who has asked until now is answered by this round.
        let covered = rounds.asked.load(Ordering::SeqCst);
        let result = self.ask_read_index().await;
        *last = (covered, Some(result.clone()));
        if bug!(RunSharesEarlierConfirmation) {
            last.0 = rounds.asked.load(Ordering::SeqCst);
        }
        Some(result)
    }

    async fn ask_read_index(&self) -> Result<ReadIndex, String> {
        let (leader, member) = self.leader().ok_or("no leader is known")?;
        if leader == self.options.own.id {
            if self.lacks_quorum() {
                return Err("this leader cannot reach a quorum".to_owned());
            }
            return self.own_read_index().await;
        }
        let link = self.links.to(leader, &member, Purpose::Control);
        let asked = v1::ReadIndexRequest { to: Some(link.replica_address()) };
        let mut client = link.client().map_err(|error| error.to_string())?;
        let limit = self.timeouts().of(INDEX_TIME_MAX);
        let reply = link.answer_or_reason(limit, client.read_index(asked)).await?;
        Ok(ReadIndex { index: reply.index, own_term: None })
    }

    /// Returns the read index, as the leader: a majority has confirmed that it leads.
    ///
    /// # Errors
    /// It does not lead.
    pub(crate) async fn read_index(&self) -> Result<u64, String> {
        self.wait_for_first_sweep().await;
        Ok(self.index_after_sweep(self.own_read_index().await?).await)
    }

    /// Returns a read index. That of a leader whose majority has just returned includes its next sweep.
    async fn index_after_sweep(&self, read: ReadIndex) -> u64 {
        if read.own_term.is_none() || !*self.first_sweep.is_due.borrow() {
            return read.index;
        }
        let mut is_due = self.first_sweep.is_due.subscribe();
        // Boxed, or every read would be as large.
        let waiting = Box::pin(is_due.wait_for(|is_due| !is_due));
        let _late =
            tokio::time::timeout(self.timeouts().of(FIRST_SWEEP_TIME_MAX), waiting).await.is_err();
        read.index.max(self.shard.revision())
    }

    /// Confirms this leader outside Raft. If that fails or takes longer than a heartbeat interval, Raft is used too, and the first
    /// result counts: the followers may only be distant, or only the connections of the confirmations may be broken.
    async fn own_read_index(&self) -> Result<ReadIndex, String> {
        let own = |(term, index)| ReadIndex { index, own_term: Some(term) };
        let read = {
            let mut confirming = pin!(self.confirm_leadership());
            match tokio::time::timeout(self.options.heartbeat, confirming.as_mut()).await {
                Ok(Some(confirmed)) => return Ok(own(confirmed)),
                Ok(None) => return self.read_index_of_raft().await,
                Err(_slow) => tokio::select! {
                    biased;
                    Some(confirmed) = confirming => return Ok(own(confirmed)),
                    read = Box::pin(self.read_index_of_raft()) => read,
                },
            }
        };
        self.forget_confirmers();
        read
    }

    async fn read_index_of_raft(&self) -> Result<ReadIndex, String> {
        let read = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
        let (id, _) = read.map_err(|error| match error.api_error() {
            // Its own text lists the whole membership.
            Some(openraft::errors::LinearizableReadError::QuorumNotEnough(_)) => {
                "a quorum did not respond in time".to_owned()
            }
            Some(openraft::errors::LinearizableReadError::ForwardToLeader(_)) => {
                "the leader is changing".to_owned()
            }
            None => error.to_string(),
        })?;
        Ok(ReadIndex { index: id.index(), own_term: Some(**id.committed_leader_id()) })
    }

    /// Notes that expired keys were swept in a term; 0 if they will be.
    pub(crate) fn note_sweep(&self, term: u64) {
        self.first_sweep.term.send_replace(Some(term));
        self.first_sweep.is_due.send_replace(false);
    }

    /// Notes that this replica has stopped taking writes, and so sweeping.
    pub(crate) fn note_no_sweeps(&self) {
        self.first_sweep.is_due.send_replace(true);
    }

    /// Waits, as the leader, until expired keys were swept in its term.
    async fn wait_for_first_sweep(&self) {
        if let Leadership::Leading(term) | Leadership::Unconfirmed(term) = self.leadership() {
            self.wait_for_sweep_of(term).await;
        }
    }

    async fn wait_for_sweep_of(&self, term: u64) {
        let is_done = |swept: &Option<u64>| swept.is_none_or(|swept| swept >= term);
        if !is_done(&self.first_sweep.term.borrow()) {
            let mut swept = self.first_sweep.term.subscribe();
            // Boxed, or every read would be as large. The sender lives as long as the group.
            let waiting = Box::pin(swept.wait_for(is_done));
            let _late =
                tokio::time::timeout(self.timeouts().of(FIRST_SWEEP_TIME_MAX), waiting).await;
        }
    }
}
