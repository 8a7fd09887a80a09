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
    /// The token or certificate for all servers. With credentials, connections are encrypted. Default: none.
    pub credentials: Option<Credentials>,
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
    /// How far a server sends ahead of the reader of a stream, if that is not the usual HTTP/2 window.
    #[doc(hidden)]
    pub window_bytes: Option<u32>,
    /// Connections begin with a health check, which a secured node does not refuse, instead of the greeting.
    #[doc(hidden)]
    pub is_probe: bool,
    /// The HTTP API of a node connects, in the name of one of its callers.
    #[doc(hidden)]
    pub is_for_http_api: bool,
    /// The services of a node in this process. The calls that they have are not sent through the connection to that node.
    #[doc(hidden)]
    pub direct: Option<Arc<dyn prkdb_proto::direct::Direct>>,
    /// Nodes before version 0.1.9 are used too, although they ignore the newer fields of requests.
    #[doc(hidden)]
    pub accepts_old_nodes: bool,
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

    /// Sets the credentials.
    #[must_use]
    pub fn with_credentials(self, credentials: impl Into<Option<Credentials>>) -> Self {
        Self { credentials: credentials.into(), ..self }
    }

    /// Refuses an address whose scheme contradicts the credentials.
    #[doc(hidden)]
    pub fn check_schemes(&self) -> Result<(), ClientError> {
        self.servers.iter().try_for_each(|server| server.check_scheme(self.credentials.as_ref()))
    }

    /// Returns the same settings and credentials for one node of the cluster.
    #[must_use]
    pub fn for_server(&self, server: &Endpoint) -> Self {
        Self { servers: vec![self.with_scheme(server)], ..self.clone() }
    }

    /// Returns an address that a server has reported, with the scheme that it has in `servers`.
    pub(crate) fn with_scheme(&self, server: &Endpoint) -> Endpoint {
        self.servers.iter().find(|given| *given == server).unwrap_or(server).clone()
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
            credentials: None,
            timeout: Some(Duration::from_secs(10)),
            connect_timeout: Duration::from_secs(2),
            retries: 3,
            connections: 1,
            transport: Transport::Stream,
            clock: Arc::new(SystemClock),
            window_bytes: None,
            is_probe: false,
            is_for_http_api: false,
            direct: None,
            accepts_old_nodes: false,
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
