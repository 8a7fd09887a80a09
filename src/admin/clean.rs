//! Runs a stage of `prkdb clean`, and reports its progress.

use std::{sync::Arc, time::Duration};

use futures_util::{Stream, stream};
use prkdb_node::{
    context::Context,
    outcome::{Failure, to_status},
    security::{Action, Resource},
    sweep::Cleaning,
};
use prkdb_proto::v1::{CleanReply, CleanReport, CleanRequest, CleanStage};
use prkdb_types::ErrorCode;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::status;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Starts a stage, which ends early if the stream is dropped or `stop` is cancelled.
pub(super) async fn open(
    context: &Context,
    request: CleanRequest,
    stop: &CancellationToken,
) -> Result<impl Stream<Item = Result<CleanReply, Status>> + use<>, Failure> {
    let (node, stage) = (Arc::clone(&context.node), request.stage());
    if stage == CleanStage::Sweep {
        context.authorise(Action::Administer, Resource::Cluster)?;
        for name in &request.collections {
            context.changes(context.audited_name(Resource::Collection(name)));
        }
    } else {
        context.authorise_routine(Action::Administer, Resource::Cluster)?;
    }
    status::check_node(&node, Some(request.node).filter(|id| *id != 0))?;
    let cleaning = Arc::new(Cleaning::new(&node, &request.collections).await?);
    let (work, stop) = (Arc::clone(&cleaning), stop.child_token());
    // As a task, so that a client which does not read cannot hold up the other sweeps.
    let running = tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
        let report = Box::pin(work.run(stage)).await;
        CleanReport { members: status::nodes(&node).iter().map(|it| it.id).collect(), ..report }
    }));
    Ok(stream::unfold(Some((running, cleaning, stop.drop_guard())), async |state| {
        let (mut running, cleaning, guard) = state?;
        let ended = timeout(PROGRESS_INTERVAL, &mut running).await;
        let reply = |report| Ok(CleanReply { read_bytes: cleaning.read_bytes(), report });
        Some(match ended {
            Err(_) => (reply(None), Some((running, Arc::clone(&cleaning), guard))),
            Ok(Ok(Some(report))) => (reply(Some(report)), None),
            Ok(_) => {
                (Err(to_status(&Failure::new(ErrorCode::Stopping, "the node is stopping"))), None)
            }
        })
    }))
}
