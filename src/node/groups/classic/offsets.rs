//! The offsets of a group as Kafka clients use them: several collections at once, fenced by the generation.

use std::collections::{BTreeMap, BTreeSet};

use super::{Caller, Refusal, admit_member};
use crate::{
    context::Context,
    groups::{
        COLLECTION, Change, CommitKey, CommitNote, Edit, Group, audit,
        commits::{self, admit},
        store, topics,
    },
    outcome::Failure,
    rows::{Attempts, RowChanges},
    security::Action,
};

/// An offset to commit, or `None` to remove the commit, with its note.
pub type Offset = (Option<u64>, CommitNote);

/// Returns a group with all its commits.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::NotLeader`], and the errors of reading the group.
pub async fn read(context: &Context, action: Action, name: &str) -> Result<Group, Failure> {
    admit(context, action, name)?;
    let node = &context.node;
    if node.route(COLLECTION).is_err() {
        // An outdated "no commits" would send the consumer back to the beginning.
        node.shard(0)?.read_barrier().await?;
    }
    commits::read(node, name).await
}

/// Commits offsets. A caller that is no member may commit while the group is empty.
///
/// # Errors
/// A [`Refusal`]; then nothing is committed, unless it is a failure with an unknown outcome.
pub async fn commit(
    context: &Context,
    name: &str,
    caller: &Caller,
    offsets: BTreeMap<CommitKey, Offset>,
) -> Result<(), Refusal> {
    admit_member(context, name).await?;
    audit::commit(context, (name, &caller.member), offsets.iter().map(|(key, it)| (*key, it.0)));
    let keys: Vec<CommitKey> = offsets.keys().copied().collect();
    let mut edit = edit_of(offsets);
    if edit.commits.iter().any(|change| change.offset.is_none()) {
        edit.forgotten =
            Box::pin(store::read(&context.node, name)).await?.emptied_by(&edit.commits);
    }
    write_if(context, name, edit, |group| {
        check_not_dismissed(context, group)?;
        check_member(group, caller, &keys)
    })
    .await
}

/// Returns the rows of offsets for a transaction, with the condition that the group stays as it is. A transaction may
/// commit during a rebalance, and without naming a member.
pub(crate) async fn pending_rows(
    context: &Context,
    name: &str,
    caller: &Caller,
    offsets: BTreeMap<CommitKey, Offset>,
) -> Result<RowChanges, Refusal> {
    admit_member(context, name).await?;
    audit::commit(context, (name, &caller.member), offsets.iter().map(|(key, it)| (*key, it.0)));
    let keys: Vec<CommitKey> = offsets.keys().copied().collect();
    let mut group = topics::read_checked(&context.node, name).await?;
    let (begun, mut attempts) =
        (keys.iter().map(|key| key.collection).collect::<BTreeSet<_>>(), Attempts::default());
    // Written outside the transaction, because members cannot join while the group's own row is pending.
    while begun.iter().any(|id| group.begins_with_commit(*id)) {
        let edit = Edit { begun: begun.clone(), ..Edit::default() };
        let written = Box::pin(commits::write(&context.node, name, (&group, &[]), edit)).await;
        group = topics::read_checked(&context.node, name).await?;
        if attempts.is_applied(written)? {
            break;
        }
    }
    check_not_dismissed(context, &group)?;
    match check_member(&group, caller, &keys) {
        Err(_) if caller.generation < 0 && caller.member.is_empty() => {}
        Ok(()) | Err(Refusal::Rebalancing) => {}
        Err(Refusal::StaleEpoch) => return Err(Refusal::IllegalGeneration),
        Err(refusal) => return Err(refusal),
    }
    Ok(store::changes(&context.node, name, (&group, &[]), edit_of(offsets)))
}

fn edit_of(offsets: BTreeMap<CommitKey, Offset>) -> Edit {
    Edit {
        commits: offsets
            .iter()
            .map(|(key, (offset, _))| Change { key: *key, offset: *offset })
            .collect(),
        notes: offsets.into_iter().map(|(key, (_, note))| (key, note)).collect(),
        ..Edit::default()
    }
}

/// Refuses commits to an empty group after a forced reset. Some consumers commit their old position once more when they
/// learn of their removal, and do so without their member ID.
fn check_not_dismissed(context: &Context, group: &Group) -> Result<(), Refusal> {
    let is_dismissed = group.roster.members.is_empty()
        && context.node.clock().wall_ms() < group.dismissed_until_ms;
    if is_dismissed { Err(Refusal::UnknownMember) } else { Ok(()) }
}

fn check_member(group: &Group, caller: &Caller, keys: &[CommitKey]) -> Result<(), Refusal> {
    match &group.roster.classic {
        Some(classic) => classic.check_commit(caller),
        None if caller.generation < 0 && group.roster.members.is_empty() => Ok(()),
        None => {
            let polled =
                group.roster.members.get(&caller.member).and_then(|member| member.polled.as_ref());
            polled
                .ok_or(Refusal::UnknownMember)?
                .check_commit(caller.generation, keys.iter().copied())
        }
    }
}

/// Deletes the commits of partitions whose collections no member reads.
///
/// # Errors
/// A [`Refusal`].
pub async fn delete_offsets(
    context: &Context,
    name: &str,
    keys: &[CommitKey],
) -> Result<(), Refusal> {
    admit(context, Action::Delete, name)?;
    audit::offsets(context, keys.iter().map(|key| (*key, None)));
    let group = store::read(&context.node, name).await?;
    commits::check_none_pending(name, &group)?;
    let commits: Vec<_> = keys.iter().map(|key| Change { key: *key, offset: None }).collect();
    let forgotten = group.emptied_by(&commits);
    write_if(context, name, Edit { commits, forgotten, ..Edit::default() }, |group| {
        let mut read = group.roster.members.values().flat_map(|member| &member.collections);
        let is_read = read.any(|id| keys.iter().any(|key| key.collection == *id));
        match group.version {
            None => Err(commits::not_found(name).into()),
            Some(_) if is_read => Err(Refusal::Subscribed),
            Some(_) => Ok(()),
        }
    })
    .await
}

/// Writes an edit on the condition that the row is still the one that passed the check.
async fn write_if(
    context: &Context,
    name: &str,
    edit: Edit,
    check: impl Fn(&Group) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut attempts = Attempts::default();
    loop {
        let group = topics::read_checked(&context.node, name).await?;
        check(&group)?;
        if edit.commits.is_empty() {
            return Ok(());
        }
        if attempts
            .is_applied(commits::write(&context.node, name, (&group, &[]), edit.clone()).await)?
        {
            return Ok(());
        }
    }
}
