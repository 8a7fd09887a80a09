//! A client by its servers' addresses, for programs that read and write single keys.

use std::time::Duration;

use bytes::Bytes;
use prkdb_types::ReadMode;

use crate::{
    address::Endpoint,
    client::Client,
    error::ClientError,
    kv::{Consistency, Delete, Get, Put, Written},
    options::ClientOptions,
};

/// The collection of a new cluster.
const COLLECTION: &str = "default";

/// Settings of a [`PrkDbClient`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientConfig {
    /// How often an operation is repeated after its first attempt; while no node can be reached, or none leads, it is
    /// repeated until the timeout. Default 3.
    pub max_retries: u32,
    /// Connections to each node, used in turn. Default 4, at least 1.
    pub max_connections_per_node: usize,
    /// A node that failed this many times in a row is avoided for a while. Default 3, at least 1.
    pub unhealthy_threshold: u32,
    /// How long such a node is avoided. Default 10 s.
    pub unhealthy_cooldown: Duration,
    /// How long one operation may take, with its retries. Default 10 s.
    pub timeout: Duration,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            max_retries: 3,
            max_connections_per_node: 4,
            unhealthy_threshold: 3,
            unhealthy_cooldown: Duration::from_secs(10),
            timeout: Duration::from_secs(10),
        }
    }
}

/// A handle on a cluster whose calls take keys and values as they are. Clones share the connections.
///
/// One address is enough to find the other nodes. [`PrkDbClient::client`] has everything else.
///
/// ```no_run
/// use prkdb_client::{ClientConfig, PrkDbClient};
///
/// # async fn example() -> Result<(), prkdb_client::ClientError> {
/// let config = ClientConfig { max_retries: 5, ..Default::default() };
/// let client = PrkDbClient::with_config(vec!["127.0.0.1:9090".into()], config).await?;
/// client.put(b"key", b"value").await?;
/// assert_eq!(client.get(b"key").await?.as_deref(), Some(&b"value"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct PrkDbClient {
    client: Client,
}

fn owned(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl PrkDbClient {
    /// Connects to the first node that answers.
    ///
    /// # Errors
    /// [`ClientError::Request`] for an invalid address, [`ClientError::Unreachable`] with every address and its reason.
    pub async fn new(servers: Vec<String>) -> Result<Self, ClientError> {
        Self::with_config(servers, ClientConfig::default()).await
    }

    /// As [`PrkDbClient::new`], with settings.
    ///
    /// # Errors
    /// As there.
    pub async fn with_config(
        servers: Vec<String>,
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        let servers = servers.iter().map(|server| Endpoint::parse(server));
        let options = ClientOptions {
            servers: servers.collect::<Result<_, _>>()?,
            retries: config.max_retries,
            connections: config.max_connections_per_node,
            timeout: Some(config.timeout),
            ..ClientOptions::default()
        };
        let options = options.with_credentials(crate::Credentials::from_env()?);
        Ok(Self { client: Client::new(options, &config).open().await? })
    }

    /// Returns the client with all calls and collections.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Reads a key of the collection `default`; sees every write acknowledged before.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        self.get_with(key, ReadMode::Linearizable).await
    }

    /// Reads the current state of the node that this client is connected to: it may lag behind.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_local(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        self.get_with(key, ReadMode::Stale).await
    }

    /// As [`PrkDbClient::get`], answered by the node that this client is connected to, even a follower.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_follower_read(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, ClientError> {
        self.get_with(key, ReadMode::Follower).await
    }

    /// Reads a key as fresh as asked for.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        mode: ReadMode,
    ) -> Result<Option<Bytes>, ClientError> {
        let get = Get::new(COLLECTION, owned(key)).consistency(mode.into());
        Ok(self.client.get(get).await?.value.map(|found| found.value))
    }

    /// Stores a value; returns once it is durable on a majority of the nodes.
    ///
    /// # Errors
    /// See [`ClientError`]; [`ClientError::outcome`] says whether the write may be applied.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, ClientError> {
        self.client.put(Put::new(COLLECTION, owned(key), owned(value))).await
    }

    /// Removes a key.
    ///
    /// # Errors
    /// As [`PrkDbClient::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Written, ClientError> {
        self.client.delete(Delete::new(COLLECTION, owned(key))).await
    }
}

impl From<ReadMode> for Consistency {
    fn from(mode: ReadMode) -> Self {
        match mode {
            ReadMode::Linearizable => Self::Linearizable,
            ReadMode::Follower => Self::Follower,
            ReadMode::Stale => Self::Stale,
        }
    }
}
