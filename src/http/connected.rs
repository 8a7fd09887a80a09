//! The list of who is connected to the cluster.

use prkdb_documents::quotas::{CLIENTS, client_row};

use super::{Call, Result};

pub(super) async fn list(call: Call) -> Result {
    let listed = call.client().latest().list_clients().await?;
    let mut document = CLIENTS.document(listed.clients.into_iter().map(client_row));
    document.add("silent_nodes", listed.silent_nodes);
    call.found(&document)
}
