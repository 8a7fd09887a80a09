//! The clients of a node, and the bytes that each has written and read.
//!
//! A client is one user on one connection of gRPC or Kafka, or one user and address at the HTTP API.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use super::{
    Account, Direction, Quotas, REQUEST_BYTES_MIN, Unread,
    bucket::{Bucket, NoTurn, SMALL_WRITE_BYTES_MAX, WAITING_BYTES_MAX},
};
use crate::{
    Node,
    core::Phase,
    limits::names,
    outcome::Failure,
    security::{Caller, Principal},
};

/// The rest of a client's name is cut off.
const NAME_CHARS_MAX: usize = 128;
/// A caller of the HTTP API is listed for this long after its last request.
const HTTP_IDLE_MAX: Duration = Duration::from_mins(1);
/// Callers of the HTTP API that are remembered. One more replaces the one that has been idle longest.
const HTTP_CALLERS_MAX: usize = 1024;
/// A request must get its turn this long before its deadline, or a quarter of its time if that is less. Its caller then
/// gets the reason, and not a timeout with an unknown outcome.
const MARGIN_MAX: Duration = Duration::from_millis(500);
/// A client is listed as stalled when it has not read a response for this long.
const STALL_TIME_MIN: Duration = Duration::from_secs(1);

/// The protocol by which a client has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Http,
    Kafka,
}

/// Counters for both directions.
#[derive(Debug)]
pub(super) struct Traffic {
    bytes: [AtomicU64; 2],
    throttled_micros: [AtomicU64; 2],
    /// The bytes at two earlier times, the older one first. Rates count from that one.
    samples: Mutex<[(Instant, [u64; 2]); 2]>,
}

impl Traffic {
    pub(super) fn new() -> Self {
        Self {
            bytes: Default::default(),
            throttled_micros: Default::default(),
            samples: Mutex::new([(Instant::now(), [0; 2]); 2]),
        }
    }

    pub(super) fn bytes(&self, direction: Direction) -> u64 {
        direction.of(&self.bytes).load(Relaxed)
    }

    pub(super) fn throttled(&self, direction: Direction) -> Duration {
        Duration::from_micros(direction.of(&self.throttled_micros).load(Relaxed))
    }

    pub(super) fn sample(&self, now: Instant) {
        let [older, newer] = &mut *lock(&self.samples);
        *older = std::mem::replace(newer, (now, Direction::BOTH.map(|it| self.bytes(it))));
    }

    /// Returns the bytes per second since the older sample.
    pub(super) fn rate(&self, direction: Direction, now: Instant) -> u64 {
        let [(then, before), _] = *lock(&self.samples);
        let bytes = self.bytes(direction).saturating_sub(*direction.of(&before));
        let millis = now.saturating_duration_since(then).as_millis().max(1000);
        u64::try_from(u128::from(bytes) * 1000 / millis).unwrap_or(u64::MAX)
    }
}

/// A client of this node.
#[derive(Debug)]
pub struct Client {
    id: u64,
    user: String,
    address: Option<IpAddr>,
    protocol: Protocol,
    name: OnceLock<String>,
    since: Instant,
    traffic: Traffic,
    /// Only users have one.
    account: Option<Arc<Account>>,
    /// Its open streams of responses.
    streams: Mutex<Vec<Weak<Unread>>>,
}

/// Counts the time of a wait, also of one that is cancelled.
struct Throttled<'a>(&'a Client, Direction, Instant);

impl Drop for Throttled<'_> {
    fn drop(&mut self) {
        let Self(client, direction, began) = *self;
        let micros = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        for traffic in client.counters() {
            direction.of(&traffic.throttled_micros).fetch_add(micros, Relaxed);
        }
    }
}

impl Client {
    fn new(node: &Node, caller: &Caller, protocol: Protocol) -> Arc<Self> {
        let client = Arc::new(Self {
            id: node.quotas().clients.count.fetch_add(1, Relaxed) + 1,
            user: caller.principal.name().to_owned(),
            address: caller.address,
            protocol,
            name: OnceLock::new(),
            since: Instant::now(),
            traffic: Traffic::new(),
            account: caller.principal.login().map(|login| Quotas::account(node, &login.name)),
            streams: Mutex::default(),
        });
        lock(&node.quotas().clients.all).push(Arc::downgrade(&client));
        client
    }

    /// Returns the client of a caller of the HTTP API.
    pub fn of_http(node: &Node, caller: &Caller) -> Arc<Self> {
        let (mut callers, now) = (lock(&node.quotas().clients.of_http), Instant::now());
        let key = (caller.principal.name().to_owned(), caller.address);
        if callers.len() >= HTTP_CALLERS_MAX && !callers.contains_key(&key) {
            let oldest = callers.values().map(|(_, used)| *used).min();
            callers.retain(|_, (_, used)| Some(*used) > oldest);
        }
        let new = || (Self::new(node, caller, Protocol::Http), now);
        let (client, used) = callers.entry(key).or_insert_with(new);
        *used = now;
        Arc::clone(client)
    }

    /// Sets the name that the client has given itself. The first one stays.
    pub fn set_name(&self, name: &[u8]) {
        let cut = || String::from_utf8_lossy(name).chars().take(NAME_CHARS_MAX).collect();
        self.name.get_or_init(cut);
    }

    /// Registers a stream of responses, so that the list of clients shows when it stalls. It ends with the last reference.
    pub fn open_stream(&self) -> Arc<Unread> {
        let (unread, mut streams) = (Arc::default(), lock(&self.streams));
        streams.retain(|stream| stream.strong_count() > 0);
        streams.push(Arc::downgrade(&unread));
        unread
    }

    fn stalled(&self) -> Duration {
        let longest =
            lock(&self.streams).iter().filter_map(Weak::upgrade).map(|it| it.time()).max();
        longest.filter(|time| *time >= STALL_TIME_MIN).unwrap_or_default()
    }

    fn counters(&self) -> impl Iterator<Item = &Traffic> {
        std::iter::once(&self.traffic).chain(self.account.as_ref().map(|it| &it.traffic))
    }

    fn bucket(&self, direction: Direction) -> Option<&Bucket> {
        let bucket = direction.of(&self.account.as_ref()?.buckets);
        bucket.rate().map(|_| bucket)
    }

    fn count(&self, direction: Direction, bytes: u64) {
        for traffic in self.counters() {
            direction.of(&traffic.bytes).fetch_add(bytes, Relaxed);
        }
    }

    /// Returns whether its user has a rate.
    pub fn has_rate(&self, direction: Direction) -> bool {
        self.bucket(direction).is_some()
    }

    /// Returns how long the next request would wait, if it were the only one.
    pub fn debt(&self, direction: Direction) -> Duration {
        self.bucket(direction).map_or(Duration::ZERO, Bucket::debt)
    }

    /// Charges bytes without waiting.
    pub fn charge(&self, direction: Direction, bytes: usize) {
        self.count(direction, bytes as u64);
        if let Some(bucket) = self.bucket(direction) {
            bucket.take(bytes as u64);
        }
    }

    /// Returns the charge of a request that is discarded. Its bytes stay in the counters of traffic.
    pub fn refund(&self, direction: Direction, bytes: usize) {
        if let Some(bucket) = self.bucket(direction) {
            bucket.give_back(bytes as u64);
        }
    }

    /// Charges the answer to a read that has paid [`REQUEST_BYTES_MIN`] already.
    pub fn charge_answer(&self, bytes: usize) {
        if bytes > REQUEST_BYTES_MIN {
            self.charge(Direction::Read, bytes - REQUEST_BYTES_MIN);
        }
    }

    /// Waits until its user has no debt, and then charges `bytes`. The request has `memory` bytes meanwhile.
    ///
    /// # Errors
    /// [`ErrorCode::Overloaded`] if that would take beyond the deadline, or too many requests wait;
    /// [`ErrorCode::Stopping`]. Nothing is charged then.
    pub async fn wait_and_charge(
        &self,
        node: &Node,
        direction: Direction,
        (bytes, memory): (usize, usize),
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        let (bytes, memory) = (bytes as u64, memory as u64);
        // The size of a response, or of an HTTP body that has not arrived, is not known yet.
        let is_small = direction == Direction::Write && bytes.max(memory) <= SMALL_WRITE_BYTES_MAX;
        let admits = |it: &Bucket| it.try_take(bytes) || is_small && it.try_pass_queue(bytes);
        if let Some(bucket) = self.bucket(direction).filter(|bucket| !admits(bucket)) {
            let now = Instant::now();
            let _counted = Throttled(self, direction, now);
            let earlier =
                |at: Instant| at - (at.saturating_duration_since(now) / 4).min(MARGIN_MAX);
            let is_stopped = || node.phase() == Phase::Stopping;
            // Boxed, or the requests of users without a rate would be as large.
            let wait = bucket.wait_and_take((bytes, memory), deadline.map(earlier), is_stopped);
            Box::pin(wait).await.map_err(|why| self.refusal(node, direction, why))?;
        }
        self.count(direction, bytes);
        Ok(())
    }

    fn refusal(&self, node: &Node, direction: Direction, why: NoTurn) -> Failure {
        let (limit, reason) = match why {
            NoTurn::Stopped => return Failure::new(ErrorCode::Stopping, "the node is stopping"),
            NoTurn::Late => {
                (names::USER_RATE, "the request would wait beyond its deadline".to_owned())
            }
            NoTurn::QueueFull => (
                names::USER_WAITING_BYTES,
                format!("{} MiB of requests are already waiting", WAITING_BYTES_MAX >> 20),
            ),
        };
        node.metrics().limit(limit);
        let (user, direction) = (&self.user, direction.name());
        let message = format!("{user} is above their {direction} rate, and {reason} ({limit})");
        Failure::new(ErrorCode::Overloaded, message)
            .with_hint("send less at once, or allow more time; prkdb quota list shows the rate")
    }

    fn describe(&self, node: u64, now: Instant) -> v1::ConnectedClient {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let protocol = match self.protocol {
            Protocol::Grpc => "grpc",
            Protocol::Http => "http",
            Protocol::Kafka => "kafka",
        };
        v1::ConnectedClient {
            id: self.id,
            node,
            user: self.user.clone(),
            address: self.address.map_or_default(|address| address.to_string()),
            protocol: protocol.to_owned(),
            name: self.name.get().cloned().unwrap_or_default(),
            age_ms: millis(now.saturating_duration_since(self.since)),
            in_rate_bytes: self.traffic.rate(Direction::Write, now),
            out_rate_bytes: self.traffic.rate(Direction::Read, now),
            in_bytes: self.traffic.bytes(Direction::Write),
            out_bytes: self.traffic.bytes(Direction::Read),
            stalled_ms: millis(self.stalled()),
            throttled_ms: millis(
                Direction::BOTH.iter().map(|it| self.traffic.throttled(*it)).sum(),
            ),
        }
    }
}

/// The clients of one connection. Most have one, which is found without a lock; a proxy has one for each user.
#[derive(Debug, Default)]
pub struct ConnectionClients {
    first: OnceLock<Arc<Client>>,
    others: Mutex<BTreeMap<String, Arc<Client>>>,
}

impl ConnectionClients {
    /// Returns the client that has entered first.
    pub fn first(&self) -> Option<&Arc<Client>> {
        self.first.get()
    }

    /// Returns the client of a caller who has entered.
    pub fn get(&self, caller: &Principal) -> Option<Arc<Client>> {
        let first = self.first.get()?;
        if first.user == caller.name() {
            return Some(Arc::clone(first));
        }
        lock(&self.others).get(caller.name()).cloned()
    }

    /// Returns the client of a caller, and adds it to the list of clients if it is new.
    pub fn enter(&self, node: &Node, caller: &Caller, protocol: Protocol) -> Arc<Client> {
        let (new, user) = (|| Client::new(node, caller, protocol), caller.principal.name());
        let first = self.first.get_or_init(new);
        if first.user == user {
            return Arc::clone(first);
        }
        Arc::clone(lock(&self.others).entry(user.to_owned()).or_insert_with(new))
    }
}

/// All clients of a node.
#[derive(Debug, Default)]
pub(super) struct Clients {
    /// How many there have been.
    count: AtomicU64,
    all: Mutex<Vec<Weak<Client>>>,
    /// Callers of the HTTP API by user and address, with the time of their last request.
    of_http: Mutex<BTreeMap<(String, Option<IpAddr>), (Arc<Client>, Instant)>>,
}

impl Clients {
    /// Returns those that are still there, and forgets the others.
    fn present(&self) -> Vec<Arc<Client>> {
        let mut all = lock(&self.all);
        all.retain(|client| client.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn sample(&self, now: Instant) {
        // An open event stream has a reference of its own.
        lock(&self.of_http).retain(|_, (client, used)| {
            now.saturating_duration_since(*used) < HTTP_IDLE_MAX || Arc::strong_count(client) > 1
        });
        self.present().iter().for_each(|client| client.traffic.sample(now));
    }

    /// Describes all clients, or those of one user.
    pub(super) fn describe(&self, node: u64, only: Option<&str>) -> Vec<v1::ConnectedClient> {
        let (present, now) = (self.present(), Instant::now());
        let wanted = present.iter().filter(|client| only.is_none_or(|user| user == client.user));
        wanted.map(|client| client.describe(node, now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Config,
        security::{Login, Proof},
        testing::without_shards,
    };

    fn user(name: &str) -> Caller {
        let login = Login {
            name: name.to_owned(),
            proof: Proof::Certificate,
            expires_ms: None,
            issued_ms: None,
        };
        Principal::User(Box::new(login)).into()
    }

    #[test]
    fn each_user_of_a_connection_is_listed_until_it_closes() {
        let node = without_shards(Config::new("unused".into(), 1 << 30), Phase::Serving);
        let listed = || {
            let all = node.quotas().clients.describe(1, None);
            all.into_iter().map(|it| (it.user, it.in_bytes)).collect::<Vec<_>>()
        };
        let connection = ConnectionClients::default();
        for (name, bytes) in [("ann", 1), ("bob", 10), ("ann", 100), ("bob", 1000)] {
            connection.enter(&node, &user(name), Protocol::Grpc);
            connection.get(&user(name).principal).unwrap().charge(Direction::Write, bytes);
        }
        assert_eq!(listed(), [("ann".to_owned(), 101), ("bob".to_owned(), 1010)]);
        drop(connection);
        assert_eq!(listed(), []);
        assert_eq!(node.quotas().totals()[&["bob", "write"].map(str::to_owned)].0, 1010);

        drop(Client::of_http(&node, &user("ann")));
        let streaming = Client::of_http(&node, &user("bob"));
        node.quotas().clients.sample(Instant::now() + HTTP_IDLE_MAX);
        assert_eq!(listed(), [(streaming.user.clone(), 0)]);
    }

    #[test]
    fn a_rate_forgets_what_was_moved_two_samples_ago() {
        let (traffic, start) = (Traffic::new(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        traffic.sample(at(0));
        traffic.bytes[0].store(8000, Relaxed);
        traffic.sample(at(5));
        assert_eq!(Direction::BOTH.map(|it| traffic.rate(it, at(8))), [1000, 0]);
        traffic.sample(at(10));
        assert_eq!(traffic.rate(Direction::Write, at(11)), 0);
    }
}
