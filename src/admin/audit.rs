//! Describes the requested settings of a collection for the audit log.

use std::fmt::Display;

use prkdb_node::{catalog::Declaration, context::Context};
use prkdb_proto::v1;
use prkdb_types::{Cleanup, CollectionSettings};

use super::settings::{parse_cleanup, parse_compaction};

fn note(context: &Context, name: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        context.changes(format_args!("{name} {value}"));
    }
}

/// Notes each setting that the request changes. The number 0 removes a limit.
pub(super) fn alteration(context: &Context, request: &v1::AlterCollectionRequest) {
    note(context, "partitions", request.partitions);
    note(context, "ttl_ms", request.ttl_ms);
    note(context, "retention_ms", request.retention_ms);
    note(context, "retention_bytes", request.retention_bytes);
    let cleanup = parse_cleanup(request.cleanup).ok().flatten();
    note(context, "cleanup", cleanup.map(|it| format!("{it:?}").to_lowercase()));
    note(context, "partitioner", request.client_partitioner.then_some("client"));
    note(context, "colocate", request.colocate.then_some(true));
    for (name, value) in parse_compaction(request.compaction) {
        note(context, &name, Some(value));
    }
}

/// Notes the settings of a new collection that remove data.
pub(super) fn creation(
    context: &Context,
    settings: &CollectionSettings,
    compaction: Option<v1::Compaction>,
) {
    limits(context, settings);
    note(context, "cleanup", (settings.cleanup == Cleanup::Compact).then_some("compact"));
    for (name, value) in parse_compaction(compaction) {
        note(context, &name, Some(value));
    }
}

fn limits(context: &Context, settings: &CollectionSettings) {
    note(context, "ttl_ms", settings.ttl_ms);
    note(context, "retention_ms", settings.retention.ms);
    note(context, "retention_bytes", settings.retention.bytes);
}

/// Notes the settings that the collection has after a declaration. A limit that is not listed is removed.
pub(super) fn declaration(context: &Context, declaration: &Declaration) {
    let Declaration { settings, layout, properties, .. } = declaration;
    note(context, "partitions", Some(settings.partitions));
    limits(context, settings);
    note(context, "cleanup", Some(format!("{:?}", settings.cleanup).to_lowercase()));
    note(context, "movable", layout.is_marked_movable.then_some(true));
    for (name, value) in properties {
        note(context, name, Some(value));
    }
}
