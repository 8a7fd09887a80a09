//! Keeps an empty node from bootstrapping a cluster that could replace an existing one, until an operator runs `prkdb init`.

use std::time::Duration;

use prkdb_storage::{bug::bug, dir::StartRequest};
use prkdb_types::{ErrorCode, shell::quoted};
use tokio::time::{Instant, timeout};

use crate::{Node, cluster::addresses::is_loopback};

/// The archive is listed at this interval, and may take this long to respond.
const LIST_EVERY: Duration = Duration::from_secs(2);
const LIST_TIME_MAX: Duration = Duration::from_secs(10);

/// Decides whether an empty node may bootstrap a cluster.
#[derive(Debug, Default)]
pub(super) struct InitGate {
    /// The last finding in the archive, and its time.
    listed: Option<(Option<String>, Instant)>,
}

impl InitGate {
    /// Returns why the node must wait; `None` if it may bootstrap a cluster.
    pub(super) async fn obstacle(&mut self, node: &Node) -> Option<String> {
        let config = node.config();
        if StartRequest::Init.is_set(node.disk(), &config.data_dir).unwrap_or(false)
            || bug!(BootstrapsWithoutInit)
        {
            return None;
        }
        let doubt = if config.peers.is_empty() && !is_loopback(node.advertised()) {
            format!("a cluster may expect a member at {}", node.advertised())
        } else {
            if self.listed.as_ref().is_none_or(|(_, at)| at.elapsed() >= LIST_EVERY) {
                self.listed = Some((doubt_from_archive(node).await, Instant::now()));
            }
            self.listed.as_ref()?.0.clone()?
        };
        let dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
        Some(format!(
            "the data directory is empty, and {doubt}. To create a new cluster, run: prkdb init --data-dir {}. Otherwise stop this node, and start it with --join HOST:PORT, or restore a backup or the archive",
            quoted(dir.as_os_str())
        ))
    }
}

async fn doubt_from_archive(node: &Node) -> Option<String> {
    let archive = node.config().archive.archive()?;
    let url = archive.url();
    match timeout(LIST_TIME_MAX, archive.folders()).await {
        Ok(Ok(_)) => Some(format!("the archive at {url} already has a cluster")),
        Ok(Err(error)) if error.code == ErrorCode::ArchiveNotFound => None,
        Ok(Err(error)) => {
            Some(format!("the archive may have a cluster, but cannot be read ({error})"))
        }
        Err(_) => Some(format!("the archive at {url} may have a cluster, but does not respond")),
    }
}
