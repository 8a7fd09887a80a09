//! `OffsetCommit`, `OffsetFetch` and `OffsetDelete`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, atomic::Ordering},
};

use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
    offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
    offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
        OffsetFetchResponseTopic, OffsetFetchResponseTopics,
    },
};
use kafka_protocol::protocol::StrBytes;
use prkdb_node::{
    groups::{
        CommitKey, CommitNote, Group,
        classic::{self, Caller, Offset},
    },
    router::Route,
    security::{Action, Resource},
};
use tokio::sync::OnceCell;

use super::{
    call::{Call, distinct, int32, text},
    errors::{Code, Error, Result},
    members::caller,
};

/// Length of the text of a commit.
const METADATA_BYTES_MAX: usize = 4096;
/// Commits are merged up to this many partitions, so that the result still fits into one write.
const MERGED_PARTITIONS_MAX: usize = 256;

/// The offset by which `KafkaJS` resets a group to the beginning.
const EARLIEST: i64 = -2;

type Offsets = BTreeMap<CommitKey, Offset>;

/// Consecutive commits of one member, which share a write. A client that commits without waiting would otherwise queue
/// one sync for each commit, and its heartbeats behind them.
struct Merged {
    group: GroupId,
    caller: Caller,
    /// `None` once the write has begun.
    offsets: Mutex<Option<Offsets>>,
    result: OnceCell<Result<()>>,
}

/// The commits of a connection that the next one may join.
#[derive(Default)]
pub(super) struct OpenCommits(Mutex<Weak<Merged>>);

/// A commit that was read, and its answer without the result of the write.
pub(super) struct Submitted(OffsetCommitResponse, Arc<Merged>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OpenCommits {
    /// Keeps later commits out, because another request lies between them and the earlier ones.
    pub(super) fn close(&self) {
        *lock(&self.0) = Weak::new();
    }

    fn add(&self, group: GroupId, caller: Caller, offsets: Offsets) -> Arc<Merged> {
        let mut open = lock(&self.0);
        if let Some(merged) =
            open.upgrade().filter(|open| open.group == group && open.caller == caller)
            && let Some(earlier) = lock(&merged.offsets).as_mut()
            && earlier.len() + offsets.len() <= MERGED_PARTITIONS_MAX
        {
            earlier.extend(offsets);
            return Arc::clone(&merged);
        }
        let (offsets, result) = (Mutex::new(Some(offsets)), OnceCell::new());
        let merged = Arc::new(Merged { group, caller, offsets, result });
        *open = Arc::downgrade(&merged);
        merged
    }
}

impl Submitted {
    /// Writes the offsets, unless an earlier commit has written them with its own.
    pub(super) async fn finish(self, call: &Call) -> OffsetCommitResponse {
        let Self(mut response, merged) = self;
        let write = || async {
            let offsets = lock(&merged.offsets).take().unwrap_or_default();
            let committed = classic::commit(&call.context, &merged.group, &merged.caller, offsets);
            Box::pin(committed).await.map_err(Error::from)
        };
        let code = call.audited_code(merged.result.get_or_init(write).await);
        let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|one| one.error_code == 0).for_each(|one| one.error_code = code);
        response
    }
}

fn key_of(route: &Result<Arc<Route>>, index: i32) -> Result<CommitKey> {
    let route = route.clone()?;
    Ok(CommitKey {
        collection: route.collection.id,
        partition: route.place(index.cast_unsigned())?.number,
    })
}

/// Returns where a partition begins on this node.
fn log_start(call: &Call, route: &Result<Arc<Route>>, index: i32) -> u64 {
    let place = route.as_ref().ok().and_then(|route| route.place(index.cast_unsigned()).ok());
    place
        .and_then(|place| call.node().shard(place.shard).ok()?.shard.log_start(place.partition))
        .unwrap_or(0)
}

/// Checks the offset of one partition, with its leader epoch and its text.
pub(super) fn checked(
    call: &Call,
    route: &Result<Arc<Route>>,
    (index, offset): (i32, i64),
    (leader_epoch, metadata): (i32, Option<StrBytes>),
) -> Result<(CommitKey, Offset)> {
    let metadata = metadata.unwrap_or_default().to_string();
    if metadata.len() > METADATA_BYTES_MAX {
        return Err(Code::OffsetMetadataTooLarge.into());
    }
    let is_earliest = offset == EARLIEST;
    let leader_epoch = leader_epoch.try_into().ok();
    let note = CommitNote { metadata, leader_epoch, is_earliest, ..CommitNote::default() };
    // Clients read any other negative offset as "none".
    let offset =
        offset.try_into().ok().or_else(|| is_earliest.then(|| log_start(call, route, index)));
    Ok((key_of(route, index)?, (offset, note)))
}

/// Both steps at once. A connection takes them separately, and reads on between them.
pub(super) async fn commit(call: &Call, request: OffsetCommitRequest) -> OffsetCommitResponse {
    submit(call, request).await.finish(call).await
}

/// Checks the partitions of a commit, and adds it to the commits before it if their write has not begun.
pub(super) async fn submit(call: &Call, request: OffsetCommitRequest) -> Submitted {
    let (mut response, mut offsets) = (OffsetCommitResponse::default(), BTreeMap::new());
    for topic in request.topics {
        let route = call.topic(Action::Read, &topic.name).await;
        let partitions = topic.partitions.into_iter().map(|asked| {
            let note = (asked.committed_leader_epoch, asked.committed_metadata);
            let offset =
                checked(call, &route, (asked.partition_index, asked.committed_offset), note);
            let code = call.code(&offset);
            offsets.extend(offset);
            OffsetCommitResponsePartition::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(code)
        });
        let answer = OffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        response.topics.push(answer.with_name(topic.name));
    }
    let caller = caller(
        &request.member_id,
        request.group_instance_id.as_ref(),
        request.generation_id_or_member_epoch,
    );
    Submitted(response, call.session.commits.add(request.group_id, caller, offsets))
}

pub(super) async fn fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default();
    if call.version >= 8 {
        for group in distinct(request.groups, |group| group.group_id.clone()) {
            let asked = group
                .topics
                .map(|all| all.into_iter().map(|one| (one.name, one.partition_indexes)).collect());
            response
                .groups
                .push(fetch_group(call, group.group_id, asked, request.require_stable).await);
        }
        return response;
    }
    // The older versions have one group, and the same fields in other types.
    let asked = request
        .topics
        .map(|all| all.into_iter().map(|one| (one.name, one.partition_indexes)).collect());
    let group = fetch_group(call, request.group_id, asked, request.require_stable).await;
    let partition = |found: OffsetFetchResponsePartitions| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(found.partition_index)
            .with_committed_offset(found.committed_offset)
            .with_committed_leader_epoch(found.committed_leader_epoch)
            .with_metadata(found.metadata)
            .with_error_code(found.error_code)
    };
    let topic = |found: OffsetFetchResponseTopics| {
        let partitions = found.partitions.into_iter().map(partition).collect();
        OffsetFetchResponseTopic::default().with_name(found.name).with_partitions(partitions)
    };
    response
        .with_error_code(group.error_code)
        .with_topics(group.topics.into_iter().map(topic).collect())
}

/// Returns the commits of some partitions, or all of them.
async fn fetch_group(
    call: &Call,
    name: GroupId,
    asked: Option<Vec<(TopicName, Vec<i32>)>>,
    wants_stable: bool,
) -> OffsetFetchResponseGroup {
    let group = classic::read(&call.context, Action::Read, &name).await.map_err(Error::from);
    let mut response =
        OffsetFetchResponseGroup::default().with_group_id(name).with_error_code(call.code(&group));
    let group = group.unwrap_or_default();
    let mut topics: BTreeMap<TopicName, BTreeSet<i32>> = BTreeMap::new();
    for (name, indexes) in asked.unwrap_or_else(|| committed_partitions(call, &group)) {
        topics.entry(name).or_default().extend(indexes);
    }
    for (name, indexes) in topics {
        let (mut route, mut starts) = (call.topic(Action::Observe, &name).await, BTreeMap::new());
        if let Ok(known) = &route {
            let is_asked = |number: u32| indexes.contains(&number.cast_signed());
            match prkdb_node::groups::start::offsets(call.node(), known, &group, is_asked).await {
                Ok(found) => starts = found,
                Err(failure) => route = Err(failure.into()),
            }
        }
        let code = match route.as_ref().map_err(|error| error.code(call.role)) {
            Ok(_) | Err(Code::UnknownTopicOrPartition) => response.error_code,
            Err(Code::TopicAuthorizationFailed) => call.code(&route),
            // Clients retry only after an error of the whole group.
            Err(_) => {
                response.error_code = call.code(&route);
                response.error_code
            }
        };
        let partitions = indexes.into_iter().map(|index| {
            let answer = OffsetFetchResponsePartitions::default()
                .with_partition_index(index)
                .with_error_code(code);
            let key = key_of(&route, index).ok();
            if wants_stable && key.is_some_and(|key| group.pending.contains(&key)) {
                return answer
                    .with_committed_offset(-1)
                    .with_error_code(Code::UnstableOffsetCommit.code());
            }
            match key.and_then(|key| group.commits.get(&key)) {
                None => {
                    let start = key.and_then(|key| starts.get(&key.partition));
                    answer.with_committed_offset(start.map_or(-1, |start| start.cast_signed()))
                }
                Some(commit) => answer
                    .with_committed_offset(if commit.note.is_earliest {
                        EARLIEST
                    } else if commit.note.is_unset {
                        -1
                    } else {
                        commit.offset.cast_signed()
                    })
                    .with_committed_leader_epoch(commit.note.leader_epoch.map_or(-1, int32))
                    .with_metadata(Some(text(&commit.note.metadata))),
            }
        });
        response.topics.push(
            OffsetFetchResponseTopics::default()
                .with_name(name)
                .with_partitions(partitions.collect()),
        );
    }
    make_retriable(call, &mut response);
    if response.error_code != 0 && call.version >= 2 {
        response.topics.clear();
    }
    response
}

/// librdkafka does not retry an `OffsetFetch` after the two errors that send other clients to a new coordinator, and then never
/// reads. Every client retries after `COORDINATOR_LOAD_IN_PROGRESS`, and looks for the coordinator after a closed connection.
fn make_retriable(call: &Call, response: &mut OffsetFetchResponseGroup) {
    let (failed, node) = (response.error_code, call.node());
    if ![Code::NotCoordinator.code(), Code::CoordinatorNotAvailable.code()].contains(&failed) {
        return;
    }
    let is_elsewhere =
        node.coordinator_of(&response.group_id).is_some_and(|it| it != node.node_id());
    if is_elsewhere || node.cluster().is_cut_off() {
        call.closes_connection.store(true, Ordering::Relaxed);
    }
    response.error_code = Code::CoordinatorLoadInProgress.code();
    let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions
        .filter(|it| it.error_code == failed)
        .for_each(|it| it.error_code = response.error_code);
}

fn committed_partitions(call: &Call, group: &Group) -> Vec<(TopicName, Vec<i32>)> {
    let catalog = call.node().catalog();
    let visible = |key: &CommitKey| {
        let name =
            catalog.collections.get(&key.collection).filter(|row| !row.is_dropped)?.name.as_str();
        call.context
            .may(Action::Observe, Resource::Collection(name))
            .then(|| (text(name).into(), vec![int32(key.partition)]))
    };
    group.commits.keys().chain(&group.pending).filter_map(visible).collect()
}

pub(super) async fn delete(call: &Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let mut response = OffsetDeleteResponse::default();
    for topic in request.topics {
        let route = call.topic(Action::Read, &topic.name).await;
        let indexes: BTreeSet<i32> =
            topic.partitions.iter().map(|asked| asked.partition_index).collect();
        let keys: Vec<CommitKey> =
            indexes.iter().filter_map(|index| key_of(&route, *index).ok()).collect();
        let deleted = classic::delete_offsets(&call.context, &request.group_id, &keys)
            .await
            .map(drop)
            .map_err(Error::from);
        // Without a valid partition, the deletion succeeds and changes nothing.
        let invalid = indexes.first().filter(|_| keys.is_empty()).map(|it| key_of(&route, *it));
        call.audit(&invalid.transpose().and(deleted.clone()));
        if matches!(deleted, Err(Error::Node(_))) {
            return response.with_error_code(call.code(&deleted));
        }
        let partitions = indexes.into_iter().map(|index| {
            let code = call.code(&key_of(&route, index).and(deleted.clone()));
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        response.topics.push(
            OffsetDeleteResponseTopic::default()
                .with_name(topic.name)
                .with_partitions(partitions.collect()),
        );
    }
    response
}
