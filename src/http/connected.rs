//! The list of who is connected to the cluster.

use prkdb_documents::quotas::{CLIENTS, client_row};
use tokio::time::Instant;

use super::{Call, Result, cluster::NODE_TIME_MAX};

pub(super) async fn list(call: Call) -> Result {
    // The node gives the others half of this time, so a frozen one does not hold the console up.
    let client = call.client().with_deadline(Some(Instant::now() + 2 * NODE_TIME_MAX));
    let listed = client.list_clients().await?;
    let mut document = CLIENTS.document(listed.clients.into_iter().map(client_row));
    document.add("silent_nodes", listed.silent_nodes);
    call.found(&document)
}
