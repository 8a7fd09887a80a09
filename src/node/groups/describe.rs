//! Converts consumer groups into messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1::{self, figures_request};
use prkdb_types::command::PartitionPlace;

use super::{
    CommitKey, Group, Member, Roster, check_coordinates,
    classic::{Phase, read_by},
    collections_of,
    commits::{catch_up, committed_to, not_found, read, routes_of},
    is_visible,
    join::sets,
    lag::{lag, vacant},
    missing::is_missing,
    start::{Standing, Start},
    store, visible_part,
};
use crate::{
    Node,
    context::Context,
    forward::figures,
    outcome::Failure,
    read::is_in_range,
    router::Route,
    security::{Action, Resource},
    transactions::Holders,
};

/// One request reads at most this many batches for their ages.
const WAIT_READS_MAX: usize = 4096;

/// Returns the state of a group.
pub(super) fn state(node: &Node, group: &Group) -> &'static str {
    if let Some(classic) = &group.roster.classic {
        return if classic.phase() == Phase::Stable { "stable" } else { "balancing" };
    }
    // Balance a copy, to see whether partitions would move.
    let mut roster = Roster::clone(&group.roster);
    if roster.members.is_empty() {
        return "empty";
    }
    let collections = collections_of(&node.catalog(), &roster);
    if roster.balance(&collections).is_settled() { "stable" } else { "balancing" }
}

/// Describes groups, all of them if none is named.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::GroupNotFound`], and the errors of reading a group.
pub async fn describe_all(
    context: &Context,
    names: Vec<String>,
) -> Result<v1::DescribeGroupsReply, Failure> {
    if names.is_empty() {
        context.authorise(Action::Observe, Resource::Cluster)?;
    }
    for name in &names {
        context.authorise(Action::Observe, Resource::Group(name))?;
    }
    if context.part.is_none() {
        check_coordinates(&context.node, names.first().map(String::as_str))?;
    }
    describe_anywhere(context, names).await
}

/// As [`describe_all`], at a node that need not coordinate any group, and for a caller that is already authorised.
///
/// # Errors
/// [`ErrorCode::GroupNotFound`], and the errors of reading a group.
pub async fn describe_anywhere(
    context: &Context,
    names: Vec<String>,
) -> Result<v1::DescribeGroupsReply, Failure> {
    let node = &context.node;
    let (is_all, mut named, mut described) = (names.is_empty(), BTreeSet::new(), Vec::new());
    let shards = store::shards(node)?.into_iter().filter(|shard| is_all && context.covers(*shard));
    let mut names = names;
    for shard in shards {
        match node.holder_elsewhere(shard)?.filter(|_| context.part.is_none()) {
            Some(holder) => {
                described.extend(context.describe_groups_at((&holder, shard), Vec::new()).await?);
            }
            None => names.extend(store::names_in(node, shard).await?),
        }
    }
    let mut bytes_left = figures::COUNTED_BYTES_MAX;
    for name in names {
        // Each group once, however often it is named.
        if !context.lists(Resource::Group(&name)) || !named.insert(name.clone()) {
            continue;
        }
        let shard = store::shard_of(node, &name)?;
        if let Some(holder) = node.holder_elsewhere(shard)?.filter(|_| context.part.is_none()) {
            described.extend(context.describe_groups_at((&holder, shard), vec![name]).await?);
            continue;
        }
        let group = read(node, &name).await?;
        match (group.version, is_all) {
            (Some(_), _) => described.push(describe(context, name, group, &mut bytes_left).await?),
            // The group was deleted while the others were read.
            (None, true) => {}
            (None, false) => return Err(not_found(&name)),
        }
    }
    if is_all {
        described.sort_by_cached_key(|one| one.group.as_ref().map(|group| group.name.clone()));
    }
    Ok(v1::DescribeGroupsReply { groups: described })
}

/// Adds the age of the oldest unread batch to the partitions with a lag. That reads the batch, so their number is limited.
pub(crate) async fn add_waits(node: &Node, groups: &mut [v1::GroupDescription]) {
    let mut reads_left = WAIT_READS_MAX;
    for group in groups {
        let behind = group.partitions.iter_mut().filter(|it| it.lag > Some(0)).take(reads_left);
        let placed = behind.filter_map(|it| {
            Some((node.route(&it.collection).ok()?.place(it.partition).ok()?, it))
        });
        let placed: Vec<_> = placed.collect();
        reads_left -= placed.len();
        let requests = placed.iter().map(|(place, it)| {
            let offset = Some(it.committed.unwrap_or(0).max(it.log_start));
            (
                place.shard,
                figures_request::Item { partition: place.partition, offset, ..Default::default() },
            )
        });
        let found = figures::look_up(node, requests.collect(), &mut 0).await;
        let now_ms = node.clock().wall_ms();
        for (place, described) in placed {
            let appended_ms =
                found.get(&place.partition).and_then(|it| it.appended_ms.or(it.timestamp_ms));
            described.behind_ms =
                appended_ms.map(|ms| now_ms.saturating_sub(ms).max(0).unsigned_abs());
        }
    }
}

/// Returns where a group continues that any node may coordinate; `None` is the first record of an added partition.
///
/// # Errors
/// [`prkdb_types::ErrorCode::GroupNotFound`], and the errors of reading a group.
pub(super) async fn offsets_of(
    context: &Context,
    name: &str,
) -> Result<BTreeMap<CommitKey, Option<u64>>, Failure> {
    let (node, shard) = (&context.node, store::shard_of(&context.node, name)?);
    let Some(holder) = node.holder_elsewhere(shard)? else {
        let group = store::read(node, name).await?;
        let mut offsets = BTreeMap::new();
        for route in committed_to(node, &group)? {
            let key = |partition| CommitKey { collection: route.collection.id, partition };
            let added = (0..route.table.partitions()).map(key).filter(|key| group.is_added(*key));
            offsets.extend(added.map(|key| (key, None)));
        }
        offsets.extend(group.commits.iter().map(|(key, commit)| (*key, Some(commit.offset))));
        return group.version.map(|_| offsets).ok_or_else(|| not_found(name));
    };
    let described = context.describe_groups_at((&holder, shard), vec![name.to_owned()]).await?;
    let offsets = described.into_iter().flat_map(|group| group.partitions).filter_map(|one| {
        let collection = node.route(&one.collection).ok()?.collection.id;
        one.lag.map(|_| (CommitKey { collection, partition: one.partition }, one.committed))
    });
    Ok(offsets.collect())
}

/// Describes a group, partition by partition.
///
/// # Errors
/// The errors of reading the ends of its partitions.
async fn describe(
    context: &Context,
    name: String,
    group: Group,
    bytes_left: &mut usize,
) -> Result<v1::GroupDescription, Failure> {
    let node = &context.node;
    let state = state(node, &group).to_owned();
    let has_hidden_offsets = super::visible::has_hidden_offsets(context, &group);
    let group = &visible_part(context, group);
    let catalog = node.catalog();
    let idle_times = node.coordinator().idle_times(&name, &group.roster);
    let member = |(id, member): (&String, &Member)| v1::GroupMember {
        collections: read_by(node, &group.roster, id)
            .iter()
            .filter(|collection| is_visible(context, **collection))
            .filter_map(|collection| catalog.collections.get(collection))
            .map(|row| row.name.as_str().to_owned())
            .collect(),
        owned: sets(
            node,
            group.roster.owners.iter().filter(|(_, owner)| *owner == id).map(|(key, _)| key),
        ),
        id: id.clone(),
        instance_id: member.instance.clone(),
        client: member.client.clone(),
        session_ms: u32::try_from(member.session.as_millis()).unwrap_or(u32::MAX),
        silent_ms: idle_times
            .get(id)
            .map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX)),
    };
    let members: Vec<v1::GroupMember> = group.roster.members.iter().map(member).collect();
    let mut partitions = Vec::new();
    let mut collections = Vec::new();
    // A Kafka consumer can read for a long time before its first commit.
    let is_kafka = |id: &String| {
        group.roster.classic.is_some()
            || group.roster.members.get(id).is_some_and(|it| it.polled.is_some())
    };
    let owned = group.roster.owners.iter().filter(|(_, id)| is_kafka(id)).map(|(key, _)| key);
    let routes = routes_of(node, group.commits.keys().chain(owned).map(|key| key.collection))?;
    for route in routes {
        partitions.extend(Box::pin(partitions_of(context, group, &route, bytes_left)).await?);
        collections.push(route.collection.name.as_str().to_owned());
    }
    let summary = v1::Group {
        coordinator: node.coordinator_of(&name).unwrap_or_default(),
        name,
        state,
        members: u32::try_from(members.len()).unwrap_or(u32::MAX),
        collections,
        lag: partitions.iter().filter_map(|partition| partition.lag).sum(),
        out_of_range: partitions.iter().map(|partition| u32::from(partition.out_of_range)).sum(),
        missing_offsets: partitions.iter().map(|it| u32::from(it.missing_offset)).sum(),
        has_hidden_offsets,
        last_commit_ms: partitions.iter().filter_map(|partition| partition.committed_ms).max(),
    };
    Ok(v1::GroupDescription { group: Some(summary), partitions, members, has_hidden_offsets })
}

/// Describes the partitions of one collection. Counting compacted records is taken from `bytes_left`.
async fn partitions_of(
    context: &Context,
    group: &Group,
    route: &Arc<Route>,
    bytes_left: &mut usize,
) -> Result<Vec<v1::GroupPartition>, Failure> {
    let (node, places) = (&context.node, &route.collection.partitions);
    catch_up(node, (0..route.table.partitions()).map(|number| (route, number))).await?;
    let missed_deletions = Box::pin(super::deletions::missed(node, group, route)).await;
    let (mut partitions, mut behind, mut holders) = (Vec::new(), Vec::new(), Holders::default());
    for place in places {
        let key = CommitKey { collection: route.collection.id, partition: place.number };
        let commit = group.commits.get(&key);
        let committed = commit.map(|commit| commit.offset);
        let (mut bounds, held) = (figures::bounds(node, *place)?, figures::of(node, *place).held);
        let log_end = bounds.high_watermark;
        bounds.high_watermark += held;
        let next =
            Start::of_group(group, &route.collection, place.number).map(|it| it.offset(bounds));
        let lag = next.map(|next| lag(next, bounds));
        behind.extend((lag > Some(0)).then_some((*place, next.unwrap_or(0))));
        partitions.push(v1::GroupPartition {
            collection: route.collection.name.as_str().to_owned(),
            partition: place.number,
            committed,
            log_start: bounds.log_start,
            log_end,
            lag,
            behind_ms: None,
            out_of_range: missed_deletions.contains(&place.number)
                || next.is_some_and(|next| {
                    !is_in_range(next, bounds.log_start, bounds.high_watermark)
                }),
            committed_ms: commit.map(|commit| commit.committed_ms),
            open_transaction: (held > 0)
                .then(|| holders.name(context, key.collection, key.partition)),
            missing_offset: false,
            is_empty: false,
            metadata: commit.map_or_default(|commit| commit.note.metadata.clone()),
        });
    }
    let vacant = vacant(node, behind, bytes_left).await;
    for (place, described) in places.iter().zip(&mut partitions) {
        let vacant = vacant.get(&place.partition).copied().unwrap_or(0);
        described.lag = described.lag.map(|offsets| offsets.saturating_sub(vacant));
    }
    describe_without_offset(node, group, route, &mut partitions).await;
    Ok(partitions)
}

/// Describes the records of the partitions in which a group has no position.
async fn describe_without_offset(
    node: &Node,
    group: &Group,
    route: &Route,
    partitions: &mut [v1::GroupPartition],
) {
    let has_begun = partitions.iter().any(|described| described.committed.is_some());
    let places = route.collection.partitions.iter();
    let unplaced = |(place, described): (&PartitionPlace, _)| {
        let key = CommitKey { collection: route.collection.id, partition: place.number };
        Some((*place, Standing::of(group, key).without_offset_since_ms()?, described))
    };
    let unplaced: Vec<(_, _, &mut v1::GroupPartition)> =
        places.zip(partitions).filter_map(unplaced).collect();
    let requests = unplaced.iter().map(|(place, _, described)| {
        let item = figures_request::Item {
            partition: place.partition,
            count_from: Some(described.log_start),
            with_newest: has_begun,
            ..Default::default()
        };
        (place.shard, item)
    });
    let found = figures::look_up(node, requests.collect(), &mut 0).await;
    for (place, since_ms, described) in unplaced {
        let Some(item) = found.get(&place.partition) else { continue };
        described.missing_offset = is_missing(since_ms, item.newest_ms);
        described.is_empty = item.log_start.saturating_add(item.vacant) >= item.log_end + item.held;
    }
}
