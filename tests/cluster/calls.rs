//! Clients that read and write a few keys while nodes die, and note what they were told.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use prkdb_client::{
    Client, ClientConfig, ClientError, Delete, Get, Outcome, PrkDbClient, Put, Written,
};
use prkdb_testkit::{TIME_LIMIT, within_limit};
use prkdb_types::ErrorCode;
use tokio::{sync::watch, task::JoinSet};

use crate::history::{Did, History};

/// Clients that call at once.
const CLIENTS: usize = 6;
/// A key is called so often, then comes the next one.
const CALLS_PER_KEY: u64 = 40;
/// Told apart in the keys, for each test calls more than once.
static STARTS: AtomicU64 = AtomicU64::new(0);
/// Between two calls of a client, so that a history stays small.
const PAUSE: Duration = Duration::from_millis(2);

/// What the clients share.
#[derive(Debug)]
struct Shared {
    collection: &'static str,
    start: u64,
    history: History,
    calls: AtomicU64,
    /// What they were told, and after how long.
    failed: Mutex<Vec<String>>,
    /// How long each call took.
    times: Mutex<Vec<Duration>>,
    is_over: AtomicBool,
    /// Counts the writes that were acknowledged.
    acked: watch::Sender<u64>,
}

/// Clients that call until they are told to end.
pub(crate) struct Calls {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

/// What the clients were told.
#[derive(Debug)]
pub(crate) struct Told {
    /// How long each call took.
    pub(crate) times: Vec<Duration>,
    /// What was said to those that failed.
    pub(crate) failed: Vec<String>,
}

impl Calls {
    /// Starts clients; each was told of one of the nodes.
    pub(crate) async fn start(nodes: &[SocketAddr]) -> Self {
        Self::start_in("default", nodes).await
    }

    /// As [`Calls::start`], on another collection.
    pub(crate) async fn start_in(collection: &'static str, nodes: &[SocketAddr]) -> Self {
        let shared = Arc::new(Shared {
            collection,
            start: STARTS.fetch_add(1, Ordering::Relaxed),
            history: History::default(),
            calls: AtomicU64::new(0),
            failed: Mutex::default(),
            times: Mutex::default(),
            is_over: AtomicBool::new(false),
            acked: watch::Sender::new(0),
        });
        let mut clients = JoinSet::new();
        for node in nodes.iter().cycle().take(CLIENTS) {
            let config = ClientConfig { timeout: TIME_LIMIT, ..ClientConfig::default() };
            let client = PrkDbClient::with_config(vec![node.to_string()], config).await.unwrap();
            clients.spawn(call(client, Arc::clone(&shared)));
        }
        Self { shared, clients }
    }

    /// Returns how long it takes until a write is acknowledged that began after this call.
    pub(crate) async fn pause(&self) -> Duration {
        let began = Instant::now();
        let mut acked = self.shared.acked.subscribe();
        // What was under way may be answered still: each client has one such write at most.
        let goal = *acked.borrow_and_update() + u64::try_from(CLIENTS).unwrap();
        within_limit("writes continue", acked.wait_for(|count| *count > goal)).await.unwrap();
        began.elapsed()
    }

    /// Ends the clients; checks that one copy of each key could have answered so.
    pub(crate) async fn end(self) -> Told {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        self.shared.history.check().unwrap();
        Told {
            times: std::mem::take(&mut *self.shared.times.lock().unwrap()),
            failed: std::mem::take(&mut *self.shared.failed.lock().unwrap()),
        }
    }
}

async fn call(client: PrkDbClient, shared: Arc<Shared>) {
    while !shared.is_over.load(Ordering::Relaxed) {
        let call = shared.calls.fetch_add(1, Ordering::Relaxed);
        let key = format!("register-{}-{}", shared.start, call / CALLS_PER_KEY);
        let began = Instant::now();
        let begun = shared.history.begin();
        let failed = if call.is_multiple_of(2) {
            let (wanted, answer) = write(client.client(), (shared.collection, &key), call).await;
            match answer {
                Ok(did) => {
                    shared.history.answered(&key, begun, did);
                    shared.acked.send_modify(|count| *count += 1);
                    None
                }
                Err(error) => {
                    if error.outcome() != Some(Outcome::NotApplied) {
                        shared.history.unknown(&key, begun, wanted);
                    }
                    Some(format!("{wanted:?}: {error}"))
                }
            }
        } else {
            match client.client().get(Get::new(shared.collection, key.clone())).await {
                Ok(found) => {
                    let value = |found: &[u8]| std::str::from_utf8(found).unwrap().parse().unwrap();
                    let found = found.value.map(|found| value(&found.value));
                    shared.history.answered(&key, begun, Did::Got(found));
                    None
                }
                Err(error) => Some(format!("get: {error}")),
            }
        };
        let took = began.elapsed();
        shared.times.lock().unwrap().push(took);
        if let Some(error) = failed {
            shared.failed.lock().unwrap().push(format!("{error} after {took:?}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Puts, creates or deletes a key. Returns what was wanted, and what the answer says.
async fn write(
    client: &Client,
    (collection, key): (&str, &str),
    call: u64,
) -> (Did, Result<Did, ClientError>) {
    let put = || Put::new(collection, key.to_owned(), call.to_string());
    match call % 10 {
        2 => {
            let deleted = client.delete(Delete::new(collection, key.to_owned())).await;
            let existed = |done: Written| done.existed;
            (Did::Deleted(None), deleted.map(|done| Did::Deleted(existed(done))))
        }
        4 => {
            let created = match client.put(put().if_absent()).await {
                Err(error) if error.code() == ErrorCode::VersionMismatch => Ok(Did::FoundTaken),
                created => created.map(|_| Did::Created(call)),
            };
            (Did::Created(call), created)
        }
        _ => (Did::Put(call), client.put(put()).await.map(|_| Did::Put(call))),
    }
}
