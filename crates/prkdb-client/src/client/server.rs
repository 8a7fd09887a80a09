//! Operations on one server: health, metrics, snapshots and backups.

use std::sync::Arc;

use prkdb_types::ErrorKind;
use tonic::Status;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::{Client, Health};
use crate::{attempts::Effect, backup::BackupStream, detail, error::ClientError, link::Link, wire};

impl Client {
    /// Returns the status of the server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<wire::StatusReply, ClientError> {
        self.status_with(wire::StatusRequest::default()).await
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

    /// Runs one stage of `prkdb clean` on the node at an address, or on the server if that is empty, and returns its report.
    /// `progress` gets the bytes that are rewritten so far. The deadline covers only the first response.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn clean(
        &self,
        address: &str,
        message: wire::CleanRequest,
        mut progress: impl FnMut(u64),
    ) -> Result<wire::CleanReport, ClientError> {
        // A stage can always be repeated.
        let attempts = self.attempts("clean", Effect::None);
        let call = |link: Arc<Link>, request| async move {
            let opened = link.admin().clean(request).await?;
            Ok(opened.map(|replies| (replies, link.address().to_owned())))
        };
        let (mut replies, address) =
            self.shared.call_only_at(attempts, address, message, call).await?;
        let status = loop {
            match replies.message().await {
                Ok(Some(wire::CleanReply { report: Some(report), .. })) => return Ok(report),
                Ok(Some(reply)) => progress(reply.read_bytes),
                Ok(None) => break Status::unavailable("the stream ended without a report"),
                Err(status) if detail::is_transport(&status) => break status,
                Err(status) => return Err(ClientError::from_status(&status)),
            }
        };
        Err(ClientError::Broken { operation: "clean", address, source: Arc::new(status) })
    }

    /// Starts a backup of the server: the files of every shard, each as of one entry.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn backup(&self) -> Result<BackupStream, ClientError> {
        let attempts = self.attempts("backup", Effect::None);
        BackupStream::open(&self.shared, attempts, wire::BackupRequest::default()).await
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
            wire::BackupRequest { is_stale: true, skips_lost_shards: false },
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

    /// As [`Client::backup`], with the options of the request.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn backup_with(
        &self,
        request: wire::BackupRequest,
    ) -> Result<BackupStream, ClientError> {
        BackupStream::open(self.shared(), self.attempts("backup", Effect::None), request).await
    }

    /// Returns the rates and latencies of the server that are younger than an age.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn history(&self, age_max_ms: u64) -> Result<Vec<wire::HistoryPoint>, ClientError> {
        let attempts = self.attempts("history", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.admin().history(request).await };
        Ok(self.shared.call(attempts, wire::HistoryRequest { age_max_ms }, call).await?.points)
    }

    /// Returns the log, the metrics, the options and the files of the server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn diagnose(
        &self,
        message: wire::DiagnoseRequest,
    ) -> Result<wire::DiagnoseReply, ClientError> {
        let attempts = self.attempts("diagnose", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.admin().diagnose(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Changes the log level of the server for a time.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_log_level(
        &self,
        message: wire::SetLogLevelRequest,
    ) -> Result<(), ClientError> {
        // A numbered attempt would need a leader. A late one only changes the level again, for a time.
        let attempts = self.attempts("set the log level", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.admin().set_log_level(request).await };
        self.shared.call(attempts, message, call).await.map(drop)
    }

    /// Tells the cluster that the backup which began at this time is stored whole.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn confirm_backup(&self, created_ms: i64) -> Result<(), ClientError> {
        let attempts = self.attempts("confirm the backup", Effect::Repeatable);
        let message = wire::ConfirmBackupRequest { created_ms };
        let call =
            |link: Arc<Link>, request| async move { link.admin().confirm_backup(request).await };
        self.shared.call(attempts, message, call).await.map(drop)
    }

    /// Waits for a point of the archive that has every acknowledged write.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn sync_archive(
        &self,
        message: wire::SyncArchiveRequest,
    ) -> Result<wire::SyncArchiveReply, ClientError> {
        let attempts = self.attempts("sync the archive", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.admin().sync_archive(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Returns whether the server is ready, if it says so to callers without credentials: only a secured node does.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn readiness(&self) -> Result<Option<bool>, ClientError> {
        let status = self.serving_status(prkdb_proto::READINESS_SERVICE).await?;
        Ok(status.map(|status| status == Health::Serving))
    }

    /// Returns whether the node is still catching up in its shards after its start.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn is_catching_up(&self) -> Result<bool, ClientError> {
        Ok(self.serving_status(prkdb_proto::CAUGHT_UP_SERVICE).await? == Some(Health::NotServing))
    }

    /// As [`Client::status`], with the options of the request.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status_with(
        &self,
        message: wire::StatusRequest,
    ) -> Result<wire::StatusReply, ClientError> {
        let attempts = self.attempts("status", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.admin().status(request).await };
        self.shared.call(attempts, message, call).await
    }
}
