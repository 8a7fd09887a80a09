//! A watch of several shards. Each part watches the partitions of one shard, and the merge keeps one token for all.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use futures_util::{
    StreamExt as _,
    future::{select_all, try_join_all},
    stream,
};
use prkdb_proto::v1::{self, watch_client::WatchClient};
use prkdb_types::ErrorCode;
use prost::Message as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    context::{Context, deadline_after},
    forward::parts::{Part, failure_in},
    outcome::{Failure, of_a_read, to_status},
    router::Route,
    service::{
        kv::{Replies, stopping},
        watch::watch_here,
    },
    watch::{PAGE_BYTES, PROGRESS_INTERVAL, Token, parse_token, part_of},
};

/// The number of keys whose time to live is requested at the same time.
const TTL_LOOKUPS_MAX: usize = 16;

/// One shard's events.
struct Events {
    shard: u32,
    partitions: BTreeSet<u32>,
    pages: Replies<v1::WatchReply>,
    /// Its last page, less the events that were passed on.
    waiting: VecDeque<v1::WatchEvent>,
    /// Its position after that page.
    token: Token,
    is_synced: bool,
    is_compacted: bool,
}

struct Merge {
    route: Arc<Route>,
    parts: Vec<Events>,
    /// The position after the last event that was passed on.
    token: Token,
    first_token_only: bool,
    /// When the last page was sent, and whether it was synced.
    last_page: Option<(Instant, bool)>,
}

/// Watches each shard of a collection at a node that has it.
pub(in crate::service) async fn serve(
    context: &Context,
    route: Arc<Route>,
    request: v1::WatchRequest,
    stop: CancellationToken,
) -> Result<Replies<v1::WatchReply>, Failure> {
    let given = (!request.token.is_empty()).then(|| parse_token(&request.token)).transpose()?;
    let parts = route.shards().into_iter().map(async |shard| {
        let part = Part::of(&route, shard);
        // The merge replaces the tokens of all events.
        let asks = v1::WatchRequest { first_token_only: true, ..request.clone() };
        let mut pages = match context.node.holder_elsewhere(shard)? {
            None => {
                watch_here(&context.for_part(part), Arc::clone(&route), asks, stop.child_token())
                    .await?
            }
            Some(holder) => {
                let call = async |channel, request| {
                    WatchClient::new(channel)
                        .max_decoding_message_size(usize::MAX)
                        .watch(request)
                        .await
                };
                context.open_part((&holder, part), asks, call).await?
            }
        };
        // The first page has no events, and says where the part begins.
        let first = next_page(&mut pages).await.map_err(|status| failure_in(&status))?;
        let (token, waiting) = (parse_token(&first.token)?, VecDeque::new());
        Ok::<_, Failure>(Events {
            shard,
            partitions: part_of(&route, shard, given.as_ref()),
            pages,
            waiting,
            token,
            is_synced: first.synced,
            is_compacted: false,
        })
    });
    let parts = try_join_all(parts).await?;
    let mut token = parts.first().expect("a collection has a shard").token.clone();
    for (number, offset) in (0..).zip(&mut token.offsets) {
        *offset = given.as_ref().map_or(0, |given| given.offset(number));
    }
    let first_token_only = request.first_token_only;
    let merge = Merge { route, parts, token, first_token_only, last_page: None };
    Ok(Box::pin(stream::try_unfold(
        (merge, stop, context.clone()),
        async |(mut merge, stop, context)| {
            let next = async {
                let mut page = merge.next().await?;
                update_ttls(&context, &merge.route, &mut page.events)
                    .await
                    .map_err(|it| to_status(&of_a_read(it)))?;
                Ok::<_, Status>(page)
            };
            let page = stop.run_until_cancelled(next).await;
            Ok(Some((
                page.ok_or_else(|| to_status(&of_a_read(stopping())))??,
                (merge, stop, context),
            )))
        },
    )))
}

/// Sets the remaining time to live of the puts whose key a split has moved to another shard. The part that has read such a
/// put does not have its key.
async fn update_ttls(
    context: &Context,
    route: &Route,
    events: &mut [v1::WatchEvent],
) -> Result<(), Failure> {
    let has_moved = |event: &&mut v1::WatchEvent| {
        route.collection.has_ranges()
            && event.event_type() == v1::watch_event::Type::Put
            && !event.initial
            && route.place(event.partition).map(|it| it.shard).ok()
                != route.shard_of(&event.key).ok()
    };
    let mut moved: Vec<_> = events.iter_mut().filter(has_moved).collect();
    for chunk in moved.chunks_mut(TTL_LOOKUPS_MAX) {
        let mut context = context.clone();
        context.deadline = deadline_after(None);
        let mut lookups = Vec::new();
        for event in chunk {
            lookups.push(update_ttl(&context, route, event));
        }
        try_join_all(lookups).await?;
    }
    Ok(())
}

async fn update_ttl(
    context: &Context,
    route: &Route,
    event: &mut v1::WatchEvent,
) -> Result<(), Failure> {
    let (collection, keys) = (route.collection.name.to_string(), vec![event.key.clone()]);
    let request = v1::MultiGetRequest { collection, keys, ..Default::default() };
    let found =
        super::keys::get(context, route, &request).await?.replies.pop().and_then(|it| it.found);
    // A value that was replaced keeps the time that its record states, and its key has a later event.
    if let Some(value) = found.filter(|it| it.version == event.version) {
        event.ttl_ms = Some(value.ttl_ms.unwrap_or(u64::MAX));
    }
    Ok(())
}

async fn next_page(pages: &mut Replies<v1::WatchReply>) -> Result<v1::WatchReply, Status> {
    pages.next().await.ok_or_else(|| Status::unavailable("the watch of a shard has ended"))?
}

impl Events {
    /// Cancel safety: nothing is lost.
    async fn read(&mut self) -> Result<(), Status> {
        let page = next_page(&mut self.pages).await?;
        self.token = parse_token(&page.token).map_err(|failure| to_status(&failure))?;
        (self.waiting, self.is_synced, self.is_compacted) =
            (page.events.into(), page.synced, page.compacted);
        Ok(())
    }

    /// Returns whether its next initial key is not known yet.
    fn owes_initial(&self) -> bool {
        self.waiting.is_empty() && self.token.initial_after.is_some()
    }
}

impl Merge {
    async fn next(&mut self) -> Result<v1::WatchReply, Status> {
        let grows = |part: &Events| {
            !part_of(&self.route, part.shard, Some(&self.token)).is_subset(&part.partitions)
        };
        if self.last_page.is_some() && !self.is_whole() && self.parts.iter().any(grows) {
            // The client opens the watch again with the token of the last page, and then gets the child of a split.
            let message = format!(
                "the partitions of collection '{}' have changed",
                self.route.collection.name
            );
            return Err(to_status(&of_a_read(Failure::new(ErrorCode::NoLeader, message))));
        }
        loop {
            let (mut events, mut bytes) = (Vec::new(), 0);
            self.note_progress();
            while bytes < PAGE_BYTES
                && let Some(mut event) = self.take_event()
            {
                let has_token = events.is_empty() || !self.first_token_only;
                event.token = if has_token { self.token.text() } else { String::new() };
                bytes += event.encoded_len();
                events.push(event);
            }
            self.note_progress();
            let synced = self.token.initial_after.is_none()
                && self.is_whole()
                && self.parts.iter().all(|part| part.is_synced && part.waiting.is_empty());
            // Once all was sent that was there at the start, later events do not undo that.
            let synced = synced || self.last_page.is_some_and(|(_, was_synced)| was_synced);
            let is_due = |(at, was_synced): (Instant, bool)| {
                was_synced != synced || at.elapsed() >= PROGRESS_INTERVAL / 2
            };
            if !events.is_empty() || self.last_page.is_none_or(is_due) {
                self.last_page = Some((Instant::now(), synced));
                let compacted = self.parts.iter().any(|part| part.is_compacted);
                return Ok(v1::WatchReply { events, token: self.token.text(), synced, compacted });
            }
            // Those that were read last come last, so that a busy shard does not silence the others.
            self.parts.rotate_left(1);
            let drained = self.parts.iter_mut().filter(|part| part.waiting.is_empty());
            select_all(drained.map(|part| Box::pin(part.read()))).await.0?;
        }
    }

    /// Returns whether the parts read every partition.
    fn is_whole(&self) -> bool {
        self.parts.iter().map(|part| part.partitions.len()).sum::<usize>()
            == self.token.offsets.len()
    }

    /// Takes one event, and moves the token past it. The initial keys of all shards come first, in order.
    fn take_event(&mut self) -> Option<v1::WatchEvent> {
        if self.token.initial_after.is_some() {
            if self.parts.iter().any(Events::owes_initial) {
                return None;
            }
            let initial = self.parts.iter_mut().filter_map(|part| {
                Some((part.waiting.front().filter(|event| event.initial)?.key.clone(), part))
            });
            let first = initial.min_by(|(one, _), (other, _)| one.cmp(other));
            if let Some((key, part)) = first {
                self.token.pass_initial(key);
                return part.waiting.pop_front();
            }
            self.token.initial_after = None;
        }
        let event = self.parts.iter_mut().find_map(|part| part.waiting.pop_front())?;
        self.token.pass_change(event.partition, event.version);
        Some(event)
    }

    /// Moves the token to the end of each part's page whose events were all passed on.
    fn note_progress(&mut self) {
        let drained = self.parts.iter().filter(|part| part.waiting.is_empty());
        for part in drained.clone() {
            for number in &part.partitions {
                self.token.advance(*number, part.token.offset(*number));
            }
        }
        if drained.clone().count() == self.parts.len() && self.is_whole() {
            self.token.time_s = drained.map(|part| part.token.time_s).min().unwrap_or(0);
        }
    }
}
