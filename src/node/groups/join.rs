//! The stream of a member of a consumer group. The client sends heartbeats, and the server sends assignments.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{Stream, stream};
use prkdb_proto::v1::{self, join_request::Begin};
use prkdb_types::ErrorCode;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::{
    COLLECTION, CommitKey, Member, MemberAssignment, Membership, check_coordinates, check_name,
    commits::{admit, not_found},
    replaced, settings, store,
};
use crate::{
    Node, catalog,
    context::Context,
    outcome::{Failure, invalid, to_status},
    security::{Action, Resource},
};

/// Session timeout: default, minimum and maximum.
const SESSION_DEFAULT: Duration = Duration::from_secs(45);
const SESSION_MIN: Duration = Duration::from_secs(1);
const SESSION_MAX: Duration = Duration::from_mins(30);
/// Time limit for the first request.
const BEGIN: Duration = Duration::from_secs(5);
/// Largest number of collections of a member.
const COLLECTIONS_MAX: usize = 1024;
/// Largest length of a member's names, in bytes.
const TEXT_MAX: usize = 255;

/// The replies to a member: its assignments.
pub type Replies = Pin<Box<dyn Stream<Item = Result<v1::JoinReply, Status>> + Send>>;

/// Adds a member to its group, and returns the replies to it. The member stays in the group as long as the stream
/// lasts.
///
/// # Errors
/// The errors of an invalid request, and of writing the members of the group.
pub async fn join(
    context: &Context,
    stop: &CancellationToken,
    mut requests: Streaming<v1::JoinRequest>,
) -> Result<Replies, Failure> {
    let first = timeout(BEGIN, requests.message()).await;
    let begin = first.ok().and_then(Result::ok).flatten().and_then(|request| request.begin);
    let group = begin.as_ref().map_or("", |begin| &begin.group);
    context.authorise(Action::Commit, Resource::Group(group))?;
    let begin = begin.ok_or_else(|| invalid("the first request must specify the group"))?;
    check_name(&begin.group)?;
    check_coordinates(&context.node, Some(&begin.group))?;
    context.node.catch_up_catalog().await?;
    let member = member(context, &begin)?;
    let node = &context.node;
    catalog::ensure_internal(node, COLLECTION, settings()).await?;
    let membership = node.coordinator().join(node, &begin.group, &begin.member, member);
    let membership = Box::pin(membership).await?;
    let stay = Stay {
        node: Arc::clone(node),
        membership,
        requests,
        stop: stop.clone(),
        has_assignment: false,
    };
    let replies: Replies = Box::pin(stream::unfold(Some(stay), async |stay| stay?.next().await));
    Ok(context.while_allowed(replies, move |context| {
        context.permits(Action::Commit, Resource::Group(&begin.group))?;
        let mut names = begin.collections.iter();
        names.try_for_each(|name| context.permits(Action::Read, Resource::Collection(name)))
    }))
}

/// Removes a member from a group, even if it still runs.
///
/// # Errors
/// [`ErrorCode::GroupNotFound`], [`ErrorCode::MemberNotFound`].
pub async fn remove(
    context: &Context,
    group: &str,
    member: &str,
) -> Result<v1::RemoveGroupMemberReply, Failure> {
    admit(context, Action::Reset, group)?;
    context.changes(format_args!("member '{member}'"));
    let node = &context.node;
    if store::read_commits(node, group, &[]).await?.version.is_none() {
        return Err(not_found(group));
    }
    if member.is_empty() {
        return Err(invalid("the request must name a member"));
    }
    let removed = Box::pin(node.coordinator().remove(node, group, member)).await?;
    let member = removed.ok_or_else(|| {
        let message = format!("group '{group}' has no member '{member}'");
        Failure::new(ErrorCode::MemberNotFound, message).with_hint(format!(
            "prkdb consumer members {}",
            prkdb_types::shell::name_with(group, "")
        ))
    })?;
    Ok(v1::RemoveGroupMemberReply { member })
}

/// Checks the first request of a member.
fn member(context: &Context, begin: &Begin) -> Result<Member, Failure> {
    for (what, text) in [("instance id", &begin.instance_id), ("client", &begin.client)] {
        if text.len() > TEXT_MAX || text.chars().any(char::is_control) {
            return Err(invalid(format!("the {what} must be text of up to {TEXT_MAX} bytes")));
        }
    }
    if begin.collections.is_empty() || begin.collections.len() > COLLECTIONS_MAX {
        let count = begin.collections.len();
        let message = format!("a member reads 1 to {COLLECTIONS_MAX} collections, not {count}");
        return Err(invalid(message));
    }
    let mut collections = BTreeSet::new();
    for name in &begin.collections {
        collections.insert(context.route(Action::Read, name)?.collection.id);
    }
    let session = match begin.session_ms {
        0 => SESSION_DEFAULT,
        ms => Duration::from_millis(ms.into()).clamp(SESSION_MIN, SESSION_MAX),
    };
    let (instance, client) = (begin.instance_id.clone(), begin.client.clone());
    Ok(Member { collections, session, instance, client, ..Member::default() })
}

/// A member that is connected.
struct Stay {
    node: Arc<Node>,
    membership: Membership,
    requests: Streaming<v1::JoinRequest>,
    stop: CancellationToken,
    /// The member has got its first assignment.
    has_assignment: bool,
}

impl Stay {
    /// Returns the next reply; `None` at the end of the stream.
    async fn next(mut self) -> Option<(Result<v1::JoinReply, Status>, Option<Self>)> {
        while self.has_assignment {
            let request = tokio::select! {
                is_in = self.membership.changed() => if is_in { break } else { return None },
                request = self.requests.message() => request,
                () = self.stop.cancelled() => return None,
            };
            // The member did not leave, so its session timeout applies.
            let Ok(Some(request)) = request else { return None };
            self.membership.heartbeat();
            let done = if request.leave {
                // The stream ends once the partitions are assigned to others.
                return match self.membership.leave().await {
                    Ok(()) => None,
                    Err(failure) => Some((Err(to_status(&failure)), None)),
                };
            } else if request.released.is_empty() {
                Ok(())
            } else {
                self.membership.release(&self.keys(&request.released)).await
            };
            if let Err(failure) = done {
                return Some((Err(to_status(&failure)), None));
            }
        }
        self.has_assignment = true;
        let assignment = self.membership.assignment();
        if assignment.is_replaced {
            return Some((Err(to_status(&replaced())), None));
        }
        let reply = self.reply(&assignment);
        Some((Ok(reply), Some(self)))
    }

    fn reply(&self, assignment: &MemberAssignment) -> v1::JoinReply {
        v1::JoinReply {
            member: self.membership.id.clone(),
            owned: sets(&self.node, &assignment.owned),
            revoked: sets(&self.node, &assignment.revoked),
            coming: assignment.coming,
        }
    }

    fn keys(&self, sets: &[v1::PartitionSet]) -> BTreeSet<CommitKey> {
        let of = |set: &v1::PartitionSet| {
            // The partitions of a dropped collection need no release.
            let collection = self.node.route(&set.collection).ok()?.collection.id;
            let key = move |partition: &u32| CommitKey { collection, partition: *partition };
            Some(set.partitions.iter().map(key).collect::<Vec<_>>())
        };
        sets.iter().filter_map(of).flatten().collect()
    }
}

/// Converts partitions into messages, without those of dropped collections.
pub(super) fn sets<'a>(
    node: &Node,
    keys: impl IntoIterator<Item = &'a CommitKey>,
) -> Vec<v1::PartitionSet> {
    let catalog = node.catalog();
    let mut sets: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for key in keys {
        let row = catalog.collections.get(&key.collection).filter(|row| !row.is_dropped);
        if let Some(row) = row {
            sets.entry(row.name.as_str()).or_default().push(key.partition);
        }
    }
    let set = |(collection, partitions): (&str, Vec<u32>)| v1::PartitionSet {
        collection: collection.to_owned(),
        partitions,
    };
    sets.into_iter().map(set).collect()
}
