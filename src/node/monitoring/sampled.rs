//! The table of the metrics that are read from the node at each scrape. A series disappears with its collection, group
//! or replica.

use std::{
    fmt::{self, Write as _},
    sync::atomic::Ordering::Relaxed,
};

use prometheus_client::metrics::MetricType;

use super::scrape::{Samples, Scrape, labelled, problem_samples, single};
use crate::{
    COMMIT, Node, VERSION, archive,
    condition::not_ready,
    last_backup,
    metrics::{Description, process},
    mirrors,
    quotas::Quotas,
    shards::{Cause, ShardHandle},
};

type Read = fn(&Scrape<'_>) -> Samples;
type Labels = &'static [&'static str];
type Metric = (Description, Read);

const fn gauge(name: &'static str, labels: Labels, help: &'static str, read: Read) -> Metric {
    (Description { name, kind: MetricType::Gauge, labels, help }, read)
}

const fn counter(name: &'static str, labels: Labels, help: &'static str, read: Read) -> Metric {
    (Description { name, kind: MetricType::Counter, labels, help }, read)
}

fn certificate_samples(scrape: &Scrape<'_>) -> Samples {
    let keys = scrape.node.security().keys();
    let expiries = keys.iter().flat_map(|keys| &keys.expiries);
    labelled(expiries.map(|(name, ms)| ([name], ms.unsigned_abs() / 1000)))
}

fn repair_samples(scrape: &Scrape<'_>) -> Samples {
    let (shards, repairs) = (scrape.node.shards().numbers(), scrape.node.cluster().repairs);
    let series = shards.flat_map(|shard| Cause::ALL.map(|cause| (shard, cause)));
    labelled(series.map(|(shard, cause)| {
        ([shard.to_string(), cause.name().to_owned()], repairs.count(shard, cause))
    }))
}

const SHARD: Labels = &["shard"];
const COLLECTION: Labels = &["collection"];
const USER: Labels = &["user", "direction"];

#[rustfmt::skip]
const TABLE: &[Metric] = &[
    gauge("prkdb_ready", &[], "1 while the node accepts reads and writes", |it| single(Some(not_ready(it.node).is_none()))),
    gauge("prkdb_problem", &["code", "severity"], "1 while prkdb status reports this problem", problem_samples),
    gauge("prkdb_build_info", &["version", "commit"], "Always 1", |_| labelled([([VERSION, COMMIT.unwrap_or("")], true)])),
    gauge("prkdb_certificate_expiry_timestamp_seconds", &["certificate"], "When a certificate expires: authority, node or file",
        certificate_samples),
    gauge("prkdb_token_expiry_timestamp_seconds", &["user"], "When the first token of a user expires, among those that expire soon",
        |it| labelled(it.node.security().token_expiries().into_iter().map(|(user, ms)| ([user], ms.unsigned_abs() / 1000)))),
    gauge("prkdb_last_backup_timestamp_seconds", &[], "When the newest complete backup of the cluster began; 0 without one",
        |it| single(Some(last_backup::began_ms(it.node).unsigned_abs() / 1000))),
    gauge("prkdb_archive_lag_seconds", &[], "Age of the oldest write that may not be in a restore point, at the leader of shard 0",
        |it| single(archive::lag(it.node))),
    gauge("prkdb_archive_oldest_timestamp_seconds", &[], "Time of the oldest restore point, at the leader of shard 0",
        |it| single(archive::oldest_point(it.node))),
    gauge("prkdb_archive_hold_seconds", &[], "Time for which the leader of shard 0 paused all shards to take the last restore point",
        |it| single(archive::hold_time(it.node))),
    gauge("prkdb_archive_failed_attempts", &["work"], "Consecutive failures to take a restore point, to upload a base backup, or to delete old objects, at the leader of shard 0",
        |it| labelled(archive::failed_attempts(it.node))),
    counter("prkdb_archive_requests", &["method", "code"], "Requests of this node to the store of the archive",
        |it| labelled(archive::traffic(it.node).into_iter().flat_map(|traffic| traffic.requests))),
    counter("prkdb_archive_bytes", &["direction"], "Bytes of objects that this node has written to the archive, or read",
        |it| labelled(archive::traffic(it.node).into_iter().flat_map(|sent| [(["write"], sent.written_bytes), (["read"], sent.read_bytes)]))),

    counter("prkdb_collection_records", COLLECTION, "Records that this node appended as leader",
        |it| it.by_collection(|figures| figures.records)),
    counter("prkdb_collection_append_bytes", COLLECTION, "Bytes of batches that this node appended as leader",
        |it| it.by_collection(|figures| figures.append_bytes)),
    counter("prkdb_collection_fetch_bytes", COLLECTION, "Bytes of batches that this node sent to readers",
        |it| it.by_collection(|figures| figures.fetch_bytes)),
    gauge("prkdb_collection_size_bytes", COLLECTION, "Bytes of retained batches on this node, before compaction",
        |it| it.by_collection(|figures| figures.size_bytes)),
    gauge("prkdb_collection_led_bytes", COLLECTION, "As `prkdb_collection_size_bytes`, in the shards that this node leads; the sum over all nodes is the collection's size",
        |it| it.by_collection(|figures| figures.led_bytes)),

    gauge("prkdb_mirror_lag_offsets", COLLECTION, "Offsets of the source that a mirror had not copied at its last report, at the leader of shard 0",
        |it| labelled(mirrors::unpromoted(it.node).into_iter().filter_map(|mirror| Some(([mirror.collection], mirror.lag?))))),
    gauge("prkdb_mirror_synced_timestamp_seconds", COLLECTION, "The latest time at which a mirror had all of its source, at the leader of shard 0",
        |it| labelled(mirrors::unpromoted(it.node).into_iter().map(|mirror| ([mirror.collection], mirror.synced_ms.unsigned_abs() / 1000)))),

    gauge("prkdb_group_lag", &["group"], "Records that a consumer group has not read",
        |it| labelled(it.lags.by_group.iter().map(|(group, lag)| ([group], lag.records)))),
    gauge("prkdb_group_collection_lag", &["group", "collection"], "Records of one collection that a group has not read",
        |it| labelled(it.lags.by_collection.iter().map(|(names, records)| (names.each_ref(), *records)))),
    gauge("prkdb_group_lag_seconds", &["group"], "Age of the oldest unread batch of a group, by its first timestamp",
        |it| labelled(it.lags.by_group.iter().map(|(group, lag)| ([group], lag.age)))),
    gauge("prkdb_group_wait_seconds", &["group"], "Time since the oldest unread batch of a group was appended",
        |it| labelled(it.lags.by_group.iter().map(|(group, lag)| ([group], lag.wait)))),
    gauge("prkdb_group_missing_offsets", &["group"], "Partitions without an offset of the group that have received records since the group was created",
        |it| labelled(it.lags.by_group.iter().map(|(group, lag)| ([group], lag.missing_offsets)))),
    gauge("prkdb_group_out_of_range", &["group"], "Partitions in which a group's unread records were removed, or its offset is beyond the end",
        |it| labelled(it.lags.by_group.iter().map(|(group, lag)| ([group], lag.out_of_range)))),

    counter("prkdb_user_bytes", USER, "Bytes that this node has charged to a user for writes or reads",
        |it| labelled(it.node.quotas().totals().into_iter().map(|(names, (bytes, _))| (names, bytes)))),
    counter("prkdb_user_throttled_seconds", USER, "Total time for which the requests of a user were delayed by a rate quota",
        |it| labelled(it.node.quotas().totals().into_iter().map(|(names, (_, waited))| (names, waited)))),
    gauge("prkdb_space_quota_bytes", &["collections"], "Limit of a space quota, at the leader of shard 0",
        |it| labelled(Quotas::spaces(it.node).into_iter().map(|(pattern, _, limit)| ([pattern], limit)))),
    gauge("prkdb_space_used_bytes", &["collections"], "Bytes that count towards a space quota, at the leader of shard 0",
        |it| labelled(Quotas::spaces(it.node).into_iter().map(|(pattern, used, _)| ([pattern], used)))),

    gauge("prkdb_oldest_transaction_seconds", &[], "Age of the oldest open Kafka transaction, at its coordinator; 0 without one", |it| single(crate::transactions::oldest_age(it.node))),
    gauge("prkdb_term", SHARD, "Raft term of a shard, which each election raises", |it| it.by_shard(ShardHandle::current_term)),
    gauge("prkdb_leads", SHARD, "1 where this node leads the shard", |it| it.by_shard(ShardHandle::is_leading)),
    gauge("prkdb_replica_lag", &["shard", "node"], "Log entries that a follower has not confirmed to this leader",
        |it| it.by_follower(|follower| follower.lag)),
    gauge("prkdb_replica_silent_seconds", &["shard", "node"], "Time since a follower last responded to this leader, or since the election if it has not responded",
        |it| it.by_follower(|follower| follower.silence)),
    gauge("prkdb_waiting_writes", SHARD, "Writes in the queue of a shard", |it| it.by_shard(|shard| shard.queue.waiting())),
    gauge("prkdb_log_bytes", SHARD, "Bytes of a log", |it| it.of_stats(|stats| stats.log_bytes)),
    gauge("prkdb_segment_count", SHARD, "Segments of a log", |it| it.of_stats(|stats| stats.segment_count)),
    gauge("prkdb_prepared_bytes", SHARD, "Bytes that are preallocated for future writes", |it| it.of_stats(|stats| stats.prepared_bytes)),
    gauge("prkdb_tail_cache_bytes", SHARD, "Bytes of entries held in memory", |it| it.of_stats(|stats| stats.tail_cache_bytes)),
    gauge("prkdb_keys", SHARD, "Keys with a value", |it| it.of_stats(|stats| stats.keys)),
    gauge("prkdb_index_bytes", SHARD, "Bytes of the key index", |it| it.of_stats(|stats| stats.index_bytes)),
    gauge("prkdb_producers", SHARD, "Producers remembered", |it| it.of_stats(|stats| stats.producers)),
    gauge("prkdb_stream_index_bytes", SHARD, "Bytes of memory of the index of streams",
        |it| it.of_stats(|stats| stats.stream_index_bytes)),
    gauge("prkdb_damaged_places", SHARD, "Damaged locations that the last check of a log found",
        |it| it.by_shard(|shard| shard.damage().places)),
    counter("prkdb_repairs", &["shard", "cause"], "Replicas that this node has rebuilt from other replicas", repair_samples),

    gauge("prkdb_budget_used", &["resource"], "Usage of a limited resource of the node; in bytes for memory",
        |it| labelled(crate::budget::usages(it.node).iter().map(|usage| ([usage.resource], usage.used)))),
    gauge("prkdb_budget_limit", &["resource"], "That limit",
        |it| labelled(crate::budget::usages(it.node).iter().map(|usage| ([usage.resource], usage.limit)))),
    gauge("prkdb_open_connections", &[], "gRPC and Kafka connections", |it| single(Some(it.node.limits().open_connections()))),
    gauge("prkdb_kafka_connections", &[], "Kafka connections", |it| single(Some(it.node.cluster().kafka_connections().load(Relaxed)))),
    gauge("prkdb_in_flight_bytes", &[], "Bytes of requests in flight", |it| single(Some(it.node.limits().in_flight_bytes()))),
    gauge("prkdb_disk_free_bytes", &[], "Free bytes of the disk of the data directory", |it| single(it.space.unzip().0)),
    gauge("prkdb_disk_bytes", &[], "Size of the disk of the data directory", |it| single(it.space.unzip().1)),

    counter("process_cpu_seconds", &[], "User and system CPU time", |_| single(process::cpu_time())),
    gauge("process_resident_memory_bytes", &[], "Resident memory, with mapped segments", |_| single(process::resident_bytes())),
    gauge("process_open_fds", &[], "Open file descriptors", |_| single(process::open_files())),
    gauge("process_max_fds", &[], "Limit of open file descriptors", |_| single(process::max_files())),
    gauge("process_start_time_seconds", &[], "Start time of the process, in seconds since 1970", |it| single(Some(process::start_time(it.node)))),
];

pub(super) fn descriptions() -> impl Iterator<Item = Description> {
    TABLE.iter().map(|(description, _)| *description)
}

/// Appends all of them as `OpenMetrics` text.
pub(super) fn write(node: &Node, out: &mut String) -> fmt::Result {
    let scrape = Scrape::of(node);
    for (Description { name, kind, labels, help }, read) in TABLE {
        writeln!(out, "# HELP {name} {help}.\n# TYPE {name} {}", kind.as_str())?;
        let suffix = if matches!(kind, MetricType::Counter) { "_total" } else { "" };
        for (values, number) in read(&scrape) {
            write!(out, "{name}{suffix}")?;
            for (position, (label, value)) in labels.iter().zip(values).enumerate() {
                let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
                write!(out, "{}{label}=\"{value}\"", if position == 0 { '{' } else { ',' })?;
            }
            writeln!(out, "{} {number}", if labels.is_empty() { "" } else { "}" })?;
        }
    }
    Ok(())
}
