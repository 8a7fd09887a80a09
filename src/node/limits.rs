//! Resource limits for each client and for the whole node.
//!
//! Counts connections and bytes in flight. Each limit has a name, under which the caller counts
//! rejections. Guards release their share when they are dropped.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_types::ErrorCode;

pub use super::{config::CONNECTION_STREAMS_MAX, metrics::limit_names as names};
use super::{config::Config, outcome::Failure, proposer::queue::Flow, quotas::ConnectionClients};

/// Maximum bytes of admitted requests of one connection.
pub const CONNECTION_BYTES_MAX: u64 = 64 << 20;
/// Maximum bytes of answers that one connection has not taken yet.
pub const CONNECTION_ANSWERS_MAX: u64 = 64 << 20;
/// Fetches that reserve their memory before they read may use one of so many parts of the memory for answers. Each reserves at
/// most one of so many parts of what is left of that, so that stalled readers always leave some to the others.
const ANSWERS_PER_FETCHES: u64 = 2;
const ROOM_PER_FETCH: u64 = 4;
/// A fetch waits while it can reserve less than this.
const FETCH_BYTES_MIN: u64 = 64 << 10;
/// Maximum number of excess connections that get an error before they are closed.
const CONNECTIONS_BEYOND_MAX: u64 = 64;
/// Longest duration of a single call, whatever its deadline.
pub const REQUEST_TIME_MAX: Duration = Duration::from_mins(1);
/// Connections reserved for other nodes: each of 20 has up to eleven, and may be replacing some.
const PEER_CONNECTIONS_MAX: u64 = 256;
/// Maximum number of addresses of other nodes that are remembered.
const PEER_ADDRESSES_MAX: usize = 64;
/// Time limit for a connection's HTTP/2 preface.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum number of HTTP connections at once. One more closes the oldest idle one, so that silent
/// clients cannot hide the node from monitoring.
pub const HTTP_CONNECTIONS_MAX: usize = 320;

/// A resource that may be used up to a limit.
#[derive(Debug)]
struct Budget {
    used: AtomicU64,
    limit: u64,
}

impl Budget {
    fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { used: AtomicU64::new(0), limit })
    }

    fn try_take(self: &Arc<Self>, amount: u64) -> Option<Taken> {
        self.used
            .try_update(Ordering::AcqRel, Ordering::Acquire, |used| {
                used.checked_add(amount).filter(|sum| *sum <= self.limit)
            })
            .ok()?;
        Some(Taken { budget: Arc::clone(self), amount })
    }

    fn used(&self) -> u64 {
        self.used.load(Ordering::Acquire)
    }
}

/// A part of a budget; given back on drop.
#[derive(Debug)]
struct Taken {
    budget: Arc<Budget>,
    amount: u64,
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::AcqRel);
    }
}

/// The limits of a node.
#[derive(Debug)]
pub struct Limits {
    connections: Arc<Budget>,
    /// Connections of other nodes; clients cannot use these slots.
    peer_connections: Arc<Budget>,
    /// Where other nodes have connected from.
    peer_addresses: Mutex<BTreeSet<IpAddr>>,
    bytes: Arc<Budget>,
    answers: Arc<Budget>,
    /// Excess connections, which only get an error.
    beyond: Arc<Budget>,
}

/// An admitted connection; it counts until its last clone is dropped.
#[derive(Clone, Debug)]
pub struct Connection(Arc<Admitted>);

#[derive(Debug)]
struct Admitted {
    flow: Flow,
    bytes: Arc<Budget>,
    answers: Arc<Budget>,
    is_beyond_limit: bool,
    from: IpAddr,
    /// Its slot among clients or among nodes.
    place: Mutex<Taken>,
    is_peer: AtomicBool,
    clients: ConnectionClients,
}

/// Bytes of an admitted request; given back on drop.
#[derive(Debug)]
pub struct HeldBytes {
    of_node: Taken,
    _of_connection: Option<Taken>,
}

/// A request that found no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom {
    /// The name of the limit.
    pub limit: &'static str,
    bytes: u64,
}

impl Connection {
    fn new(from: IpAddr, place: Taken, is_beyond_limit: bool) -> Self {
        Self(Arc::new(Admitted {
            flow: Flow::new(),
            bytes: Budget::new(CONNECTION_BYTES_MAX),
            answers: Budget::new(CONNECTION_ANSWERS_MAX),
            is_beyond_limit,
            from,
            place: Mutex::new(place),
            is_peer: AtomicBool::new(false),
            clients: ConnectionClients::default(),
        }))
    }

    /// Returns the flow of its single calls.
    pub fn flow(&self) -> Flow {
        self.0.flow
    }

    /// Returns its entries in the list of clients.
    pub fn clients(&self) -> &ConnectionClients {
        &self.0.clients
    }

    /// Returns whether the connection exceeds the limit, and so only gets an error.
    pub fn is_beyond_limit(&self) -> bool {
        self.0.is_beyond_limit
    }
}

impl HeldBytes {
    /// Returns the number of bytes.
    pub fn bytes(&self) -> u64 {
        self.of_node.amount
    }

    /// Sets the bytes of a reservation for a fetch to what the fetch has read. Its first batch may exceed the reservation.
    pub fn settle(&mut self, bytes: u64) {
        let Taken { budget, amount } = &mut self.of_node;
        budget.used.fetch_add(bytes.wrapping_sub(*amount), Ordering::AcqRel);
        *amount = bytes;
    }
}

impl From<NoRoom> for Failure {
    fn from(refused: NoRoom) -> Self {
        let message = format!("{} bytes are already in flight ({})", refused.bytes, refused.limit);
        Self::new(ErrorCode::Overloaded, message)
    }
}

impl Limits {
    /// Returns the limits that a configuration asks for.
    pub fn new(config: &Config) -> Self {
        Self {
            connections: Budget::new(config.max_connections as u64),
            peer_connections: Budget::new(PEER_CONNECTIONS_MAX),
            peer_addresses: Mutex::default(),
            bytes: Budget::new(config.in_flight_bytes),
            answers: Budget::new(config.in_flight_bytes),
            beyond: Budget::new(CONNECTIONS_BEYOND_MAX),
        }
    }

    /// Admits a connection if a slot is free. Addresses of other nodes can also use the reserved slots.
    pub fn connect(&self, from: IpAddr) -> Option<Connection> {
        let place = self.connections.try_take(1).or_else(|| {
            let is_known = lock(&self.peer_addresses).contains(&from);
            is_known.then(|| self.peer_connections.try_take(1)).flatten()
        })?;
        Some(Connection::new(from, place, false))
    }

    /// Admits an excess connection, only to send it an error.
    pub fn connect_beyond_limit(&self, from: IpAddr) -> Option<Connection> {
        Some(Connection::new(from, self.beyond.try_take(1)?, true))
    }

    /// Returns a connection for calls from inside the process, which takes no slot.
    pub(crate) fn connect_inside(&self, from: IpAddr) -> Connection {
        Connection::new(from, Taken { budget: Arc::clone(&self.connections), amount: 0 }, false)
    }

    /// Moves a connection to the slots of nodes, after a node has used it.
    pub fn recognise_peer(&self, connection: &Connection) {
        let admitted = &*connection.0;
        if admitted.is_peer.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut known = lock(&self.peer_addresses);
        if known.len() < PEER_ADDRESSES_MAX {
            known.insert(admitted.from);
        }
        drop(known);
        if let Some(place) = self.peer_connections.try_take(1) {
            *lock(&admitted.place) = place;
        }
    }

    /// Takes room for a request.
    ///
    /// # Errors
    /// [`NoRoom`] with the name of the limit that was met.
    pub fn hold(&self, connection: Option<&Connection>, bytes: u64) -> Result<HeldBytes, NoRoom> {
        let of_connection = connection.map(|connection| &connection.0.bytes);
        let limits = (names::CONNECTION_BYTES, names::NODE_BYTES);
        take_both((of_connection, &self.bytes), limits, bytes)
    }

    /// Reserves memory for an answer, until the client has read it.
    ///
    /// # Errors
    /// As [`Limits::hold`].
    pub fn hold_answer(
        &self,
        connection: Option<&Connection>,
        bytes: u64,
    ) -> Result<HeldBytes, NoRoom> {
        let of_connection = connection.map(|connection| &connection.0.answers);
        let limits = (names::CONNECTION_ANSWERS, names::NODE_ANSWERS);
        // An answer that is larger than the limit is sent alone.
        take_both((of_connection, &self.answers), limits, bytes.min(CONNECTION_ANSWERS_MAX))
    }

    /// Reserves memory for a fetch before it reads: `bytes_max`, or less if memory is short.
    ///
    /// # Errors
    /// [`NoRoom`] if too little is left.
    pub fn hold_fetch(&self, bytes_max: u64) -> Result<HeldBytes, NoRoom> {
        let part = self.fetch_room() / ROOM_PER_FETCH;
        let taken = (part >= FETCH_BYTES_MIN).then(|| self.answers.try_take(bytes_max.min(part)));
        let no_room = NoRoom { limit: names::NODE_ANSWERS, bytes: self.answers.used() };
        Ok(HeldBytes { of_node: taken.flatten().ok_or(no_room)?, _of_connection: None })
    }

    fn fetch_room(&self) -> u64 {
        (self.answers.limit / ANSWERS_PER_FETCHES).saturating_sub(self.answers.used())
    }

    /// Returns whether answers hold so much memory that fetches get little of it.
    pub fn is_short_of_answers(&self) -> bool {
        self.fetch_room() < self.answers.limit / ANSWERS_PER_FETCHES / ROOM_PER_FETCH
    }

    /// Returns how many connections there are.
    pub fn open_connections(&self) -> u64 {
        self.connections.used()
    }

    /// Returns how many bytes of requests are in progress.
    pub fn in_flight_bytes(&self) -> u64 {
        self.bytes.used()
    }
}

fn take_both(
    (of_connection, of_node): (Option<&Arc<Budget>>, &Arc<Budget>),
    (connection_limit, node_limit): (&'static str, &'static str),
    bytes: u64,
) -> Result<HeldBytes, NoRoom> {
    let take = |budget: &Arc<Budget>, limit| {
        budget.try_take(bytes).ok_or_else(|| NoRoom { limit, bytes: budget.used() })
    };
    let taken = of_connection.map(|budget| take(budget, connection_limit)).transpose()?;
    Ok(HeldBytes { of_node: take(of_node, node_limit)?, _of_connection: taken })
}

/// Formats a size and its limit, in the largest unit that distinguishes them.
pub fn size_and_limit(size: usize, limit: usize) -> String {
    const UNITS: [(&str, usize); 2] = [("MiB", 1 << 20), ("KiB", 1 << 10)];
    for (unit, bytes) in UNITS {
        if limit >= bytes {
            let tenths = |amount: usize| amount.saturating_mul(10) / bytes;
            let (size, limit) = (tenths(size), tenths(limit));
            if size != limit {
                let whole = |tenths: usize| format!("{}.{} {unit}", tenths / 10, tenths % 10);
                return format!("{}, limit {}", whole(size), whole(limit));
            }
            break;
        }
    }
    format!("{size} bytes, limit {limit} bytes")
}

#[cfg(test)]
mod tests {
    use std::{net::Ipv4Addr, path::PathBuf};

    use super::*;
    use crate::config::IN_FLIGHT_BYTES_MIN;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    fn limits(max_connections: usize) -> Limits {
        Limits::new(&Config { max_connections, ..Config::new(PathBuf::from("d"), 1 << 28) })
    }

    #[test]
    fn connections_beyond_the_limit_are_turned_away_until_one_is_closed() {
        let limits = limits(2);
        let first = limits.connect(HERE).unwrap();
        let _second = limits.connect(HERE).unwrap();
        assert!(limits.connect(HERE).is_none());
        let also_first = first.clone();
        drop(first);
        assert!(limits.connect(HERE).is_none(), "a clone counts as the connection");
        drop(also_first);
        assert_eq!(limits.open_connections(), 1);
        assert!(limits.connect(HERE).is_some());
    }

    #[test]
    fn other_nodes_connect_although_clients_have_taken_all_places() {
        let limits = limits(1);
        let node = limits.connect(ELSEWHERE).unwrap();
        assert!(limits.connect(HERE).is_none());
        limits.recognise_peer(&node);
        assert_eq!(limits.open_connections(), 0);
        let _client = limits.connect(HERE).unwrap();
        assert!(limits.connect(HERE).is_none());
        // The node lost its connection, and is known.
        drop(node);
        let _again = limits.connect(ELSEWHERE).unwrap();
    }

    #[test]
    fn bytes_are_limited_by_connection_and_by_node_and_come_back() {
        let limits = limits(1);
        let connection = limits.connect(HERE).unwrap();
        let held = limits.hold(Some(&connection), CONNECTION_BYTES_MAX).unwrap();
        let refused = limits.hold(Some(&connection), 1).unwrap_err();
        assert_eq!(refused.limit, names::CONNECTION_BYTES);
        let rest = limits.hold(None, IN_FLIGHT_BYTES_MIN - CONNECTION_BYTES_MAX).unwrap();
        assert_eq!(limits.hold(None, 1).unwrap_err().limit, names::NODE_BYTES);
        assert_eq!(Failure::from(refused).code, ErrorCode::Overloaded);
        drop(held);
        drop(rest);
        assert_eq!(limits.in_flight_bytes(), 0);
        // Refused bytes do not count against the connection.
        let all = limits.hold(None, IN_FLIGHT_BYTES_MIN).unwrap();
        assert!(limits.hold(Some(&connection), 1).is_err());
        drop(all);
        limits.hold(Some(&connection), CONNECTION_BYTES_MAX).unwrap();
    }

    #[test]
    fn fetches_share_half_of_the_memory_for_answers_and_shrink_when_it_is_short() {
        let limits = limits(1);
        let mut held: Vec<_> = std::iter::from_fn(|| limits.hold_fetch(50 << 20).ok()).collect();
        assert!(held.len() > 15 && limits.is_short_of_answers());
        assert!(held.iter().map(HeldBytes::bytes).sum::<u64>() <= IN_FLIGHT_BYTES_MIN / 2);
        limits.hold_answer(None, IN_FLIGHT_BYTES_MIN / 2).unwrap();
        held.iter_mut().for_each(|held| held.settle(0));
        assert_eq!(limits.hold_fetch(1000).unwrap().bytes(), 1000);
        assert!(!limits.is_short_of_answers());
    }

    #[test]
    fn sizes_are_told_apart_in_the_largest_unit_that_can() {
        assert_eq!(size_and_limit(3 << 19, 1 << 20), "1.5 MiB, limit 1.0 MiB");
        assert_eq!(size_and_limit((1 << 20) + 1, 1 << 20), "1048577 bytes, limit 1048576 bytes");
        assert_eq!(size_and_limit(5000, 4096), "4.8 KiB, limit 4.0 KiB");
        assert_eq!(size_and_limit(12, 10), "12 bytes, limit 10 bytes");
    }
}
