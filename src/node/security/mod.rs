//! Authentication and authorisation. Every handler asks before anything else; apply never does.
//!
//! Each protocol takes the same three steps: [`Security::accept`] for a connection, [`Users::identify`] for its
//! credentials, and [`Policy::authorise`], through the context of a request, for each action.

mod audit;
pub mod created;
mod expiry;
mod identify;
mod keys;
mod local_users;
mod password;
mod policy;
mod principal;
mod rights;
mod role;
mod scram;
mod secured;
pub mod sessions;
mod socket;
mod socket_owner;
mod store;
mod transport;
pub(super) mod upkeep;
mod warnings;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
pub(crate) use audit::Subject;
pub use keys::Keys;
pub use password::{Passwords, Verifier};
pub use policy::{Action, AllowAll, DenyAll, MaySee, Policy, Resource};
pub use principal::{Caller, Credential, Login, Origin, Principal, Proof};
use prkdb_driver::signal::lock;
use prkdb_storage::clock::Clock;
use prkdb_types::ErrorCode;
pub use rights::no_credentials;
pub use scram::{Scram, ScramHash, ScramProof};
pub use secured::check_backup;
pub(crate) use secured::{check_key, keep as keep_secured};
pub use store::{COLLECTION, TokenRow, User, UserRow, Users};
use tokio::sync::watch;
pub use warnings::{Warning, open_access};

pub use super::config::{LocalUsers, SecurityConfig};
use super::{Config, outcome::Failure, threads::resolver::Resolver};

/// The keys, the users and the audit log of a node.
pub struct Security {
    clock: Arc<dyn Clock>,
    /// The names in the node's certificate.
    hosts: Vec<String>,
    /// The names that clients are told to use, which a certificate from a file must have.
    public_hosts: Vec<String>,
    keys: ArcSwapOption<Keys>,
    /// Follows from `keys`. Every operation on an open node reads it.
    needs_credentials: AtomicBool,
    loading: Mutex<()>,
    /// The files whose previous content the last reload has kept.
    refused_files: Mutex<Vec<keys::RefusedFile>>,
    keys_changed: watch::Sender<()>,
    users: ArcSwap<Users>,
    users_read: Mutex<Option<store::ReadUpTo>>,
    /// A restore has requested that all users are dropped, and that has not happened yet.
    drops_users: AtomicBool,
    /// The further accounts of this machine that a node without a key serves.
    local_users: ArcSwap<LocalUsers>,
    /// Changes of users that have had a conflict retry one at a time.
    retry_turn: tokio::sync::Mutex<()>,
    rights_changed: watch::Sender<()>,
    /// Hashes passwords.
    pub passwords: Passwords,
    audit_log: audit::AuditLog,
    insecure_callers: Mutex<warnings::InsecureCallers>,
    resolver: Resolver,
    /// Why other nodes are not trusted, by address.
    mismatches: Mutex<BTreeMap<String, String>>,
    /// When refused certificates and accounts were last logged, by the client's address.
    refusals_logged: Mutex<BTreeMap<(IpAddr, String), Duration>>,
}

impl Security {
    /// Returns the state before the node has read its key.
    pub(super) fn new(config: &Config, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            clock,
            hosts: keys::hosts(config),
            public_hosts: keys::public_hosts(config),
            keys: ArcSwapOption::empty(),
            needs_credentials: AtomicBool::new(config.security.cluster_key.is_some()),
            loading: Mutex::default(),
            refused_files: Mutex::default(),
            keys_changed: watch::Sender::default(),
            drops_users: AtomicBool::new(false),
            local_users: ArcSwap::default(),
            users: ArcSwap::default(),
            users_read: Mutex::default(),
            retry_turn: tokio::sync::Mutex::default(),
            rights_changed: watch::Sender::default(),
            passwords: Passwords::default(),
            audit_log: audit::AuditLog::default(),
            insecure_callers: Mutex::default(),
            resolver: Resolver::default(),
            mismatches: Mutex::default(),
            refusals_logged: Mutex::default(),
        })
    }

    /// Returns the keys; `None` on a node without a cluster key.
    pub fn keys(&self) -> Option<Arc<Keys>> {
        self.keys.load_full()
    }

    /// Waits until the node has a cluster key.
    pub(super) async fn gets_key(&self) {
        let mut changes = self.keys_changed.subscribe();
        while self.keys().is_none() && changes.changed().await.is_ok() {}
    }

    /// Returns the users as this node knows them.
    pub fn users(&self) -> Arc<Users> {
        self.users.load_full()
    }

    /// Returns whether callers without credentials are refused.
    pub fn needs_credentials(&self) -> bool {
        self.needs_credentials.load(Ordering::Acquire)
    }

    /// Returns whether the stored users are about to be dropped.
    pub(crate) fn drops_users(&self) -> bool {
        self.drops_users.load(Ordering::Acquire)
    }

    /// Sets the result of [`Security::drops_users`].
    pub(crate) fn set_drops_users(&self, drops_users: bool) {
        self.drops_users.store(drops_users, Ordering::Release);
    }

    /// Returns whether the node has a key, and still admits callers without credentials.
    fn is_in_transition(&self) -> bool {
        !self.needs_credentials() && self.keys.load().is_some()
    }

    /// Makes every open stream check its rights and its collection again.
    pub(crate) fn check_streams_again(&self) {
        self.rights_changed.send_replace(());
    }

    /// Returns a receiver that is notified when anybody's rights may have changed.
    pub(super) fn rights_changes(&self) -> watch::Receiver<()> {
        self.rights_changed.subscribe()
    }

    fn now_ms(&self) -> i64 {
        self.clock.wall_ms()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

/// Returns random bytes for a secret.
///
/// # Errors
/// The system gives none.
pub fn random<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::new(ErrorCode::Internal, format!("generate random bytes: {error}"))
    })?;
    Ok(bytes)
}

fn unauthenticated(message: impl Into<Cow<'static, str>>) -> Failure {
    Failure::new(ErrorCode::Unauthenticated, message)
}

fn date(ms: i64) -> chrono::NaiveDate {
    chrono::DateTime::from_timestamp_millis(ms).unwrap_or_default().date_naive()
}
