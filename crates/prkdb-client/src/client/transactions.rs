//! Operations on the transactions of Kafka clients.

use std::sync::Arc;

use super::Client;
use crate::{attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Lists the transactions of Kafka clients that have not ended.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_transactions(&self) -> Result<Vec<wire::OpenTransaction>, ClientError> {
        let attempts = self.attempts("list transactions", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.txn().list(request).await };
        Ok(self.shared.call(attempts, wire::ListTransactionsRequest {}, call).await?.transactions)
    }

    /// Aborts a transaction that was listed, and fences its producer.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn abort_transaction(
        &self,
        listed: &wire::OpenTransaction,
    ) -> Result<(), ClientError> {
        let attempts = self.attempts("abort transaction", Effect::Repeatable);
        let message =
            wire::AbortTransactionRequest { id: listed.id.clone(), number: listed.number };
        let call = |link: Arc<Link>, request| async move { link.txn().abort(request).await };
        self.shared.call(attempts, message, call).await.map(drop)
    }

    /// Removes the owner of a transactional id of Kafka clients.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn release_transactional_id(&self, id: &str) -> Result<(), ClientError> {
        let attempts = self.attempts("release transactional id", Effect::Repeatable);
        let message = wire::ReleaseTransactionalIdRequest { id: id.to_owned() };
        let call = |link: Arc<Link>, request| async move { link.txn().release(request).await };
        self.shared.call(attempts, message, call).await.map(drop)
    }
}
