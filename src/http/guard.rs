//! Where the API is served, and to which pages. Any web page can make a browser send requests to 127.0.0.1.

use std::net::IpAddr;

use hyper::{
    HeaderMap,
    header::{HOST, ORIGIN},
    http::uri::Authority,
};
use prkdb_documents::failure::Failure;
use prkdb_node::{Node, config::HttpListen};
use prkdb_types::ErrorCode;

use super::Result;

/// The options of `serve` for the API.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// `None`: on, unless that would open the data to more machines than gRPC does.
    pub is_on: Option<bool>,
    /// Host names by which browsers reach the node; a port is ignored.
    pub names: Vec<String>,
}

impl Settings {
    pub(super) fn serves(&self, node: &Node) -> bool {
        let config = node.config();
        let is_wider = config.listen.ip().is_loopback()
            && matches!(config.http, HttpListen::At(at) if !at.ip().is_loopback());
        self.is_on.unwrap_or(!is_wider || node.security().needs_credentials())
    }

    /// Refuses a request at the wrong address, or from another site. Any site may load a file, which has no data.
    pub(super) fn check(&self, node: &Node, headers: &HeaderMap, is_file: bool) -> Result<()> {
        let refuse = |message: &str, hint: &str| {
            Err(Failure::of(ErrorCode::PermissionDenied, message).hint(hint).into())
        };
        if !self.serves(node) {
            return refuse(
                "the API and the console are off at this address",
                "prkdb serve --http-api on",
            );
        }
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(HOST).unwrap_or("localhost");
        let is_same = |origin: &str| {
            origin.split_once("://").is_some_and(|(_, at)| at.eq_ignore_ascii_case(host))
        };
        if !is_file && !text(ORIGIN).is_none_or(is_same) {
            return refuse(
                "the request comes from a page of another site",
                "a proxy must pass the Host header on unchanged, with its port",
            );
        }
        // Another site's name can be made to point to this machine. Its pages still have no credentials.
        if !node.security().needs_credentials() && !self.is_own(host) {
            return refuse(
                &format!("'{host}' is not a name of this node"),
                "prkdb serve --http-name NAME",
            );
        }
        Ok(())
    }

    fn is_own(&self, host: &str) -> bool {
        let bare = |text: &str| Some(text.parse::<Authority>().ok()?.host().to_ascii_lowercase());
        bare(host).is_some_and(|host| {
            host == "localhost"
                || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || self.names.iter().any(|name| bare(name).as_ref() == Some(&host))
        })
    }
}
