//! Checks that the folder at the URL is the one that the cluster has written so far. An unmounted directory or an emptied
//! bucket looks like a new archive, and only an operator can tell that it is one.

use std::sync::Arc;

use prkdb_archive::Folder;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;
use tracing::{info, warn};

use super::{
    conflict,
    record::{FolderId, Record},
    settings::{self, Settings},
    steps::{self, SHARE_HINT},
    unavailable,
};
use crate::{Node, outcome::Failure};

const LOST_HINT: &str = "mount the directory or repair the bucket, and the archive continues. If the earlier restore points are permanently lost, run: prkdb archive accept";

/// Returns the ID of the folder if the folder is the expected one. Creates the folder only at a new URL.
pub(super) async fn check(
    node: &Node,
    folder: &Folder,
    expected: &FolderId,
) -> Result<String, Failure> {
    let (url, cluster) = (folder.url(), folder.cluster);
    let checked = match (folder.id().await?, expected) {
        (None, FolderId::New) => Ok(folder.begin().await?),
        (None, _) => {
            Err(format!("the folder {cluster} with the restore points is missing at {url}"))
        }
        (Some(id), FolderId::Known(known)) if id != *known => Err(format!(
            "the folder {cluster} at {url} is not the one that this cluster has written"
        )),
        (Some(id), _) => Ok(id),
    };
    let checked = checked.map_err(|message| conflict(message, LOST_HINT));
    let mut was_lost = false;
    node.archive.view.send_modify(|view| {
        was_lost = std::mem::replace(&mut view.lost, checked.clone().err()).is_some();
    });
    if let Some(failure) = checked.as_ref().err().filter(|_| !was_lost) {
        warn!(%failure, hint = LOST_HINT, "the archive is not continued");
    }
    checked
}

/// Makes the folder at the URL the archive of the cluster, and creates the folder if it is missing.
///
/// # Errors
/// The node does not lead shard 0, the nodes have different options, or the store fails.
pub async fn accept(node: &Arc<Node>) -> Result<(), Failure> {
    node.check_leads(0)?;
    super::sync::require_archive(node)?;
    Box::pin(settings::agree(node)).await?;
    let stored = Settings::stored(node);
    let own = node.config().archive.archive().filter(|own| Some(own.url()) == stored.url());
    let archive = own.ok_or_else(|| unavailable("the archive has ended".to_owned()))?;
    let id = archive.folder(ClusterId(node.cluster_id())).begin().await?;
    info!(id, "an operator accepts the folder of the archive");
    Record::change(node, |record| record.folder = FolderId::Known(id)).await
}

/// Returns the ID of the cluster's folder at this node's URL; `None` if there is no such folder.
pub(super) async fn seen(node: &Node) -> Result<Option<String>, Failure> {
    let Some(archive) = node.config().archive.archive() else { return Ok(None) };
    Ok(archive.folder(ClusterId(node.cluster_id())).id().await?)
}

/// Checks that another node sees the folder that the cluster has written, so that it could continue the archive.
///
/// # Errors
/// It sees another folder or none. A store that fails is no error, because it must not prevent a switch.
pub(crate) async fn check_shared(node: &Node, id: u64) -> Result<(), Failure> {
    let (FolderId::Known(expected), stored) = (Record::stored(node).folder, Settings::stored(node))
    else {
        return Ok(());
    };
    let theirs = steps::folder_id_at(node, id).await;
    let Some(url) = stored.url().filter(|_| theirs.is_some_and(|it| it != Some(expected))) else {
        return Ok(());
    };
    let message = format!("at {url}, node {id} does not see the archive of the cluster");
    Err(Failure::new(ErrorCode::MemberRefused, message).with_hint(format!(
        "{SHARE_HINT}: mount the archive on node {id}, and run the command again"
    )))
}
