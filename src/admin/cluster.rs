//! The service `Members`: the nodes of the cluster, and its leaders.

use prkdb_node::{
    Added, Node, Removal, Retirement, Voters,
    context::{Admission, Context},
    metrics::Method,
    outcome::Failure,
    security::{Action, Resource},
};
use prkdb_proto::v1::{self, members_server::Members};
use tonic::{Request, Response, Status};

/// The service `Members`.
#[derive(Clone, Debug)]
pub struct MembersService {
    admission: Admission,
}

impl MembersService {
    /// Returns the service of a node.
    pub fn new(admission: Admission) -> Self {
        Self { admission }
    }
}

pub(super) fn to_message(Voters { before, after }: Voters) -> v1::Voters {
    v1::Voters { before, after }
}

/// Returns the leader's view of the members: only the leader knows their lag.
fn list(node: &Node) -> Result<Vec<v1::ClusterMember>, Failure> {
    node.check_leads(0)?;
    let metadata = node.shard(0)?;
    let last = metadata.shard.log_state().last.map_or(0, |last| last.index);
    let replicas = metadata.replicas().into_iter().map(|replica| {
        // A replica that was alone when it was registered has no address: it is this node.
        let is_leader = replica.member.node_id == 0 || replica.member.node_id == node.node_id();
        let id = if is_leader { node.node_id() } else { replica.member.node_id };
        v1::ClusterMember {
            node: id,
            rack: node.cluster().rack_of(id).unwrap_or_default(),
            is_leaving: node.cluster().is_leaving(id),
            address: if is_leader { node.advertised().to_owned() } else { replica.member.address },
            is_voter: replica.is_voter,
            is_leader,
            disk_is_full: node.cluster().has_full_disk(id),
            disk_is_stalled: node.cluster().has_stalled_disk(id),
            fault: node.cluster().fault_of_member(id).unwrap_or_default().to_owned(),
            is_unavailable: !node.cluster().is_up(id),
            lacks_room: node.cluster().lacks_room(id),
            lag: match replica.matched {
                _ if is_leader => Some(0),
                matched => matched.map(|matched| last.saturating_sub(matched)),
            },
            is_standby: replica.member.is_standby,
            silent_ms: replica.silence.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
            is_getting_snapshot: replica.is_getting_snapshot,
        }
    });
    let mut members: Vec<v1::ClusterMember> = replicas.collect();
    members.sort_by_key(|member| member.node);
    Ok(members)
}

/// Names the node of a change for the audit log.
fn note_member(context: &Context, node: u64, is_dry_run: bool) {
    context.changes(format_args!("node {node}{}", if is_dry_run { " (dry run)" } else { "" }));
}

#[prkdb_macros::service]
impl Members for MembersService {
    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersReply>, Status> {
        let context = self.admission.of(&request);
        let listed = async {
            context.authorise(Action::Observe, Resource::Cluster)?;
            Ok(v1::ListMembersReply { members: list(&context.node)? })
        };
        context.answer_read(Method::ListMembers, listed).await
    }

    async fn add_member(
        &self,
        request: Request<v1::AddMemberRequest>,
    ) -> Result<Response<v1::AddMemberReply>, Status> {
        let context = self.admission.of(&request);
        let added = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            let dry_run = request.get_ref().dry_run;
            let adding = Box::pin(context.node.cluster().add_member(request.into_inner()));
            let (node, voters, added) = adding.await?;
            let (is_changed, is_kept) = (added != Added::Known, added == Added::Kept);
            note_member(&context, node, dry_run);
            Ok(v1::AddMemberReply { node, is_changed, is_kept, voters: Some(to_message(voters)) })
        };
        context.answer(Method::AddMember, added).await
    }

    async fn recover(
        &self,
        request: Request<v1::RecoverRequest>,
    ) -> Result<Response<v1::RecoverReply>, Status> {
        let (context, asks) = (self.admission.of(&request), request.into_inner());
        let recovered = async {
            // The last node may be one that starts, and never serves without a majority.
            crate::debug::admit(&context)?;
            let dry_run = if asks.dry_run { " (dry run)" } else { "" };
            context.changes(format_args!(
                "lost nodes {:?}, shards given up {:?}{dry_run}",
                asks.lost, asks.give_up
            ));
            Box::pin(prkdb_node::recover(&context.node, &asks, context.deadline)).await
        };
        context.answer(Method::Recover, recovered).await
    }

    async fn promote_member(
        &self,
        request: Request<v1::PromoteMemberRequest>,
    ) -> Result<Response<v1::PromoteMemberReply>, Status> {
        let context = self.admission.of(&request);
        let v1::PromoteMemberRequest { node, dry_run } = request.into_inner();
        let promoted = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            note_member(&context, node, dry_run);
            let voters = context.node.cluster().promote_member(node, dry_run).await?;
            Ok(v1::PromoteMemberReply { voters: Some(to_message(voters)) })
        };
        context.answer(Method::PromoteMember, Box::pin(promoted)).await
    }

    async fn switch_roles(
        &self,
        request: Request<v1::SwitchRolesRequest>,
    ) -> Result<Response<v1::SwitchRolesReply>, Status> {
        let context = self.admission.of(&request);
        let v1::SwitchRolesRequest { node, demoted, dry_run } = request.into_inner();
        let switched = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            let suffix = if dry_run { " (dry run)" } else { "" };
            context.changes(format_args!("node {node}, demoted nodes {demoted:?}{suffix}"));
            let demoted = demoted.into_iter().collect();
            let voters = context.node.cluster().switch_roles(node, &demoted, dry_run).await?;
            let warnings = context.node.cluster().other_write_options(node, &demoted);
            Ok(v1::SwitchRolesReply { voters: Some(to_message(voters)), warnings })
        };
        context.answer(Method::SwitchRoles, Box::pin(switched)).await
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberReply>, Status> {
        let context = self.admission.of(&request);
        let v1::RemoveMemberRequest { node, dry_run } = request.into_inner();
        let removed = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            note_member(&context, node, dry_run);
            let Retirement { voters, is_pending, warnings } =
                Box::pin(context.node.cluster().retire_member(node, dry_run)).await?;
            Ok(v1::RemoveMemberReply { voters: Some(to_message(voters)), is_pending, warnings })
        };
        context.answer(Method::RemoveMember, removed).await
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> Result<Response<v1::ReplaceMemberReply>, Status> {
        let context = self.admission.of(&request);
        let v1::ReplaceMemberRequest { node, dry_run } = request.into_inner();
        let replaced = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            note_member(&context, node, dry_run);
            let removal = Removal::ToComeBack;
            let voters = context.node.cluster().remove_member(node, removal, dry_run).await?;
            Ok(v1::ReplaceMemberReply { voters: Some(to_message(voters)) })
        };
        context.answer(Method::ReplaceMember, Box::pin(replaced)).await
    }

    async fn list_shards(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> Result<Response<v1::ListShardsReply>, Status> {
        let context = self.admission.of(&request);
        let listed = async {
            context.authorise(Action::Observe, Resource::Cluster)?;
            context.node.cluster().list_shards().await
        };
        context.answer_read(Method::ListShards, listed).await
    }

    async fn list_voters(
        &self,
        request: Request<v1::ListVotersRequest>,
    ) -> Result<Response<v1::ListVotersReply>, Status> {
        let context = self.admission.of(&request);
        let listed = async {
            context.authorise(Action::Observe, Resource::Cluster)?;
            Box::pin(context.node.cluster().list_voters()).await
        };
        context.answer_read(Method::ListVoters, listed).await
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> Result<Response<v1::RebalanceReply>, Status> {
        let context = self.admission.of(&request);
        let planned = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            let v1::RebalanceRequest { dry_run, replicas, shards, .. } = *request.get_ref();
            context.changes(Resource::Cluster);
            for (name, count) in [("replicas", replicas), ("shards", shards)] {
                if count > 0 {
                    context.changes(format_args!("{name} {count}"));
                }
            }
            context.note_dry_run(dry_run);
            Box::pin(context.node.cluster().rebalance(request.into_inner())).await
        };
        context.answer(Method::Rebalance, planned).await
    }

    async fn move_shard(
        &self,
        request: Request<v1::MoveShardRequest>,
    ) -> Result<Response<v1::MoveShardReply>, Status> {
        let context = self.admission.of(&request);
        let v1::MoveShardRequest { shard, from, to } = request.into_inner();
        let moved = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            context.changes(format_args!("shard {shard} from node {from} to node {to}"));
            let is_changed = Box::pin(context.node.cluster().move_shard(shard, from, to)).await?;
            Ok(v1::MoveShardReply { is_changed })
        };
        context.answer(Method::MoveShard, moved).await
    }

    async fn drain(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainReply>, Status> {
        let context = self.admission.of(&request);
        let request = request.into_inner();
        let drained = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            let node = if request.node == 0 { context.node.node_id() } else { request.node };
            note_member(&context, node, false);
            if request.undo {
                context.changes("undo");
            }
            Box::pin(context.node.cluster().drain_member(request)).await?;
            Ok(v1::DrainReply {})
        };
        context.answer(Method::Drain, drained).await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        let context = self.admission.of(&request);
        let to = request.into_inner().to;
        let transferred = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            let leader = context.node.cluster().transfer_leader((to != 0).then_some(to)).await?;
            note_member(&context, leader, false);
            Ok(v1::TransferLeaderReply { leader })
        };
        context.answer(Method::TransferLeader, Box::pin(transferred)).await
    }
}
