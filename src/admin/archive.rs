//! Waits for a point of the archive.

use std::time::Duration;

use prkdb_node::{
    archive,
    context::Context,
    outcome::Failure,
    security::{Action, Resource},
};
use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The wait ends so long before the deadline of the call, so that the caller learns the cause.
const ANSWER_TIME: Duration = Duration::from_millis(200);

pub(super) async fn sync(
    context: &Context,
    request: &v1::SyncArchiveRequest,
    stop: &CancellationToken,
) -> Result<v1::SyncArchiveReply, Failure> {
    if request.report_only {
        context.authorise(Action::Observe, Resource::Cluster)?;
        return archive::report(&context.node);
    }
    if request.accept_folder {
        context.authorise(Action::Administer, Resource::Cluster)?;
        Box::pin(archive::accept(&context.node)).await?;
    } else if request.before_change_of.is_empty() || request.base {
        context.authorise(Action::BackUp, Resource::Cluster)?;
    } else {
        context.authorise(Action::Observe, Resource::Cluster)?;
        if !archive::is_used(&context.node) {
            return Ok(v1::SyncArchiveReply::default());
        }
        context.authorise(Action::Write, Resource::Collection(&request.before_change_of))?;
    }
    let left = context.deadline.duration_since(Instant::now()).saturating_sub(ANSWER_TIME);
    let deadline = Instant::now() + left.min(Duration::from_millis(request.wait_ms));
    let synced = stop.run_until_cancelled(archive::sync(&context.node, request, deadline)).await;
    synced.unwrap_or_else(|| Err(Failure::new(ErrorCode::Stopping, "the node is stopping")))
}
