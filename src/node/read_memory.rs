//! The memory of gRPC scans, watches and fetches.
//!
//! A reader reserves memory before it builds a page, and the encoded page counts until the transport has sent it. Readers
//! wait for memory in the order of their arrival. While memory is short, pages shrink and stalled streams are aborted.
//!
//! State that a reader keeps between two pages has separate limits, for which nobody waits: readers that waited for each
//! other's state would deadlock.

mod progress;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::AbortHandle, task::AtomicWaker};
use prkdb_driver::signal::lock;
use prkdb_storage::ReadPool;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout},
};

use self::progress::{Moment, Progress};
use crate::threads::repoll::Wakes;

/// The reservation for one page. It does not shrink with the page, because a page always has a whole value or batch.
const RESERVATION_BYTES: usize = 1 << 20;
/// A page may use one of so many parts of the memory that unsent pages have left free.
const FREE_BYTES_PER_PAGE_BYTE: usize = 48;
const PAGE_BYTES_MIN: usize = 32 << 10;
/// While memory is short, a stream is aborted if it has an unsent page and has been stalled for this long.
const STALL_TIME_MAX: Duration = Duration::from_secs(10);
/// The same, if no reader has received memory for this long. Readers must be served within a client's default timeout.
const BLOCKED_TIME_MAX: Duration = Duration::from_secs(4);
/// If an aborted stream still holds a page after this long and blocks all readers, its connection is closed. A full socket
/// delays the reset, and may belong to a client that is only slow.
const RESET_TIME_MAX: Duration = Duration::from_secs(2);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The memory of all gRPC read streams of a node.
#[derive(Debug)]
pub(crate) struct ReadMemory {
    page_bytes_max: usize,
    pages: Mutex<Pages>,
    /// Decoded events and decompressed batches. A reader that cannot keep them reads them from the log again.
    pub(crate) caches: Arc<ReadPool>,
    /// The versions that watches remember in order to report previous values.
    pub(crate) versions: Arc<ReadPool>,
}

#[derive(Debug, Default)]
struct Pages {
    reserved_bytes: usize,
    unsent_bytes: usize,
    next_id: u64,
    /// The oldest page first, each with its creation time and its stream.
    unsent: BTreeMap<u64, (Moment, Arc<Transfer>)>,
    stalls_checked: Option<Instant>,
    last_grant: Option<Instant>,
    waiting: VecDeque<oneshot::Sender<Reservation>>,
}

/// The permission to build one page. Do not hold it while waiting for records or for another reservation.
#[derive(Debug)]
pub(crate) struct Reservation {
    memory: Arc<ReadMemory>,
    /// The size at which the page should end.
    pub(crate) page_bytes: usize,
}

/// A connection over which pages are sent.
#[derive(Debug)]
pub(crate) struct Transport {
    closer: AbortHandle,
    progress: Mutex<Progress>,
    task: AtomicWaker,
    is_probed: AtomicBool,
}

impl Transport {
    pub(crate) fn new(closer: AbortHandle) -> Arc<Self> {
        Arc::new(Self {
            closer,
            progress: Mutex::new(Progress::new()),
            task: AtomicWaker::new(),
            is_probed: AtomicBool::new(false),
        })
    }

    /// Runs the connection, and counts the probes after which it has had a chance to send.
    pub(crate) async fn serve<F: Future + Unpin>(&self, mut connection: F) -> F::Output {
        std::future::poll_fn(|task| {
            self.task.register(task.waker());
            if self.is_probed.swap(false, Ordering::AcqRel) {
                lock(&self.progress).count_probe();
            }
            connection.poll_unpin(task)
        })
        .await
    }

    fn probe(&self) {
        self.is_probed.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// The sending of one stream's pages.
#[derive(Debug)]
pub(crate) struct Transfer {
    /// Resets the stream, which frees its pages.
    pub(crate) call: AbortHandle,
    wakes: Arc<Wakes>,
    connection: Arc<Transport>,
    /// When the abort took effect.
    pub(crate) reset: OnceLock<Instant>,
    progressed: Mutex<Moment>,
    unsent_pages: AtomicUsize,
    page_sent: Notify,
}

impl Transfer {
    pub(crate) fn new(
        call: AbortHandle,
        wakes: Arc<Wakes>,
        connection: Arc<Transport>,
    ) -> Arc<Self> {
        let now = lock(&connection.progress).now();
        Arc::new(Self {
            call,
            wakes,
            connection,
            reset: OnceLock::new(),
            progressed: Mutex::new(now),
            unsent_pages: AtomicUsize::new(0),
            page_sent: Notify::new(),
        })
    }

    /// Waits until all pages are sent.
    pub(crate) async fn flushed(&self) {
        while self.unsent_pages.load(Ordering::Acquire) > 0 {
            self.page_sent.notified().await;
        }
    }
}

/// An encoded page, which counts until it is dropped.
#[derive(Debug)]
pub(crate) struct Unsent {
    memory: Arc<ReadMemory>,
    transfer: Arc<Transfer>,
    id: u64,
    queued: Moment,
    bytes: Vec<u8>,
    sent_bytes: usize,
}

impl ReadMemory {
    /// Derives its limits from the node's limit for responses. The shards use `caches` too.
    pub(crate) fn new(response_bytes: u64, caches: &Arc<ReadPool>) -> Arc<Self> {
        let bytes = usize::try_from(response_bytes).unwrap_or(usize::MAX);
        Arc::new(Self {
            page_bytes_max: (bytes / 4).max(RESERVATION_BYTES),
            pages: Mutex::default(),
            caches: Arc::clone(caches),
            versions: ReadPool::new(bytes / 2),
        })
    }

    /// Waits for the memory of one page.
    ///
    /// Cancel safety: the caller loses its place in the queue.
    pub(crate) async fn reserve(self: &Arc<Self>) -> Reservation {
        let mut granted = {
            let mut pages = lock(&self.pages);
            self.abort_stalled(&mut pages);
            if pages.waiting.is_empty() && self.has_room(&pages) {
                return self.grant(&mut pages);
            }
            let (sender, receiver) = oneshot::channel();
            pages.waiting.push_back(sender);
            receiver
        };
        loop {
            match timeout(STALL_CHECK_INTERVAL, &mut granted).await {
                Ok(reservation) => {
                    return reservation.expect("a waiting reader stays in the queue");
                }
                Err(_) => self.abort_stalled(&mut lock(&self.pages)),
            }
        }
    }

    /// Returns the memory of one more page for a reader that holds a reservation, if plenty of memory is free and fewer
    /// pages than `cores` are being built.
    pub(crate) fn try_reserve(self: &Arc<Self>, cores: usize) -> Option<Reservation> {
        let mut pages = lock(&self.pages);
        let is_free = pages.waiting.is_empty() && self.has_room(&pages) && !self.is_short(&pages);
        (is_free && pages.reserved_bytes / RESERVATION_BYTES < cores)
            .then(|| self.grant(&mut pages))
    }

    /// Counts an encoded page of a stream.
    pub(crate) fn hold(self: &Arc<Self>, bytes: Vec<u8>, transfer: Arc<Transfer>) -> Unsent {
        transfer.unsent_pages.fetch_add(1, Ordering::AcqRel);
        let mut pages = lock(&self.pages);
        let id = pages.next_id;
        pages.next_id += 1;
        pages.unsent_bytes += bytes.capacity();
        let queued = lock(&transfer.connection.progress).now();
        pages.unsent.insert(id, (queued, Arc::clone(&transfer)));
        Unsent { memory: Arc::clone(self), transfer, id, queued, bytes, sent_bytes: 0 }
    }

    /// Returns the memory of pages, and its limit.
    pub(crate) fn page_bytes(&self) -> (u64, u64) {
        let pages = lock(&self.pages);
        ((pages.reserved_bytes + pages.unsent_bytes) as u64, self.page_bytes_max as u64)
    }

    /// Returns whether unsent pages hold so much memory that stalled streams may soon have to be aborted.
    pub(crate) fn is_contended(&self) -> bool {
        self.is_short(&lock(&self.pages))
    }

    fn is_short(&self, pages: &Pages) -> bool {
        pages.unsent_bytes > self.page_bytes_max / 4
    }

    fn has_room(&self, pages: &Pages) -> bool {
        pages.reserved_bytes + pages.unsent_bytes + RESERVATION_BYTES <= self.page_bytes_max
    }

    fn grant(self: &Arc<Self>, pages: &mut Pages) -> Reservation {
        pages.last_grant = Some(Instant::now());
        pages.reserved_bytes += RESERVATION_BYTES;
        let part = (self.page_bytes_max - pages.unsent_bytes) / FREE_BYTES_PER_PAGE_BYTE;
        Reservation { memory: Arc::clone(self), page_bytes: part.max(PAGE_BYTES_MIN) }
    }

    fn abort_stalled(&self, pages: &mut Pages) {
        // Reservations count too: a stalled read of several shards may hold one for each shard.
        if pages.reserved_bytes + pages.unsent_bytes < self.page_bytes_max / 4 * 3
            || pages.stalls_checked.is_some_and(|at| at.elapsed() < STALL_CHECK_INTERVAL)
        {
            return;
        }
        pages.stalls_checked = Some(Instant::now());
        let is_blocked = !self.has_room(pages)
            && pages.last_grant.is_some_and(|at| at.elapsed() >= BLOCKED_TIME_MAX);
        let limit = if is_blocked { BLOCKED_TIME_MAX } else { STALL_TIME_MAX };
        let older_than = |age: Duration| {
            pages.unsent.values().take_while(move |(queued, _)| queued.time.elapsed() >= age)
        };
        // On an overloaded node, a page may wait for the task of its call or of its connection instead of for the client.
        for (_, transfer) in older_than(STALL_CHECK_INTERVAL) {
            if transfer.wakes.is_runnable() && !transfer.call.is_aborted() {
                let now = lock(&transfer.connection.progress).excuse();
                *lock(&transfer.progressed) = now;
            }
            transfer.connection.probe();
        }
        for (queued, transfer) in older_than(limit) {
            let since = (*lock(&transfer.progressed)).max(*queued);
            let progress = lock(&transfer.connection.progress);
            let is_stuck = transfer.reset.get().is_some_and(|at| at.elapsed() >= RESET_TIME_MAX);
            if is_blocked && is_stuck && progress.has_stopped(limit) {
                transfer.connection.closer.abort();
            } else if progress.is_stalled(since, limit) {
                transfer.call.abort();
            }
        }
    }

    /// Frees memory, and passes it to waiting readers.
    fn release(self: &Arc<Self>, free: impl FnOnce(&mut Pages)) {
        let mut granted = Vec::new();
        let mut pages = lock(&self.pages);
        free(&mut pages);
        while self.has_room(&pages)
            && let Some(waiter) = pages.waiting.pop_front()
        {
            if !waiter.is_closed() {
                granted.push((waiter, self.grant(&mut pages)));
            }
        }
        // A reservation that nobody receives is dropped, which takes the lock.
        drop(pages);
        for (waiter, reservation) in granted {
            drop(waiter.send(reservation));
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.release(|pages| pages.reserved_bytes -= RESERVATION_BYTES);
    }
}

impl Unsent {
    /// Returns the bytes that the transport has not written yet.
    pub(crate) fn rest(&self) -> &[u8] {
        self.bytes.split_at(self.sent_bytes).1
    }

    /// Notes that the transport has written more bytes.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        let completed = self.rest().is_empty().then_some(self.queued);
        let now = lock(&self.transfer.connection.progress).count(bytes, completed);
        *lock(&self.transfer.progressed) = now;
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.memory.release(|pages| {
            pages.unsent_bytes -= self.bytes.capacity();
            pages.unsent.remove(&self.id);
        });
        self.transfer.unsent_pages.fetch_sub(1, Ordering::AcqRel);
        self.transfer.page_sent.notify_one();
    }
}
