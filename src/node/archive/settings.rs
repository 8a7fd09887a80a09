//! The URL and the window that all nodes have agreed on. Shard 0 stores them with the cluster's id, so a restored
//! cluster does not have the URL of its source. It inherits the window.

use std::time::Duration;

use futures_util::future::join_all;
use prkdb_proto::v1;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::{
    conflict,
    record::{self, Record},
    steps::{self, Step},
    unavailable,
};
use crate::{
    Node,
    catalog::Turn,
    config::{ArchiveConfig, Destination},
    outcome::Failure,
    rows::{cluster_property, cluster_record_of},
};

const PROPERTY: &str = "archive";

pub(super) const AGREE_HINT: &str = "start every node with the same --archive and --archive-window; --archive none ends the archive";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Settings {
    Unnamed,
    None,
    At { url: String, window: Duration },
}

impl Settings {
    /// Returns the options of this node. Without `--archive-window`, it has the stored window: a forgotten option must not
    /// delete restore points.
    pub(super) fn own(node: &Node) -> Self {
        let config = &node.config().archive;
        match &config.destination {
            Destination::Unnamed => Self::Unnamed,
            Destination::None => Self::None,
            Destination::At(at) => {
                let window = config
                    .window
                    .or_else(|| Self::stored_window(node))
                    .unwrap_or(ArchiveConfig::WINDOW_DEFAULT);
                Self::At { url: at.url().to_owned(), window }
            }
        }
    }

    /// Returns those of the cluster, as this node knows them.
    pub(super) fn stored(node: &Node) -> Self {
        match Self::read(node) {
            Some((cluster, settings)) if cluster == node.cluster_id() => settings,
            _ => Self::None,
        }
    }

    /// Returns the last window that this cluster, or the cluster from which it was restored, has stored.
    fn stored_window(node: &Node) -> Option<Duration> {
        let window = Self::read(node).and_then(|(_, settings)| settings.window());
        window.or_else(|| Record::stored(node).window)
    }

    /// Returns the settings in shard 0, with the ID of the cluster that stored them.
    fn read(node: &Node) -> Option<([u8; 16], Self)> {
        // A release that stores another form raises the level, and this one then refuses to start.
        serde_json::from_str(cluster_property(&node.catalog(), PROPERTY)?).ok()
    }

    pub(super) fn url(&self) -> Option<&str> {
        match self {
            Self::At { url, .. } => Some(url),
            Self::Unnamed | Self::None => None,
        }
    }

    pub(super) fn window(&self) -> Option<Duration> {
        match self {
            Self::At { window, .. } => Some(*window),
            Self::Unnamed | Self::None => None,
        }
    }

    /// Returns whether these options of a node are in effect in a cluster.
    pub(super) fn are_met_by(&self, stored: &Self) -> bool {
        self == stored || (self.url().is_none() && stored.url().is_none())
    }
}

impl std::fmt::Display for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unnamed => f.write_str("no --archive"),
            Self::None => f.write_str("--archive none"),
            Self::At { url, window } => {
                write!(f, "--archive {url} --archive-window {}s", window.as_secs_f64())
            }
        }
    }
}

/// Returns the options of this node, as its introduction has them.
pub(crate) fn options(node: &Node) -> v1::ArchiveOptions {
    let config = &node.config().archive;
    v1::ArchiveOptions {
        url: config.archive().map_or_default(|it| it.url().to_owned()),
        window_ms: config.window.map(milliseconds),
    }
}

/// Returns the window of the cluster's archive, if it has one.
pub(crate) fn window(node: &Node) -> Option<Duration> {
    Settings::stored(node).window()
}

fn milliseconds(window: Duration) -> u64 {
    u64::try_from(window.as_millis()).unwrap_or(u64::MAX)
}

/// Checks that another node would continue the archive of the cluster as its leader.
///
/// # Errors
/// The difference.
pub(crate) fn check_options(
    node: &Node,
    id: u64,
    theirs: &v1::ArchiveOptions,
) -> Result<(), String> {
    let stored = Settings::stored(node);
    let windows = theirs.window_ms.zip(stored.window().map(milliseconds));
    let option = if theirs.url != stored.url().unwrap_or_default() {
        "--archive"
    } else if windows.is_some_and(|(theirs, stored)| theirs != stored) {
        "--archive-window"
    } else {
        return Ok(());
    };
    Err(format!("node {id} does not have the {option} of the cluster, which has {stored}"))
}

/// Stores the options of this node, which leads shard 0, if every node has the same ones.
pub(super) async fn agree(node: &std::sync::Arc<Node>) -> Result<(), Failure> {
    let (own, stored) = (Settings::own(node), Settings::stored(node));
    if own.are_met_by(&stored) {
        return Ok(());
    }
    let id = node.node_id();
    if own == Settings::Unnamed {
        return Err(conflict(
            format!("node {id} has {own}, and the cluster has {stored}"),
            AGREE_HINT,
        ));
    }
    let others = node.other_nodes();
    let asked =
        others.iter().map(|other| steps::call::<Settings>(node, Some(other), Step::Settings));
    for (other, answer) in others.iter().map(|it| it.node_id).zip(join_all(asked).await) {
        let theirs = answer.map_err(|failure| {
            unavailable(format!(
                "{own} needs every node, and node {other} does not confirm it: {failure}"
            ))
        })?;
        if theirs != own {
            return Err(conflict(
                format!("node {id} has {own}, and node {other} has {theirs}"),
                AGREE_HINT,
            ));
        }
    }
    let turn = Turn::take(node).await?;
    if own != Settings::own(node) {
        return Err(unavailable("the stored window has changed meanwhile".to_owned()));
    }
    let text = serde_json::to_string(&(node.cluster_id(), &own))
        .expect("texts and numbers can be written");
    let changes = [(PROPERTY, text), (record::PROPERTY, Record::for_settings(node, &own).text())];
    turn.write(vec![cluster_record_of(&node.catalog(), changes)]).await?;
    info!(settings = %own, "the settings of the archive are stored");
    Ok(())
}
