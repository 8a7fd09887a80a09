//! The progress that the process of each mirror reports, in an internal collection of shard 0.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use prkdb_proto::v1;
use prkdb_storage::{
    ShardSnapshot,
    kv::{
        catalog::CollectionEntry,
        compaction::{Properties, tombstone_retention_ms},
        mirror::Mirror,
    },
};
use prkdb_types::{Cleanup, CollectionSettings};
use prost::Message;

use crate::{
    Node, catalog,
    context::Context,
    outcome::{Failure, invalid},
    rows::{self, Attempts, MIRRORS, RowChanges},
    security::{Action, MaySee, Resource},
};

/// A mirror is stalled after this long without a successful report.
const STALLED_AFTER_MS: i64 = 30_000;
/// The most characters of an error that are stored.
const ERROR_CHARS_MAX: usize = 1000;
/// The most bytes that a report stores of the names of groups.
const GROUP_BYTES_MAX: usize = 4096;
/// The most mirrors that `status` lists by name.
const NAMES_MAX: usize = 5;

/// The stored report of a mirror. Field numbers are format, and need level 10.
#[derive(Clone, PartialEq, Eq, Message)]
struct Row {
    /// The time of the last report without an error, in milliseconds since 1970.
    #[prost(int64, tag = "1")]
    worked_ms: i64,
    #[prost(uint64, optional, tag = "2")]
    lag: Option<u64>,
    /// The latest time at which the source had nothing beyond `synced_ends`.
    #[prost(int64, tag = "3")]
    synced_ms: i64,
    #[prost(uint64, repeated, tag = "4")]
    synced_ends: Vec<u64>,
    #[prost(string, tag = "5")]
    error: String,
    /// The error is permanent.
    #[prost(bool, tag = "6")]
    is_broken: bool,
    #[prost(string, repeated, tag = "7")]
    uncopied_groups: Vec<String>,
}

impl Row {
    fn before_first_report(mirror: &CollectionEntry) -> Self {
        Self { worked_ms: mirror.created_ms, synced_ms: mirror.created_ms, ..Self::default() }
    }

    /// Returns the row after a report.
    fn after(mut self, report: &v1::MirrorReport, now_ms: i64) -> Self {
        if self.is_broken {
            return self;
        }
        if report.error.is_empty() {
            self.worked_ms = now_ms;
        }
        if let Some(age_ms) = report.synced_age_ms {
            self.synced_ms = now_ms.saturating_sub_unsigned(age_ms);
            self.synced_ends.clone_from(&report.synced_ends);
        }
        if let Some(groups) = &report.uncopied_groups {
            let mut bytes = 0;
            let fitting = groups.names.iter().take_while(|name| {
                bytes += name.len() + 1;
                bytes <= GROUP_BYTES_MAX
            });
            self.uncopied_groups = fitting.cloned().collect();
        }
        let error = report.error.chars().take(ERROR_CHARS_MAX).collect();
        Self { lag: report.lag.or(self.lag), error, is_broken: report.is_broken, ..self }
    }

    fn is_stalled(&self, now_ms: i64) -> bool {
        self.is_broken || now_ms.saturating_sub(self.worked_ms) > STALLED_AFTER_MS
    }
}

fn key(collection: u32) -> Bytes {
    Bytes::copy_from_slice(&collection.to_be_bytes())
}

/// Returns the readable rows with their versions, by the ID of their mirror.
fn stored(node: &Node, snapshot: &ShardSnapshot) -> BTreeMap<u32, (Row, u64)> {
    let Ok(route) = node.route(MIRRORS) else { return BTreeMap::new() };
    let mut values = snapshot.values();
    let all = snapshot.range(route.collection.id, Bound::Unbounded, Bound::Unbounded);
    all.filter_map(|(key, leaf)| {
        let row = Row::decode(values.read(leaf).ok()?.value).ok()?;
        Some((u32::from_be_bytes(*key.first_chunk()?), (row, leaf.version)))
    })
    .collect()
}

fn compactions(
    mirror: &Mirror,
    cleanup: Cleanup,
    properties: &Properties,
) -> Vec<v1::mirror::Compaction> {
    let former = mirror.former_compactions.iter();
    let former = former.map(|it| (it.tombstone_retention_ms, Some(it.until_ms)));
    let present = tombstone_retention_ms(cleanup, properties).map(|ms| (ms, None));
    let compaction = |(tombstone_retention_ms, until_ms)| v1::mirror::Compaction {
        tombstone_retention_ms,
        until_ms,
    };
    former.chain(present).map(compaction).collect()
}

/// Describes all mirrors and former mirrors, by name.
fn describe(node: &Node, snapshot: &ShardSnapshot) -> Vec<v1::Mirror> {
    let (catalog, mut rows, now_ms) =
        (node.catalog(), stored(node, snapshot), node.clock().wall_ms());
    let none = Properties::new();
    let describe = |collection: &CollectionEntry| {
        let properties = catalog.properties.get(&collection.id).unwrap_or(&none);
        let mirror = collection.layout.mirror.as_ref()?;
        let row = rows.remove(&collection.id).filter(|_| collection.is_mirror());
        let row = row.map_or_else(|| Row::before_first_report(collection), |(row, _)| row);
        let state = match &mirror.promotion {
            Some(_) => "promoted",
            None if row.is_stalled(now_ms) => "stalled",
            None => "running",
        };
        Some(v1::Mirror {
            collection: collection.name.to_string(),
            collection_id: collection.id,
            source: Some(v1::MirrorSource {
                cluster_id: mirror.cluster_id.clone(),
                topic_id: mirror.topic_id.clone(),
            }),
            state: state.to_owned(),
            // The source may have grown since the last report.
            lag: row.lag.filter(|_| state != "stalled"),
            synced_ms: row.synced_ms,
            synced_ends: row.synced_ends,
            created_ms: collection.created_ms,
            partitions: collection.settings.partitions,
            error: row.error,
            is_broken: row.is_broken,
            final_ends: mirror.promotion.as_ref().map_or_default(|it| it.final_ends.clone()),
            compactions: compactions(mirror, collection.settings.cleanup, properties),
            uncopied_groups: row.uncopied_groups,
        })
    };
    let mut mirrors: Vec<_> = catalog.live().filter_map(describe).collect();
    mirrors.sort_by(|one, other| one.collection.cmp(&other.collection));
    mirrors
}

/// Returns the mirrors that the caller may see.
///
/// # Errors
/// [`prkdb_types::ErrorCode::PermissionDenied`], [`prkdb_types::ErrorCode::NoLeader`].
pub async fn list(context: &Context) -> Result<v1::ListMirrorsReply, Failure> {
    context.authorise(Action::Observe, Resource::Cluster)?;
    let node = &context.node;
    let mut mirrors = describe(node, &rows::read(node, 0).await?);
    mirrors.retain(|mirror| context.lists(Resource::Collection(&mirror.collection)));
    for mirror in &mut mirrors {
        mirror.uncopied_groups.retain(|group| context.lists(Resource::Group(group)));
    }
    Ok(v1::ListMirrorsReply {
        mirrors,
        now_ms: node.clock().wall_ms(),
        last_recovery: node.last_loss(|_| true),
    })
}

/// Stores reports, and removes those of the mirrors that were dropped or promoted.
///
/// # Errors
/// [`prkdb_types::ErrorCode::PermissionDenied`], [`prkdb_types::ErrorCode::NotLeader`], and the errors of the write.
pub async fn report(
    context: &Context,
    request: v1::ReportMirrorsRequest,
) -> Result<v1::ReportMirrorsReply, Failure> {
    if request.reports.is_empty() {
        context.authorise_routine(Action::Manage, Resource::Collection(""))?;
    }
    for report in &request.reports {
        context.authorise_routine(Action::Manage, Resource::Collection(&report.collection))?;
    }
    let (node, mut attempts) = (&context.node, Attempts::default());
    node.check_leads(0)?;
    loop {
        let changes = changes(node, &rows::read(node, 0).await?, &request.reports)?;
        if changes.values.is_empty() {
            return Ok(v1::ReportMirrorsReply {});
        }
        let settings = CollectionSettings {
            cleanup: Cleanup::Compact,
            ..CollectionSettings::with_partitions(1)
        };
        catalog::ensure_internal(node, MIRRORS, settings).await?;
        if attempts.is_applied(changes.write(node, MIRRORS, "", context.deadline).await)? {
            return Ok(v1::ReportMirrorsReply {});
        }
    }
}

fn changes(
    node: &Node,
    snapshot: &ShardSnapshot,
    reports: &[v1::MirrorReport],
) -> Result<RowChanges, Failure> {
    let (catalog, rows, now_ms) = (node.catalog(), stored(node, snapshot), node.clock().wall_ms());
    let mirror =
        |id: u32| catalog.collections.get(&id).filter(|it| !it.is_dropped && it.is_mirror());
    let by_id: BTreeMap<u32, _> =
        reports.iter().map(|report| (report.collection_id, report)).collect();
    let mut changes = RowChanges::default();
    for (id, report) in by_id {
        // The caller's permission was checked by the name.
        let Some(mirror) = mirror(id).filter(|it| it.name.as_str() == report.collection) else {
            continue;
        };
        if report.synced_ends.len() > mirror.partitions.len() {
            return Err(invalid(format!(
                "the report of '{}' has too many partitions",
                mirror.name
            )));
        }
        let (row, version) = rows.get(&id).cloned().unzip();
        let row = row.unwrap_or_else(|| Row::before_first_report(mirror)).after(report, now_ms);
        changes.expected.push((key(id), version));
        changes.values.push((key(id), Some(row.encode_to_vec().into())));
    }
    let ended = rows.keys().filter(|id| mirror(**id).is_none());
    changes.values.extend(ended.map(|id| (key(*id), None)));
    Ok(changes)
}

/// Returns the mirrors that are not promoted, if this node leads shard 0.
pub(crate) fn unpromoted(node: &Node) -> Vec<v1::Mirror> {
    let has_mirrors = || node.catalog().live().any(CollectionEntry::is_mirror);
    let Some(handle) = node.shards().get(0).filter(|it| it.is_leading() && has_mirrors()) else {
        return Vec::new();
    };
    let mut mirrors = describe(node, &handle.shard.snapshot());
    mirrors.retain(|mirror| mirror.state != "promoted");
    mirrors
}

/// Returns the reason for `status` if mirrors have stopped copying.
pub(crate) fn stalled(node: &Node, may_see: MaySee<'_>) -> Option<v1::Reason> {
    let mut stalled = unpromoted(node);
    stalled.retain(|mirror| mirror.state == "stalled");
    let visible: Vec<_> =
        stalled.iter().filter(|it| may_see(&it.collection)).take(NAMES_MAX).collect();
    let names: Vec<&str> = visible.iter().map(|it| it.collection.as_str()).collect();
    let mut message = match stalled.len() {
        0 => return None,
        1 => "1 mirror has stopped copying".to_owned(),
        count => format!("{count} mirrors have stopped copying"),
    };
    if !names.is_empty() {
        let more = if names.len() < stalled.len() { ", and others" } else { "" };
        message = format!("{message}: {}{more}", names.join(", "));
    }
    let hint = if stalled.iter().all(|it| it.error.is_empty()) {
        "check that the service with `prkdb mirror run` is running, and that it reaches this cluster"
    } else {
        "check that `prkdb mirror run` is running, and fix the error that this command shows: prkdb mirror list"
    };
    Some(node.reason(v1::Severity::Degraded, "mirror_stalled", None, message, hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_is_stalled_after_thirty_seconds_without_a_successful_report() {
        let working = v1::MirrorReport {
            lag: Some(7),
            synced_age_ms: Some(400),
            synced_ends: vec![3],
            ..Default::default()
        };
        let failing = v1::MirrorReport { error: "no broker".to_owned(), ..Default::default() };
        let row = Row::default().after(&working, 1000).after(&failing, 20_000);
        assert_eq!([31_000, 31_001].map(|now_ms| row.is_stalled(now_ms)), [false, true]);
        assert_eq!(
            (row.lag, row.synced_ms, row.synced_ends.as_slice()),
            (Some(7), 600, [3].as_slice())
        );
        let row = row.after(&v1::MirrorReport { lag: Some(0), ..working }, 40_000);
        assert_eq!((row.is_stalled(40_000), row.lag, row.error.as_str()), (false, Some(0), ""));
    }

    #[test]
    fn uncopied_groups_stay_until_a_report_lists_others_and_are_limited() {
        let report = |count| v1::MirrorReport {
            uncopied_groups: Some(v1::mirror_report::Groups { names: vec!["g".repeat(63); count] }),
            ..Default::default()
        };
        let row = Row::default().after(&report(100), 0).after(&v1::MirrorReport::default(), 0);
        assert_eq!(row.uncopied_groups.len(), GROUP_BYTES_MAX / 64);
        assert!(row.after(&report(0), 0).uncopied_groups.is_empty());
    }

    #[test]
    fn permanent_error_survives_later_reports() {
        let broken = v1::MirrorReport {
            error: "diverged".to_owned(),
            is_broken: true,
            ..Default::default()
        };
        let row = Row::default().after(&broken, 1000);
        assert!(row.is_stalled(1000));
        assert_eq!(row.clone().after(&v1::MirrorReport::default(), 2000), row);
    }
}
