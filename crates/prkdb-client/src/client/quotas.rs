//! Quotas, and the clients that use them.

use std::sync::Arc;

use super::Client;
use crate::{attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Sets or removes the rates of a user, or the space of some collections.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_quota(
        &self,
        message: wire::SetQuotaRequest,
    ) -> Result<wire::SetQuotaReply, ClientError> {
        let effect = if message.dry_run { Effect::None } else { Effect::Repeatable };
        let attempts = self.attempts("set quota", effect);
        let call = |link: Arc<Link>, request| async move { link.access().set_quota(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Lists the quotas that the caller may see.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_quotas(&self, with_use: bool) -> Result<wire::ListQuotasReply, ClientError> {
        let attempts = self.attempts("list quotas", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_quotas(request).await };
        self.shared.call(attempts, wire::ListQuotasRequest { with_use }, call).await
    }

    /// Lists the clients of all nodes that the caller may see.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_clients(&self) -> Result<wire::ListClientsReply, ClientError> {
        let attempts = self.attempts("list clients", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_clients(request).await };
        self.shared.call(attempts, wire::ListClientsRequest {}, call).await
    }
}
