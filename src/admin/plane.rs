//! Implements the interface through which a node starts the services for operators.

use std::sync::Arc;

use prkdb_proto::v1::{
    access_server::AccessServer, admin_server::AdminServer, collections_server::CollectionsServer,
    groups_server::GroupsServer, members_server::MembersServer,
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::{AdminService, CollectionsService, MembersService, access::AccessService};
use crate::node::{
    self, Config, ControlPlane, Listening, Node, NodeError, Process, Services, Stopped, Upkeep,
    collections,
    service::{Admission, GroupsService},
};

/// All services for operators.
#[derive(Clone, Copy, Debug, Default)]
pub struct Operators;

impl ControlPlane for Operators {
    fn add_services(
        &self,
        admission: &Admission,
        stop: &CancellationToken,
        to: Services,
    ) -> Services {
        let bytes_max = admission.node.config().max_message;
        let groups = GroupsService::new(admission.clone(), stop.clone());
        let collections = CollectionsService::new(admission.clone());
        let admin = AdminService::new(admission.clone(), stop.clone());
        to.add_service(GroupsServer::new(groups).max_decoding_message_size(bytes_max))
            .add_service(CollectionsServer::new(collections).max_decoding_message_size(bytes_max))
            .add_service(AdminServer::new(admin).max_decoding_message_size(bytes_max))
            .add_service(AccessServer::new(AccessService(admission.clone())))
            .add_service(MembersServer::new(MembersService::new(admission.clone())))
    }

    fn serve_kafka(
        &self,
        admission: Admission,
        listener: TcpListener,
        stop: CancellationToken,
    ) -> Listening {
        Box::pin(crate::kafka::serve(admission, listener, stop))
    }

    fn keep_catalog(&self, node: Arc<Node>) -> Upkeep {
        Box::pin(async move {
            collections::ensure_default(&node).await?;
            collections::reconcile(&node).await
        })
    }
}

/// Runs a node with all its services until it is stopped. Blocks; builds its own runtimes.
///
/// # Errors
/// [`NodeError`]: why the node could not start, or has ended.
pub fn run(config: Config, process: Process<'_>) -> Result<Stopped, NodeError> {
    node::run(config, process, Arc::new(Operators))
}
