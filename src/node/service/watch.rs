//! The service `Watch`: the pages of a [`Watcher`] as a gRPC stream.

use std::sync::Arc;

use futures_util::stream;
use prkdb_proto::v1::{self, watch_event::Type, watch_server::Watch};
use prkdb_types::ErrorCode;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::{
    gathered,
    kv::{Replies, stopping},
    pages,
    paused::Paused,
};
use crate::{
    context::{Admission, Context},
    metrics::Method,
    outcome::{Failure, to_status},
    quotas::Direction,
    router::Route,
    security::Action,
    watch::{Event, EventKind, Page, Start, WatchOptions, Watcher},
};

/// The service.
#[derive(Clone, Debug)]
pub struct WatchService {
    admission: Admission,
    stop: CancellationToken,
}

impl WatchService {
    /// Returns the service of a node. Its streams end when `stop` is cancelled.
    pub fn new(admission: Admission, stop: CancellationToken) -> Self {
        Self { admission, stop }
    }
}

#[prkdb_macros::service]
impl Watch for WatchService {
    type WatchStream = Replies<v1::WatchReply>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::Watch, Direction::Read, request.get_ref()).await?;
        let opened = async {
            let (request, stop) = (request.into_inner(), self.stop.child_token());
            let route = context.current_route(Action::Read, &request.collection).await?;
            if context.must_gather(&route, route.shards().into_iter())? {
                Box::pin(gathered::watch::serve(&context, route, request, stop)).await
            } else {
                watch_here(&context, route, request, stop).await
            }
        };
        pages::respond(&context, Method::Watch, opened).await
    }
}

/// Watches the shards of this node that the caller asks for.
pub(super) async fn watch_here(
    context: &Context,
    route: Arc<Route>,
    request: v1::WatchRequest,
    stop: CancellationToken,
) -> Result<Replies<v1::WatchReply>, Failure> {
    let v1::WatchRequest { prefix, initial, token, prev_value, first_token_only, .. } = request;
    let start = match (token.is_empty(), initial) {
        (false, _) => Start::Token(token),
        (true, true) => Start::Initial,
        (true, false) => Start::Now,
    };
    let options = WatchOptions {
        prefix,
        start,
        previous: prev_value,
        shard: context.part.map(|it| it.shard),
        first_token_only,
    };
    let watcher = Watcher::open(&context.node, Arc::clone(&route), options).await?;
    let state = (pause(Box::new(watcher)), Box::new((context.clone(), route, stop)));
    Ok(Box::pin(stream::try_unfold(state, async |(paused, call)| {
        let (context, route, stop) = &*call;
        let page = stop.run_until_cancelled(next_page(paused)).await;
        // A watch can last for days: it ends when its right is revoked, or its collection renamed.
        let allowed = context.check_readable(route);
        match allowed.and(page.unwrap_or_else(|| Err(stopping()))) {
            Ok((page, paused)) => Ok(Some((reply(page), (paused, call)))),
            Err(failure) => Err(to_status(&context.node.read_failed(failure))),
        }
    })))
}

fn pause(watcher: Box<Watcher>) -> Paused<Box<Watcher>> {
    if watcher.has_snapshot() {
        Paused::watched(watcher, |watcher| watcher.on_stall())
    } else {
        Paused::Unwatched(watcher)
    }
}

async fn next_page(paused: Paused<Box<Watcher>>) -> Result<(Page, Paused<Box<Watcher>>), Failure> {
    // After this code, clients reopen the watch with their last token.
    let ended = |message| Failure::new(ErrorCode::NoLeader, message);
    let mut watcher = paused.resume("watch").map_err(ended)?;
    Ok((watcher.next().await?, pause(watcher)))
}

fn reply(page: Page) -> v1::WatchReply {
    let event = |event: Event| v1::WatchEvent {
        event_type: i32::from(match event.kind {
            EventKind::Put => Type::Put,
            EventKind::Delete => Type::Delete,
            EventKind::Expired => Type::Expired,
        }),
        key: event.key,
        value: event.value,
        version: event.version,
        partition: event.partition,
        timestamp_ms: event.timestamp_ms,
        prev_value: event.previous,
        initial: event.is_initial,
        token: event.token,
        ttl_ms: (event.kind == EventKind::Put).then(|| event.ttl_ms.unwrap_or(u64::MAX)),
    };
    v1::WatchReply {
        events: page.events.into_iter().map(event).collect(),
        token: page.token,
        synced: page.is_synced,
        compacted: page.is_compacted,
    }
}
