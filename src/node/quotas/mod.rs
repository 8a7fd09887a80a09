//! Quotas, and the clients whose traffic they count.
//!
//! - `rows`: the quotas as rows of `__access`, and how they are set.
//! - `bucket`: the rate of one user in one direction, and the queue before it.
//! - `clients`: who is connected, and what each client has moved.
//! - `space`: measures collections, and refuses writes to those whose space is used up.
//! - `lists`: the answers to `quota list` and `client list`, from all nodes.
//!
//! A request is charged at the node to which its client has sent it. What nodes ask of each other has no [`Client`],
//! and so is never charged again.

mod bucket;
mod clients;
mod lists;
mod rows;
mod space;
mod unread;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

pub use clients::{Client, ConnectionClients, Protocol};
pub use lists::{list_clients, list_quotas};
use prkdb_driver::signal::lock;
pub(crate) use rows::{Rows, rate_key};
pub use rows::{set, set_at_leader};
pub use space::full_quota;
pub(crate) use space::refuse_if_full;
use tokio::time::{Instant, sleep};
pub use unread::Unread;

use self::{
    bucket::Bucket,
    clients::{Clients, Traffic},
};
use crate::{Node, security::Principal};

/// A request costs at least this, so that a rate also limits tiny requests.
pub const REQUEST_BYTES_MIN: usize = 256;
/// Interval at which spaces are measured, and the traffic of clients is sampled.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);
/// This many users have series in the metrics. Those who come last in the alphabet share that of the empty name.
const USERS_MAX: usize = 1000;

/// Which of a user's two rates a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Write,
    Read,
}

impl Direction {
    const BOTH: [Self; 2] = [Self::Write, Self::Read];

    fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Read => "read",
        }
    }

    /// Picks this direction's item of a pair.
    fn of<T>(self, [write, read]: &[T; 2]) -> &T {
        match self {
            Self::Write => write,
            Self::Read => read,
        }
    }
}

/// What one user does on this node, over all protocols.
#[derive(Debug)]
struct Account {
    buckets: [Bucket; 2],
    traffic: Traffic,
}

impl Account {
    fn take_rates(&self, user: &str, rows: &Rows) {
        for direction in Direction::BOTH {
            direction.of(&self.buckets).set_rate(rows.rate(user, direction));
        }
    }
}

/// The state of quotas and clients on a node.
#[derive(Debug, Default)]
pub struct Quotas {
    accounts: Mutex<BTreeMap<String, Arc<Account>>>,
    clients: Clients,
    /// Whether any space is used up. Every write reads it.
    has_full_space: AtomicBool,
    /// The last measurement of each space, while this node leads the metadata shard.
    used: Mutex<BTreeMap<String, u64>>,
}

impl Quotas {
    fn account(node: &Node, user: &str) -> Arc<Account> {
        let mut accounts = lock(&node.quotas().accounts);
        let account = accounts.entry(user.to_owned()).or_insert_with(|| {
            let account = Account { buckets: Default::default(), traffic: Traffic::new() };
            // Read under the lock, so that no call of `follow_rows` is missed.
            account.take_rates(user, &node.security().users().quotas);
            Arc::new(account)
        });
        Arc::clone(account)
    }

    /// Applies the rows of `__access`, after they have changed.
    pub(crate) fn follow_rows(node: &Node) {
        let (mut accounts, users) = (lock(&node.quotas().accounts), node.security().users());
        accounts.retain(|user, account| {
            account.take_rates(user, &users.quotas);
            users.by_name.contains_key(user) || Arc::strong_count(account) > 1
        });
        let is_any_full = users.quotas.spaces.values().any(|space| space.row.is_exceeded);
        node.quotas().has_full_space.store(is_any_full, Relaxed);
    }

    /// Returns whether some space quota refuses writes.
    pub(crate) fn has_full_space(&self) -> bool {
        self.has_full_space.load(Relaxed)
    }

    /// Returns the bytes that were charged and the time waited, by user and direction.
    pub(crate) fn totals(&self) -> BTreeMap<[String; 2], (u64, Duration)> {
        let mut all = BTreeMap::<_, (u64, Duration)>::new();
        for (position, (user, account)) in lock(&self.accounts).iter().enumerate() {
            let user = if position + 1 < USERS_MAX { user.as_str() } else { "" };
            for direction in Direction::BOTH {
                let sum = all.entry([user, direction.name()].map(str::to_owned)).or_default();
                sum.0 += account.traffic.bytes(direction);
                sum.1 += account.traffic.throttled(direction);
            }
        }
        all
    }

    /// Returns the pattern, the use and the limit of each space, if this node measures them.
    pub(crate) fn spaces(node: &Node) -> Vec<(String, u64, u64)> {
        let (users, used) = (node.security().users(), lock(&node.quotas().used));
        let spaces = users.quotas.spaces.entries();
        spaces
            .filter_map(|(name, space)| Some((name.clone(), *used.get(name)?, space.row.bytes)))
            .collect()
    }
}

/// Returns how large an answer to a caller should be: `usual`, or one second of their read rate if that is less.
pub fn answer_bytes(node: &Node, caller: &Principal, usual: usize) -> usize {
    let rate = |name: &str| node.security().users().quotas.rate(name, Direction::Read);
    let rate = caller.login().and_then(|login| rate(&login.name));
    rate.map_or(usual, |rate| usual.min(usize::try_from(rate).unwrap_or(usize::MAX)))
}

/// Samples the traffic and measures the spaces, until it is dropped.
pub(crate) async fn keep(node: Arc<Node>) {
    let traffic = async {
        loop {
            sleep(UPKEEP_EVERY).await;
            let (quotas, now) = (node.quotas(), Instant::now());
            quotas.clients.sample(now);
            lock(&quotas.accounts).values().for_each(|account| account.traffic.sample(now));
        }
    };
    let spaces = async {
        loop {
            sleep(UPKEEP_EVERY).await;
            Box::pin(space::mark(&node)).await;
        }
    };
    tokio::join!(traffic, spaces);
}
