//! What the plan of a recovery says about the archive.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use prkdb_storage::dir::ClusterId;
use tokio::time::timeout;

use super::settings::Settings;
use crate::Node;

/// An archive that does not respond within this time must not delay a recovery.
const TIME_MAX: Duration = Duration::from_secs(3);

/// Returns a line that names the newest restore point and the command that restores it; `None` without an archive.
pub(crate) async fn advice_for_recovery(node: &Node) -> Option<String> {
    let (own, stored) = (Settings::own(node), Settings::stored(node));
    let url = own.url().or(stored.url())?;
    let cluster = ClusterId(node.cluster_id());
    let newest = async {
        let folder = node.config().archive.archive()?.folder(cluster);
        let point = timeout(TIME_MAX, folder.newest_page()).await.ok()?.ok()?.newest?;
        let time = DateTime::from_timestamp_millis(point.clock_ms())?;
        Some(time.to_rfc3339_opts(SecondsFormat::Millis, true))
    };
    Some(match newest.await {
        Some(time) => format!(
            "the newest restore point of the archive is from {time}, and may have writes that this recovery loses. \
             To restore it: prkdb archive restore {url} --cluster {cluster} --at {time} --data-dir DIR --offset-gap"
        ),
        None => format!(
            "the archive may have writes that this recovery loses. To see its restore points: prkdb archive list {url}"
        ),
    })
}
