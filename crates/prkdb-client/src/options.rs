//! The options of a client.

use std::{env, ffi::OsString, sync::Arc, time::Duration};

use crate::{
    address::Endpoint,
    clock::{Clock, SystemClock},
    credentials::Credentials,
    error::ClientError,
};

/// The variable that names the servers, as for the command line.
const SERVERS_VARIABLE: &str = "PRKDB_SERVER";

/// How single operations travel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// Over one multiplexed stream per connection, answered in any order.
    #[default]
    Stream,
    /// As one call each, as clients of other languages send them.
    Unary,
}

/// Settings of a [`crate::Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Addresses of cluster nodes, tried in order; one is enough. Default: `127.0.0.1:9090`.
    pub servers: Vec<Endpoint>,
    /// How long one operation may take, with its retries; `None` = no limit. Default 10 s.
    pub timeout: Option<Duration>,
    /// How long one address may take to be reached. Default 2 s.
    pub connect_timeout: Duration,
    /// How often an operation is repeated after its first attempt. While no server can be reached, or none leads, it is
    /// repeated until the timeout; with 0 never. Default 3.
    pub retries: u32,
    /// Connections to each server, used in turn. Default 1, at least 1.
    pub connections: usize,
    /// How single operations are sent. Default: over a stream.
    pub transport: Transport,
    /// Stamps records whose caller gives no time. Default: the machine's clock.
    pub clock: Arc<dyn Clock>,
}

impl ClientOptions {
    /// Returns the default settings for the server at an address, or for several: `db1:9090,db2:9090,db3:9090`.
    ///
    /// ```
    /// use prkdb_client::ClientOptions;
    /// let options = ClientOptions::at("db1.example")?;
    /// assert_eq!(options.servers[0].to_string(), "db1.example:9090");
    /// # Ok::<(), prkdb_client::ClientError>(())
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Address`], as for [`Endpoint::parse`].
    pub fn at(servers: &str) -> Result<Self, ClientError> {
        let named = servers.split(',').map(str::trim).filter(|address| !address.is_empty());
        let servers: Vec<Endpoint> = named.map(Endpoint::parse).collect::<Result<_, _>>()?;
        if servers.is_empty() {
            // Parsing an empty address gives the right error.
            Endpoint::parse("")?;
        }
        Ok(Self { servers, ..Self::default() })
    }

    /// Returns the default settings for the servers that the environment variable `PRKDB_SERVER` names, as the command
    /// line does. Without it that is `127.0.0.1:9090`. The token comes from `PRKDB_TOKEN` or `PRKDB_TOKEN_FILE`.
    ///
    /// # Errors
    /// Those of [`ClientOptions::at`] and [`Credentials::from_env`].
    pub fn from_env() -> Result<Self, ClientError> {
        Ok(Self::at_variable(env::var_os(SERVERS_VARIABLE))?
            .with_credentials(Credentials::from_env()?))
    }

    /// Sets the credentials. The items of `servers` carry them, so set `servers` first.
    #[must_use]
    pub fn with_credentials(self, credentials: impl Into<Option<Credentials>>) -> Self {
        let credentials = credentials.into();
        let carry = |server: Endpoint| server.with_credentials(credentials.clone());
        Self { servers: self.servers.into_iter().map(carry).collect(), ..self }
    }

    /// Limits how far a server sends ahead of the reader of a stream. Set `servers` first.
    #[doc(hidden)]
    #[must_use]
    pub fn with_window(mut self, bytes: u32) -> Self {
        self.servers.iter_mut().for_each(|server| server.window_bytes = Some(bytes));
        self
    }

    /// Marks the calls as those of a node's HTTP API. Set `servers` first.
    #[doc(hidden)]
    #[must_use]
    pub fn for_http_api(mut self) -> Self {
        self.servers.iter_mut().for_each(|server| server.is_for_http_api = true);
        self
    }

    /// Returns the same settings for a client that only checks health. A secured node has nothing to refuse it.
    #[doc(hidden)]
    #[must_use]
    pub fn for_probes(mut self) -> Self {
        self.servers.iter_mut().for_each(|server| server.is_probed = true);
        self
    }

    /// Returns the same settings and credentials for one node of the cluster.
    #[must_use]
    pub fn for_server(&self, server: &Endpoint) -> Self {
        Self { servers: vec![self.complete(server)], ..self.clone() }
    }

    /// Adds the credentials and the window to an address that a server has named.
    pub(crate) fn complete(&self, server: &Endpoint) -> Endpoint {
        let named = self.servers.iter().find(|named| *named == server).unwrap_or(server);
        let mut named = named.clone();
        named.window_bytes = self.servers.iter().find_map(|server| server.window_bytes);
        named.is_for_http_api = self.servers.iter().any(|server| server.is_for_http_api);
        named.with_credentials(self.servers.iter().find_map(Endpoint::credentials).cloned())
    }

    fn at_variable(servers: Option<OsString>) -> Result<Self, ClientError> {
        let Some(servers) = servers else { return Ok(Self::default()) };
        let Some(text) = servers.to_str() else {
            let address = servers.to_string_lossy().into_owned();
            let reason = format!("{SERVERS_VARIABLE} is not UTF-8");
            return Err(ClientError::Address { address, reason });
        };
        Self::at(text)
    }
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            servers: vec![Endpoint::default()],
            timeout: Some(Duration::from_secs(10)),
            connect_timeout: Duration::from_secs(2),
            retries: 3,
            connections: 1,
            transport: Transport::Stream,
            clock: Arc::new(SystemClock),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn servers(options: Result<ClientOptions, ClientError>) -> Result<Vec<String>, String> {
        let options = options.map_err(|error| error.to_string())?;
        Ok(options.servers.iter().map(Endpoint::to_string).collect())
    }

    #[test]
    fn servers_are_read_as_on_the_command_line() {
        assert_eq!(servers(ClientOptions::at("db1")).unwrap(), ["db1:9090"]);
        assert_eq!(servers(ClientOptions::at("db1:1,[::1]")).unwrap(), ["db1:1", "[::1]:9090"]);
        assert_eq!(servers(ClientOptions::at("db1, ,")).unwrap(), ["db1:9090"]);
        for (wrong, part) in [("", "the host is empty"), (",", "the host is empty"), ("a b", "' '")]
        {
            let message = servers(ClientOptions::at(wrong)).unwrap_err();
            assert!(message.contains(part), "{wrong}: {message}");
        }
    }

    #[test]
    fn a_variable_that_is_not_set_means_this_machine() {
        assert_eq!(servers(ClientOptions::at_variable(None)).unwrap(), ["127.0.0.1:9090"]);
        assert_eq!(servers(ClientOptions::at_variable(Some("db1".into()))).unwrap(), ["db1:9090"]);
        let odd = OsString::from_vec(vec![b'd', 0xff]);
        let message = servers(ClientOptions::at_variable(Some(odd))).unwrap_err();
        assert!(message.contains("PRKDB_SERVER is not UTF-8"), "{message}");
    }
}
