//! Membership changes that an operator requests.
//!
//! Everything is checked before anything changes: a change that would leave too few nodes to continue is refused. A
//! command changes only the membership of shard 0, and waits for the reconciler.

use std::{collections::BTreeSet, time::Duration};

use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tokio::{
    sync::MutexGuard,
    time::{Instant, sleep, timeout},
};
use tracing::info;

use super::{
    Cluster,
    introduction::member_of,
    join::{
        admission::{VOTERS_MAX, node_of},
        duplicates,
        former::{Former, cluster_size},
        intake::unreachable_advertised,
        twins::Claim,
    },
    lead::leaders::leave,
    next_change::of_node,
    spare::Absence,
    voters::{Fault, faults_of, matters},
};
use crate::{
    outcome::Failure,
    raft::{CHANGE_TIME_MAX, Change, Member, Replica},
    shards::ShardHandle,
    timeouts::PeerTimeout,
};

/// How long a change waits for the one before it.
const TURN_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);
/// Time limit for an invited node to start following.
const ADOPTION_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(8);
/// Polling interval while a command waits for the reconciler.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::MemberRefused, message)
}

/// The nodes that vote, before and after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// Before.
    pub before: Vec<u64>,
    /// After.
    pub after: Vec<u64>,
}

/// What a request to add a node has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Added {
    /// The node joins.
    New,
    /// It was a member already.
    Known,
    /// It was leaving, and stays.
    Kept,
}

/// Why a node is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The node leaves permanently.
    ForGood,
    /// The node leaves permanently, now that its replicas have moved. An operator may have cancelled that.
    AfterMoves,
    /// The node is a standby, and leaves.
    OfStandby,
    /// The node has lost its data, and will rejoin with an empty directory.
    ToComeBack,
}

impl<'a> Cluster<'a> {
    pub(super) fn replicas_of(self, node_id: u64) -> Result<Vec<Replica>, Failure> {
        let replicas = self.node.shard(0)?.replicas();
        let own: Vec<Replica> =
            replicas.into_iter().filter(|replica| node_of(self.node, replica) == node_id).collect();
        if own.is_empty() {
            let message = format!("node {node_id} is not a member of the cluster");
            return Err(
                Failure::new(ErrorCode::NodeNotFound, message).with_hint("prkdb member list")
            );
        }
        Ok(own)
    }

    /// Waits for the lock that allows one membership change at a time.
    pub(super) async fn take_turn(self) -> Result<MutexGuard<'a, ()>, Failure> {
        self.node.check_leads(0)?;
        self.check_disks()?;
        // The leader's own membership changes also take the lock, but only briefly.
        timeout(self.node.timeouts().of(TURN_TIME_MAX), self.member_changes.lock()).await.map_err(
            |_| {
                refused("another membership change is in progress".to_owned())
                    .with_hint("prkdb member list")
            },
        )
    }

    /// As [`Cluster::take_turn`]. Unless this is a dry run, this node then leads all shards.
    async fn gather_shards(self, is_dry_run: bool) -> Result<MutexGuard<'a, ()>, Failure> {
        let turn = self.take_turn().await?;
        if !is_dry_run {
            self.lead_all().await?;
        }
        Ok(turn)
    }

    pub(super) fn voters(self) -> Vec<u64> {
        self.node.voters_of_shard(0).into_iter().collect()
    }

    /// Returns whether a replica's node answers, with the directory that the cluster knows.
    pub(super) async fn answers(self, replica: &Replica) -> bool {
        !self.node.is_other(&replica.member)
            || self.ask_member(&replica.member).await.is_some_and(|from| from.replica == replica.id)
    }

    /// Refuses to remove a node that a shard needs.
    pub(super) async fn check_rest(
        self,
        node_id: u64,
        absence: Absence,
    ) -> Result<Voters, Failure> {
        let before = self.voters();
        let rest: BTreeSet<u64> = before.iter().copied().filter(|it| *it != node_id).collect();
        if rest.is_empty() {
            return Err(refused(format!("node {node_id} is the only voter")));
        }
        if self.members().iter().all(|it| it.is_standby || it.node_id == node_id) {
            return Err(refused(format!("all members except node {node_id} are standbys"))
                .with_hint(format!("first run: prkdb member promote {}", self.node.node_id())));
        }
        self.check_spare(node_id, absence).await?;
        let mut learners = self.possible_voters();
        learners.remove(&node_id);
        Ok(Voters { before, after: self.with_free_votes(rest, &learners).into_iter().collect() })
    }

    /// Applies the changes that `decide` returns for the replicas of some nodes in shard 0.
    pub(super) async fn change_record(
        self,
        nodes: &BTreeSet<u64>,
        decide: impl FnOnce(Vec<&Replica>) -> Vec<Change>,
    ) -> Result<(), Failure> {
        let metadata = self.node.shard(0)?;
        let guard = metadata.group.begin_change().await.map_err(|reason| {
            Failure::new(ErrorCode::NoLeader, format!("cannot change the members: {reason}"))
        })?;
        for change in
            decide(guard.replicas.iter().filter(|it| nodes.contains(&it.member.node_id)).collect())
        {
            guard.apply(change).await.map_err(|reason| {
                Failure::unknown(format!("the members may have changed: {reason}"))
                    .with_hint("prkdb member list")
            })?;
        }
        Ok(())
    }

    /// Waits until the local reconciler has removed a node that is turned away from every data shard without a placement.
    async fn await_departure(self, node_id: u64) -> Result<(), Failure> {
        let until = Instant::now() + self.node.timeouts().of(CHANGE_TIME_MAX);
        self.node.wake.all();
        loop {
            let mut shards = self.lead_all().await?.into_iter().filter(|it| it.number != 0);
            let has_node = |it: &ShardHandle| {
                of_node(&it.group.replicas(), node_id).is_some() || it.group.is_changing()
            };
            let Some(shard) = shards.find(|it| has_node(it)).map(|it| it.number) else {
                return Ok(());
            };
            if Instant::now() >= until {
                let message = format!(
                    "node {node_id} remains a member, because a quorum of shard {shard} did not confirm its removal"
                );
                return Err(Failure::unknown(message)
                    .with_hint("check prkdb status, and run the command again"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes a node from every shard. With `is_dry_run`, only returns the plan.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], also if the node leads: another one takes over, and is asked next.
    /// [`ErrorCode::NodeNotFound`]; [`ErrorCode::MemberRefused`] if too few nodes would be left, and for a node that
    /// runs and is to be replaced.
    pub async fn remove_member(
        self,
        node_id: u64,
        removal: Removal,
        is_dry_run: bool,
    ) -> Result<Voters, Failure> {
        // The catalogue's lock is always taken before `member_changes`.
        let catalog_turn = if is_dry_run { None } else { Former::lock(self.node).await? };
        let turn = self.gather_shards(is_dry_run).await?;
        let known = self.replicas_of(node_id)?;
        if removal == Removal::OfStandby && !known.iter().all(|replica| replica.member.is_standby) {
            return Err(refused(format!("node {node_id} is not a standby"))
                .with_hint(format!("prkdb member remove {node_id}")));
        }
        if removal == Removal::ToComeBack {
            for replica in &known {
                if self.answers(replica).await {
                    let address = self.node.connections().address(&replica.member);
                    let message =
                        format!("node {node_id} ({address}) is running and still has its data");
                    let hint = "to discard its data directory, stop the node first";
                    return Err(refused(message).with_hint(hint));
                }
            }
        }
        if removal == Removal::AfterMoves && !self.is_leaving(node_id) {
            return Err(refused(format!("the removal of node {node_id} is cancelled")));
        }
        let absence = if removal == Removal::ToComeBack { Absence::Loss } else { Absence::Removal };
        let voters = self.check_rest(node_id, absence).await?;
        if is_dry_run {
            return Ok(voters);
        }
        if node_id == self.node.node_id() {
            leave(self.node).await;
            drop(turn);
            self.node.check_leads(0)?;
            return Err(refused(format!(
                "node {node_id} is the leader, and no other node can take over"
            )));
        }
        if let Some((catalog_turn, Replica { member, .. })) =
            catalog_turn.zip(known.into_iter().next())
        {
            let members = cluster_size(self.node);
            Former::change(self.node, catalog_turn, |it| {
                it.note_removal(member, removal == Removal::ToComeBack, members);
            })
            .await?;
        }
        let _leaving = self.candidates.turn_away(node_id);
        // The metadata shard last: until then the node is a member, and the command can be repeated.
        self.await_departure(node_id).await?;
        self.change_record(&[node_id].into(), |own| {
            own.iter().map(|it| Change::Remove(it.id)).collect()
        })
        .await?;
        Ok(voters)
    }

    /// Adds a waiting node, or keeps one that is leaving. Returns its id and the voters.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`]; [`ErrorCode::MemberRefused`] for a node that does not answer, or belongs to a cluster.
    pub async fn add_member(
        self,
        asks: v1::AddMemberRequest,
    ) -> Result<(u64, Voters, Added), Failure> {
        let turn = self.gather_shards(asks.dry_run).await?;
        let v1::AddMemberRequest { address, node, is_standby, dry_run } = asks;
        let met = self.introduce(&address).await;
        let from = met.map_err(|reason| {
            let message =
                format!("cannot reach {address} from node {}: {reason}", self.node.node_id());
            let key =
                if self.node.security().keys().is_some() { " --cluster-key FILE" } else { "" };
            Failure::new(ErrorCode::NodeUnreachable, message)
                .with_hint(format!("start it with: prkdb serve --standby{key}"))
        })?;
        let from = from.from.unwrap_or_default();
        let voters = self.voters();
        let mut after = voters.clone();
        let is_member = from.replica != 0 && from.cluster_id == self.node.cluster_id().as_slice();
        self.check_added_address(&from, is_member).await?;
        if is_member && !is_standby && self.is_leaving(from.node_id) {
            drop(turn);
            if !dry_run {
                self.cancel_removal(from.node_id).await?;
            }
            return Ok((from.node_id, Voters { before: voters, after }, Added::Kept));
        }
        if from.address == self.node.advertised() {
            return Err(refused(format!(
                "{address} is node {} itself, which is the leader",
                from.node_id
            )));
        }
        if is_member {
            self.check_role(from.node_id, is_standby, &from.address)?;
            drop(turn);
            if !dry_run {
                // An earlier attempt may have been interrupted.
                self.await_replica(&address, from.node_id, &BTreeSet::new()).await?;
            }
            return Ok((from.node_id, Voters { before: voters, after }, Added::Known));
        }
        // This may be a retry after another leader invited the node.
        let joins = from.cluster_id == self.node.cluster_id().as_slice();
        if !from.awaits_adoption && !joins {
            let message = format!("the node at {address} is not waiting to be added to a cluster");
            return Err(refused(message).with_hint(
                "give it an empty data directory, and start it with: prkdb serve --standby",
            ));
        }
        if node != 0 && from.node_id != 0 && node != from.node_id {
            return Err(refused(format!("the node at {address} is node {}", from.node_id)));
        }
        let node_id = self.id_for(&from, node.max(from.node_id), is_standby)?;
        if !is_standby && after.len() < VOTERS_MAX && !after.contains(&node_id) {
            after.push(node_id);
            after.sort_unstable();
        }
        let voters = Voters { before: voters, after };
        if dry_run {
            return Ok((node_id, voters, Added::New));
        }
        drop(turn);
        if !is_standby {
            Former::clear_standby_mark(self.node, node_id).await?;
        }
        // A node with a new disk is added when its new replicas follow, and not while only its lost ones are listed.
        let known = self.node.shards().local().flat_map(|handle| handle.group.replicas());
        let is_lost = |id: &u64| from.replicas.iter().all(|running| running.replica != *id);
        let lost: BTreeSet<u64> = known.map(|replica| replica.id).filter(is_lost).collect();
        if from.awaits_adoption {
            self.call_in(&address, node_id, is_standby).await?;
        }
        self.await_replica(&address, node_id, &lost).await?;
        Ok((node_id, voters, Added::New))
    }

    /// Refuses the copy of a member that runs, and a new node that the leader cannot reach at its advertised address.
    async fn check_added_address(
        self,
        from: &v1::Introduction,
        is_member: bool,
    ) -> Result<(), Failure> {
        let replicas = self.node.member_replicas();
        let recorded = of_node(&replicas, from.node_id).map(|it| it.member.clone());
        let known = self.node.connections().address(&recorded.unwrap_or_else(|| member_of(from)));
        if is_member {
            return Claim::of(from).check(self.node, &known).await;
        }
        if !from.awaits_adoption {
            return Ok(());
        }
        for place in [&from.address, &known] {
            let there = self.node_at(place).await;
            if there.is_some_and(|it| it.address == from.address && it.awaits_adoption) {
                return Ok(());
            }
        }
        Err(unreachable_advertised(self.node, &from.address))
    }

    /// Returns the ID for a node that is to be added; `wanted` is 0 if nobody has chosen one. A node at the address of a
    /// member has lost that member's disk, and takes its place.
    fn id_for(
        self,
        from: &v1::Introduction,
        wanted: u64,
        is_standby: bool,
    ) -> Result<u64, Failure> {
        let members = self.members();
        let is_same = |it: &&v1::Member| it.node_id == wanted && it.address == from.address;
        match members.iter().find(is_same).or(duplicates::holder(&members, &from.address, 0)) {
            Some(former) if [0, former.node_id].contains(&wanted) => {
                self.check_role(former.node_id, is_standby, &from.address)?;
                Ok(former.node_id)
            }
            Some(former) => {
                let (message, hint) = duplicates::taken_address(former);
                Err(refused(message).with_hint(hint))
            }
            None if wanted == 0 => {
                let replicas = self.node.shard(0)?.replicas();
                Ok(self.candidates.free_id(
                    &from.address,
                    self.node.node_id(),
                    &replicas,
                    &Former::read(self.node),
                ))
            }
            None if *from.cluster_id != self.node.cluster_id()
                && self.replicas_of(wanted).is_ok() =>
            {
                let hint = duplicates::replacement_hint(&members, wanted);
                Err(refused(format!("the cluster already has a node {wanted}")).with_hint(hint))
            }
            None => Ok(wanted),
        }
    }

    /// Refuses to add a standby as a voter, or a voter as a standby.
    fn check_role(self, node_id: u64, is_standby: bool, address: &str) -> Result<(), Failure> {
        if self.replicas_of(node_id)?.iter().all(|replica| replica.member.is_standby) == is_standby
        {
            return Ok(());
        }
        let (is, hint) = if is_standby {
            ("a voting member", format!("if it has a new disk, run: prkdb member add {address}"))
        } else {
            let hint = format!(
                "prkdb member promote {node_id}; if it has a new disk, first run: prkdb replication add {address}"
            );
            ("a standby", hint)
        };
        Err(refused(format!("node {node_id} is {is}")).with_hint(hint))
    }

    /// Invites a node to join.
    async fn call_in(self, address: &str, node_id: u64, is_standby: bool) -> Result<(), Failure> {
        let asks =
            v1::AdoptRequest { address: self.node.advertised().to_owned(), node_id, is_standby };
        let asked =
            self.call(address, self.node.timeouts().of(ADOPTION_TIME_MAX), async |mut peer| {
                peer.adopt(asks).await
            });
        let why = asked.await.map_err(|reason| refused(format!("{address}: {reason}")))?.refused;
        if why.is_empty() { Ok(()) } else { Err(refused(format!("{address}: {why}"))) }
    }

    /// Waits until an invited node follows every shard.
    async fn await_replica(
        self,
        address: &str,
        node_id: u64,
        lost: &BTreeSet<u64>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let follows = |replicas: Vec<Replica>| {
            replicas
                .iter()
                .any(|replica| replica.member.node_id == node_id && !lost.contains(&replica.id))
        };
        while !self.node.shards().are_all(|handle| follows(handle.group.replicas())) {
            if began.elapsed() > self.node.timeouts().of(ADOPTION_TIME_MAX) {
                let message =
                    format!("node {node_id} ({address}) was invited, and has not joined yet");
                return Err(Failure::unknown(message).with_hint("prkdb member list"));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], [`ErrorCode::NodeNotFound`], [`ErrorCode::NodeUnreachable`];
    /// [`ErrorCode::MemberRefused`] for a node that lags, and at the limit of voters.
    pub async fn promote_member(self, node_id: u64, is_dry_run: bool) -> Result<Voters, Failure> {
        if !is_dry_run && self.is_standby(node_id) {
            Former::clear_standby_mark(self.node, node_id).await?;
        }
        let _turn = self.gather_shards(is_dry_run).await?;
        let known = self.replicas_of(node_id)?;
        let before = self.voters();
        let votes = |handle: &ShardHandle| {
            let mut replicas = handle.replicas().into_iter();
            replicas.any(|replica| node_of(self.node, &replica) == node_id && replica.is_voter)
        };
        let is_promoted = || {
            !self.is_standby(node_id)
                && self.node.shards().are_all(|it| votes(it) && !it.group.is_changing())
        };
        if is_promoted() {
            return Ok(Voters { after: before.clone(), before });
        }
        if !before.contains(&node_id) && before.len() >= VOTERS_MAX {
            return Err(refused(format!(
                "the cluster already has the maximum of {VOTERS_MAX} voters"
            ))
            .with_hint("remove one of them first with prkdb member remove ID, or make it a standby with prkdb member promote VOTER --demote ID"));
        }
        self.check_promotion(node_id, &known).await?;
        let mut after: BTreeSet<u64> = before.iter().copied().collect();
        after.insert(node_id);
        let voters = Voters { before, after: after.into_iter().collect() };
        if is_dry_run {
            return Ok(voters);
        }
        if self.is_standby(node_id) {
            info!(node = node_id, "a node is promoted");
            let promoted =
                |it: &Replica| (it.id, Member { is_standby: false, ..it.member.clone() });
            self.change_record(&[node_id].into(), |own| {
                vec![Change::Rename(own.into_iter().map(promoted).collect())]
            })
            .await?;
        }
        let until = Instant::now() + self.node.timeouts().of(CHANGE_TIME_MAX);
        while !is_promoted() {
            if Instant::now() >= until {
                let message =
                    format!("node {node_id} is promoted, but does not vote in every shard yet");
                return Err(Failure::unknown(message)
                    .with_hint("the promotion continues automatically: prkdb member list"));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(voters)
    }

    /// Refuses to promote a node that would delay or stop writes as a voter.
    async fn check_promotion(self, node_id: u64, known: &[Replica]) -> Result<(), Failure> {
        for replica in known {
            // An unreachable voter could cost the others their majority.
            if !self.answers(replica).await {
                let address = self.node.connections().address(&replica.member);
                let message = format!("node {node_id} ({address}) does not respond");
                return Err(Failure::new(ErrorCode::NodeUnreachable, message)
                    .with_hint("start the node, and then promote it"));
            }
        }
        // The node has just responded, so its last probe does not matter.
        let faults = faults_of(self.node, node_id, 0).with(Fault::Silent, false);
        if let Some(fault) = faults.first(matters::TO_RECEIVE) {
            let hint = match fault {
                Fault::Full => "free disk space on that node, and then promote it",
                _ => "check the disk and the links of that node, and then promote it",
            };
            let message = format!("node {node_id} cannot become a voter: {}", fault.clause());
            return Err(refused(message).with_hint(hint));
        }
        // Only a shard's leader knows how far a replica is.
        let everywhere = self.node.shards().everywhere()?.into_iter();
        for handle in everywhere.filter(|handle| handle.leads_group()) {
            let own = handle.replicas().into_iter().find(|own| own.member.node_id == node_id);
            if !own.as_ref().is_some_and(|own| handle.is_near(own)) {
                let matched = own.and_then(|own| own.matched).unwrap_or(0);
                let behind = handle.group.last_index().saturating_sub(matched);
                let number = handle.number;
                let message =
                    format!("node {node_id} is {behind} entries behind in shard {number}");
                return Err(refused(message).with_hint("try again when it has caught up"));
            }
            let has_all = own.is_some_and(|own| own.matched >= Some(handle.group.last_index()));
            if let Some(reason) = handle.group.unreadable().filter(|_| !has_all) {
                let number = handle.number;
                let message = format!(
                    "node {node_id} cannot receive a complete copy of shard {number}: {reason}"
                );
                return Err(refused(message).with_hint("prkdb status"));
            }
        }
        Ok(())
    }
}
