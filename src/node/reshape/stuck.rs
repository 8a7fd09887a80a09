//! The reason in `status` for splits and moves that do not get on.

use std::{collections::BTreeMap, sync::Mutex};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_types::shell;

use super::mover::{Job, stored};
use crate::{Node, security::MaySee};

/// Why a job does not get on.
#[derive(Debug)]
pub(super) enum Cause {
    /// Its steps keep failing, the last one with this message.
    Failure(String),
    /// Its copy lacks this many offsets, and does not gain on its source.
    Backlog(u64),
}

/// The jobs that do not get on.
#[derive(Debug, Default)]
pub(crate) struct StuckJobs(Mutex<BTreeMap<Job, Cause>>);

impl StuckJobs {
    /// Sets why a job does not get on; `None` if it does, or has ended.
    pub(super) fn set(&self, job: Job, cause: Option<Cause>) {
        let mut jobs = lock(&self.0);
        match cause {
            Some(cause) => jobs.insert(job, cause),
            None => jobs.remove(&job),
        };
    }
}

/// Returns the reason for `status` if a split or a move waits.
pub(crate) fn stuck(node: &Node, may_see: MaySee<'_>) -> Option<v1::Reason> {
    let jobs = lock(&node.stuck_jobs.0);
    let (job, cause) = jobs.first_key_value()?;
    let (Job::Split(id, _) | Job::Move(id, _) | Job::Leftovers(id)) = *job;
    let row = stored(node, id)?;
    let name = Some(row.name.as_str()).filter(|name| may_see(name)).unwrap_or("COLLECTION");
    let what = match job {
        Job::Split(_, number) => format!("the split that creates partition {name}:{number}"),
        Job::Move(_, number) => format!("the move of partition {name}:{number}"),
        Job::Leftovers(_) => format!("the cleanup after moves of {name}"),
    };
    let (message, hint) = match (cause, job) {
        (Cause::Backlog(offsets), Job::Move(_, number)) => {
            let (source, target) = (row.place(*number)?.shard, row.target(*number)?.shard);
            let back =
                shell::name_with(&format!("{name}:{number}"), &format!("--to-shard {source}"));
            (
                format!(
                    "{what} falls behind: it is written faster than it is copied, the copy is missing {offsets} records, and retention is paused"
                ),
                format!(
                    "slow its writers, raise serve --move-rate on the nodes of shard {target}, or cancel it: prkdb partition move {back}"
                ),
            )
        }
        (Cause::Backlog(_), _) => return None,
        (Cause::Failure(failure), _) => (
            format!("{what} waits: {failure}"),
            format!(
                "it continues when the cause is fixed; to cancel a move, move the partition to its current shard: prkdb collection describe {}",
                shell::name_with(name, "")
            ),
        ),
    };
    let others = match jobs.len() - 1 {
        0 => String::new(),
        count => format!("; {count} more wait"),
    };
    Some(node.reason(v1::Severity::Degraded, "partition_stuck", None, message + &others, &hint))
}
