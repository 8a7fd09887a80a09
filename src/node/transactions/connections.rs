//! Refuses a request that arrives after its repeat.
//!
//! Kafka's requests do not name their transaction, so a delayed `EndTxn` would end the next one. A client repeats a
//! request only on a new connection. So a request counts only if it comes on the connection of its id's last request,
//! or on one that was accepted after that request. Any other is closed: a live client then repeats its request, and
//! nobody repeats a delayed one.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_driver::signal::lock;

use super::Refusal;

/// With more ids, all are forgotten, which closes each connection once.
const IDS_MAX: usize = 200_000;

/// Orders the connections and the requests of this process.
static EVENTS: AtomicU64 = AtomicU64::new(1);

fn next_event() -> u64 {
    EVENTS.fetch_add(1, Ordering::SeqCst)
}

/// A connection of a client, by the moment at which it was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientConnection(u64);

impl ClientConnection {
    /// Returns a connection that is accepted now.
    pub fn accepted() -> Self {
        Self(next_event())
    }
}

/// The last requests that this node has served, by the shard that it served them for.
#[derive(Debug, Default)]
pub(super) struct LastRequests(Mutex<BTreeMap<u32, InTerm>>);

#[derive(Debug, Default)]
struct InTerm {
    term: u64,
    /// Any id may have had a request before this moment, at another leader.
    since: u64,
    by_id: HashMap<String, (ClientConnection, u64)>,
}

impl LastRequests {
    fn with<T>(&self, (shard, term): (u32, u64), visit: impl FnOnce(&mut InTerm) -> T) -> T {
        let mut all = lock(&self.0);
        let known = all.entry(shard).or_default();
        if known.term < term || known.by_id.len() > IDS_MAX {
            *known =
                InTerm { term: term.max(known.term), since: next_event(), by_id: HashMap::new() };
        }
        visit(known)
    }

    /// Notes that this node leads a shard in a term. The sooner, the fewer connections are closed needlessly.
    pub(super) fn lead(&self, shard_and_term: (u32, u64)) {
        self.with(shard_and_term, |_| ());
    }

    /// Notes a request that needs no check.
    pub(super) fn note(&self, shard_and_term: (u32, u64), id: &str, connection: ClientConnection) {
        self.with(shard_and_term, |known| {
            known.by_id.insert(id.to_owned(), (connection, next_event()))
        });
    }

    /// Notes a request, unless its connection may have been given up.
    pub(super) fn admit(
        &self,
        shard_and_term: (u32, u64),
        id: &str,
        connection: ClientConnection,
    ) -> Result<(), Refusal> {
        self.with(shard_and_term, |known| {
            let last = known.by_id.get(id);
            if !last.map_or(connection.0 > known.since, |(own, at)| {
                *own == connection || connection.0 > *at
            }) {
                return Err(Refusal::OldConnection);
            }
            known.by_id.insert(id.to_owned(), (connection, next_event()));
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_connection_and_later_ones_count() {
        let requests = LastRequests::default();
        requests.lead((0, 1));
        let (first, idle) = (ClientConnection::accepted(), ClientConnection::accepted());
        assert_eq!(requests.admit((0, 1), "a", first), Ok(()));
        assert_eq!(requests.admit((0, 1), "a", idle), Err(Refusal::OldConnection));
        assert_eq!(requests.admit((0, 1), "b", idle), Ok(()));
        let second = ClientConnection::accepted();
        assert_eq!(requests.admit((0, 1), "a", second), Ok(()));
        assert_eq!(requests.admit((0, 1), "a", first), Err(Refusal::OldConnection));
        // Another node has led in between.
        assert_eq!(requests.admit((0, 3), "a", second), Err(Refusal::OldConnection));
        assert_eq!(requests.admit((0, 3), "a", ClientConnection::accepted()), Ok(()));
    }
}
