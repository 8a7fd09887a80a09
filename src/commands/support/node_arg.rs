//! The option `--node`, which selects one node by its ID or by its address.

use std::{fmt, str::FromStr};

use prkdb_client::{ClientOptions, Endpoint, ErrorCode};
use prkdb_documents::failure::{Failure, Result};

use super::session::Session;

#[derive(Clone, Debug)]
pub(crate) enum NodeArg {
    Id(u64),
    Address(Endpoint),
}

impl FromStr for NodeArg {
    type Err = String;

    /// A bare number is always an ID, although it is a valid host name too.
    fn from_str(text: &str) -> std::result::Result<Self, String> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return text
                .parse()
                .map(Self::Id)
                .map_err(|_| "write the ID of a node, or HOST:PORT".to_owned());
        }
        Endpoint::parse(text).map(Self::Address).map_err(|error| error.to_string())
    }
}

impl fmt::Display for NodeArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl NodeArg {
    pub(crate) fn id(&self) -> Option<u64> {
        if let Self::Id(id) = self { Some(*id) } else { None }
    }

    /// Returns whether it selects the member with this ID and this advertised address.
    pub(crate) fn is(&self, id: u64, address: &str) -> bool {
        self.id().map_or_else(|| self.to_string() == address, |own| own == id)
    }

    /// Returns the options that connect to this node. The cluster knows the address of an ID.
    ///
    /// # Errors
    /// 3 if no member has the ID, 4 if no server responds.
    pub(crate) async fn options(&self, session: &Session) -> Result<ClientOptions> {
        let id = match self {
            Self::Address(address) => return Ok(session.options.for_server(address)),
            Self::Id(id) => *id,
        };
        let status = session.client().await?.status().await?;
        // The address that the user has given may be the only one that works from here.
        if session.options.servers.len() == 1 && status.node.is_some_and(|it| it.id == id) {
            return Ok(session.options.clone());
        }
        let missing = || {
            Failure::of(ErrorCode::NodeNotFound, format!("no node {id} in the cluster"))
                .hint("prkdb member list")
        };
        let member = status.nodes.iter().find(|it| it.id == id).ok_or_else(missing)?;
        Ok(session.options.for_server(&Endpoint::parse(&member.address)?))
    }
}
