//! The scripted server's answers to administrative calls.

use bytes::Bytes;
use prkdb_proto::v1::{self, admin_server};
use tonic::{Request, Response, Status};

use crate::server::{Fake, limits};

#[tonic::async_trait]
impl admin_server::Admin for Fake {
    type BackupStream = tokio_stream::Empty<Result<v1::BackupReply, Status>>;

    async fn backup(
        &self,
        _request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn plan_offset_reset(
        &self,
        _: Request<v1::PlanOffsetResetRequest>,
    ) -> Result<Response<v1::PlanOffsetResetReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn reset_consumer_offset(
        &self,
        _: Request<v1::ResetConsumerOffsetRequest>,
    ) -> Result<Response<v1::ResetConsumerOffsetReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn create_snapshot(
        &self,
        _request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::CreateSnapshotReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn list_snapshots(
        &self,
        _request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::ListSnapshotsReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn metadata(
        &self,
        request: Request<v1::MetadataRequest>,
    ) -> Result<Response<v1::MetadataReply>, Status> {
        let mut state = self.state();
        state.metadata_calls += 1;
        let leader =
            if state.leader.is_empty() { self.address.clone() } else { state.leader.clone() };
        let collections = request.into_inner().collections.into_iter().map(|name| {
            let mut settings = v1::CollectionSettings {
                partitions: state.partitions,
                ..v1::CollectionSettings::default()
            };
            settings.set_partitioner(state.stream.partitioner);
            settings.set_key_index(state.stream.key_index);
            let place = |number| {
                let own = state.stream.leaders.get(&number);
                let leader_address = own.unwrap_or(&leader).clone();
                v1::PartitionPlace { number, shard: 1, leader_address }
            };
            v1::Collection {
                client_partitioner: false,
                id: 7,
                name,
                settings: Some(settings),
                created_ms: 0,
                partitions: (0..state.partitions).map(place).collect(),
            }
        });
        Ok(Response::new(v1::MetadataReply {
            cluster_id: Bytes::from_static(&[1; 16]),
            node_id: 1,
            nodes: vec![v1::Node { id: 1, address: self.address.clone() }],
            limits: Some(limits()),
            collections: collections.collect(),
            version: "0.1.0".to_owned(),
        }))
    }

    async fn status(
        &self,
        _request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn metrics(
        &self,
        _request: Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsReply>, Status> {
        Ok(Response::new(v1::MetricsReply { exposition: "# EOF\n".to_owned() }))
    }

    async fn version(
        &self,
        _request: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::VersionReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn start_replication(
        &self,
        _request: Request<v1::StartReplicationRequest>,
    ) -> Result<Response<v1::StartReplicationReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn stop_replication(
        &self,
        _request: Request<v1::StopReplicationRequest>,
    ) -> Result<Response<v1::StopReplicationReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }
}
