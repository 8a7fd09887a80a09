//! Changes of the layout that an operator requests: a rebalance, the move of one replica, the removal of a node.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1;
use prkdb_storage::kv::{catalog::CollectionEntry, layout::Activity};
use prkdb_types::{ErrorCode, command::PreferredLeader};

use crate::{
    catalog::Turn,
    cluster::{
        Cluster, Removal, VOTERS_MAX, Voters,
        changes::refused,
        join::former::Former,
        place::plan::{Host, Movable, Part, PartitionMove, Picture, Placed, ReplicaMove},
        spare::Absence,
        voters::{faults_of, matters},
    },
    config::SHARDS_MAX,
    forward::figures,
    layout::{Founder, Layout, Row},
    outcome::Failure,
};

/// The removal of a node.
#[derive(Debug)]
pub struct Retirement {
    /// The voters of the metadata shard.
    pub voters: Voters,
    /// Its replicas have to move first.
    pub is_pending: bool,
    /// What the operator should know about the racks afterwards.
    pub warnings: Vec<String>,
}

fn listed(nodes: &BTreeSet<u64>) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Lists the nodes that cannot receive a replica, each as "; node 2 has a stalled disk".
fn faults_of_hosts(picture: &Picture) -> String {
    let hosts = picture.hosts.iter();
    hosts
        .filter_map(|(node, host)| Some(format!("; node {node} {}", host.fault?.predicate())))
        .collect()
}

/// Returns the steps from one picture to another, for an operator.
fn steps(before: &Picture, after: &Picture, partitions: Vec<PartitionMove>) -> Vec<v1::PlanStep> {
    let step = |what: &str, shard, (from, to), bytes, reason| v1::PlanStep {
        what: what.to_owned(),
        shard,
        from,
        to,
        bytes,
        reason,
    };
    let old = |shard: u32| before.shards.get(&shard).filter(|placed| !placed.nodes.is_empty());
    let new = after.shards.iter().filter(|(shard, _)| old(**shard).is_none());
    let new = new.map(|(shard, placed)| {
        step("shard", *shard, (0, 0), 0, format!("a new shard on nodes {}", listed(&placed.nodes)))
    });
    let replicas =
        before.moves_to(after).into_iter().filter_map(|ReplicaMove { shard, from, to }| {
            let reason = match (from, to) {
                (Some(from), Some(_)) if !before.hosts.contains_key(&from) => {
                    format!("node {from} is gone")
                }
                (Some(_), Some(_)) => {
                    "racks, disks or the numbers of replicas are uneven".to_owned()
                }
                _ => format!("each shard gets {} replicas", after.replicas),
            };
            Some(step(
                "replica",
                shard,
                (from.unwrap_or(0), to.unwrap_or(0)),
                old(shard)?.bytes,
                reason,
            ))
        });
    let partitions = partitions.into_iter().map(|PartitionMove { collection, part, to }| {
        let reason =
            format!("{collection}:{} goes to a shard with fewer of its partitions", part.number);
        step("partition", to, (part.shard.into(), to.into()), part.bytes, reason)
    });
    new.chain(replicas).chain(partitions).collect()
}

impl<'a> Cluster<'a> {
    /// Takes the catalogue's lock, and waits until no write of an earlier holder is pending: a layout is read, changed and
    /// written as a whole.
    pub(in crate::cluster) async fn layout_turn(self) -> Result<Turn<'a>, Failure> {
        let turn = Turn::take(self.node).await?;
        let node = self.node.catalog().leaders.get(&0).copied().unwrap_or(0);
        turn.prefer(vec![PreferredLeader { shard: 0, node }]).await?;
        Ok(turn)
    }

    /// Returns the nodes that can store replicas, the shards as a layout has them, and their sizes.
    pub(in crate::cluster) fn picture(self, layout: &Layout) -> Picture {
        let members = self.members().into_iter().filter(|member| !member.is_standby);
        let nodes =
            members.map(|it| if it.node_id == 0 { self.node.node_id() } else { it.node_id });
        let nodes = nodes.filter(|node| self.is_up(*node) && !layout.leaving.contains(node));
        let hosts = nodes.filter_map(|node| {
            let said = self.introduction_of(node)?;
            let (free, total) = (said.disk_free_bytes, said.disk_total_bytes);
            let fault = faults_of(self.node, node, 0).first(matters::TO_RECEIVE);
            Some((
                node,
                Host { rack: said.rack.clone(), can_lead: said.ready_ms > 0, fault, free, total },
            ))
        });
        let catalog = self.node.catalog();
        let shards = layout.rows.iter().map(|(shard, row)| {
            let view = self.shard_view(*shard);
            let leader = catalog.leaders.get(shard).copied().unwrap_or(view.leader);
            (*shard, Placed { nodes: row.nodes.clone(), leader, bytes: view.log_bytes })
        });
        Picture {
            hosts: hosts.collect(),
            shards: shards.collect(),
            replicas: layout.replicas as usize,
        }
    }

    /// Stores a layout with the nodes and leaders of a picture, as one entry.
    pub(in crate::cluster) async fn store_layout(
        self,
        turn: &Turn<'_>,
        mut layout: Layout,
        picture: &Picture,
    ) -> Result<(), Failure> {
        for (shard, placed) in &picture.shards {
            let founder = self.founder(placed);
            let row = layout.rows.entry(*shard).or_insert(Row { nodes: BTreeSet::new(), founder });
            // Its nodes may have gone down since the picture was made.
            if row.nodes.is_empty() && founder.is_none() {
                let message = format!("no node of the new shard {shard} responds");
                return Err(refused(message).with_hint("prkdb status"));
            }
            row.nodes.clone_from(&placed.nodes);
        }
        let leaders = picture.shards.iter().map(|(shard, placed)| (*shard, placed.leader));
        let leaders = self.other_leaders(&leaders.collect());
        let records = leaders.iter().map(PreferredLeader::to_record).chain([layout.to_record()]);
        turn.write(records.collect()).await
    }

    /// Returns the node that begins a new shard: its leader, or else any of its nodes that has reported.
    pub(in crate::cluster) fn founder(self, placed: &Placed) -> Option<Founder> {
        let nodes = std::iter::once(placed.leader).chain(placed.nodes.iter().copied());
        nodes.filter(|node| self.is_up(*node)).find_map(|node| {
            Some(Founder { node, incarnation: self.introduction_of(node)?.incarnation })
        })
    }

    /// Returns the layout that a cluster has in effect while it has stored none.
    pub(in crate::cluster) fn first_layout(self) -> Layout {
        let first_shards = self.node.shards().data_shards();
        let row = |shard| (shard, Row { nodes: self.node.voters_of_shard(shard), founder: None });
        let rows = (1..=first_shards).map(row).collect();
        Layout { cluster: self.node.cluster_id(), first_shards, rows, ..Layout::default() }
    }

    /// Plans replicas, shards and partitions, and stores the result unless this is a dry run. Returns the leaders.
    pub(in crate::cluster) async fn place_shards(
        self,
        turn: &Turn<'_>,
        asks: v1::RebalanceRequest,
        reply: &mut v1::RebalanceReply,
    ) -> Result<BTreeMap<u32, u64>, Failure> {
        let stored = self.node.shards().layout();
        let mut layout = stored.as_deref().cloned().unwrap_or_else(|| self.first_layout());
        layout.replicas = if asks.replicas == 0 { layout.replicas } else { asks.replicas };
        layout.has_fixed_shards |= asks.shards > 0;
        self.refresh_reports().await;
        let mut before = self.picture(&layout);
        for shard in layout.data_shards() + 1..=shards_wanted(&layout, &before, asks.shards)? {
            before.shards.insert(shard, Placed::default());
        }
        let after = before.balanced();
        let is_short = |placed: &Placed| {
            placed.nodes.iter().filter(|node| after.hosts.contains_key(node)).count()
                < after.replicas
        };
        if let Some((shard, placed)) = after.shards.iter().find(|(_, placed)| is_short(placed)) {
            let (count, bytes) = (after.replicas, placed.bytes);
            let faults = faults_of_hosts(&after);
            let message = format!(
                "fewer than {count} nodes have enough disk space for the {bytes} bytes of shard {shard}, and can receive it{faults}"
            );
            return Err(refused(message).with_hint("free disk space, or add a node"));
        }
        let partitions = after.spread(&self.movables().await);
        layout.spreads |= !partitions.is_empty();
        (reply.replicas, reply.steps) = (layout.replicas, steps(&before, &after, partitions));
        if !asks.dry_run {
            self.store_layout(turn, layout, &after).await?;
        }
        self.spread_votes(&after, asks.dry_run, reply).await?;
        let led = after.shards.into_iter().filter(|(_, placed)| placed.leader != 0);
        Ok(led.map(|(shard, placed)| (shard, placed.leader)).collect())
    }

    /// Returns the movable collections. A partition that is moving counts for its new shard.
    pub(in crate::cluster) async fn movables(self) -> Vec<Movable> {
        let catalog = self.node.catalog();
        let rows: Vec<&CollectionEntry> = catalog.live().filter(|row| row.is_movable()).collect();
        // A size that is not known only changes which partition moves.
        let _unknown = figures::refresh(self.node, &rows).await;
        let movable = |row: &CollectionEntry| {
            let parts = row.partitions.iter().map(|place| Part {
                number: place.number,
                shard: match row.activity(place.number) {
                    Activity::Moving { to_shard } => to_shard,
                    _ => place.shard,
                },
                bytes: figures::of(self.node, *place).size_bytes,
            });
            Movable { name: row.name.to_string(), parts: parts.collect() }
        };
        rows.into_iter().map(movable).collect()
    }

    pub(in crate::cluster) fn has_moving_partitions(self) -> bool {
        self.node.catalog().live().any(|row| {
            let mut activities = row.partitions.iter().map(|place| row.activity(place.number));
            activities.any(|activity| matches!(activity, Activity::Moving { .. }))
        })
    }

    /// Moves a replica to another node; returns whether the move is new. A move to the node that has the replica now
    /// cancels one.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], [`ErrorCode::PartitionNotFound`] for an unknown shard, [`ErrorCode::NodeNotFound`], and
    /// [`ErrorCode::MemberRefused`].
    pub async fn move_shard(self, shard: u32, from: u64, to: u64) -> Result<bool, Failure> {
        let turn = self.layout_turn().await?;
        if !self.node.shards().numbers().contains(&shard) {
            let message = format!("no shard {shard} in the cluster");
            return Err(
                Failure::new(ErrorCode::PartitionNotFound, message).with_hint("prkdb shard list")
            );
        }
        self.replicas_of(to)?;
        let layout = self.node.shards().layout().unwrap_or_default();
        self.refresh_reports().await;
        let mut picture = self.picture(&layout);
        let Some(placed) = picture.shards.get_mut(&shard) else {
            let hint = if shard == 0 { "" } else { "prkdb rebalance --replicas 3" };
            return Err(refused(format!("shard {shard} is on every node")).with_hint(hint));
        };
        let voters = self.node.voters_of_shard(shard);
        let arriving = placed.nodes.difference(&voters).next().copied();
        let from = arriving
            .filter(|_| from == to && !placed.nodes.contains(&to) && voters.contains(&to))
            .unwrap_or(from);
        match (placed.nodes.contains(&from), placed.nodes.contains(&to)) {
            (true, false) => {}
            (true, true) if from != to => {
                return Err(refused(format!("node {to} has a replica of shard {shard} already")));
            }
            (_, true) => return self.replicas_of(from).map(|_| false),
            (false, false) => {
                self.replicas_of(from)?;
                let message = format!(
                    "shard {shard} is on nodes {}, not on node {from}",
                    listed(&placed.nodes)
                );
                return Err(refused(message));
            }
        }
        let Some(host) = picture.hosts.get(&to) else {
            let message = format!(
                "node {to} cannot receive replicas: it is down, is being removed, or is a standby"
            );
            return Err(refused(message).with_hint("prkdb status"));
        };
        if let Some(fault) = host.fault.filter(|_| !voters.contains(&to)) {
            let message = format!("node {to} cannot receive replicas: {}", fault.clause());
            return Err(refused(message).with_hint("prkdb status"));
        }
        let (bytes, free) = (placed.bytes, host.free);
        let needed = prkdb_storage::room_for_copy(bytes, self.node.config().segment_bytes);
        if free < needed && !voters.contains(&to) {
            return Err(refused(format!(
                "shard {shard} has {bytes} bytes and needs {needed}, but node {to} has only {free} bytes available"
            )));
        }
        placed.nodes.remove(&from);
        placed.nodes.insert(to);
        placed.leader = if placed.leader == from { to } else { placed.leader };
        self.store_layout(&turn, Layout::clone(&layout), &picture).await.map(|()| true)
    }

    /// Removes a node for good. If its replicas have to move first, the leader of the metadata shard removes it later.
    ///
    /// # Errors
    /// As [`Cluster::remove_member`].
    pub async fn retire_member(
        self,
        node_id: u64,
        is_dry_run: bool,
    ) -> Result<Retirement, Failure> {
        self.node.check_leads(0)?;
        if Former::expected(self.node).iter().any(|it| it.node_id == node_id) {
            return Box::pin(self.retire_replaced(node_id, is_dry_run)).await;
        }
        self.replicas_of(node_id)?;
        let is_standby = self.is_standby(node_id);
        if is_standby || !self.node.shards().is_placed() {
            let voters = self.remove_member(node_id, Removal::ForGood, is_dry_run).await?;
            let warnings =
                if is_standby { Vec::new() } else { self.warnings_without(node_id, None) };
            return Ok(Retirement { voters, is_pending: false, warnings });
        }
        let turn =
            if is_dry_run { Turn::take(self.node).await? } else { self.layout_turn().await? };
        let mut layout = Layout::clone(&self.node.shards().layout().unwrap_or_default());
        layout.leaving.insert(node_id);
        self.refresh_reports().await;
        let mut after = self.picture(&layout);
        let (left, needed, faults) = (after.hosts.len(), after.replicas, faults_of_hosts(&after));
        after = self.without(after, &[node_id].into());
        if let Some(shard) =
            after.shards.iter().find_map(|(shard, it)| it.nodes.contains(&node_id).then_some(shard))
        {
            let message = format!(
                "no node can take shard {shard} from node {node_id}: the shard needs {needed} nodes with enough disk space, and {left} other nodes are up{faults}"
            );
            return Err(refused(message).with_hint("add a node, or: prkdb rebalance --replicas N"));
        }
        let voters = self.check_rest(node_id, Absence::Removal).await?;
        if !is_dry_run {
            self.store_layout(&turn, layout, &after).await?;
        }
        let warnings = self.warnings_without(node_id, Some(&after));
        Ok(Retirement { voters, is_pending: true, warnings })
    }

    /// Stops expecting a node after `member replace`, and places its shards on other nodes if they have space.
    async fn retire_replaced(self, node_id: u64, is_dry_run: bool) -> Result<Retirement, Failure> {
        let voters = Voters { before: self.voters(), after: self.voters() };
        let mut retirement = Retirement { voters, is_pending: false, warnings: Vec::new() };
        let is_placed_there =
            |layout: &Layout| layout.rows.values().any(|it| it.nodes.contains(&node_id));
        if self.node.shards().layout().is_some_and(|layout| is_placed_there(&layout)) {
            let turn =
                if is_dry_run { Turn::take(self.node).await? } else { self.layout_turn().await? };
            let layout = Layout::clone(&self.node.shards().layout().unwrap_or_default());
            self.refresh_reports().await;
            let after = self.without(self.picture(&layout), &[node_id].into());
            retirement.is_pending = after.shards.values().all(|it| !it.nodes.contains(&node_id));
            if !retirement.is_pending {
                retirement.warnings.push(format!(
                    "shards are still placed on node {node_id}: add a node, and run: prkdb rebalance"
                ));
            } else if !is_dry_run {
                self.store_layout(&turn, layout, &after).await?;
            }
        }
        // Last, so that an interrupted command can be repeated.
        if !is_dry_run {
            Former::stop_expecting(self.node, node_id).await?;
        }
        Ok(retirement)
    }

    /// Returns the warnings about racks once a node has left, and another has got its vote in the metadata shard.
    fn warnings_without(self, node_id: u64, after: Option<&Picture>) -> Vec<String> {
        let mut voters = self.node.voters_of_shard(0);
        if voters.remove(&node_id) {
            let hosts = after.into_iter().flat_map(|after| after.hosts.keys().copied());
            voters.extend(self.racks().next_voter(&voters, &hosts.collect()));
        }
        self.rack_warnings(&voters, after)
    }

    /// Returns whether a node is removed as soon as its replicas have moved.
    pub fn is_leaving(self, node_id: u64) -> bool {
        self.node.shards().layout().is_some_and(|layout| layout.leaving.contains(&node_id))
    }

    /// Lets a node that is leaving stay, with the replicas that have not moved yet.
    pub(in crate::cluster) async fn cancel_removal(self, node_id: u64) -> Result<(), Failure> {
        let turn = self.layout_turn().await?;
        // The removal itself holds this lock.
        let _alone = self.take_turn().await?;
        self.replicas_of(node_id)?;
        let mut layout = Layout::clone(&self.node.shards().layout().unwrap_or_default());
        layout.leaving.remove(&node_id);
        self.refresh_reports().await;
        let mut picture = self.picture(&layout);
        for (shard, placed) in &mut picture.shards {
            let voters = self.node.voters_of_shard(*shard);
            let arriving = placed.nodes.difference(&voters).next().copied();
            if let Some(arriving) = arriving.filter(|_| voters.contains(&node_id))
                && placed.nodes.insert(node_id)
            {
                placed.nodes.remove(&arriving);
                placed.leader = if placed.leader == arriving { node_id } else { placed.leader };
            }
        }
        self.store_layout(&turn, layout, &picture).await
    }

    /// Returns a picture in which other nodes have the votes of some nodes, and of all standbys. All other replicas
    /// stay, also on nodes that are down.
    pub(in crate::cluster) fn without(self, mut picture: Picture, gone: &BTreeSet<u64>) -> Picture {
        let staying = picture
            .shards
            .values()
            .flat_map(|placed| &placed.nodes)
            .filter(|it| !gone.contains(it) && !self.is_standby(**it));
        for node in staying {
            // Without room it gets no further replica.
            let rack = self.rack_of(*node).unwrap_or_default();
            picture.hosts.entry(*node).or_insert(Host { rack, can_lead: true, ..Host::default() });
        }
        let mut picture = picture.evacuated();
        for placed in picture.shards.values_mut() {
            // A standby keeps its copy in any case, so it does not wait for a replacement.
            if let Some(other) = placed.nodes.iter().copied().find(|it| !self.is_standby(*it)) {
                placed.nodes.retain(|it| !self.is_standby(*it));
                placed.leader = if self.is_standby(placed.leader) { other } else { placed.leader };
            }
        }
        picture
    }
}

/// Returns the number of data shards that a cluster is to have.
fn shards_wanted(layout: &Layout, picture: &Picture, asked: u32) -> Result<u32, Failure> {
    let (nodes, replicas, present) = (picture.hosts.len(), picture.replicas, layout.data_shards());
    if replicas == 0 {
        let message = "every node has every shard, and --shards needs a number of replicas";
        return Err(refused(message.to_owned()).with_hint("add --replicas 3"));
    }
    if replicas > VOTERS_MAX.min(nodes) {
        let message = format!(
            "a shard cannot have {replicas} replicas: the limit is {VOTERS_MAX} voters, and {nodes} nodes can store a replica"
        );
        return Err(refused(message).with_hint("prkdb member list"));
    }
    match asked {
        0 if layout.has_fixed_shards || nodes == replicas => Ok(present),
        0 => Ok(u32::try_from(nodes).unwrap_or(u32::MAX).min(SHARDS_MAX).max(present)),
        _ if (present..=SHARDS_MAX).contains(&asked) => Ok(asked),
        _ => Err(refused(format!(
            "the cluster has {present} data shards: none can be removed, and the limit is {SHARDS_MAX} (shards)"
        ))),
    }
}
