//! The calls of `prkdb mirror`. Each change is conditional or has the same result when it is repeated, so all are retried.

use std::sync::{Arc, atomic::Ordering};

use tonic::Response;

use crate::{Client, attempts::Effect, detail, error::ClientError, link::Link, wire};

#[doc(hidden)]
impl Client {
    /// Returns how many connections the client has opened. A cluster that returns to a disk snapshot shows no other sign of it.
    pub fn connections_opened(&self) -> u64 {
        self.shared.pool.cluster.connections.load(Ordering::Relaxed)
    }

    /// Lists the mirrors.
    pub async fn list_mirrors(
        &self,
        message: wire::ListMirrorsRequest,
    ) -> Result<wire::ListMirrorsReply, ClientError> {
        let attempts = self.attempts("list mirrors", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.mirrors().list(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Creates a mirror, or changes its settings.
    pub async fn define_mirror(
        &self,
        message: wire::DefineMirrorRequest,
    ) -> Result<wire::DefineMirrorReply, ClientError> {
        let attempts = self.attempts("define mirror", Effect::Repeatable);
        let call = |link: Arc<Link>, request| async move { link.mirrors().define(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Returns the ends of partitions, from the address of their leader.
    pub async fn mirror_ends(
        &self,
        address: String,
        message: wire::MirrorEndsRequest,
    ) -> Result<wire::MirrorEndsReply, ClientError> {
        let attempts = self.attempts("read the ends of a mirror", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.mirrors().ends(request).await };
        self.shared.call_at(attempts, address, message, call).await
    }

    /// Appends to partitions, at the address of their leader.
    pub async fn append_mirror(
        &self,
        address: String,
        message: wire::AppendMirrorRequest,
    ) -> Result<wire::AppendMirrorReply, ClientError> {
        let attempts = self.attempts("append to a mirror", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.mirrors().append(request).await };
        self.shared.call_at(attempts, address, message, call).await
    }

    /// Returns the offsets of a group in mirrors.
    pub async fn read_mirror_group(
        &self,
        message: wire::ReadMirrorGroupRequest,
    ) -> Result<wire::ReadMirrorGroupReply, ClientError> {
        let attempts = self.attempts("read a group", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.mirrors().read_group(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Copies offsets of a group.
    pub async fn commit_mirror_group(
        &self,
        message: wire::CommitMirrorGroupRequest,
    ) -> Result<wire::CommitMirrorGroupReply, ClientError> {
        let attempts = self.attempts("copy a group", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.mirrors().commit(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Stores the progress of mirrors.
    pub async fn report_mirrors(
        &self,
        message: wire::ReportMirrorsRequest,
    ) -> Result<wire::ReportMirrorsReply, ClientError> {
        let attempts = self.attempts("report mirrors", Effect::Repeatable);
        let call = |link: Arc<Link>, request| async move { link.mirrors().report(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Promotes a mirror.
    pub async fn promote_mirror(
        &self,
        message: wire::PromoteMirrorRequest,
    ) -> Result<wire::PromoteMirrorReply, ClientError> {
        let attempts = self.attempts("promote mirror", Effect::Sequenced);
        let call = |link: Arc<Link>, request| async move { link.mirrors().promote(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Sends a fetch that does not follow, and returns all its replies.
    pub async fn fetch_once(
        &self,
        message: wire::FetchRequest,
    ) -> Result<Vec<wire::FetchReply>, ClientError> {
        let attempts = self.attempts("fetch", Effect::None);
        let call = |link: Arc<Link>, request| async move {
            let mut stream = link.stream().fetch(request).await?.into_inner();
            let mut replies = Vec::new();
            while let Some(reply) = stream.message().await? {
                replies.push(reply);
            }
            Ok(Response::new(replies))
        };
        self.shared.call(attempts, wire::FetchRequest { follow: false, ..message }, call).await
    }

    /// Converts the error of one item of a reply.
    pub fn item_error(error: wire::ErrorDetail) -> ClientError {
        ClientError::Refused(Box::new(detail::refusal(error, None)))
    }
}
