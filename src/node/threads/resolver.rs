//! Resolves the names of other nodes. If a lookup is slow or fails, the name's last IP addresses are used.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use prkdb_driver::signal::lock;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// How long a lookup may take before the last addresses are used. It is much shorter than an election.
const PATIENCE: Duration = Duration::from_millis(100);
/// All names are forgotten at this number. No cluster has so many.
const NAMES_MAX: usize = 4096;

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The last addresses of each `HOST:PORT`. A name has at most one lookup at a time, so a hanging resolver uses up no threads.
#[derive(Debug)]
pub(crate) struct Resolver {
    look_up: Lookup,
    names: Mutex<BTreeMap<String, Arc<watch::Sender<Name>>>>,
}

#[derive(Debug, Default)]
struct Name {
    known: Vec<SocketAddr>,
    /// When the running lookup began.
    running_since: Option<Instant>,
    /// Why the last lookup failed.
    error: String,
}

impl Default for Resolver {
    fn default() -> Self {
        Self { look_up: |name| Ok(name.to_socket_addrs()?.collect()), names: Mutex::default() }
    }
}

impl Resolver {
    /// Returns at least one address of `HOST:PORT`.
    ///
    /// Cancel safety: the lookup continues, and later calls use its result.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (mut name, began) = self.begin_lookup(address)?;
        let is_known = !name.borrow().known.is_empty();
        let ended = async {
            let _sender_lives =
                name.wait_for(|name| name.running_since != Some(began)).await.is_ok();
        };
        if is_known {
            let _slow = timeout_at(began + PATIENCE, ended).await;
        } else {
            ended.await;
        }
        let name = name.borrow();
        if name.known.is_empty() {
            Err(io::Error::other(name.error.clone()))
        } else {
            Ok(name.known.clone())
        }
    }

    /// Starts a lookup unless one is running, and returns when it began.
    fn begin_lookup(&self, address: &str) -> io::Result<(watch::Receiver<Name>, Instant)> {
        let mut names = lock(&self.names);
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        let name = names.entry(address.to_owned()).or_default();
        if let Some(began) = name.borrow().running_since {
            return Ok((name.subscribe(), began));
        }
        let began = Instant::now();
        name.send_modify(|name| name.running_since = Some(began));
        let (look_up, address, result) = (self.look_up, address.to_owned(), Arc::clone(name));
        let spawned = thread::Builder::new().name("resolve".to_owned()).spawn(move || {
            let found = look_up(&address);
            result.send_modify(|name| name.finish(found));
        });
        spawned.inspect_err(|_| name.send_modify(|name| name.running_since = None))?;
        Ok((name.subscribe(), began))
    }
}

impl Name {
    fn finish(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.running_since = None;
        match found {
            Ok(addresses) if !addresses.is_empty() => self.known = addresses,
            Ok(_) => "the name does not have an address".clone_into(&mut self.error),
            Err(error) => self.error = error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use prkdb_testkit::{wait_until_async, within_limit};

    use super::*;

    #[tokio::test]
    async fn name_keeps_its_last_address_while_lookups_fail_or_hang() {
        /// The port that lookups find; 0 makes them fail.
        static PORT: AtomicU16 = AtomicU16::new(0);
        static LOOKUPS: AtomicU16 = AtomicU16::new(0);
        static GATE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let look_up: Lookup = |_| {
            LOOKUPS.fetch_add(1, Ordering::SeqCst);
            drop(GATE.blocking_lock());
            match PORT.load(Ordering::SeqCst) {
                0 => Err(io::Error::other("no such name")),
                port => Ok(vec![([127, 0, 0, 1], port).into()]),
            }
        };
        let resolver = Resolver { look_up, ..Resolver::default() };
        let port = async || {
            let found = within_limit("a name is resolved", resolver.resolve("db1:1")).await;
            found.map(|all| all[0].port()).map_err(|error| error.to_string())
        };
        assert_eq!(resolver.resolve("127.0.0.1:7").await.unwrap()[0].port(), 7);
        assert_eq!(port().await, Err("no such name".to_owned()));
        PORT.store(1, Ordering::SeqCst);
        assert_eq!(port().await, Ok(1));

        let hanging = GATE.lock().await;
        PORT.store(0, Ordering::SeqCst);
        assert_eq!([port().await, port().await, port().await], [Ok(1), Ok(1), Ok(1)]);
        assert!(LOOKUPS.load(Ordering::SeqCst) <= 3, "a name has one lookup at a time");
        drop(hanging);
        assert_eq!([port().await, port().await], [Ok(1), Ok(1)]);

        PORT.store(2, Ordering::SeqCst);
        wait_until_async("the new address is used", async || port().await == Ok(2)).await;
    }
}
