//! Operations on one server: health, metrics, snapshots and backups.

use std::sync::Arc;

use prkdb_types::ErrorKind;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::{Client, Health, latest::pinned};
use crate::{attempts::Effect, backup::BackupStream, error::ClientError, link::Link, wire};

impl Client {
    /// Returns the status of the server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<wire::StatusReply, ClientError> {
        Ok(pinned(&self.latest().status().await?))
    }

    /// Returns the server's metrics as `OpenMetrics` text.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let attempts = self.attempts("metrics", Effect::None);
        let message = wire::MetricsRequest {};
        let call = |link: Arc<Link>, request| async move { link.admin().metrics(request).await };
        Ok(self.shared.call(attempts, message, call).await?.exposition)
    }

    /// Returns the version of the server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn version(&self) -> Result<wire::VersionReply, ClientError> {
        let attempts = self.attempts("version", Effect::None);
        let message = wire::VersionRequest {};
        let call = |link: Arc<Link>, request| async move { link.admin().version(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Takes a snapshot of every shard of a node; `None` means the node that is asked.
    ///
    /// # Errors
    /// `NotFound` if the server is another node.
    pub async fn create_snapshot(
        &self,
        node: Option<u64>,
    ) -> Result<wire::CreateSnapshotReply, ClientError> {
        // One more snapshot changes no data, and a node without a majority must be able to take one.
        let attempts = self.attempts("create snapshot", Effect::Sequenced);
        let message = wire::CreateSnapshotRequest { node };
        let call =
            |link: Arc<Link>, request| async move { link.admin().create_snapshot(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Lists the snapshots that the server has.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_snapshots(&self) -> Result<wire::ListSnapshotsReply, ClientError> {
        let attempts = self.attempts("list snapshots", Effect::None);
        let message = wire::ListSnapshotsRequest {};
        let call =
            |link: Arc<Link>, request| async move { link.admin().list_snapshots(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Starts a backup of the server: the files of every shard, each as of one entry.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn backup(&self) -> Result<BackupStream, ClientError> {
        let attempts = self.attempts("backup", Effect::None);
        BackupStream::open(&self.shared, attempts, prkdb_proto::v1::BackupRequest::default()).await
    }

    /// As [`Client::backup`], with the data of the node that is asked, for a cluster without a majority. Writes that
    /// this node has not received are missing.
    ///
    /// # Errors
    /// As there.
    pub async fn backup_stale(&self) -> Result<BackupStream, ClientError> {
        let attempts = self.attempts("backup", Effect::None);
        BackupStream::open(
            &self.shared,
            attempts,
            prkdb_proto::v1::BackupRequest { is_stale: true, skips_lost_shards: false },
        )
        .await
    }

    /// Returns whether a service accepts requests; an empty name means the whole server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn health(&self, service: &str) -> Result<Health, ClientError> {
        Ok(self.serving_status(service).await?.unwrap_or(Health::NotServing))
    }

    /// Returns `None` if the server does not know the service.
    pub(super) async fn serving_status(
        &self,
        service: &str,
    ) -> Result<Option<Health>, ClientError> {
        let attempts = self.attempts("health", Effect::None);
        let message = HealthCheckRequest { service: service.to_owned() };
        let call = |link: Arc<Link>, request| async move {
            HealthClient::new(link.channel()).check(request).await
        };
        let reply = match self.shared.call(attempts, message, call).await {
            Ok(reply) => reply,
            // In the health protocol, this means that the server does not know the service.
            Err(ClientError::Refused(refusal))
                if !refusal.detailed && refusal.code.kind() == ErrorKind::NotFound =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        Ok(Some(match reply.status() {
            ServingStatus::Serving => Health::Serving,
            ServingStatus::Unknown | ServingStatus::NotServing | ServingStatus::ServiceUnknown => {
                Health::NotServing
            }
        }))
    }
}
