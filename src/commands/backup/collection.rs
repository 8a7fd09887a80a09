//! Copies one collection of a backup, or of a point of an archive, to a running cluster.
//!
//! A backup only contains whole shards. It is restored to a temporary directory, a node serves that, and the command
//! reads the records there and writes them to the cluster.
//!
//! The copy is written under a temporary name, and gets its final name when it is complete.

use std::path::Path;

use prkdb_client::{Client, ClientError, ErrorCode, Listing, Ttl, wire};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::{
    limits::MAX_COLLECTION_NAME,
    quota::{PARTIAL, PARTIAL_DIGITS, final_name},
};

use super::{
    copy::{Place, copy},
    scratch::Scratch,
};
use crate::support::{
    child_node::Node,
    session::{self, Session},
};

/// Refuses `--data-dir` beside `--collection`, unless the directory comes from the environment.
pub(crate) fn refuse_directory(data_dir: Option<&Path>) -> Result {
    let from_environment = std::env::var_os("PRKDB_DATA_DIR");
    if data_dir.is_none_or(|dir| Some(dir.as_os_str()) == from_environment.as_deref()) {
        return Ok(());
    }
    let message =
        "--data-dir cannot be used with --collection, which copies into a running cluster";
    Err(Failure::usage(message)
        .hint("omit one of the two options; TMPDIR sets the directory for temporary files")
        .into())
}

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
            return Err(failure.hint("restore it under another name with --as NAME").into());
        }
        Err(error) if error.code() == ErrorCode::CollectionNotFound => {}
        Err(error) => return Err(failed(error).into()),
    }
    let scratch = Scratch::create(&std::env::temp_dir())
        .map_err(|error| crate::support::child_node::no_directory(&error))?;
    fill(session, &scratch.data()).await?;
    let node = Node::start_for_backup(scratch.path())?;
    let backup = node.connect(session).await?;
    let (request, settings) = match creation((&backup, name)).await {
        Ok(found) => found,
        Err(error) => {
            let all = backup.list_collections(Listing::Named).await?;
            let mut names: Vec<_> =
                all.into_iter().filter_map(|it| Some(it.collection?.name)).collect();
            names.sort_unstable();
            let hint = format!("it has: {}", names.join(", "));
            return Err(failed(error).context(format_args!("the {source}")).hint(hint).into());
        }
    };
    // Each step gets the whole timeout, because restoring and copying a large backup take a while.
    let timely = || cluster.with_deadline(session.deadline());
    let partial = create_partial(session, &timely(), target, request).await?;
    let incomplete = |error: ClientError| {
        let again = match error.code() {
            ErrorCode::Corrupt => {
                "to read past the damage, restore with --data-dir. Keep the copy, or "
            }
            _ if partial == target => "",
            _ => "run the command again, or ",
        };
        failed(error).hint(format!(
            "the copy is incomplete; {again}remove it with: {}",
            session.settings.command(format!("collection drop {partial}"))
        ))
    };
    let (reading, writing) = (backup.with_deadline(None), cluster.with_deadline(None));
    let copying = copy((&reading, name), (&writing, &partial), &*session.options.clock);
    let copied = Box::pin(copying).await.map_err(incomplete)?;
    set_limits(session, (&timely(), &partial), settings).await.map_err(incomplete)?;
    if partial != target {
        session.writing(timely().rename_collection(&partial, target)).await.map_err(|error| {
            if error.code() == ErrorCode::AlterRefused {
                return failed(error).context(format_args!("the copy is {partial}"));
            }
            let is_taken = error.code() == ErrorCode::CollectionExists;
            let name = if is_taken { "UNUSED-NAME" } else { target };
            failed(error).hint(format!(
                "the records were restored, but not renamed; run: {}",
                session.settings.command(format!("collection rename {partial} {name}"))
            ))
        })?;
    }
    if copied.expired > 0 {
        session.stderr.warning(&format!(
            "values that have expired since the time of the {source} are expired in the copy too: {}. To read them, \
             restore with --data-dir, and start that node with: prkdb serve --pause-retention",
            copied.expired
        ));
    }
    Ok(copied.records)
}

/// Returns the request that creates the copy, still without a name, and the settings of the original.
async fn creation(
    (backup, name): Place<'_>,
) -> std::result::Result<(wire::CreateCollectionRequest, wire::CollectionSettings), ClientError> {
    let partitions = backup.partitions(name).await?;
    let settings = partitions.collection().settings.unwrap_or_default();
    let described = backup.describe_collection(name).await?;
    let wire::Collection { compaction, movable, .. } = described.collection.unwrap_or_default();
    let keys = partitions.range_starts().skip(1).map(|(key, _)| key.to_vec().into()).collect();
    let ranges = partitions.has_ranges().then_some(wire::SplitKeys { keys });
    // Others are movable without the mark.
    let movable = movable
        && (settings.placement() == wire::Placement::Colocated
            || (ranges.is_none() && settings.key_index() == wire::KeyIndex::On));
    let request = wire::CreateCollectionRequest {
        name: String::new(),
        settings: Some(wire::CollectionSettings {
            // Each record gets its own expiry: the default may have changed since it was written.
            ttl_ms: 0,
            // The copy is encoded anew, and may be larger: the limit follows when it is complete.
            retention_bytes: if settings.retention_bytes > 0 { u64::MAX >> 1 } else { 0 },
            ..settings
        }),
        compaction,
        ranges,
        movable,
    };
    Ok((request, settings))
}

/// Drops the partial copies of earlier attempts, creates the collection for this attempt, and returns its name.
async fn create_partial(
    session: &Session,
    cluster: &Client,
    target: &str,
    request: wire::CreateCollectionRequest,
) -> Result<String> {
    let is_partial =
        |name: &String| name.len() > target.len() && final_name(name).eq_ignore_ascii_case(target);
    let all = cluster.list_collections(Listing::Named).await?;
    for name in all.into_iter().filter_map(|it| Some(it.collection?.name)).filter(is_partial) {
        session.stderr.notice(&format!("dropping {name}, the partial copy of an earlier restore"));
        cluster.drop_collection(&name).await?;
    }
    let random = getrandom::u32().map_err(|error| {
        Failure::of(ErrorCode::Io, format!("generate a random number: {error}"))
    })?;
    let create = |name: &str| {
        let named = wire::CreateCollectionRequest { name: name.to_owned(), ..request.clone() };
        session.writing(cluster.create_collection_with(named))
    };
    let partial = format!("{target}{PARTIAL}{random:0PARTIAL_DIGITS$x}");
    let obstacle = if partial.len() > MAX_COLLECTION_NAME {
        // A shortened name could be subject to other roles and quotas.
        "a temporary name would be too long".to_owned()
    } else {
        match create(&partial).await {
            // The user's role may cover only the final name.
            Err(error) if error.code() == ErrorCode::PermissionDenied => {
                format!("this user may not create {partial}")
            }
            created => {
                created?;
                session
                    .stderr
                    .notice(&format!("copying to {partial}, which is renamed when it is complete"));
                return Ok(partial);
            }
        }
    };
    create(target).await?;
    session.stderr.warning(&format!(
        "{obstacle}, so {target} is incomplete until the command ends. If the command is interrupted, run: {}",
        session.settings.command(format!("collection drop {target}"))
    ));
    Ok(target.to_owned())
}

/// Sets the default time to live of the copy, and its retention by size or as much more as the copy needs.
async fn set_limits(
    session: &Session,
    (cluster, target): Place<'_>,
    settings: wire::CollectionSettings,
) -> std::result::Result<(), ClientError> {
    if prkdb_storage::bug!(CopyLosesLimits) {
        return Ok(());
    }
    let ttl = (settings.ttl_ms > 0).then_some(Ttl::Ms(settings.ttl_ms));
    let mut changes = prkdb_types::CollectionChanges { ttl, ..Default::default() };
    if let limit @ 1.. = settings.retention_bytes {
        let partitions = cluster.describe_collection(target).await?.partitions;
        let needed = partitions.iter().map(|partition| partition.size_bytes).fold(limit, u64::max);
        if needed > limit {
            session.stderr.warning(&format!(
                "the retention of the copy is {needed} bytes, and not {limit} as in the backup: one of its partitions is that large"
            ));
        }
        changes.retention_bytes = Some(needed);
    } else if ttl.is_none() {
        return Ok(());
    }
    cluster.alter_collection(target, changes).await.map(drop)
}
