//! Offsets that a member commits in the entry of a transaction.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_proto::v1::{self, commit_events_request};
use prkdb_storage::{ShardSnapshot, sequencer::Attached};
use prkdb_types::ErrorCode;

use super::{
    COLLECTION, Change, CommitKey, Edit, Group, check_name,
    commits::{check_owner, not_found},
    continues, store,
};
use crate::{
    Node,
    context::Context,
    outcome::Failure,
    router::Route,
    security::{Action, Resource},
};

/// The records that a transaction has processed for a group.
#[derive(Debug)]
pub(crate) struct Consumed {
    group: String,
    /// Id of the member, and the sequence number of its commit.
    by: (String, u64),
    ranges: BTreeMap<CommitKey, Range>,
    /// The shard with the group's rows.
    pub(crate) shard: u32,
    /// Id of the collection with the group's rows.
    rows: u32,
}

/// The processed records of one partition.
#[derive(Debug)]
struct Range {
    route: Arc<Route>,
    from: u64,
    next: u64,
    continues: Option<u64>,
}

impl Consumed {
    /// Checks the offsets of a request; `None` if it has none.
    pub(crate) async fn of(
        context: &Context,
        request: &v1::CommitEventsRequest,
    ) -> Result<Option<Self>, Failure> {
        if request.consumed.is_empty() {
            return Ok(None);
        }
        let group = request.group.clone();
        context.authorise(Action::Commit, Resource::Group(&group))?;
        check_name(&group)?;
        let mut ranges = BTreeMap::new();
        for consumed in &request.consumed {
            let commit_events_request::Consumed {
                collection_id,
                partition,
                from,
                next,
                continues,
                ..
            } = *consumed;
            let mut route = context.known_route(Action::Read, &consumed.collection).await?;
            if route.check_id(collection_id).is_err() || route.place(partition).is_err() {
                route = context.current_route(Action::Read, &consumed.collection).await?;
            }
            route.check_id(collection_id)?;
            route.place(partition)?;
            let key = CommitKey { collection: route.collection.id, partition };
            if from > next || ranges.insert(key, Range { route, from, next, continues }).is_some() {
                let name = &consumed.collection;
                let message = format!(
                    "{name}/{partition} is named twice, or its offsets {from} to {next} go backwards"
                );
                return Err(Failure::new(ErrorCode::InvalidArgument, message));
            }
        }
        let offsets = ranges.iter().map(|(key, range)| (*key, Some(range.next)));
        super::audit::commit(context, (&group, &request.member), offsets);
        if context.node.route(COLLECTION).is_err() {
            context.node.catch_up_catalog().await?;
        }
        let rows =
            crate::rows::route(&context.node, COLLECTION)?.ok_or_else(|| not_found(&group))?;
        let (shard, by) =
            (rows.of(group.as_bytes())?.shard, (request.member.clone(), request.member_sequence));
        Ok(Some(Self { group, by, ranges, shard, rows: rows.collection.id }))
    }

    /// Adds the rows of the offsets to a transaction, on the condition that the group stays as `snapshot` has it.
    /// Returns why the offsets must not be committed, if there is a reason.
    pub(crate) fn attach(
        &self,
        node: &Node,
        snapshot: &ShardSnapshot,
        to: &mut Attached,
    ) -> Result<Option<Failure>, Failure> {
        let keys: Vec<CommitKey> = self.ranges.keys().copied().collect();
        let group = store::commits_in(node, (snapshot, self.rows), &self.group, &keys)?;
        let change = |(key, Range { next, .. }): (&CommitKey, &Range)| Change {
            key: *key,
            offset: Some(*next),
        };
        let edit = Edit {
            commits: self.ranges.iter().map(change).collect(),
            by: self.by.clone(),
            ..Edit::default()
        };
        let changes = store::changes(node, &self.group, (&group, &keys), edit);
        (_, to.versions, to.rows) = changes.place(node, COLLECTION, &self.group)?;
        Ok(self.check(node, &group).err())
    }

    /// Returns whether a group already has exactly these offsets from this member.
    pub(crate) fn is_committed(
        &self,
        node: &Node,
        snapshot: &ShardSnapshot,
    ) -> Result<bool, Failure> {
        let keys: Vec<CommitKey> = self.ranges.keys().copied().collect();
        let group = store::commits_in(node, (snapshot, self.rows), &self.group, &keys)?;
        Ok(self.ranges.iter().all(|(key, Range { next, .. })| {
            group
                .commits
                .get(key)
                .is_some_and(|commit| (commit.offset, &commit.by) == (*next, &self.by))
        }))
    }

    fn check(&self, node: &Node, group: &Group) -> Result<(), Failure> {
        for (key, Range { route, from, continues, .. }) in &self.ranges {
            check_owner(route, (&self.group, group), &self.by.0, &[*key])?;
            let place = (&**route, key.partition);
            if self.by.0.is_empty() && continues::is_exact(node) {
                continues::check_presence(
                    (&self.group, group),
                    place,
                    *continues,
                    ErrorCode::NotOwner,
                )?;
            }
            continues::check((&self.group, group), place, *continues, ErrorCode::NotOwner)?;
            // The member may have lost the partition and got it back, after another one has processed these records.
            if let Some(commit) = group.commits.get(key).filter(|commit| commit.offset > *from) {
                let (name, partition, offset) =
                    (&route.collection.name, key.partition, commit.offset);
                let message = format!(
                    "the group has processed {name}/{partition} up to offset {offset}, and the batch begins at {from}; nothing was committed"
                );
                return Err(Failure::new(ErrorCode::NotOwner, message)
                    .with_hint("continue with the next batch"));
            }
        }
        Ok(())
    }
}
