//! Deletes the groups that have had no member and no commit for `--group-expiry`.

use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::{
    Change, CommitKey, Edit, RowEdit,
    commits::check_inactive,
    rows::{self, COLLECTION},
    store,
};
use crate::{
    Node,
    outcome::Failure,
    tasks::{Next, Step, Task, Tasks},
};

/// The shortest and the longest interval of checks. Between them it is a tenth of the expiry.
const CHECK_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_hours(1));
/// How long the deletion of one group may take.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);

/// Deletes the idle groups that this node coordinates.
pub(crate) fn expire_idle(tasks: &mut Tasks) {
    let expiry = tasks.owner.config().group_expiry;
    if !expiry.is_zero() {
        let pause = (expiry / 10).clamp(CHECK_INTERVAL.0, CHECK_INTERVAL.1);
        let task = Task::new("delete idle groups", pause).delayed().cancellable();
        tasks.repeat(task, expiry, |node, expiry| Box::pin(expire_all(node, *expiry)));
    }
}

async fn expire_all(node: &Node, expiry: Duration) -> Step {
    let mut result = Ok(());
    for shard in store::terms(node).into_keys() {
        // The next round tries again.
        for name in store::names_in(node, shard).await.unwrap_or_default() {
            result = result.and(expire(node, shard, &name, expiry).await);
            tokio::task::coop::consume_budget().await;
        }
    }
    result?;
    Ok(Next::Pause)
}

async fn expire(node: &Node, shard: u32, name: &str, expiry: Duration) -> Result<(), Failure> {
    let (handle, id) = (node.shard(shard)?, node.route(COLLECTION)?.collection.id);
    // The time of the log does not follow a clock that jumps ahead, and stands still under `--pause-retention`.
    let now_ms = node.clock().wall_ms().min(handle.log_time.now().ms);
    let expiry_ms = i64::try_from(expiry.as_millis()).unwrap_or(i64::MAX);
    let is_old = |time_ms: i64| now_ms.saturating_sub(time_ms) >= expiry_ms;
    // The own row is written when the last member leaves.
    let row = handle.shard.get(id, &rows::group_key(name))?;
    let Some(row) = row.filter(|row| is_old(row.timestamp_ms)) else { return Ok(()) };
    let group = store::read(node, name).await?;
    let is_idle = group.version == Some(row.version)
        && check_inactive(name, &group).is_ok()
        && group.commits.values().all(|commit| is_old(commit.committed_ms));
    if !is_idle {
        return Ok(());
    }
    let keys: Vec<CommitKey> = group.commits.keys().copied().collect();
    let commits = keys.iter().map(|key| Change { key: *key, offset: None }).collect();
    let edit = Edit { commits, row: RowEdit::Remove, ..Edit::default() };
    store::write(node, name, (&group, &keys), edit, Instant::now() + WRITE_TIME_MAX).await?;
    info!(group = name, "deleted a group that was idle for --group-expiry");
    Ok(())
}
