//! `Collections.Truncate`: removes the oldest records of partitions.

use prkdb_node::{
    context::{Admission, Context},
    forward,
    groups::{describe::describe_anywhere, start::first_offset},
    outcome::{Failure, Outcome},
    read::Position,
    reshape::lineage,
    router::Route,
    security::{Action, Principal},
    trim,
};
use prkdb_proto::unread::{Cut, Reader};
use prkdb_proto::v1::{
    self, truncate_collection_reply as reply, truncate_collection_request::Before,
};
use prkdb_storage::kv::layout::Activity;
use prkdb_types::{ErrorCode, command::PartitionPlace};

use super::collections::invalid;

/// Serves one request. All offsets are found first, so that records that are appended meanwhile stay.
pub(super) async fn serve(
    context: &Context,
    request: &v1::TruncateCollectionRequest,
    is_forwarded: bool,
) -> Result<v1::TruncateCollectionReply, Failure> {
    let route = context.current_route(Action::Manage, &request.name).await?;
    route.check_id(request.collection_id)?;
    route.check_not_mirror()?;
    let position = match request.before {
        Some(Before::Offset(offset)) => Position::Offset(offset),
        Some(Before::TimestampMs(time_ms)) => Position::Time(time_ms),
        None => {
            return Err(invalid(
                "the request does not specify the position before which to truncate",
            ));
        }
    };
    let places = match request.partition {
        Some(number) => vec![route.place(number)?],
        None => route.collection.partitions.clone(),
    };
    check_idle(&route, request, &places)?;
    let asked: Vec<_> = places.iter().map(|place| (*place, position)).collect();
    let mut partitions = Vec::with_capacity(places.len());
    for (place, found) in
        places.iter().zip(forward::figures::resolve_all(&context.node, &asked).await?)
    {
        let (from, end) = (found.bounds.log_start, found.bounds.high_watermark);
        let log_start = found.offset.clamp(from, end);
        partitions.push(reply::Partition {
            number: place.number,
            log_start,
            trimmed: log_start - from,
        });
    }
    if !request.drop_unread && !is_forwarded {
        Box::pin(check_unread(context, &route, &partitions)).await?;
    }
    let mut done = Vec::new();
    for (place, cut) in places.iter().zip(&partitions).filter(|(_, cut)| cut.trimmed > 0) {
        context.changes_offset(&request.name, cut.number, Some(cut.log_start));
        match truncate(context, &route, *place, cut.log_start, is_forwarded).await {
            Ok(()) => done.push(place.number.to_string()),
            Err(failure) if done.is_empty() => return Err(failure),
            Err(failure) => {
                let (number, done) = (place.number, done.join(", "));
                let message = format!("partition {number}: {failure}; truncated: {done}").into();
                return Err(Failure { outcome: Outcome::Unknown, message, ..failure });
            }
        }
    }
    let mut has_deleted_keys = false;
    if !is_forwarded {
        let starts = partitions.iter().map(|cut| (cut.number, cut.log_start)).collect();
        has_deleted_keys = Box::pin(lineage::follow_truncation(
            &context.node,
            &route.collection,
            &starts,
            position,
        ))
        .await
        .map_err(|failure| Failure { outcome: Outcome::Unknown, ..failure })?;
    }
    if !done.is_empty() && !is_forwarded {
        // The first offset of a split's child, and the gap of a recovery, stay until a user's record after them is removed.
        let after = forward::figures::resolve_all(&context.node, &asked).await;
        let after = after.map_err(|failure| Failure { outcome: Outcome::Unknown, ..failure })?;
        for (cut, found) in partitions.iter_mut().zip(after) {
            let kept = cut.log_start.saturating_sub(found.bounds.log_start).min(cut.trimmed);
            (cut.log_start, cut.trimmed) = (cut.log_start - kept, cut.trimmed - kept);
        }
    }
    context.note_changed(has_deleted_keys || partitions.iter().any(|cut| cut.trimmed > 0));
    Ok(v1::TruncateCollectionReply { partitions })
}

/// Refuses a truncation of records that a consumer group has not read. The caller may not be allowed to see that group,
/// so the error does not name it.
async fn check_unread(
    context: &Context,
    route: &Route,
    partitions: &[reply::Partition],
) -> Result<(), Failure> {
    let row = &route.collection;
    let mut cuts = Vec::new();
    for cut in partitions.iter().filter(|cut| cut.trimmed > 0) {
        cuts.push(Cut {
            partition: cut.number,
            start: cut.log_start - cut.trimmed,
            end: cut.log_start,
        });
        // The child of a split also loses the older records of its keys, which are in its ancestors.
        let mut child = cut.number;
        for partition in row.layout.ancestors(cut.number) {
            let start = forward::figures::bounds(&context.node, route.place(partition)?)?.log_start;
            cuts.push(Cut {
                partition,
                start,
                end: first_offset(row, child).unwrap_or(start).max(start),
            });
            child = partition;
        }
    }
    if cuts.is_empty() {
        return Ok(());
    }
    let mut all_seeing = Admission::of_node(&context.node).admit(Principal::Node, None, None);
    all_seeing.deadline = context.deadline;
    let groups = describe_anywhere(&all_seeing, Vec::new()).await?.groups;
    let mut readers = groups.into_iter().filter_map(|group| Reader::of(group, row.name.as_str()));
    let Some(Cut { partition, .. }) =
        readers.find_map(|it| cuts.iter().find_map(|cut| it.unread(cut)))
    else {
        return Ok(());
    };
    let message = format!(
        "a consumer group has not read the records of {}/{partition}; nothing was deleted",
        row.name
    );
    let hint = "wait until the group has read them, or pass --drop-unread (drop_unread in a request) to delete them";
    Err(Failure::new(ErrorCode::AlterRefused, message).with_hint(hint))
}

/// Refuses a truncation while one of its partitions is being split or moved.
fn check_idle(
    route: &Route,
    request: &v1::TruncateCollectionRequest,
    places: &[PartitionPlace],
) -> Result<(), Failure> {
    // The records of a key may be in the relatives of its partition too.
    let layout = &route.collection.layout;
    let relatives = request
        .partition
        .into_iter()
        .flat_map(|it| layout.ancestors(it).chain(layout.descendants(it)));
    let is_busy = |number: &u32| route.collection.activity(*number) != Activity::Idle;
    let busy = places.iter().map(|place| place.number).chain(relatives).find(is_busy);
    if let Some(number) = busy {
        let name = &request.name;
        let message = format!("partition {number} of collection '{name}' is being split or moved");
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint(format!("wait until its state is ok: prkdb collection describe {name}")));
    }
    Ok(())
}

/// Truncates one partition, here or at the leader of its shard.
async fn truncate(
    context: &Context,
    route: &Route,
    place: PartitionPlace,
    log_start: u64,
    is_forwarded: bool,
) -> Result<(), Failure> {
    let (node, collection_id) = (&context.node, route.collection.id);
    if let Some(leader) = node.leader_elsewhere(place.shard).filter(|_| !is_forwarded) {
        let (name, before) = (route.collection.name.to_string(), Some(Before::Offset(log_start)));
        let request = v1::TruncateCollectionRequest {
            name,
            partition: Some(place.number),
            collection_id,
            before,
            drop_unread: true,
        };
        return forward::catalog::truncate(context, &leader, request).await;
    }
    let handle = node.shard(place.shard)?;
    let begun = handle.shard.log_start(place.partition);
    match handle.shard.trim_point(place.partition, log_start) {
        Some(point) => trim(node, &handle, (place.partition, collection_id), (begun, point)).await,
        None => Ok(()),
    }
}
