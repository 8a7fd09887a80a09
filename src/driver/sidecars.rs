//! Sidecars of segments that are finished. Without one the index stays in memory, and the segment is not cleaned.

use prkdb_storage::Shard;
use tracing::warn;

use super::activities::{Activities, Activity};

/// Writes the pending sidecars.
pub(super) fn write(number: u32, shard: &Shard, activities: &Activities) {
    while let Some(job) = shard.next_sidecar() {
        let result = activities.run(Activity::Sidecar, || job.run());
        if let Err(error) = &result {
            warn!(shard = number, file = %job.path().display(), %error, "sidecar not written");
        }
        shard.sidecar_done(&job, result);
    }
}
