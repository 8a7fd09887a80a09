//! The service `Groups`: consumer groups.

use std::sync::Arc;

use prkdb_proto::v1::{self, groups_server::Groups};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Request, Response, Status, Streaming};

use crate::context::Admission;
use crate::{
    groups::{commits, describe::describe_all, join, reset},
    metrics::Method,
};

/// The service `Groups`.
#[derive(Clone, Debug)]
pub struct GroupsService {
    admission: Admission,
    stop: CancellationToken,
    /// Removes members whose session has expired; ends with the service.
    _watch: Arc<AbortOnDropHandle<()>>,
}

impl GroupsService {
    /// Returns the service of a node. Its streams end when `stop` is cancelled. Needs a tokio runtime.
    pub fn new(admission: Admission, stop: CancellationToken) -> Self {
        let node = Arc::clone(&admission.node);
        let watch = tokio::spawn(async move { node.coordinator().watch(&node).await });
        Self { admission, stop, _watch: Arc::new(AbortOnDropHandle::new(watch)) }
    }
}

#[prkdb_macros::service]
impl Groups for GroupsService {
    async fn list_groups(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsReply>, Status> {
        let context = self.admission.of(&request);
        let listed = async {
            let described = describe_all(&context, Vec::new()).await?.groups;
            let groups = described.into_iter().filter_map(|described| described.group).collect();
            Ok(v1::ListGroupsReply { groups })
        };
        context.answer_read(Method::ListGroups, Box::pin(listed)).await
    }

    async fn describe_groups(
        &self,
        request: Request<v1::DescribeGroupsRequest>,
    ) -> Result<Response<v1::DescribeGroupsReply>, Status> {
        let context = self.admission.of(&request);
        let described = async {
            let mut reply = describe_all(&context, request.into_inner().groups).await?;
            if context.part.is_none() {
                crate::groups::describe::add_waits(&context.node, &mut reply.groups).await;
            }
            Ok(reply)
        };
        context.answer_read(Method::DescribeGroups, Box::pin(described)).await
    }

    async fn fetch_offsets(
        &self,
        request: Request<v1::FetchOffsetsRequest>,
    ) -> Result<Response<v1::FetchOffsetsReply>, Status> {
        let context = self.admission.of(&request);
        let fetched = commits::fetch(&context, request.into_inner());
        context.answer_read(Method::FetchOffsets, fetched).await
    }

    async fn commit_offsets(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsReply>, Status> {
        let context = self.admission.of(&request);
        let committed = commits::commit(&context, request.into_inner());
        context.answer(Method::CommitOffsets, committed).await
    }

    type JoinStream = join::Replies;

    async fn join(
        &self,
        request: Request<Streaming<v1::JoinRequest>>,
    ) -> Result<Response<Self::JoinStream>, Status> {
        let context = self.admission.of(&request);
        let joined = join::join(&context, &self.stop, request.into_inner());
        context.open(Method::JoinGroup, joined).await
    }

    async fn delete_group(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupReply>, Status> {
        let context = self.admission.of(&request);
        let name = request.into_inner().group;
        context.answer(Method::DeleteGroup, commits::delete(&context, &name)).await
    }

    async fn delete_offsets(
        &self,
        request: Request<v1::DeleteOffsetsRequest>,
    ) -> Result<Response<v1::DeleteOffsetsReply>, Status> {
        let context = self.admission.of(&request);
        let deleted = commits::delete_offsets(&context, request.into_inner());
        context.answer(Method::DeleteOffsets, deleted).await
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveGroupMemberRequest>,
    ) -> Result<Response<v1::RemoveGroupMemberReply>, Status> {
        let context = self.admission.of(&request);
        let v1::RemoveGroupMemberRequest { group, member } = request.into_inner();
        let removed = join::remove(&context, &group, &member);
        context.answer(Method::RemoveGroupMember, removed).await
    }

    async fn list_resets(
        &self,
        request: Request<v1::ListResetsRequest>,
    ) -> Result<Response<v1::ListResetsReply>, Status> {
        let context = self.admission.of(&request);
        let name = request.into_inner().group;
        context.answer_read(Method::ListResets, reset::list_resets(&context, &name)).await
    }
}
