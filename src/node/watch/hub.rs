//! One task for each watched collection decodes new batches once, and puts events into the inboxes of the watchers.
//!
//! An inbox has all matching events from its `since` offsets up to the hub's. A full inbox is emptied, and so is every
//! inbox after a read that failed or had a gap. Their watchers then read the log themselves, and get any error there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use bytes::Bytes;
use prkdb_driver::signal::lock;
use prkdb_storage::ReadShare;
use prkdb_types::RecordView;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep},
};

use super::{
    Event,
    pace::{PAUSE_MAX, Pace},
    source::{READ_BYTES, Source, event},
};
use crate::{append_notifier::Subscriber, outcome::Failure, timeouts::PeerTimeout};

/// Events that wait for one watcher (`watch-inbox-bytes`).
const INBOX_BYTES_MAX: usize = 1 << 20;
/// How often the hub confirms that this node is up to date, and watchers report progress.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Watches end if this node reaches no majority for this long, so that their clients try another node.
const UNCONFIRMED_MAX: PeerTimeout = PeerTimeout::from_secs(3);
/// An empty inbox makes room for this many events at its first one.
const INBOX_EVENTS_FIRST: usize = 16;

/// The hubs of a node, by the id of their collection, and their partitions if they watch only some.
#[derive(Debug, Default)]
pub(crate) struct Hubs(Mutex<BTreeMap<HubKey, Weak<Hub>>>);

type HubKey = (u32, Option<BTreeSet<u32>>);

/// Ends its task when the last watcher has left.
#[derive(Debug)]
struct Hub {
    source: Arc<Source>,
    state: Arc<Mutex<State>>,
    task: AbortHandle,
}

#[derive(Debug, Default)]
struct State {
    /// Next offset of each partition.
    offsets: Vec<u64>,
    /// The log's time at the last confirmation, and the ends of the partitions after it.
    confirmed: Option<Arc<(u64, Vec<u64>)>>,
    failure: Option<Failure>,
    next_id: u64,
    inboxes: BTreeMap<u64, Inbox>,
    /// Ids of the inboxes by the length of their prefix, and by the prefix.
    by_prefix: BTreeMap<usize, BTreeMap<Bytes, BTreeSet<u64>>>,
    /// Watchers whose inboxes got their first event in the last read.
    to_wake: Vec<Arc<Notify>>,
}

#[derive(Debug)]
struct Inbox {
    events: Vec<Event>,
    bytes: usize,
    memory: ReadShare,
    /// `None`: events were dropped, and none are collected until the watcher asks again.
    since: Option<Vec<u64>>,
    wake: Arc<Notify>,
}

/// A watcher's registration with a hub.
#[derive(Debug)]
pub(super) struct Subscription {
    hub: Arc<Hub>,
    id: u64,
    prefix: Bytes,
    pub(super) wake: Arc<Notify>,
}

/// The result of reading an inbox.
pub(super) enum Delivery {
    /// The watcher must read these partitions from the log first.
    Behind(Vec<u32>),
    /// All matching events before these offsets. The watcher may have read some of them itself.
    Events(Vec<Event>, Vec<u64>),
}

impl Hubs {
    pub(super) fn subscribe(
        &self,
        source: &Arc<Source>,
        prefix: Bytes,
        ends: &[u64],
    ) -> Subscription {
        let mut hubs = lock(&self.0);
        hubs.retain(|_, hub| hub.strong_count() > 0);
        let known = hubs.entry((source.route.collection.id, source.only.clone())).or_default();
        let hub = known
            .upgrade()
            .filter(|hub| hub.source.route.collection.version == source.route.collection.version)
            .filter(|hub| hub.source.shards.values().all(|handle| handle.check_running().is_ok()))
            .unwrap_or_else(|| {
                let state =
                    Arc::new(Mutex::new(State { offsets: ends.to_vec(), ..State::default() }));
                let (read, shared) = (Arc::clone(source), Arc::clone(&state));
                let task = tokio::spawn(async move {
                    tokio::join!(follow(&read, &shared), confirm(&read, &shared));
                });
                Arc::new(Hub { source: Arc::clone(source), state, task: task.abort_handle() })
            });
        *known = Arc::downgrade(&hub);
        let mut state = lock(&hub.state);
        // The new watcher has just reached a majority.
        state.failure = None;
        state.next_id += 1;
        let id = state.next_id;
        let wake = Arc::clone(&state.inboxes.entry(id).or_insert_with(|| Inbox::new(source)).wake);
        let of_length = state.by_prefix.entry(prefix.len()).or_default();
        of_length.entry(prefix.clone()).or_default().insert(id);
        drop(state);
        Subscription { hub, id, prefix, wake }
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Subscription {
    /// Takes the events for a watcher that is at `offsets`.
    pub(super) fn take(&self, offsets: &[u64]) -> Result<Delivery, Failure> {
        let state = &mut *lock(&self.hub.state);
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        let inbox = state.inboxes.entry(self.id).or_insert_with(|| Inbox::new(&self.hub.source));
        let since = inbox.since.get_or_insert_with(|| state.offsets.clone());
        let behind = (0..).zip(offsets.iter().zip(&*since)).filter(|(_, (own, since))| own < since);
        let behind: Vec<u32> = behind.map(|(number, _)| number).collect();
        if !behind.is_empty() {
            return Ok(Delivery::Behind(behind));
        }
        inbox.bytes = 0;
        inbox.memory.clear();
        Ok(Delivery::Events(std::mem::take(&mut inbox.events), state.offsets.clone()))
    }

    /// Makes the watcher read the log again from its own offsets, after it has dropped events that it had taken.
    pub(super) fn rewind(&self) {
        if let Some(inbox) = lock(&self.hub.state).inboxes.get_mut(&self.id) {
            inbox.reset();
        }
    }

    /// Returns a time of the log, and offsets that are past every record that was appended before it.
    pub(super) fn confirmed(&self) -> Option<Arc<(u64, Vec<u64>)>> {
        lock(&self.hub.state).confirmed.clone()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = lock(&self.hub.state);
        state.inboxes.remove(&self.id);
        let Some(of_length) = state.by_prefix.get_mut(&self.prefix.len()) else { return };
        if of_length.get_mut(&self.prefix).is_some_and(|ids| ids.remove(&self.id) && ids.is_empty())
        {
            of_length.remove(&self.prefix);
        }
        if of_length.is_empty() {
            state.by_prefix.remove(&self.prefix.len());
        }
    }
}

impl Inbox {
    fn new(source: &Source) -> Self {
        let memory = source.memory.caches.share();
        Self { events: Vec::new(), bytes: 0, memory, since: None, wake: Arc::default() }
    }

    fn reset(&mut self) {
        self.memory.clear();
        (self.events, self.bytes, self.since) = (Vec::new(), 0, None);
        self.wake.notify_one();
    }
}

impl State {
    /// Reads one piece of a partition into the inboxes. Returns whether the partition has more.
    fn read(&mut self, source: &Source, number: u32) -> bool {
        let Some(&from) = self.offsets.get(number as usize) else { return false };
        let read = source.read((number, from), READ_BYTES, |key, record| {
            self.deliver(number, key, record);
        });
        let end = source.bounds(number).map_or(u64::MAX, |bounds| bounds.high_watermark);
        let next = match read {
            Ok(read) if read.gap_end.is_none() => read.next_offset,
            _ => {
                self.inboxes.values_mut().for_each(Inbox::reset);
                end
            }
        };
        if let Some(offset) = self.offsets.get_mut(number as usize) {
            *offset = next;
        }
        next < end
    }

    fn deliver(&mut self, number: u32, key: &[u8], record: &RecordView<'_>) {
        let lengths = self.by_prefix.range(..=key.len());
        let ids = lengths.filter_map(|(length, prefixes)| prefixes.get(key.get(..*length)?));
        let (mut ids, mut shared) = (ids.flatten().peekable(), None);
        while let Some(id) = ids.next() {
            let inbox = self.inboxes.get_mut(id).filter(|inbox| inbox.since.is_some());
            let Some(inbox) = inbox else { continue };
            if inbox.bytes >= INBOX_BYTES_MAX {
                inbox.reset();
                continue;
            }
            let event = shared.take().unwrap_or_else(|| event(number, key, record));
            // The first clone allocates, and most events have one watcher.
            shared = ids.peek().map(|_| event.clone());
            if inbox.events.is_empty() {
                inbox.events.reserve(INBOX_EVENTS_FIRST);
                self.to_wake.push(Arc::clone(&inbox.wake));
            }
            inbox.bytes += event.bytes();
            inbox.events.push(event);
            if !inbox.memory.resize(inbox.bytes) {
                inbox.reset();
            } else if inbox.bytes >= INBOX_BYTES_MAX / 4 {
                inbox.wake.notify_one();
            }
        }
    }
}

/// Reads new batches of the collection into the inboxes.
async fn follow(source: &Source, state: &Mutex<State>) {
    let subscriber = Arc::new(Subscriber::default());
    let places = &source.route.collection.partitions;
    let listen = source.shards.values().map(|handle| {
        let here = places
            .iter()
            .filter(|place| place.shard == handle.number && source.watches(place.number));
        handle.append_notifier().listen(here.map(|place| place.partition).collect(), &subscriber)
    });
    let _listeners: Vec<_> = listen.collect();
    let watched = places.iter().filter(|place| source.watches(place.number));
    let mut grown: BTreeSet<u32> = watched.map(|place| place.partition).collect();
    let mut pace = Pace::new(Instant::now());
    loop {
        grown.retain(|partition| lock(state).read(source, source.route.number_of(*partition)));
        let now = Instant::now();
        pace.add(lock(state).to_wake.drain(..), now);
        while let Some(watcher) = pace.next_due(now) {
            watcher.notify_one();
            // Deferred watchers are woken one by one: they occupy one worker, and requests run between them.
            if pace.is_deferring() && now.elapsed() < PAUSE_MAX {
                tokio::task::yield_now().await;
            }
        }
        match pace.pause() {
            _ if !grown.is_empty() => tokio::task::yield_now().await,
            Some(pause) => tokio::time::sleep_until(now + pause).await,
            None => subscriber.wait().await,
        }
        grown.append(&mut subscriber.take());
        tokio::task::coop::consume_budget().await;
    }
}

/// Checks that this node still gets the writes of the cluster: otherwise its watches would be silent.
async fn confirm(source: &Source, state: &Mutex<State>) {
    let mut last = Instant::now();
    loop {
        sleep(PROGRESS_INTERVAL).await;
        match source.confirm().await.and_then(|time_s| Ok((time_s, source.log_ends()?))) {
            Ok(confirmed) => {
                last = Instant::now();
                let mut state = lock(state);
                (state.confirmed, state.failure) = (Some(Arc::new(confirmed)), None);
            }
            Err(failure) if last.elapsed() >= source.timeouts().of(UNCONFIRMED_MAX) => {
                lock(state).failure = Some(failure);
            }
            Err(_) => {}
        }
    }
}
