//! The leader's side of a repair or a move: it checks the node that asks, and takes the next step in its shard.

pub(super) mod soundness;

use prkdb_proto::v1::{self, replace_reply::State};
use tokio::time::timeout;
use tracing::{debug, info};

use super::{
    Cluster,
    addresses::find_replica,
    introduction::member_of,
    join::{admission::node_of, twins::Claim},
    place::moving::Holding,
};
use crate::{
    raft::{CHANGE_TIME_MAX, Change, Member, Replacement, Replica},
    shards::ShardHandle,
    timeouts::PeerTimeout,
};

/// How long the leader may take for one step, with its checks.
pub(super) const STEP_TIME_MAX: PeerTimeout = CHANGE_TIME_MAX;

fn reply(state: State, reason: String) -> v1::ReplaceReply {
    v1::ReplaceReply { state: state.into(), reason, ..v1::ReplaceReply::default() }
}

impl Cluster<'_> {
    /// Answers a node that wants a new replica to be a member, in the place of its old one if it has one.
    pub(crate) async fn answer_replace(self, asks: v1::ReplaceRequest) -> v1::ReplaceReply {
        let from = asks.from.unwrap_or_default();
        if from.cluster_id != self.node.cluster_id().as_slice() {
            return v1::ReplaceReply::default();
        }
        let Some(handle) = self.node.shards().both(asks.shard).find(|it| it.leads_group()) else {
            let leader = self.node.leader_elsewhere(asks.shard).map(|leader| leader.advertised);
            return v1::ReplaceReply { leader: leader.unwrap_or_default(), ..Default::default() };
        };
        if asks.asks_if_removed && asks.replica != 0 {
            let checked = timeout(
                self.node.timeouts().of(STEP_TIME_MAX),
                self.check_others_sound(&handle, &from, asks.replica),
            )
            .await;
            return match checked.unwrap_or_else(|_| Err("a quorum did not respond".to_owned())) {
                Ok(()) => reply(State::Removed, String::new()),
                Err(reason) => reply(State::Blocked, reason),
            };
        }
        let is_own = |it: &Replica| node_of(self.node, it) == from.node_id && it.id != asks.replica;
        let has_old = handle.group.replicas().iter().any(is_own);
        if self.node.shards().has_row(asks.shard) && (asks.asks_if_removed || !has_old) {
            let new = (!asks.asks_if_removed).then(|| (asks.replica, member_of(&from)));
            let step = timeout(
                self.node.timeouts().of(STEP_TIME_MAX),
                self.take_in(&handle, from.node_id, new),
            )
            .await;
            return step.ok().and_then(Result::ok).unwrap_or_default();
        }
        if asks.asks_if_removed {
            return v1::ReplaceReply::default();
        }
        let answer = self.answer_repair(&handle, &from, asks.replica).await;
        v1::ReplaceReply { is_repair: true, ..answer }
    }

    /// Takes the next step for a node without an old replica in a shard that has a row. `None` asks whether it is removed.
    async fn take_in(
        self,
        handle: &ShardHandle,
        node: u64,
        new: Option<(u64, Member)>,
    ) -> Result<v1::ReplaceReply, String> {
        self.node.catch_up_catalog().await.map_err(|failure| failure.to_string())?;
        let guard = handle.group.begin_change().await?;
        let (shard, role) = (handle.number, self.role_in(handle.number, node));
        let mut own = guard.replicas.clone();
        own.retain(|replica| node_of(self.node, replica) == node);
        let state = match (own.as_slice(), new.zip(role)) {
            _ if !handle.group.is_membership_applied() => State::Underway,
            ([], None) => State::Removed,
            ([], Some(((0, _), _))) => State::Underway,
            ([], Some(((id, member), role))) => {
                let known = self.node.connections().address(&member);
                if let Err(refusal) = self.reach(id, [known, member.address.clone()]).await {
                    return Ok(refusal);
                }
                info!(shard, node, replica = id, "a new replica is filled");
                let member = Member { is_standby: role == Holding::Standby, ..member };
                guard.apply(Change::AddLearners([(id, member)].into())).await?;
                State::Underway
            }
            ([one], Some(((id, _), role)))
                if one.id == id && (one.is_voter || role == Holding::Standby) =>
            {
                State::Done
            }
            _ => State::Underway,
        };
        Ok(reply(state, String::new()))
    }

    /// Takes the next step in putting the replica `new` in the place of a node's old one.
    async fn answer_repair(
        self,
        handle: &ShardHandle,
        from: &v1::Introduction,
        new: u64,
    ) -> v1::ReplaceReply {
        if let Err(refusal) = self.check_asker(handle, from, new).await {
            return refusal;
        }
        // An operator's change comes first.
        let Ok(_turn) =
            timeout(self.node.timeouts().of(STEP_TIME_MAX) / 10, self.member_changes.lock()).await
        else {
            return reply(State::Underway, String::new());
        };
        match handle.group.replace(from.node_id, (new, member_of(from))).await {
            Ok(Replacement::Underway) => reply(State::Underway, String::new()),
            Ok(Replacement::Blocked(reason)) => reply(State::Blocked, reason),
            Ok(Replacement::Done) => reply(State::Done, String::new()),
            Err(reason) => {
                debug!(shard = handle.number, %reason, "cannot go on with a repair; will retry");
                v1::ReplaceReply::default()
            }
        }
    }

    /// Makes sure that a replica which is no member yet runs at its address, and that its node runs nowhere else.
    async fn check_asker(
        self,
        handle: &ShardHandle,
        from: &v1::Introduction,
        new: u64,
    ) -> Result<(), v1::ReplaceReply> {
        let replicas = handle.group.replicas();
        let old = replicas.iter().find(|replica| replica.member.node_id == from.node_id);
        let Some(old) = old.filter(|_| new != 0 && replicas.iter().all(|it| it.id != new)) else {
            return Ok(());
        };
        let known = self.node.connections().address(&old.member);
        let checked = Claim::of(from).check(self.node, &known).await;
        checked.map_err(|failure| reply(State::Refused, failure.message.into_owned()))?;
        let found = self.reach(new, [known, from.address.clone()]).await?;
        self.node.peers().set_address(from.node_id, found);
        Ok(())
    }

    /// Returns at which address a new replica runs: the node's last one, or the one that it has named. A request may
    /// also arrive after its replica was given up.
    async fn reach(self, new: u64, places: [String; 2]) -> Result<String, v1::ReplaceReply> {
        find_replica(self.node, new, &places).await.ok_or_else(|| {
            reply(State::Blocked, format!("the leader cannot reach the node at {}", places[1]))
        })
    }

    /// Returns the shards that this node leads, and in which a running node is a member, but with none of the replicas
    /// that it runs. Its directory is a copy from before a repair.
    pub(super) async fn replaced_in(self, asks: &v1::AdmitRequest) -> Vec<u32> {
        let Some(from) = &asks.from else { return Vec::new() };
        let is_replaced = |handle: &ShardHandle| {
            let running = from.replicas.iter().filter(|it| it.shard == handle.number);
            let mut own = handle.group.replicas();
            own.retain(|replica| replica.member.node_id == from.node_id);
            let is_known = |it: &v1::ReplicaReport| {
                it.is_filling || own.iter().any(|own| own.id == it.replica)
            };
            handle.leads_group()
                && !own.is_empty()
                && running.clone().next().is_some()
                && !running.clone().any(is_known)
        };
        let mut shards = Vec::new();
        for handle in self.node.shards().local() {
            // A deposed leader has an outdated membership.
            if is_replaced(&handle)
                && handle.group.read_barrier().await.is_ok()
                && is_replaced(&handle)
            {
                shards.push(handle.number);
            }
        }
        shards
    }
}
