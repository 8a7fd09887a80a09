//! The service `Members`: the nodes of the cluster, and its leaders.

use prkdb_node::{
    LeaderMove, Node, Removal, Voters,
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
        v1::ClusterMember {
            node: if is_leader { node.node_id() } else { replica.member.node_id },
            address: if is_leader { node.advertised().to_owned() } else { replica.member.address },
            is_voter: replica.is_voter,
            is_leader,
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

/// Returns the shards as the leader knows them.
fn list_shards(node: &Node) -> Result<Vec<v1::ClusterShard>, Failure> {
    node.check_leads(0)?;
    let shards = node.shards().all()?.into_iter().map(|handle| {
        let last = handle.shard.log_state().last.map_or(0, |last| last.index);
        let leader =
            node.leader_elsewhere(handle.number).map_or(node.node_id(), |leader| leader.node_id);
        let replicas = handle.replicas().into_iter().map(|replica| {
            // A replica that was alone when it was registered has no address: it is this node.
            let of =
                if replica.member.node_id == 0 { node.node_id() } else { replica.member.node_id };
            v1::ShardReplica {
                node: of,
                replica: replica.id,
                is_voter: replica.is_voter,
                is_leader: of == leader,
                lag: match replica
                    .matched
                    .or_else(|| node.cluster().known_end(handle.number, replica.id))
                {
                    _ if of == leader => Some(0),
                    matched => matched.map(|matched| last.saturating_sub(matched)),
                },
            }
        });
        v1::ClusterShard {
            shard: handle.number,
            leader: node.leader_of_shard(handle.number).unwrap_or(0),
            term: handle.current_term(),
            committed: handle.shard.committed().map_or(0, |id| id.index),
            applied: handle.shard.revision(),
            partitions: u32::try_from(handle.shard.catalog().partitions.len()).unwrap_or(u32::MAX),
            log_bytes: handle.shard.stats().log_bytes,
            replicas: replicas.collect(),
        }
    });
    Ok(shards.collect())
}

/// Names the node of a change for the audit log.
fn note_member(context: &Context, node: u64, is_dry_run: bool) {
    context.changes(format_args!("node {node}{}", if is_dry_run { " (dry run)" } else { "" }));
}

#[tonic::async_trait]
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
            let added = context.node.cluster().add_member(request.into_inner()).await?;
            let (node, voters, is_changed) = added;
            note_member(&context, node, dry_run);
            Ok(v1::AddMemberReply { node, is_changed, voters: Some(to_message(voters)) })
        };
        context.answer(Method::AddMember, added).await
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
        context.answer(Method::PromoteMember, promoted).await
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
            let voters =
                context.node.cluster().remove_member(node, Removal::ForGood, dry_run).await?;
            Ok(v1::RemoveMemberReply { voters: Some(to_message(voters)) })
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
        context.answer(Method::ReplaceMember, replaced).await
    }

    async fn list_shards(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> Result<Response<v1::ListShardsReply>, Status> {
        let context = self.admission.of(&request);
        let listed = async {
            context.authorise(Action::Observe, Resource::Cluster)?;
            Ok(v1::ListShardsReply { shards: list_shards(&context.node)? })
        };
        context.answer_read(Method::ListShards, listed).await
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> Result<Response<v1::RebalanceReply>, Status> {
        let context = self.admission.of(&request);
        let v1::RebalanceRequest { dry_run } = request.into_inner();
        let planned = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            let moves = context.node.cluster().rebalance(dry_run).await?;
            let moves = moves.into_iter().map(|LeaderMove { shard, from, to, reason }| {
                v1::LeaderMove { shard, from, to, reason }
            });
            Ok(v1::RebalanceReply { moves: moves.collect() })
        };
        context.answer(Method::Rebalance, planned).await
    }

    async fn drain(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainReply>, Status> {
        let context = self.admission.of(&request);
        let v1::DrainRequest { undo } = request.into_inner();
        let drained = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            if undo {
                context.node.cluster().undrain();
            } else {
                context.node.cluster().drain().await?;
            }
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
            Ok(v1::TransferLeaderReply { leader })
        };
        context.answer(Method::TransferLeader, transferred).await
    }
}
