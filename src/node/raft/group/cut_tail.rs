//! A replica whose start cut the end off its log may have acknowledged that end.
//!
//! A torn write and a damaged last entry look alike. If it was damage, the replica's vote could elect a leader that lacks
//! an acknowledged write. So it first finds a *floor*: an entry at or after everything that it can have acknowledged.
//!
//! - The last entry of a leader is one, because a leader has every entry that is committed or will be.
//! - So is the latest of the last entries of all other voters, because a committed entry is on more than one replica.
//!
//! Until its own log reaches the floor, the replica does not campaign, and votes only for a log that does.
//!
//! An operator can *truncate* the same entries on several replicas. So a truncated replica accepts only a leader's floor, and
//! does not vote at all before it has reached it. Without a leader, it waits for a recovery.

use std::sync::{Arc, Mutex};

use futures_util::future::{BoxFuture, join_all};
use openraft::{
    network::{NetVote as _, RPCOption, RaftNetworkFactory},
    raft::{VoteRequest, VoteResponse},
    type_config::alias::{LogIdOf, VoteOf},
};
use prkdb_driver::signal::lock;
use prkdb_storage::{
    bug::bug,
    dir::{Note, ReplicaDir},
    disk::Disk,
};
use tracing::{info, warn};

use super::{Group, GroupOptions};
use crate::{
    raft::{
        membership::Member,
        types::{TypeConfig, from_log_id, to_log_id},
    },
    timeouts::PeerTimeout,
};

/// How long another voter may take to say where its log ends.
const ANSWER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);

/// The directory that has the note [`Note::CutTail`].
#[derive(Clone, Debug)]
pub(crate) struct CutTail {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: ReplicaDir,
    /// An operator has truncated the log, and no recovery covers that yet.
    pub(crate) is_truncated: bool,
}

#[derive(Clone, Debug)]
struct Floor {
    last: Option<LogIdOf<TypeConfig>>,
    /// The replica may have voted in every term up to this one.
    term: u64,
}

#[derive(Clone, Debug)]
enum State {
    /// The log has everything that the replica has acknowledged.
    Whole,
    NoFloor,
    Below(Floor),
}

type Answer = Option<VoteResponse<TypeConfig>>;

/// What a replica knows about the end that was cut.
pub(super) struct Doubt {
    state: Mutex<State>,
    /// Asks a replica for its vote and its last entry.
    ask: Box<dyn Fn(u64, Member) -> BoxFuture<'static, Answer> + Send + Sync>,
}

impl Doubt {
    pub(super) fn new(
        options: &GroupOptions,
        network: impl RaftNetworkFactory<TypeConfig> + Clone,
    ) -> Self {
        let time_max = options.connections.timeouts.of(ANSWER_TIME_MAX);
        let ask = move |to: u64, member: Member| -> BoxFuture<'static, Answer> {
            let mut network = network.clone();
            Box::pin(async move {
                // A trial vote in term 0 changes nothing, and every release answers it.
                let request = VoteRequest::new(VoteOf::<TypeConfig>::new(0, 0), None);
                let mut link = network.new_client(to, &member).await;
                link.pre_vote(request, RPCOption::new(time_max)).await.ok()
            })
        };
        let state = if options.cut_tail.is_some() { State::NoFloor } else { State::Whole };
        Self { state: Mutex::new(state), ask: Box::new(ask) }
    }

    /// Returns whether the replica may consider a candidate at all.
    fn admits(&self, candidate: &VoteRequest<TypeConfig>) -> bool {
        match &*lock(&self.state) {
            State::Whole => true,
            State::NoFloor => bug!(VotesAfterCut),
            State::Below(floor) => {
                candidate.last_log_id >= floor.last && candidate.vote.leader_id.term > floor.term
            }
        }
    }

    /// Keeps the lower of two floors, since a leader's log grows; returns it.
    fn lower(&self, found: Option<Floor>) -> Option<Floor> {
        let mut state = lock(&self.state);
        let known = match &*state {
            State::Whole => return None,
            State::NoFloor => None,
            State::Below(floor) => Some(floor.clone()),
        };
        let lowest = known.into_iter().chain(found).min_by_key(|floor| floor.last)?;
        *state = State::Below(lowest.clone());
        Some(lowest)
    }
}

impl Group {
    /// Returns whether this replica may lack entries that it has acknowledged.
    pub(crate) fn is_in_doubt(&self) -> bool {
        !matches!(*lock(&self.doubt.state), State::Whole)
    }

    /// Returns whether an operator has truncated the log, and the replica waits for a leader or a recovery.
    pub(crate) fn is_truncated(&self) -> bool {
        self.options.cut_tail.as_ref().is_some_and(|it| it.is_truncated) && self.is_in_doubt()
    }

    /// Answers a candidate, or says what the answer would be.
    pub(super) async fn answer_candidate(
        &self,
        asked: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, String> {
        let last_term = asked.last_log_id.map_or(0, |last| from_log_id(&last).term);
        let is_admitted = self.doubt.admits(&asked)
            && !self.is_truncated()
            && !self.is_before_recovery(last_term);
        let answered = if is_admitted && !is_pre_vote {
            self.raft.vote(asked).await
        } else {
            self.raft.pre_vote(asked).await
        };
        let mut answer = answered.map_err(|error| error.to_string())?;
        answer.vote_granted &= is_admitted;
        Ok(answer)
    }

    /// Returns once the log has everything that this replica can have acknowledged, and removes the note.
    pub(super) async fn settle_cut_tail(&self) {
        loop {
            let found = if self.is_truncated() {
                self.floor_of_leader().await
            } else if self.is_in_doubt() {
                self.find_floor().await
            } else {
                return;
            };
            let floor = self.doubt.lower(found);
            let last = self.shard.log_state().last.map(to_log_id);
            if floor.is_some_and(|floor| last >= floor.last) {
                break;
            }
            tokio::time::sleep(self.options.heartbeat).await;
        }
        // The entries that have arrived may not be synced yet.
        if self.shard.has_unflushed() {
            let Ok(mark) = self.shard.mark() else { return };
            let Ok(()) = self.installer.flusher.synced(mark).await else { return };
        }
        if !self.is_alone() {
            let shard = self.options.shard;
            info!(shard, "nothing is missing from the log that was cut: the replica votes again");
        }
        self.end_doubt();
    }

    /// Lets the replica vote again, and removes its notes.
    pub(super) fn end_doubt(&self) {
        let Some(CutTail { disk, dir, is_truncated }) = &self.options.cut_tail else { return };
        *lock(&self.doubt.state) = State::Whole;
        self.update_candidacy();
        let mut notes = is_truncated.then_some(Note::Truncated).into_iter().chain([Note::CutTail]);
        if let Err(error) = notes.try_for_each(|note| dir.erase(disk.as_ref(), note)) {
            warn!(shard = self.options.shard, %error, "the next start will ask the other nodes again");
        }
    }

    async fn floor_of_leader(&self) -> Option<Floor> {
        let (leader, member) = self.leader().filter(|(id, _)| *id != self.replica())?;
        // The truncation may have removed this replica's vote, so its term does not reveal a deposed leader.
        self.read_barrier().await.ok()?;
        let VoteResponse { vote, last_log_id, .. } = (self.doubt.ask)(leader, member).await?;
        (vote.committed && vote.leader_id.voted_for == leader)
            .then_some(Floor { last: last_log_id, term: vote.leader_id.term })
    }

    async fn find_floor(&self) -> Option<Floor> {
        let mut others = self.replicas();
        others.retain(|other| other.is_voter && other.id != self.replica());
        let asked = others.iter().map(|other| (self.doubt.ask)(other.id, other.member.clone()));
        let answers = join_all(asked).await;
        let own_term = self.shard.vote().map_or(0, |vote| vote.term);
        let floor_of = |answer: &VoteResponse<TypeConfig>| Floor {
            last: answer.last_log_id,
            term: answer.vote.leader_id.term,
        };
        let leader = others.iter().zip(&answers).find_map(|(other, answer)| {
            let answer = answer.as_ref()?;
            let (vote, leader) = (&answer.vote, &answer.vote.leader_id);
            (vote.committed && leader.voted_for == other.id && leader.term >= own_term)
                .then(|| floor_of(answer))
        });
        leader.or_else(|| {
            answers.iter().try_fold(Floor { last: None, term: own_term }, |highest, answer| {
                let floor = floor_of(answer.as_ref()?);
                Some(Floor {
                    last: highest.last.max(floor.last),
                    term: highest.term.max(floor.term),
                })
            })
        })
    }
}
