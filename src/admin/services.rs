//! Adds the services for operators to the gRPC server of a node.

use prkdb_node::{Services, context::Admission, service::GroupsService};
use prkdb_proto::v1::{
    access_server::AccessServer, admin_server::AdminServer, collections_server::CollectionsServer,
    groups_server::GroupsServer, members_server::MembersServer, mirrors_server::MirrorsServer,
};
use tokio_util::sync::CancellationToken;

use super::{
    AdminService, CollectionsService, MembersService, access::AccessService,
    mirrors::MirrorsService,
};

/// Adds the services. `stop` ends their streams.
pub fn add_services(admission: &Admission, stop: &CancellationToken, to: Services) -> Services {
    let bytes_max = admission.node.config().max_message;
    let groups = GroupsService::new(admission.clone(), stop.clone());
    let collections = CollectionsService::new(admission.clone());
    let admin = AdminService::new(admission.clone(), stop.clone());
    // An append has the expiries of its keys beside a batch of the largest size.
    let mirrors = MirrorsServer::new(MirrorsService(admission.clone()))
        .max_decoding_message_size(2 * bytes_max);
    to.add_service(GroupsServer::new(groups).max_decoding_message_size(bytes_max))
        .add_service(CollectionsServer::new(collections).max_decoding_message_size(bytes_max))
        .add_service(AdminServer::new(admin).max_decoding_message_size(bytes_max))
        .add_service(AccessServer::new(AccessService(admission.clone())))
        .add_service(mirrors)
        .add_service(MembersServer::new(MembersService::new(admission.clone())))
}
