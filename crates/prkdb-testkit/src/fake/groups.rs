//! The consumer groups of the fake server. All members get the assignment that the test sets.

use prkdb_proto::v1::{self, groups_server};
use tokio_stream::{StreamExt as _, wrappers::WatchStream};
use tonic::{Request, Response, Status, Streaming};

use super::{COLLECTION_ID, Fake, Replies};

impl Fake {
    /// Assigns partitions of a collection to current and future members.
    pub fn assign(&self, collection: &str, partitions: &[u32]) {
        let owned =
            v1::PartitionSet { collection: collection.to_owned(), partitions: partitions.to_vec() };
        self.assignment.send_replace(v1::JoinReply {
            member: "member".to_owned(),
            owned: vec![owned],
            ..Default::default()
        });
    }
}

#[tonic::async_trait]
impl groups_server::Groups for Fake {
    type JoinStream = Replies<v1::JoinReply>;

    unimplemented_calls! {
        delete_group(v1::DeleteGroupRequest) -> v1::DeleteGroupReply;
        delete_offsets(v1::DeleteOffsetsRequest) -> v1::DeleteOffsetsReply;
        remove_member(v1::RemoveGroupMemberRequest) -> v1::RemoveGroupMemberReply;
        list_resets(v1::ListResetsRequest) -> v1::ListResetsReply;
        describe_groups(v1::DescribeGroupsRequest) -> v1::DescribeGroupsReply;
    }

    async fn list_groups(
        &self,
        _: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsReply>, Status> {
        Ok(Response::new(v1::ListGroupsReply { groups: self.state().groups.clone() }))
    }

    async fn join(
        &self,
        request: Request<Streaming<v1::JoinRequest>>,
    ) -> Result<Response<Self::JoinStream>, Status> {
        let heartbeats = request.into_inner().filter_map(|_| None);
        let assignments = WatchStream::new(self.assignment.subscribe());
        Ok(Response::new(Box::pin(assignments.merge(heartbeats).map(Ok))))
    }

    async fn fetch_offsets(
        &self,
        _: Request<v1::FetchOffsetsRequest>,
    ) -> Result<Response<v1::FetchOffsetsReply>, Status> {
        Ok(Response::new(v1::FetchOffsetsReply {
            collection_id: COLLECTION_ID,
            offsets: self.state().commits.values().copied().collect(),
            ..Default::default()
        }))
    }

    async fn commit_offsets(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsReply>, Status> {
        self.acks.subscribe().wait_for(|is_released| *is_released).await.unwrap();
        let commits = request.into_inner().offsets.into_iter();
        self.state().commits.extend(commits.map(|commit| (commit.partition, commit)));
        Ok(Response::new(v1::CommitOffsetsReply {}))
    }
}
