//! The fake server's answers to operators.

use bytes::Bytes;
use prkdb_proto::v1::{self, admin_server};
use tonic::{Request, Response, Status};

use super::{Call, Fake, Replies};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[tonic::async_trait]
impl admin_server::Admin for Fake {
    type BackupStream = Replies<v1::BackupReply>;
    type CleanStream = Replies<v1::CleanReply>;

    unimplemented_calls! {
        plan_offset_reset(v1::PlanOffsetResetRequest) -> v1::PlanOffsetResetReply;
        reset_consumer_offset(v1::ResetConsumerOffsetRequest) -> v1::ResetConsumerOffsetReply;
        stop_replication(v1::StopReplicationRequest) -> v1::StopReplicationReply;
        set_log_level(v1::SetLogLevelRequest) -> v1::SetLogLevelReply;
        create_snapshot(v1::CreateSnapshotRequest) -> v1::CreateSnapshotReply;
        clean(v1::CleanRequest) -> Self::CleanStream;
        list_snapshots(v1::ListSnapshotsRequest) -> v1::ListSnapshotsReply;
    }

    /// A backup that is cut short.
    async fn backup(
        &self,
        _: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        use v1::backup_reply::{Begin, File, Message};
        let name = "MANIFEST".to_owned();
        let messages = [
            Message::Begin(Begin { cluster_id: vec![7; 16].into(), ..Begin::default() }),
            Message::File(File { shard: 0, name, bytes: 10 }),
            Message::Data(Bytes::from_static(b"four")),
        ];
        let replies = messages.map(|message| Ok(v1::BackupReply { message: Some(message) }));
        Ok(Response::new(Box::pin(tokio_stream::iter(replies))))
    }

    async fn start_replication(
        &self,
        request: Request<v1::StartReplicationRequest>,
    ) -> Result<Response<v1::StartReplicationReply>, Status> {
        let target = request.into_inner().target;
        let standbys = &mut self.state().standbys;
        let known = standbys.iter().position(|known| *known == target);
        let is_changed = known.is_none();
        let place = known.unwrap_or_else(|| {
            standbys.push(target);
            standbys.len() - 1
        });
        // Nodes 1 to 3 vote.
        Ok(Response::new(v1::StartReplicationReply { node: place as u64 + 4, is_changed }))
    }

    async fn metadata(
        &self,
        request: Request<v1::MetadataRequest>,
    ) -> Result<Response<v1::MetadataReply>, Status> {
        let names = request.into_inner().collections;
        if !names.is_empty() {
            self.wait_if_held(Call::Lookup).await;
            self.check_call(Call::Lookup)?;
        }
        let mut state = self.state();
        state.metadata_calls += 1;
        let collections = names.iter().map(|name| self.routed(&state, name));
        let own = v1::Node { id: 1, address: self.address.clone() };
        Ok(Response::new(v1::MetadataReply {
            cluster_id: vec![7; 16].into(),
            node_id: 1,
            nodes: std::iter::once(own).chain(state.peers.iter().cloned()).collect(),
            limits: Some(state.limits),
            collections: collections.collect::<Result<_, _>>()?,
            version: VERSION.to_owned(),
            last_recovery: 0,
            accepts_put_runs: state.accepts_put_runs,
            accepts_change_runs: false,
            expiring_token: None,
        }))
    }

    async fn status(
        &self,
        _: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        let state = self.state();
        let mut node = v1::NodeStatus {
            id: 1,
            address: self.address.clone(),
            version: VERSION.to_owned(),
            shards: 2,
            leads: 2,
            disk_used_bytes: 1 << 30,
            uptime_ms: 61_000,
            ..v1::NodeStatus::default()
        };
        node.set_role(v1::Role::Leader);
        let mut reasons = state.reasons.clone();
        if state.fails_after == Some(0) {
            let mut full = v1::Reason {
                code: "disk_full".to_owned(),
                message: "the disk has no room".to_owned(),
                ..v1::Reason::default()
            };
            full.set_severity(v1::Severity::Critical);
            reasons.push(full);
        }
        let nodes = vec![v1::Node { id: 1, address: self.address.clone() }];
        let cluster_id = vec![7; 16].into();
        Ok(Response::new(v1::StatusReply {
            cluster_id,
            node: Some(node),
            reasons,
            nodes,
            ..Default::default()
        }))
    }

    async fn metrics(
        &self,
        _: Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsReply>, Status> {
        self.state().metrics_error.clone().map_or(Ok(()), Err)?;
        let exposition =
            "# HELP prkdb_keys Keys.\n# TYPE prkdb_keys gauge\nprkdb_keys{shard=\"1\"} 7\n# EOF\n";
        Ok(Response::new(v1::MetricsReply { exposition: exposition.to_owned() }))
    }

    async fn history(
        &self,
        _: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        Err(Status::unimplemented("the fake keeps no history"))
    }

    async fn diagnose(
        &self,
        _: Request<v1::DiagnoseRequest>,
    ) -> Result<Response<v1::DiagnoseReply>, Status> {
        let errors = vec!["the fake has no logs".to_owned()];
        let nodes = vec![v1::Node { id: 1, address: self.address.clone() }];
        Ok(Response::new(v1::DiagnoseReply { node_id: 1, nodes, errors, ..Default::default() }))
    }

    async fn confirm_backup(
        &self,
        _: Request<v1::ConfirmBackupRequest>,
    ) -> Result<Response<v1::ConfirmBackupReply>, Status> {
        Err(Status::unimplemented("the fake has no backups"))
    }

    async fn sync_archive(
        &self,
        _: Request<v1::SyncArchiveRequest>,
    ) -> Result<Response<v1::SyncArchiveReply>, Status> {
        Err(Status::unimplemented("the fake has no archive"))
    }

    async fn version(
        &self,
        _: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::VersionReply>, Status> {
        let version = VERSION.to_owned();
        let target = "x86_64-linux".to_owned();
        Ok(Response::new(v1::VersionReply { version, commit: String::new(), target }))
    }
}
