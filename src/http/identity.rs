//! Which cluster and collection the offsets, versions and positions of an answer belong to.
//!
//! They are plain numbers, and mean something else after a drop and create, a rename or a restore. So an answer names
//! its collection in a header, and a request that sends the header is refused if the name has another collection now.

use std::fmt;

use hyper::{HeaderMap, StatusCode, header::HeaderName};
use prkdb_client::{Client, ErrorCode};
use prkdb_documents::failure::Failure;
use prkdb_node::{HttpResponse, Node};

use super::{
    Error, Result,
    reply::{self, invalid},
};

const HEADER: HeaderName = HeaderName::from_static("prkdb-collection-id");
/// Separates the position from the collection in the id of an event.
pub(super) const MARK: char = '@';

/// A collection of one cluster. No other collection ever has the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CollectionId {
    cluster: [u8; 16],
    pub(super) number: u32,
}

impl fmt::Display for CollectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", hex::encode(self.cluster), self.number)
    }
}

impl CollectionId {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let parsed = text.trim().split_once('-').and_then(|(cluster, number)| {
            Some(Self {
                cluster: hex::decode(cluster).ok()?.try_into().ok()?,
                number: number.parse().ok()?,
            })
        });
        let failure = || invalid(format!("'{text:.60}' is not the id of a collection"));
        Ok(parsed.ok_or_else(|| {
            failure().hint("send the Prkdb-Collection-Id of an earlier response unchanged")
        })?)
    }

    /// Returns the id that a request expects.
    pub(super) fn sent(headers: &HeaderMap) -> Result<Option<Self>> {
        headers.get(HEADER).map(|value| Self::parse(value.to_str().unwrap_or("?"))).transpose()
    }

    /// Returns the id that this node knows for a name. It may be outdated, and asks for no right.
    pub(super) fn known(node: &Node, name: &str) -> Option<Self> {
        Some(Self { cluster: node.cluster_id(), number: node.route(name).ok()?.collection.id })
    }

    /// Asks the cluster for the id that a name has now.
    pub(super) async fn current(client: &Client, name: &str) -> Result<Self> {
        let metadata = client.metadata(&[name]).await?;
        Ok(Self {
            cluster: metadata.cluster_id.as_ref().try_into().unwrap_or_default(),
            number: metadata.collections.first().map_or(0, |collection| collection.id),
        })
    }

    /// Refuses a request that expects this id, if the name has another.
    pub(super) fn expect(self, current: Self, name: &str) -> Result<()> {
        if self == current {
            return Ok(());
        }
        let other = if self.cluster == current.cluster { "collection" } else { "cluster" };
        let message = format!(
            "the request is meant for another {other}: '{name}' has the id {current}, not {self}"
        );
        let failure = Failure::of(ErrorCode::IdentityMismatch, message).hint(
            "read the collection again from the start, because your offsets and versions do not apply to it",
        );
        Err(Error::from(failure).with_status(StatusCode::PRECONDITION_FAILED))
    }

    pub(super) fn add_to(self, response: HttpResponse) -> HttpResponse {
        reply::with_header(response, HEADER, &self.to_string())
    }
}
