//! The simulated network between replicas.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{future::BoxFuture, stream};
use openraft::{
    OptionalSend,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
    type_config::alias::{SnapshotOf, VoteOf},
};
use prkdb_proto::v1;
use tokio::sync::mpsc;

use super::CLUSTER_ID;
use crate::raft::{
    Group,
    confirmers::{ConfirmationNetwork, Confirmations},
    damage::Damage,
    membership::Member,
    messages,
    network::unreachable,
    snapshot::SnapshotData,
    types::TypeConfig,
};

/// An answer that has not come by then does not come.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(800);

/// Decides the delays and losses of messages and disks.
pub trait Fate: fmt::Debug + Send + Sync + 'static {
    /// Returns after how long each copy of a message between two nodes arrives; of one that is lost there is none.
    fn message(&self, from: u64, to: u64) -> Vec<Duration>;
    /// Returns how long a disk takes until its next group is synced.
    fn sync(&self) -> Duration;
}

/// The simulated network.
#[derive(Debug)]
pub struct Wires {
    pub(super) fate: Arc<dyn Fate>,
    /// Those that run, and how often each was started.
    running: Mutex<BTreeMap<u64, (u64, Arc<Group>)>>,
}

impl Wires {
    /// Creates a network without replicas.
    pub fn new(fate: Arc<dyn Fate>) -> Arc<Self> {
        Arc::new(Self { fate, running: Mutex::default() })
    }

    pub(super) fn running(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, Arc<Group>)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn group(&self, replica: u64) -> Option<(u64, Arc<Group>)> {
        self.running().get(&replica).cloned()
    }

    fn is_running(&self, replica: u64, life: u64) -> bool {
        // Until it has started, a replica sends requests and answers none.
        self.running().get(&replica).is_none_or(|(running, _)| *running == life)
    }
}

/// Asks a replica; an error is no answer.
type Ask<T> = Arc<dyn Fn(Arc<Group>) -> BoxFuture<'static, Result<T, String>> + Send + Sync>;

/// A wire from a replica to another one.
#[derive(Clone, Debug)]
pub(super) struct Wire {
    ends: Ends,
    to: u64,
    to_node: u64,
}

impl Wire {
    async fn ask<T: Send + 'static>(&self, ask: Ask<T>) -> Result<T, Unreachable<TypeConfig>> {
        let (answer, mut answers) = mpsc::unbounded_channel();
        for delay in self.ends.wires.fate.message(self.ends.node, self.to_node) {
            let (wire, ask, answer) = (self.clone(), Arc::clone(&ask), answer.clone());
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                if !wire.ends.wires.is_running(wire.ends.from, wire.ends.life) {
                    return;
                }
                let Some((life, group)) = wire.ends.wires.group(wire.to) else { return };
                let Ok(answered) = ask(group).await else { return };
                let back = wire.ends.wires.fate.message(wire.to_node, wire.ends.node);
                let Some(delay) = back.first() else { return };
                tokio::time::sleep(*delay).await;
                if wire.ends.wires.is_running(wire.to, life) {
                    // The answer is late or a duplicate.
                    let _sent = answer.send(answered);
                }
            });
        }
        // Keep this end open: a lost message must cause a timeout, not an error.
        let answered = tokio::time::timeout(ANSWER_TIME_MAX, answers.recv()).await;
        drop(answer);
        answered.ok().flatten().ok_or_else(|| unreachable("no answer"))
    }

    async fn ask_for_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let ask = move |group: Arc<Group>| -> BoxFuture<'static, Result<_, String>> {
            let request = rpc.clone();
            Box::pin(async move { group.answer_candidate(request, is_pre_vote).await })
        };
        Ok(self.ask(Arc::new(ask)).await?)
    }
}

impl RaftNetworkV2<TypeConfig> for Wire {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let message = messages::from_append(&rpc, CLUSTER_ID);
        let ask = move |group: Arc<Group>| -> BoxFuture<'static, Result<_, String>> {
            let request = messages::to_append(message.clone());
            Box::pin(async move {
                let request = request.map_err(|error| error.to_string())?;
                group.raft.append_entries(request).await.map_err(|error| error.to_string())
            })
        };
        let answer = self.ask(Arc::new(ask)).await?;
        if let Ok(matched) = &answer {
            self.ends.damage.check_stream(matched.as_ref())?;
        }
        Ok(answer)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = messages::from_transfer(&rpc, v1::ReplicaAddress::default());
        let ask = move |group: Arc<Group>| -> BoxFuture<'static, Result<_, String>> {
            let request = message.clone();
            Box::pin(async move { group.take_over(&request).await })
        };
        match self.ask(Arc::new(ask)).await? {
            None => Ok(Ok(())),
            Some(refused) => Err(unreachable(refused).into()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        _vote: VoteOf<TypeConfig>,
        _snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // Only a damaged log is purged here, and its snapshot would be refused.
        Err(unreachable("snapshots are no part of this").into())
    }
}

/// Makes the wires of a replica.
#[derive(Clone, Debug)]
pub(super) struct Ends {
    pub(super) wires: Arc<Wires>,
    pub(super) from: u64,
    pub(super) node: u64,
    pub(super) life: u64,
    pub(super) damage: Arc<Damage>,
}

impl ConfirmationNetwork for Ends {
    fn confirmations(&self, to: u64, member: &Member, leader: v1::Ballot) -> Confirmations {
        let wire = Wire { ends: self.clone(), to, to_node: member.node_id };
        Box::pin(stream::unfold(wire, move |wire| async move {
            let ask = move |group: Arc<Group>| -> BoxFuture<'static, Result<bool, String>> {
                Box::pin(std::future::ready(Ok(group.links.published.confirms(leader.term))))
            };
            let confirms = wire.ask(Arc::new(ask)).await.unwrap_or(false);
            Some((confirms, wire))
        }))
    }
}

impl RaftNetworkFactory<TypeConfig> for Ends {
    type Network = Wire;

    async fn new_client(&mut self, to: u64, member: &Member) -> Wire {
        Wire { ends: self.clone(), to, to_node: member.node_id }
    }
}
