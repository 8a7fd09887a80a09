//! Operations on consumer groups. To read as a member of one, see [`crate::GroupConsumer`].

use std::{collections::BTreeMap, sync::Arc};

use super::Client;
use crate::{StartAt, attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Lists the consumer groups, by name.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_groups(&self) -> Result<Vec<wire::Group>, ClientError> {
        let attempts = self.attempts("list groups", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.groups().list_groups(request).await };
        Ok(self.shared.call(attempts, wire::ListGroupsRequest {}, call).await?.groups)
    }

    /// Describes consumer groups, by partition; without names, all groups.
    ///
    /// # Errors
    /// `NotFound` if a group does not exist.
    pub async fn describe_groups(
        &self,
        groups: Vec<String>,
    ) -> Result<Vec<wire::GroupDescription>, ClientError> {
        let attempts = self.attempts("describe groups", Effect::None);
        let message = wire::DescribeGroupsRequest { groups };
        let call =
            |link: Arc<Link>, request| async move { link.groups().describe_groups(request).await };
        Ok(self.shared.call(attempts, message, call).await?.groups)
    }

    /// Returns the committed offsets of a group in a collection. A group that never committed there has none.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist.
    pub async fn fetch_offsets(
        &self,
        group: &str,
        collection: &str,
    ) -> Result<wire::FetchOffsetsReply, ClientError> {
        let attempts = self.attempts("fetch offsets", Effect::None);
        let (group, collection) = (group.to_owned(), collection.to_owned());
        let message = wire::FetchOffsetsRequest { group, collection };
        let call =
            |link: Arc<Link>, request| async move { link.groups().fetch_offsets(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Commits offsets of a group.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist, or was created again.
    pub async fn commit_offsets(
        &self,
        request: wire::CommitOffsetsRequest,
    ) -> Result<(), ClientError> {
        let effect = if request.member.is_empty() { Effect::Repeatable } else { Effect::Sequenced };
        let attempts = self.attempts("commit offsets", effect);
        let call =
            |link: Arc<Link>, request| async move { link.groups().commit_offsets(request).await };
        self.shared.call(attempts, request, call).await.map(|_: wire::CommitOffsetsReply| ())
    }

    /// Deletes a group without members, with its offsets.
    ///
    /// # Errors
    /// `NotFound` if it does not exist, `Conflict` if it has members.
    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let attempts = self.attempts("delete group", Effect::Once);
        let message = wire::DeleteGroupRequest { group: group.to_owned() };
        let call =
            |link: Arc<Link>, request| async move { link.groups().delete_group(request).await };
        self.shared.call(attempts, message, call).await.map(|_: wire::DeleteGroupReply| ())
    }

    /// Plans a reset of the offsets of a group, without changing anything.
    ///
    /// # Errors
    /// `NotFound` if the group, a collection or a partition does not exist; `Conflict` if the offsets cannot be reset
    /// like that.
    pub async fn plan_offset_reset(
        &self,
        request: wire::PlanOffsetResetRequest,
    ) -> Result<wire::PlanOffsetResetReply, ClientError> {
        let attempts = self.attempts("plan a reset", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.admin().plan_offset_reset(request).await };
        self.shared.call(attempts, request, call).await
    }

    /// Carries out a planned reset completely, or not at all.
    ///
    /// # Errors
    /// `Conflict` if the group or an offset has changed since the plan.
    pub async fn reset_consumer_offset(
        &self,
        request: wire::ResetConsumerOffsetRequest,
    ) -> Result<wire::ResetConsumerOffsetReply, ClientError> {
        let attempts = self.attempts("reset offsets", Effect::Once);
        let call = |link: Arc<Link>, request| async move {
            link.admin().reset_consumer_offset(request).await
        };
        self.shared.call(attempts, request, call).await
    }

    /// Deletes committed offsets of a group, and returns the partitions that had one. Without `partitions`, it
    /// deletes those of the whole collection.
    ///
    /// # Errors
    /// `NotFound` if the group, the collection or a partition does not exist, `Conflict` if a member reads the collection.
    pub async fn delete_offsets(
        &self,
        group: &str,
        collection: &str,
        partitions: Vec<u32>,
    ) -> Result<Vec<u32>, ClientError> {
        let attempts = self.attempts("delete offsets", Effect::Repeatable);
        let (group, collection) = (group.to_owned(), collection.to_owned());
        let message = wire::DeleteOffsetsRequest { group, collection, partitions };
        let call =
            |link: Arc<Link>, request| async move { link.groups().delete_offsets(request).await };
        Ok(self.shared.call(attempts, message, call).await?.partitions)
    }

    /// Removes a member from a group, by its id or instance id, and returns its id. A member that still runs joins
    /// again.
    ///
    /// # Errors
    /// `NotFound` if the group or the member does not exist.
    pub async fn remove_group_member(
        &self,
        group: &str,
        member: &str,
    ) -> Result<String, ClientError> {
        let attempts = self.attempts("remove member", Effect::Once);
        let (group, member) = (group.to_owned(), member.to_owned());
        let message = wire::RemoveGroupMemberRequest { group, member };
        let call =
            |link: Arc<Link>, request| async move { link.groups().remove_member(request).await };
        Ok(self.shared.call(attempts, message, call).await?.member)
    }

    /// Lists the latest resets of a group, oldest first.
    ///
    /// # Errors
    /// `NotFound` if the group does not exist.
    pub async fn list_resets(&self, group: &str) -> Result<Vec<wire::OffsetReset>, ClientError> {
        let attempts = self.attempts("list resets", Effect::None);
        let message = wire::ListResetsRequest { group: group.to_owned() };
        let call =
            |link: Arc<Link>, request| async move { link.groups().list_resets(request).await };
        Ok(self.shared.call(attempts, message, call).await?.resets)
    }

    /// Returns where a member of a group would start in each partition, without joining or committing. It fails as that
    /// member would. With `skips_trimmed`, it returns removed offsets unchanged.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn group_starts(
        &self,
        group: &str,
        collection: &str,
        from: StartAt,
        skips_trimmed: bool,
    ) -> Result<BTreeMap<u32, StartAt>, ClientError> {
        crate::consumer::preview(self, group, collection, from, skips_trimmed).await
    }
}
