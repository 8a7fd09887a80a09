//! The services for operators: one file for each group of operations.
//!
//! Does not know: consensus, terminals. A change of the catalogue is proposed like any write.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]
// The streams of entries between nodes have deeply nested types.
#![recursion_limit = "256"]

mod access;
mod archive;
mod audit;
mod backup;
mod clean;
mod cluster;
mod collections;
mod debug;
#[cfg(test)]
mod denied_tests;
mod describe;
mod mirrors;
mod replication;
mod services;
mod settings;
mod snapshots;
#[cfg(test)]
mod starting_tests;
mod status;
#[cfg(test)]
mod test_calls;
#[cfg(test)]
mod test_client;
mod truncate;
mod users;

use std::{collections::BTreeSet, pin::Pin};

use futures_util::Stream;
use prkdb_node::{
    Node,
    context::{Admission, Context},
    groups::reset,
    last_backup,
    metrics::Method,
    outcome::Failure,
    security::{Action, Resource},
    service::limits_message,
    timeouts::PeerTimeout,
};
use prkdb_proto::v1::{self, admin_server::Admin};
use prkdb_types::ErrorCode;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use self::backup::Backup;
pub use cluster::MembersService;
pub use collections::CollectionsService;
pub use debug::{Program, set_program};
pub use services::add_services;

pub use prkdb_node::VERSION;

/// The service `Admin`.
#[derive(Clone, Debug)]
pub struct AdminService {
    admission: Admission,
    stop: CancellationToken,
}

impl AdminService {
    /// Returns the service of a node. Its streams end when `stop` is cancelled.
    pub fn new(admission: Admission, stop: CancellationToken) -> Self {
        Self { admission, stop }
    }
}

/// Returns the Git commit the binary was built from; empty if unknown.
pub fn commit() -> &'static str {
    prkdb_node::COMMIT.unwrap_or_default()
}

/// Returns processor and system, such as `x86_64-linux`.
pub fn target() -> String {
    format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS)
}

/// Returns the state of the node, if the caller has the right to see it.
fn observe<T>(
    context: &Context,
    read: impl FnOnce(&Node) -> Result<T, Failure>,
) -> impl Future<Output = Result<T, Failure>> {
    let seen = context.authorise(Action::Observe, Resource::Cluster);
    std::future::ready(seen.and_then(|()| read(&context.node)))
}

/// How long a description waits for the current catalogue, before it uses the one that this node has.
const CATCH_UP_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);

/// Returns whether the catalogue is current. A node without a leader still describes the collections that it knows.
async fn catch_up_if_possible(node: &Node) -> bool {
    matches!(
        tokio::time::timeout(node.timeouts().of(CATCH_UP_TIME_MAX), node.catch_up_catalog()).await,
        Ok(Ok(()))
    )
}

/// Largest number of partitions in one reply.
const PARTITIONS_DESCRIBED_MAX: usize = 200_000;

fn metadata(context: &Context, names: &[String]) -> Result<v1::MetadataReply, Failure> {
    let node = &context.node;
    let names: BTreeSet<&String> = names.iter().collect();
    let mut collections = Vec::new();
    let mut partitions = 0;
    for name in names {
        let route = node.route(name)?;
        partitions += route.collection.partitions.len();
        if partitions > PARTITIONS_DESCRIBED_MAX {
            let message =
                format!("more than {PARTITIONS_DESCRIBED_MAX} partitions were requested at once");
            return Err(Failure::new(ErrorCode::MessageTooLarge, message));
        }
        collections.push(describe::collection(context, &route.collection));
    }
    Ok(v1::MetadataReply {
        cluster_id: node.cluster_id().to_vec().into(),
        node_id: node.node_id(),
        nodes: status::nodes(node),
        limits: Some(limits_message(node)),
        collections,
        version: VERSION.to_owned(),
        last_recovery: node.last_loss(|_| true),
        accepts_put_runs: true,
        accepts_change_runs: context.accepts_change_runs(),
        expiring_token: node.security().expiring_token(context.principal()),
    })
}

#[prkdb_macros::service]
impl Admin for AdminService {
    async fn metadata(
        &self,
        request: Request<v1::MetadataRequest>,
    ) -> Result<Response<v1::MetadataReply>, Status> {
        let context = self.admission.of(&request);
        let is_for_write = request.metadata().contains_key(prkdb_proto::FOR_WRITE_HEADER);
        let names = request.into_inner().collections;
        let read = async {
            for name in &names {
                if !context.may(Action::Observe, Resource::Collection(name)) {
                    // Clients ask before they read or write, so the refusal names that right.
                    let action = if is_for_write { Action::Write } else { Action::Read };
                    context.permits(action, Resource::Collection(name))?;
                }
            }
            if !names.is_empty() {
                context.authorise(Action::Observe, Resource::Cluster)?;
                let is_current = catch_up_if_possible(&context.node).await;
                if !is_current && names.iter().any(|name| context.node.route(name).is_err()) {
                    // Only the current catalogue can say that a collection does not exist.
                    context.node.catch_up_catalog().await?;
                }
            }
            observe(&context, |_| metadata(&context, &names)).await
        };
        context.answer_read(Method::Metadata, read).await
    }

    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        let context = self.admission.of(&request);
        let read = async {
            status::authorise(&context, request.get_ref())?;
            let view = Box::pin(context.node.cluster().view(&request.get_ref().probe)).await;
            Ok(status::status(&context, view))
        };
        context.answer_read(Method::Status, read).await
    }

    async fn metrics(
        &self,
        request: Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsReply>, Status> {
        let context = self.admission.of(&request);
        let read = async {
            context.authorise(Action::Monitor, Resource::Cluster)?;
            Ok(v1::MetricsReply { exposition: context.node.metrics().render(&context.node) })
        };
        context.answer_read(Method::Metrics, read).await
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        let (context, age_max_ms) = (self.admission.of(&request), request.get_ref().age_max_ms);
        let read = async {
            context.authorise(Action::Monitor, Resource::Cluster)?;
            let points = context.node.metrics().history.points(|_, age_ms| age_ms <= age_max_ms);
            Ok(v1::HistoryReply { points: points.into_iter().map(|(_, point)| point).collect() })
        };
        context.answer_read(Method::History, read).await
    }

    async fn diagnose(
        &self,
        request: Request<v1::DiagnoseRequest>,
    ) -> Result<Response<v1::DiagnoseReply>, Status> {
        let context = self.admission.of(&request);
        context.answer_read(Method::Diagnose, debug::diagnose(&context, request.into_inner())).await
    }

    async fn set_log_level(
        &self,
        request: Request<v1::SetLogLevelRequest>,
    ) -> Result<Response<v1::SetLogLevelReply>, Status> {
        let (context, request) = (self.admission.of(&request), request.into_inner());
        let set = async { debug::set_log_level(&context, &request) };
        context.answer_read(Method::SetLogLevel, set).await
    }

    async fn version(
        &self,
        request: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::VersionReply>, Status> {
        let context = self.admission.of(&request);
        let read = observe(&context, |_| {
            Ok(v1::VersionReply {
                version: VERSION.to_owned(),
                commit: commit().to_owned(),
                target: target(),
            })
        });
        context.answer_read(Method::Version, read).await
    }

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::CreateSnapshotReply>, Status> {
        let context = self.admission.of(&request);
        let wanted = request.into_inner().node;
        let created = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            snapshots::create(&context.node, wanted).await
        };
        context.answer_read(Method::CreateSnapshot, created).await
    }

    async fn list_snapshots(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::ListSnapshotsReply>, Status> {
        let context = self.admission.of(&request);
        let read = observe(&context, snapshots::list);
        context.answer_read(Method::ListSnapshots, read).await
    }

    type CleanStream = Pin<Box<dyn Stream<Item = Result<v1::CleanReply, Status>> + Send>>;

    async fn clean(
        &self,
        request: Request<v1::CleanRequest>,
    ) -> Result<Response<Self::CleanStream>, Status> {
        let context = self.admission.of(&request);
        let opened = async {
            let replies = Box::pin(clean::open(&context, request.into_inner(), &self.stop)).await?;
            Ok(context.while_allowed(Box::pin(replies), |context| {
                context.permits(Action::Administer, Resource::Cluster)
            }))
        };
        context.open_read(Method::Clean, opened).await
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::BackupReply, Status>> + Send>>;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let context = self.admission.of(&request);
        let opened = async {
            let request = request.into_inner();
            if request.is_stale && context.node.shards().is_open() {
                // A node that starts without a majority never serves, and may be the last one.
                context.permits(Action::BackUp, Resource::Cluster)?;
            } else {
                context.authorise(Action::BackUp, Resource::Cluster)?;
            }
            let backup = Box::pin(Backup::begin(&context, request, self.stop.clone())).await?;
            let replies: Self::BackupStream = Box::pin(backup.replies());
            Ok(context.while_allowed(replies, |context| {
                context.permits(Action::BackUp, Resource::Cluster)
            }))
        };
        context.open_read(Method::Backup, opened).await
    }

    async fn confirm_backup(
        &self,
        request: Request<v1::ConfirmBackupRequest>,
    ) -> Result<Response<v1::ConfirmBackupReply>, Status> {
        let context = self.admission.of(&request);
        let noted = async {
            context.authorise(Action::BackUp, Resource::Cluster)?;
            last_backup::note(&context.node, request.get_ref().created_ms).await?;
            Ok(v1::ConfirmBackupReply {})
        };
        context.answer(Method::ConfirmBackup, noted).await
    }

    async fn sync_archive(
        &self,
        request: Request<v1::SyncArchiveRequest>,
    ) -> Result<Response<v1::SyncArchiveReply>, Status> {
        let context = self.admission.of(&request);
        let synced = Box::pin(archive::sync(&context, request.get_ref(), &self.stop));
        context.answer_read(Method::SyncArchive, synced).await
    }

    async fn plan_offset_reset(
        &self,
        request: Request<v1::PlanOffsetResetRequest>,
    ) -> Result<Response<v1::PlanOffsetResetReply>, Status> {
        let context = self.admission.of(&request);
        let planned = Box::pin(reset::plan_reset(&context, request.into_inner()));
        context.answer_read(Method::PlanOffsetReset, planned).await
    }

    async fn reset_consumer_offset(
        &self,
        request: Request<v1::ResetConsumerOffsetRequest>,
    ) -> Result<Response<v1::ResetConsumerOffsetReply>, Status> {
        let context = self.admission.of(&request);
        let done = Box::pin(reset::reset(&context, request.into_inner()));
        context.answer(Method::ResetConsumerOffset, done).await
    }

    async fn start_replication(
        &self,
        request: Request<v1::StartReplicationRequest>,
    ) -> Result<Response<v1::StartReplicationReply>, Status> {
        let context = self.admission.of(&request);
        let started = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            context.changes(&request.get_ref().target);
            context.note_dry_run(request.get_ref().dry_run);
            replication::start(&context.node, request.into_inner()).await
        };
        context.answer(Method::StartReplication, started).await
    }

    async fn stop_replication(
        &self,
        request: Request<v1::StopReplicationRequest>,
    ) -> Result<Response<v1::StopReplicationReply>, Status> {
        let context = self.admission.of(&request);
        let stopped = async {
            context.authorise(Action::Administer, Resource::Cluster)?;
            context.changes(&request.get_ref().target);
            replication::stop(&context.node, &request.into_inner().target).await
        };
        context.answer(Method::StopReplication, Box::pin(stopped)).await
    }
}
