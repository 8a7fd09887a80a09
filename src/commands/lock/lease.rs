//! A lock as a key with a time to live. Every write is conditional, so a key of somebody else is never changed.

use std::time::Duration;

use bytes::Bytes;
use prkdb_client::{Client, ClientError, Delete, ErrorCode, Get, Put, Ttl, Value};
use prkdb_documents::failure::{Failure, Result};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

/// Pause before a write is attempted again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The value of the key.
#[derive(Serialize, Deserialize)]
struct Holder {
    host: String,
    pid: u32,
    /// Random, so that no two holders have the same value.
    id: String,
    /// The time to live of each write, by which a copy of the value can be told from the lock.
    #[serde(default)]
    ttl_ms: Option<u64>,
}

/// The result of an attempt to take the lock.
pub(super) enum Attempt {
    /// The lock is taken, with this fencing token.
    Taken(u64),
    /// The lock is not free. The text describes its holder.
    Held(String),
    /// The key has a value that is not a lock. `may_wait` is set if it expires, as the lock of another program does.
    Foreign { may_wait: bool },
}

pub(super) struct Lease {
    client: Client,
    collection: String,
    key: Bytes,
    value: Bytes,
    ttl: Duration,
    /// The last known version of the key with our value.
    version: Option<u64>,
    /// When the last acknowledged write was first sent. The key cannot expire earlier than `ttl` after it.
    renewed: Instant,
    /// Why the current renewal has not succeeded yet.
    pub(super) renewal_error: Option<ClientError>,
}

impl Lease {
    /// Prepares a lease, without taking it.
    ///
    /// # Errors
    /// Exit 13.
    pub(super) fn new(
        client: Client,
        collection: String,
        key: Vec<u8>,
        ttl: Duration,
    ) -> Result<Self> {
        let mut id = [0; 16];
        let drawn = getrandom::fill(&mut id);
        drawn.map_err(|error| Failure::io("generate random numbers", &error.into()))?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let holder = Holder {
            host,
            pid: std::process::id(),
            id: hex::encode(id),
            ttl_ms: match Ttl::of(ttl) {
                Ttl::Ms(ms) => Some(ms),
                Ttl::Never => None,
            },
        };
        let value = serde_json::to_vec(&holder).unwrap_or_default().into();
        let (key, renewed) = (key.into(), Instant::now());
        Ok(Self {
            client,
            collection,
            key,
            value,
            ttl,
            version: None,
            renewed,
            renewal_error: None,
        })
    }

    /// Returns the time at which this percentage of the time to live has passed.
    pub(super) fn after(&self, percent: u32) -> Instant {
        self.renewed + self.ttl * percent / 100
    }

    /// Returns a client for one request. It gives up on a silent node early enough to try another one.
    fn client(&self) -> Client {
        self.client.with_deadline(Some(Instant::now() + self.ttl / 3))
    }

    async fn read(&self) -> std::result::Result<Option<Value>, ClientError> {
        Ok(self.client().get(Get::new(self.collection.clone(), self.key.clone())).await?.value)
    }

    /// Writes our value if the key has the known version, or else no value. Returns whether that condition held.
    async fn write(&mut self) -> std::result::Result<bool, ClientError> {
        let put = Put::new(self.collection.clone(), self.key.clone(), self.value.clone());
        let put = match self.version {
            Some(version) => put.if_version(version),
            None => put.if_absent(),
        };
        let sent = Instant::now();
        match Box::pin(self.client().put(put.ttl(self.ttl))).await {
            Ok(written) => {
                (self.version, self.renewed) = (Some(written.offset), sent);
                Ok(true)
            }
            Err(error) if error.code() == ErrorCode::VersionMismatch => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Takes the lock if it is free.
    ///
    /// Cancel safety: a write whose answer was lost is recognised by the next call.
    pub(super) async fn try_take(&mut self) -> std::result::Result<Attempt, Failure> {
        loop {
            let found = match self.read().await {
                // The hint of a refused write names the role that a lock needs.
                Err(error) if error.code() == ErrorCode::PermissionDenied => Err(self
                    .client()
                    .partitions_to_write(&self.collection)
                    .await
                    .err()
                    .unwrap_or(error)),
                found => found,
            };
            self.version = match found? {
                Some(found) if found.value != self.value => {
                    return Ok(obstacle(&found));
                }
                found => found.map(|own| own.version),
            };
            self.check_collection().await?;
            let is_written = self.write().await?;
            if let Some(version) = self.version.filter(|_| is_written) {
                return Ok(Attempt::Taken(version));
            }
        }
    }

    /// Refuses a collection in which the key can change its partition. The token is an offset, so it could then fall.
    async fn check_collection(&self) -> std::result::Result<(), Failure> {
        if !self.client().partitions(&self.collection).await?.has_client_partitioner() {
            return Ok(());
        }
        let message = format!(
            "collection '{}' has the client partitioner, so the lock's token would not always rise",
            self.collection
        );
        let hint = "pass another collection with -c on all machines, and reset the stored tokens, because they start again there";
        Err(Failure::unsuitable(message).hint(hint))
    }

    /// Extends the time to live, and retries until that succeeds. Returns `false` if the lock is lost.
    ///
    /// Cancel safety: as [`Self::try_take`].
    pub(super) async fn renew(&mut self) -> bool {
        loop {
            let written = self.write().await;
            let is_renewed = matches!(written, Ok(true));
            self.renewal_error = written.err();
            if is_renewed {
                return true;
            }
            // An attempt whose answer was lost may have changed the version.
            match self.read().await {
                Ok(Some(found)) if found.value == self.value => self.version = Some(found.version),
                Ok(_) => return false,
                Err(_) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Deletes the key if it still has our value. Returns `false` if somebody else has deleted or replaced it.
    pub(super) async fn release(&mut self) -> std::result::Result<bool, ClientError> {
        let mut is_refused = false;
        loop {
            if let Some(version) = self.version.take() {
                let delete = Delete::new(self.collection.clone(), self.key.clone());
                match Box::pin(self.client().delete(delete.if_version(version))).await {
                    Ok(_) => return Ok(true),
                    Err(error) => is_refused = error.code() == ErrorCode::VersionMismatch,
                }
            }
            match self.read().await? {
                Some(found) if found.value == self.value => self.version = Some(found.version),
                _ => return Ok(!is_refused),
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns whether a record with this value and this time to live was written by `lock`, and is not a copy.
pub(crate) fn is_holder(value: &[u8], ttl_ms: u64) -> bool {
    value.starts_with(br#"{"host":"#)
        && serde_json::from_slice::<Holder>(value)
            .is_ok_and(|it| it.ttl_ms.is_none_or(|own| own == ttl_ms))
}

/// Describes the value of somebody else. A copy of a lock's value that lasts longer than the lock is not a lock.
fn obstacle(found: &Value) -> Attempt {
    let left_ms = found.expires.as_ref().map(|it| it.remaining.as_millis());
    match (serde_json::from_slice(&found.value), left_ms) {
        // The margin is for a replica whose clock is behind that of the leader which has written the lock.
        (Ok(Holder { host, pid, ttl_ms, .. }), Some(left_ms))
            if ttl_ms.is_none_or(|own| left_ms <= 2 * u128::from(own)) =>
        {
            Attempt::Held(format!("process {pid} on {host}"))
        }
        (holder, _) => Attempt::Foreign { may_wait: holder.is_err() && left_ms.is_some() },
    }
}
