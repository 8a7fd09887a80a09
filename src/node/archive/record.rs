//! What shard 0 stores about the archive beside its settings: the folder that the cluster writes, and how far the archive is
//! behind. Nodes of feature level 7 keep this property without reading it.

use std::time::Duration;

use prkdb_archive::Point;
use serde::{Deserialize, Serialize};

use super::settings::Settings;
use crate::{
    Node,
    catalog::Turn,
    outcome::Failure,
    rows::{cluster_property, cluster_record},
};

pub(super) const PROPERTY: &str = "archive_record";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// A restored cluster has another ID, and keeps only the window of its source.
    cluster: [u8; 16],
    /// The URL that `folder` and `behind` refer to. An older release changes the settings without this record.
    url: Option<String>,
    /// The window before the last change of the URL. It outlives `--archive none`.
    pub(super) window: Option<Duration>,
    pub(super) folder: FolderId,
    /// Set while rounds fail. A healthy archive stores no times, because that write would need another restore point.
    pub(super) behind: Option<Behind>,
}

/// The folder that the cluster expects at its URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FolderId {
    /// An older release has stored the settings. The folder must exist, with any ID.
    #[default]
    Unknown,
    /// An operator has chosen the URL, so the folder may be created.
    New,
    Known(String),
}

/// What a new leader must know while it cannot read the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Behind {
    /// The time from which the lag counts.
    pub(super) since_ms: i64,
    /// The oldest and the newest restore point.
    pub(super) span: Option<(Point, Point)>,
}

impl Record {
    /// Returns the record for the stored settings, as this node knows it.
    pub(super) fn stored(node: &Node) -> Self {
        let (catalog, cluster) = (node.catalog(), node.cluster_id());
        let url = Settings::stored(node).url().map(str::to_owned);
        let text = cluster_property(&catalog, PROPERTY);
        let found = text.and_then(|text| serde_json::from_str::<Self>(text).ok());
        match found {
            Some(record) if record.cluster == cluster && record.url == url => record,
            other => {
                Self { cluster, url, window: other.and_then(|it| it.window), ..Self::default() }
            }
        }
    }

    /// Returns the record that is stored together with new settings.
    pub(super) fn for_settings(node: &Node, settings: &Settings) -> Self {
        let (record, url) = (Self::stored(node), settings.url().map(str::to_owned));
        if record.url == url {
            return record;
        }
        let window = Settings::stored(node).window().or(record.window);
        Self { url, window, folder: FolderId::New, behind: None, ..record }
    }

    /// Changes the stored record. Writes nothing if the record stays the same.
    ///
    /// Cancel safety: the write may still be applied.
    pub(super) async fn change(node: &Node, change: impl FnOnce(&mut Self)) -> Result<(), Failure> {
        let turn = Turn::take(node).await?;
        let before = Self::stored(node);
        let mut record = before.clone();
        change(&mut record);
        if record == before {
            return Ok(());
        }
        turn.write(vec![cluster_record(&node.catalog(), PROPERTY, record.text())]).await
    }

    pub(super) fn text(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers can be written")
    }
}
