//! The ends of a mirror's partitions, and the appends that continue there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::join_all;
use prkdb_proto::v1;
use prkdb_storage::{
    TrimPoint,
    sequencer::{MIRROR_RECORDS_MAX, MirrorAppend, MirrorStep, WriteRequest},
};
use prkdb_types::{
    BatchHeader, ErrorCode,
    command::{PartitionPlace, PartitionPut},
    headers::Ttl,
};
use prost::Message as _;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use crate::{
    batches::with_rules,
    context::Context,
    core::Submission,
    outcome::{Failure, invalid, to_detail},
    quotas::Direction,
    router::{Route, not_served},
    security::{Action, Resource},
    shards::ShardHandle,
};

/// Returns the route of a mirror that the caller owns. Refuses partitions that it lacks, or that are listed twice.
async fn admit(
    context: &Context,
    (name, id): (&str, u32),
    partitions: impl Iterator<Item = u32>,
) -> Result<(Arc<Route>, Vec<PartitionPlace>), Failure> {
    context.authorise_routine(Action::Manage, Resource::Collection(name))?;
    let numbers: Vec<u32> = partitions.collect();
    let placed = || {
        let route = context.node.route(name)?;
        route.check_id(id)?;
        if !route.collection.is_mirror() {
            return Err(Failure::new(
                ErrorCode::MirrorRefused,
                format!("collection '{name}' is not a mirror"),
            ));
        }
        let places: Result<Vec<_>, _> = numbers.iter().map(|number| route.place(*number)).collect();
        Ok((route, places?))
    };
    if numbers.iter().collect::<BTreeSet<_>>().len() < numbers.len() {
        return Err(invalid("the request lists a partition twice"));
    }
    if let Ok(found) = placed() {
        return Ok(found);
    }
    // Only the current catalogue can refuse.
    context.node.catch_up_catalog().await?;
    placed()
}

fn reply(place: PartitionPlace, result: Result<v1::MirrorEnd, Failure>) -> v1::MirrorEnd {
    let end = result.unwrap_or_else(|failure| v1::MirrorEnd {
        error: Some(to_detail(&failure)),
        ..Default::default()
    });
    v1::MirrorEnd { partition: place.number, ..end }
}

/// Returns the end and the last record of partitions that this node leads.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::CollectionNotFound`], [`ErrorCode::MirrorRefused`].
pub async fn ends(
    context: &Context,
    request: v1::MirrorEndsRequest,
) -> Result<v1::MirrorEndsReply, Failure> {
    let mirror = (request.collection.as_str(), request.collection_id);
    let (_, places) = admit(context, mirror, request.partitions.iter().copied()).await?;
    let (mut shards, mut partitions) = (BTreeMap::new(), Vec::new());
    for shard in places.iter().map(|place| place.shard).collect::<BTreeSet<_>>() {
        let current = async {
            context.node.check_leads(shard)?;
            let handle = context.node.shard(shard)?;
            handle.read_barrier().await?;
            Ok::<_, Failure>(handle)
        };
        shards.insert(shard, current.await);
    }
    for place in places {
        let handle = shards.get(&place.shard).cloned().unwrap_or_else(|| Err(not_served(place)));
        let end = async {
            let handle = handle?;
            let retained_from = match &request.retention {
                Some(settings) => Some(retained_from(context, &handle, place, settings).await?),
                None => None,
            };
            let keys_last = !handle.shard.has_expiring_keys(request.collection_id);
            Ok(v1::MirrorEnd { retained_from, keys_last, ..end_with_record(&handle, place)? })
        };
        partitions.push(reply(place, end.await));
        // Each partition may have read a batch from the disk.
        tokio::task::yield_now().await;
    }
    Ok(v1::MirrorEndsReply { partitions })
}

/// Returns the offset before which the retention of some settings would remove the records of a partition, or 0.
async fn retained_from(
    context: &Context,
    handle: &ShardHandle,
    place: PartitionPlace,
    settings: &v1::CollectionSettings,
) -> Result<u64, Failure> {
    // A compacted partition loses only finished segments, but the next write may finish one. So it is measured like any other.
    let put = PartitionPut {
        partition: place.partition,
        retention_ms: settings.retention_ms,
        retention_bytes: settings.retention_bytes,
        ..PartitionPut::default()
    };
    while Instant::now() < context.deadline {
        if let Some(offset) = handle.shard.would_retain_from(&put, handle.now_ms())? {
            return Ok(offset);
        }
        tokio::task::yield_now().await;
    }
    Err(Failure::new(ErrorCode::Deadline, "the size of the partition is still being measured"))
}

fn end_with_record(handle: &ShardHandle, place: PartitionPlace) -> Result<v1::MirrorEnd, Failure> {
    let bounds = handle.shard.stream_bounds(place.partition);
    let last = handle.shard.last_record(place.partition, bounds.high_watermark)?;
    // A partition that has left looks empty.
    if !handle.shard.hosts(place.partition) {
        return Err(not_served(place));
    }
    let last = last.map(|(offset, digest)| v1::mirror_end::Record { offset, digest });
    Ok(v1::MirrorEnd {
        log_start: bounds.log_start,
        end: bounds.high_watermark,
        last,
        ..Default::default()
    })
}

/// Appends to partitions that this node leads.
///
/// # Errors
/// As [`ends`], and the limits of a request.
pub async fn append(
    context: &Context,
    request: v1::AppendMirrorRequest,
) -> Result<v1::AppendMirrorReply, Failure> {
    let mirror = (request.collection.as_str(), request.collection_id);
    let (route, places) =
        admit(context, mirror, request.partitions.iter().map(|it| it.partition)).await?;
    let batches = request.partitions.iter().flat_map(|it| &it.batches);
    let records: u64 =
        batches.filter_map(|it| BatchHeader::peek(it)).map(|it| u64::from(it.record_count())).sum();
    if route.is_keyed() && records > MIRROR_RECORDS_MAX {
        let message = format!(
            "the request has {records} records, limit {MIRROR_RECORDS_MAX} (mirror-records)"
        );
        return Err(Failure::new(ErrorCode::MessageTooLarge, message));
    }
    let bytes = request.encoded_len();
    if let Some(client) = context.client() {
        client
            .wait_and_charge(
                &context.node,
                Direction::Write,
                (bytes, bytes),
                Some(context.deadline),
            )
            .await?;
    }
    let _held = context.hold(bytes)?;
    let appends = places.into_iter().zip(request.partitions).map(async |(place, append)| {
        reply(place, Partition { context, route: &route, place }.append(append).await)
    });
    Ok(v1::AppendMirrorReply { partitions: join_all(appends).await })
}

/// The partition of one append.
struct Partition<'a> {
    context: &'a Context,
    route: &'a Arc<Route>,
    place: PartitionPlace,
}

impl Partition<'_> {
    async fn append(&self, append: v1::MirrorAppend) -> Result<v1::MirrorEnd, Failure> {
        let v1::MirrorAppend { from, end, log_start, .. } = append;
        self.context.node.check_leads(self.place.shard)?;
        let handle = self.context.node.shard(self.place.shard)?;
        if log_start > end {
            return Err(invalid(format!("the log start {log_start} is beyond the end {end}")));
        }
        let checked = self.checked(from.max(log_start)..end, &append)?;
        if log_start > from {
            self.restart(&handle, from, log_start).await?;
        }
        // Even without new offsets, the sequencer must confirm the end before the log start follows.
        if end > log_start || log_start <= from {
            self.write(MirrorStep::Append(checked), append.encoded_len()).await?;
        }
        let is_held_by_key = self.follow_log_start(&handle, log_start).await?;
        let log_start = handle.shard.stream_bounds(self.place.partition).log_start;
        Ok(v1::MirrorEnd { log_start, end, is_held_by_key, ..Default::default() })
    }

    fn checked(
        &self,
        offsets: std::ops::Range<u64>,
        append: &v1::MirrorAppend,
    ) -> Result<MirrorAppend, Failure> {
        let node = &self.context.node;
        let limit = node.config().max_message;
        if let Some(bytes) = append.batches.iter().map(Bytes::len).find(|bytes| *bytes > limit) {
            let message = format!("a batch is {bytes} bytes, limit {limit} bytes (max-message)");
            return Err(Failure::new(ErrorCode::MessageTooLarge, message));
        }
        let ttl =
            |it: &v1::mirror_append::Expiry| (it.offset, it.ttl_ms.map_or(Ttl::Never, Ttl::Ms));
        let expiries = append.keys_expire.then(|| append.expiries.iter().map(ttl).collect());
        let checked = with_rules(node, self.route, self.place.number, |rules| {
            MirrorAppend::new(
                offsets,
                &append.batches,
                self.route.is_keyed().then_some(&rules),
                expiries.as_ref(),
            )
        });
        Ok(checked?)
    }

    /// Continues at a log start that has passed the partition's end.
    async fn restart(
        &self,
        handle: &ShardHandle,
        from: u64,
        log_start: u64,
    ) -> Result<(), Failure> {
        handle.read_barrier().await?;
        // The keys below are those of this end. An append in between makes the sequencer refuse the step.
        if handle.shard.log_end(self.place.partition) != from {
            let message = format!("the partition does not end at offset {from}");
            return Err(Failure::new(ErrorCode::OutOfOrder, message));
        }
        if self.has_key_before(handle, TrimPoint { log_start: from, bytes: u64::MAX }).await {
            let message = format!(
                "the source has removed the offsets {from} to {} before they were copied, and they may have deleted keys",
                log_start - 1
            );
            return Err(Failure::new(ErrorCode::MirrorBroken, message));
        }
        self.write(MirrorStep::Restart { from, log_start }, 0).await
    }

    /// Removes the records before the source's log start, unless a key or a move still needs them. Returns whether a key does.
    async fn follow_log_start(
        &self,
        handle: &ShardHandle,
        log_start: u64,
    ) -> Result<bool, Failure> {
        let (shard, partition) = (&handle.shard, self.place.partition);
        let begun = shard.log_start(partition);
        let Some(point) = shard.trim_point(partition, log_start) else { return Ok(false) };
        if self.route.collection.target(self.place.number).is_some() {
            return Ok(false);
        }
        if self.has_key_before(handle, point).await {
            return Ok(true);
        }
        if let Some(point) = shard.still_to_trim(partition, begun, point) {
            self.write(MirrorStep::Trim(point), 0).await?;
        }
        Ok(false)
    }

    async fn has_key_before(&self, handle: &ShardHandle, point: TrimPoint) -> bool {
        for is_found in
            handle.shard.keys_before((self.place.partition, self.route.collection.id), point)
        {
            if is_found {
                return true;
            }
            tokio::task::yield_now().await;
        }
        false
    }

    async fn write(&self, step: MirrorStep, bytes: usize) -> Result<(), Failure> {
        let (partition, collection) = (self.place.partition, self.route.collection.id);
        let (answer, answered) = oneshot::channel();
        let write = Submission {
            request: WriteRequest::Mirror { partition, collection, step: Arc::new(step) },
            routes: vec![Arc::clone(self.route)],
            from: self.context.flow(),
            bytes: bytes as u64,
            term: None,
            deadline: Some(self.context.deadline),
            may_arrive_again: false,
            refusal: None,
            reply: Box::new(move |result| drop(answer.send(result))),
        };
        self.context.node.submit(self.place.shard, write);
        match timeout_at(self.context.deadline, answered).await {
            Ok(Ok(result)) => result.map(drop),
            Ok(Err(_)) | Err(_) => Err(Failure::unknown("the append may still be applied")),
        }
    }
}
