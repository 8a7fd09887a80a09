//! One watch: the initial keys, then the log up to the hub, then the hub's events.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use prkdb_storage::{ReadShare, ValueReader, bug::bug};
use prkdb_types::{ErrorCode, RecordView, crc::crc32c};
use tokio::time::{Instant, timeout_at};

use super::{
    Event, Page, Start, Token, WatchOptions,
    hub::{Delivery, PROGRESS_INTERVAL, Subscription},
    initial::Unchanged,
    parse_token,
    previous::Previous,
    source::{Source, event},
};
use crate::{Node, outcome::Failure, router::Route};

/// A page is full with this many bytes.
pub(crate) const PAGE_BYTES: usize = 512 << 10;
/// From this many events on, one check whether any key expires costs less than a lookup of each key.
const EXPIRY_CHECK_EVENTS_MIN: usize = 32;

/// A watch of the keys with a prefix. It reads only when its caller asks, so a slow caller delays nobody else.
#[derive(Debug)]
pub struct Watcher {
    source: Arc<Source>,
    subscription: Subscription,
    prefix: Bytes,
    /// The position after the last event that was returned.
    token: Token,
    first_token_only: bool,
    initial: Option<Unchanged>,
    previous: Option<Previous>,
    /// Events that were read and not returned, and the offsets after them.
    unsent: VecDeque<Event>,
    read_to: Vec<u64>,
    /// The memory of those events, and of the batch that `previous` keeps.
    cached: ReadShare,
    /// Counts reads of the log, so that partitions take turns.
    turn: usize,
    /// The ends of the partitions at the opening.
    ends: Vec<u64>,
    /// A time of the log that the token gets when it has reached the offsets.
    next_time: Option<Arc<(u64, Vec<u64>)>>,
    is_compacted: bool,
    /// When the last page was returned, and whether it was synced.
    last_page: Option<(Instant, bool)>,
}

impl Watcher {
    /// Opens a watch. The caller has checked the right to read the collection.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidArgument`] for a damaged token or a collection without a key index,
    /// [`ErrorCode::TokenTooOld`], and [`ErrorCode::NoLeader`].
    pub async fn open(
        node: &Node,
        route: Arc<Route>,
        options: WatchOptions,
    ) -> Result<Self, Failure> {
        let WatchOptions { prefix, start, previous, shard, first_token_only } = options;
        let given = if let Start::Token(text) = &start { Some(parse_token(text)?) } else { None };
        let source = Arc::new(Source::new(node, route, shard, given.as_ref())?);
        if !source.route.is_keyed() {
            let message = format!("collection '{}' has no key index", source.name());
            return Err(Failure::new(ErrorCode::InvalidArgument, message)
                .with_hint(format!("prkdb consume {} follows its records", source.name())));
        }
        let now = Token {
            cluster: crc32c(&node.history_id()),
            collection: source.route.collection.id,
            time_s: source.confirm().await?,
            offsets: source.ends()?,
            initial_after: None,
        };
        let token = match (given, start) {
            (Some(given), _) => checked(given, &now, &source)?,
            (None, Start::Initial) => Token { initial_after: Some(Bytes::new()), ..now },
            (None, _) => now,
        };
        // The offsets are older than the snapshot, so no change falls between the two.
        let after = token.initial_after.as_ref();
        let initial = after.map(|after| Unchanged::new(&source, &prefix, after)).transpose()?;
        let previous =
            previous.then(|| Previous::new(&source, prefix.clone(), &token)).transpose()?;
        let ends = source.log_ends()?;
        Ok(Self {
            subscription: node.watch_hubs.subscribe(&source, prefix.clone(), &source.ends()?),
            read_to: token.offsets.clone(),
            cached: source.memory.caches.share(),
            source,
            prefix,
            token,
            first_token_only,
            initial,
            previous,
            unsent: VecDeque::new(),
            turn: 0,
            ends,
            next_time: None,
            is_compacted: false,
            last_page: None,
        })
    }

    /// Waits for the next page. The first one comes at once and has no events; later ones come at least every second.
    ///
    /// Cancel safety: dropping the future loses no event.
    ///
    /// # Errors
    /// [`ErrorCode::TokenTooOld`]; [`ErrorCode::NoLeader`] if the watch must be opened again, perhaps on another node.
    /// The watcher must not be used after an error.
    pub async fn next(&mut self) -> Result<Page, Failure> {
        let Some((last, was_synced)) = self.last_page else { return Ok(self.page(Vec::new())) };
        let progress_at = last + PROGRESS_INTERVAL;
        self.source.check_partitions()?;
        loop {
            tokio::task::coop::consume_budget().await;
            let reserved = self.source.memory.reserve().await;
            let is_live = self.initial.is_none() && self.unsent.is_empty() && self.read().await?;
            let events = self.take_events(reserved.page_bytes.min(PAGE_BYTES))?;
            self.limit_caches();
            drop(reserved);
            if !events.is_empty() || self.is_synced() != was_synced || Instant::now() >= progress_at
            {
                return Ok(self.page(events));
            }
            if is_live && self.unsent.is_empty() {
                let _timed_out = timeout_at(progress_at, self.subscription.wake.notified()).await;
            } else {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns whether it is still reading the initial keys.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.initial.is_some()
    }

    /// Frees the records that it has read ahead. Returns the size of the removed files that it keeps on the disk.
    pub(crate) fn on_stall(&mut self) -> u64 {
        self.value_readers().for_each(ValueReader::stop_reading_ahead);
        self.initial.as_ref().map_or(0, |initial| initial.removed_bytes(&self.source))
    }

    fn value_readers(&mut self) -> impl Iterator<Item = &mut ValueReader> {
        self.initial.iter_mut().flat_map(Unchanged::readers)
    }

    /// Drops whatever can be read from the log again, unless the node has memory for it.
    fn limit_caches(&mut self) {
        self.value_readers().for_each(ValueReader::end_page);
        if self.unsent.is_empty() {
            self.unsent = VecDeque::new();
        }
        let bytes = self.unsent.iter().map(Event::bytes).sum::<usize>()
            + (self.unsent.capacity() - self.unsent.len()) * size_of::<Event>()
            + self.previous.as_ref().map_or(0, Previous::cached_bytes);
        if self.cached.resize(bytes) {
            return;
        }
        self.previous.iter_mut().for_each(Previous::clear_cache);
        if !self.unsent.is_empty() {
            self.unsent = VecDeque::new();
            self.read_to.clone_from(&self.token.offsets);
            self.subscription.rewind();
        }
    }

    /// Reads more events. Returns whether they came from the hub.
    async fn read(&mut self) -> Result<bool, Failure> {
        let mut behind = match self.subscription.take(&self.token.offsets)? {
            Delivery::Behind(partitions) => partitions,
            Delivery::Events(mut events, offsets) => {
                events.retain(|event| event.version >= self.token.offset(event.partition));
                (self.unsent, self.read_to) = (events.into(), offsets);
                return Ok(true);
            }
        };
        // A child waits until its parent is read up to the split, which was before the watch was opened.
        let layout = &self.source.route.collection.layout;
        let is_open = |number: &u32| {
            self.ends.get(*number as usize).is_some_and(|end| self.token.offset(*number) < *end)
        };
        let unread: Vec<u32> = behind.iter().copied().filter(is_open).collect();
        behind.retain(|number| !layout.ancestors(*number).any(|parent| unread.contains(&parent)));
        self.turn += 1;
        let number = behind.swap_remove(self.turn % behind.len());
        let place = (number, self.token.offset(number));
        let visit = |key: &[u8], record: &RecordView<'_>| {
            if key.starts_with(&self.prefix) {
                self.unsent.push_back(event(number, key, record));
            }
        };
        let read = self.source.read_behind(place, visit).await?;
        if read.gap_end.is_some() {
            self.source.check_gap(place, self.token.time_s)?;
            self.is_compacted = true;
        }
        if let Some(offset) = self.read_to.get_mut(number as usize) {
            *offset = read.next_offset;
        }
        Ok(false)
    }

    fn take_events(&mut self, page_bytes: usize) -> Result<Vec<Event>, Failure> {
        let (mut events, mut bytes) =
            (Vec::with_capacity(self.unsent.len().min(page_bytes / size_of::<Event>())), 0);
        let may_expire = self.unsent.len() < EXPIRY_CHECK_EVENTS_MIN || self.source.has_expiring();
        while bytes < page_bytes
            && let Some(mut event) = self.take_event()?
        {
            if !event.is_initial && (may_expire || event.ttl_ms.is_some()) {
                self.source.update_ttl(&mut event);
            }
            if events.is_empty() || !self.first_token_only {
                event.token = self.token.text();
            }
            bytes += event.bytes();
            events.push(event);
        }
        if self.unsent.is_empty() {
            (0..).zip(&self.read_to).for_each(|(number, to)| self.token.advance(number, *to));
        }
        Ok(events)
    }

    /// Takes one event, and moves the token past it.
    fn take_event(&mut self) -> Result<Option<Event>, Failure> {
        if let Some(initial) = &mut self.initial {
            let event = initial.next_event(&self.source, &self.token)?;
            if let Some(event) = &event {
                self.token.pass_initial(event.key.clone());
            } else {
                (self.initial, self.token.initial_after) = (None, None);
                if bug!(WatchFollowsAfterInitial) {
                    self.token.offsets = self.source.ends()?;
                }
            }
            return Ok(event);
        }
        let Some(event) = self.unsent.front_mut() else { return Ok(None) };
        if let Some(previous) = &mut self.previous {
            if !previous.search(&self.source, event)? {
                return Ok(None);
            }
            event.previous = previous.replace(&self.source, event)?;
        }
        self.token.pass_change(event.partition, event.version);
        Ok(self.unsent.pop_front())
    }

    fn is_synced(&self) -> bool {
        self.initial.is_none() && self.token.has_reached(&self.ends)
    }

    fn page(&mut self, events: Vec<Event>) -> Page {
        self.next_time = self.next_time.take().or_else(|| self.subscription.confirmed());
        if let Some(reached) = self.next_time.take_if(|next| self.token.has_reached(&next.1)) {
            self.token.time_s = self.token.time_s.max(reached.0);
        }
        let is_synced = self.is_synced();
        self.last_page = Some((Instant::now(), is_synced));
        Page { events, token: self.token.text(), is_synced, is_compacted: self.is_compacted }
    }
}

/// Refuses a token that the collection cannot continue.
fn checked(mut token: Token, now: &Token, source: &Source) -> Result<Token, Failure> {
    if source.route.has_client_partitioner() || source.route.collection.has_ranges() {
        // Partitions that were added since are read from their beginning.
        token.offsets.resize(token.offsets.len().max(now.offsets.len()), 0);
    }
    for (number, offset) in (0..).zip(&mut token.offsets) {
        *offset =
            if source.watches(number) { source.first_offset(number)?.max(*offset) } else { 0 };
    }
    let origin = |token: &Token| (token.cluster, token.collection, token.offsets.len());
    if origin(&token) != origin(now) || !now.has_reached(&token.offsets) {
        let message = format!(
            "the watch token does not belong to the current history of collection '{}': it is from before a recovery, a \
             restore, a truncated log or a drop, or from another collection or cluster",
            source.name()
        );
        return Err(Failure::new(ErrorCode::TokenTooOld, message)
            .with_hint("start again with --initial, or specify the token's collection"));
    }
    for (number, offset) in (0..).zip(&token.offsets) {
        if *offset < source.bounds(number)?.log_start {
            return Err(source.too_old(number, "retention or a truncation"));
        }
    }
    Ok(token)
}
