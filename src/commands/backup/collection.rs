//! Copies one collection of a backup, or of a point of an archive, to a running cluster.
//!
//! A backup only contains whole shards. It is restored to a temporary directory, a node serves that, and the command
//! reads the records there and writes them to the cluster.

use std::path::Path;

use prkdb_client::{ClientError, ErrorCode, Listing, Ttl, latest::wire as latest};
use prkdb_documents::failure::{Failure, Result};

use super::copy::{Place, copy};
use crate::support::{
    child_node::Node,
    session::{self, Session},
};

/// Copies a collection to the cluster of the session, and returns the number of its records. `fill` restores the source
/// to a directory.
///
/// # Errors
/// 3 if the backup does not contain it, 7 if the cluster has a collection of this name, and the errors of copying.
pub(crate) async fn restore(
    session: &Session,
    (name, target): (&str, &str),
    source: &str,
    fill: impl AsyncFnOnce(&Session, &Path) -> Result,
) -> Result<u64> {
    let failed = |error| session::failure(&error);
    let cluster = session.client().await?;
    match cluster.describe_collection(target).await {
        Ok(_) => {
            let message = format!("collection '{target}' exists; nothing was restored");
            let failure = Failure::of(ErrorCode::CollectionExists, message);
            return Err(failure.hint("give the restored one another name: --as NAME").into());
        }
        Err(error) if error.code() == ErrorCode::CollectionNotFound => {}
        Err(error) => return Err(failed(error).into()),
    }
    let dir = tempfile::Builder::new()
        .prefix("prkdb-restore-")
        .tempdir()
        .map_err(|error| Failure::io("create a temporary directory", &error))?;
    fill(session, &dir.path().join("data")).await?;
    let node = Node::start_for_backup(dir.path())?;
    let backup = node.connect(session).await?;
    let partitions = match backup.partitions(name).await {
        Ok(partitions) => partitions,
        Err(error) => {
            let all = backup.list_collections(Listing::Named).await.map_err(failed)?;
            let mut names: Vec<_> =
                all.into_iter().filter_map(|it| Some(it.collection?.name)).collect();
            names.sort_unstable();
            let hint = format!("it has: {}", names.join(", "));
            return Err(failed(error).context(format_args!("the {source}")).hint(hint).into());
        }
    };
    let settings = partitions.collection().settings.unwrap_or_default();
    // Copying a large backup took a while.
    let cluster = cluster.with_deadline(session.deadline());
    let described = backup.latest().describe_collection(name).await.map_err(failed)?;
    let latest::Collection { compaction, movable, .. } = described.collection.unwrap_or_default();
    let keys = partitions.range_starts().skip(1).map(|(key, _)| key.to_vec().into()).collect();
    let ranges = partitions.has_ranges().then_some(latest::SplitKeys { keys });
    // Others are movable without the mark, which older nodes lack.
    let movable = movable
        && (settings.placement() == latest::Placement::Colocated
            || (ranges.is_none() && settings.key_index() == latest::KeyIndex::On));
    let request = latest::CreateCollectionRequest {
        name: target.to_owned(),
        // The copy is encoded anew, and may be larger: the limit follows when it is complete.
        settings: Some(latest::CollectionSettings {
            // Each record gets its own expiry: the default may have changed since it was written.
            ttl_ms: 0,
            retention_bytes: if settings.retention_bytes > 0 { u64::MAX >> 1 } else { 0 },
            ..settings
        }),
        compaction,
        ranges,
        movable,
    };
    session.writing(cluster.latest().create(request)).await.map_err(failed)?;
    let unlimited = cluster.with_deadline(None);
    let copying = copy((&backup, name), (&unlimited, target), &*session.options.clock);
    let copied = Box::pin(copying).await.map_err(|error| {
        failed(error).hint(format!("the copy is incomplete: prkdb collection drop {target}"))
    })?;
    let cluster = cluster.with_deadline(session.deadline());
    set_limits(session, (&cluster, target), settings).await.map_err(|error| {
        failed(error).hint(format!("the copy is incomplete: prkdb collection drop {target}"))
    })?;
    if copied.expired > 0 {
        session.stderr.warning(&format!(
            "{} values have expired since the time of the {source}, and are expired in the copy too. To read them, \
             restore with --data-dir, and start that node with: prkdb serve --pause-retention",
            copied.expired
        ));
    }
    Ok(copied.records)
}

/// Sets the default time to live of the copy, and its retention by size or as much more as the copy needs.
async fn set_limits(
    session: &Session,
    (cluster, target): Place<'_>,
    settings: latest::CollectionSettings,
) -> std::result::Result<(), ClientError> {
    let ttl = (settings.ttl_ms > 0).then_some(Ttl::Ms(settings.ttl_ms));
    let mut changes = prkdb_types::CollectionChanges { ttl, ..Default::default() };
    if let limit @ 1.. = settings.retention_bytes {
        let partitions = cluster.describe_collection(target).await?.partitions;
        let needed = partitions.iter().map(|partition| partition.size_bytes).fold(limit, u64::max);
        if needed > limit {
            session.stderr.warning(&format!(
                "the retention of {target} is {needed} bytes, and not {limit} as in the backup: a partition of the copy is that large"
            ));
        }
        changes.retention_bytes = Some(needed);
    } else if ttl.is_none() {
        return Ok(());
    }
    cluster.alter_collection(target, changes).await.map(drop)
}
