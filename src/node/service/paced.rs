//! Slows down what a replica receives while it moves to this node (`serve --move-rate`).

use std::sync::Arc;

use futures_util::{StreamExt as _, stream::BoxStream};
use prkdb_proto::v1;
use prost::Message as _;
use tonic::{Status, Streaming};

use crate::Node;

type Requests<T> = BoxStream<'static, Result<T, Status>>;

/// Passes on the messages for a replica. If it is moving here, each waits for the `cost` of those before it, in bytes.
fn paced<T: Send + 'static>(
    node: &Arc<Node>,
    to: Option<&v1::ReplicaAddress>,
    requests: Streaming<T>,
    mut cost: impl FnMut(&T) -> usize + Send + 'static,
) -> Requests<T> {
    if !to.is_some_and(|to| node.cluster().repairs.is_moving_here(to.shard)) {
        return requests.boxed();
    }
    let node = Arc::clone(node);
    let waited = requests.then(move |request| {
        let (node, bytes) = (Arc::clone(&node), request.as_ref().map_or(0, &mut cost));
        async move {
            if bytes > 0 {
                node.move_pace().wait().await;
                node.move_pace().spend(bytes as u64, node.config().move_rate);
            }
            request
        }
    });
    waited.boxed()
}

/// Only entries that were committed before the stream began wait: the replica must be able to catch up with any writer.
pub(super) fn entries(
    node: &Arc<Node>,
    to: Option<&v1::ReplicaAddress>,
    requests: Streaming<v1::AppendRequest>,
) -> Requests<v1::AppendRequest> {
    let mut old_end = None;
    paced(node, to, requests, move |request| {
        let end = *old_end.get_or_insert(request.committed.map_or(0, |id| id.index));
        let old = request.entries.iter().filter(|entry| entry.id.is_some_and(|id| id.index < end));
        old.map(v1::LogEntry::encoded_len).sum()
    })
}

pub(super) fn snapshot(
    node: &Arc<Node>,
    to: Option<&v1::ReplicaAddress>,
    requests: Streaming<v1::SnapshotRequest>,
) -> Requests<v1::SnapshotRequest> {
    paced(node, to, requests, v1::SnapshotRequest::encoded_len)
}
