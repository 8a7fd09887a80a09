//! The target of mirrors. A client, `prkdb mirror`, reads the source, so a node never stores the source's credentials.
//!
//! - `append`: the ends of partitions, and the source's next records.
//! - `reports`: the progress of each mirror, for `mirror list`, `status` and the metrics.
//!
//! `catalog/mirror.rs` decides the rows, and `groups/mirrored.rs` copies the offsets of groups.

mod append;
mod reports;

use prkdb_proto::v1;
use prkdb_storage::kv::{catalog::CollectionEntry, compaction::Properties, mirror::Mirror};
use prkdb_types::CollectionName;

pub(crate) use self::reports::{stalled, unpromoted};
pub use self::{
    append::{append, ends},
    reports::{list, report},
};
use crate::{
    catalog::{self, Change, Ending, Original},
    context::Context,
    outcome::{Failure, invalid},
    security::{Action, Resource},
};

/// The longest ID of a source's cluster or topic, in bytes.
const SOURCE_ID_BYTES_MAX: usize = 255;

/// Creates a mirror, or changes its settings. Returns its row and its properties. The caller has checked the permission.
///
/// # Errors
/// The errors of [`catalog::change`].
pub async fn define(
    context: &Context,
    name: CollectionName,
    (source, original): (v1::MirrorSource, Original),
    is_dry_run: bool,
) -> Result<(CollectionEntry, Properties), Failure> {
    let v1::MirrorSource { cluster_id, topic_id } = source;
    if [&cluster_id, &topic_id].iter().any(|id| !(1..=SOURCE_ID_BYTES_MAX).contains(&id.len())) {
        return Err(invalid(format!(
            "the IDs of a source must have 1 to {SOURCE_ID_BYTES_MAX} bytes"
        )));
    }
    context.changes(format_args!("mirror of cluster {}", cluster_id.escape_debug()));
    let source = Mirror { cluster_id, topic_id, ..Mirror::default() };
    let (node, change) = (&context.node, Change::Mirror(source, original));
    let defined = if is_dry_run {
        catalog::preview(node, &name, change).await
    } else {
        catalog::change(node, name, change).await.map(|(row, is_changed)| {
            let properties = node.catalog().properties.get(&row.id).cloned().unwrap_or_default();
            (row, properties, is_changed)
        })
    };
    let (row, properties, is_changed) = defined?;
    context.note_changed(is_changed);
    Ok((row, properties))
}

/// Promotes a mirror, and returns when each of its shards accepts writes.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::MirrorRefused`], and the errors of [`catalog::change`].
pub async fn promote(
    context: &Context,
    request: v1::PromoteMirrorRequest,
) -> Result<v1::PromoteMirrorReply, Failure> {
    let v1::PromoteMirrorRequest { collection, collection_id, final_ends, source_lost } = request;
    context.authorise(Action::Manage, Resource::Collection(&collection))?;
    if source_lost {
        context.changes("with a gap");
    }
    let change = Change::Promote(Ending { collection_id, final_ends, is_source_lost: source_lost });
    let (_, is_changed) =
        catalog::change(&context.node, catalog::parse_name(&collection)?, change).await?;
    context.note_changed(is_changed);
    Ok(v1::PromoteMirrorReply {})
}
