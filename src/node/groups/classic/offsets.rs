//! The offsets of a group as Kafka clients use them: several collections at once, fenced by the generation.

use std::collections::{BTreeMap, BTreeSet};

use super::{Caller, Refusal, admit_member, out_of_range, read_by};
use crate::{
    Node,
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
    mut offsets: BTreeMap<CommitKey, Offset>,
) -> Result<(), Refusal> {
    admit_member(context, name).await?;
    audit::commit(context, (name, &caller.member), offsets.iter().map(|(key, it)| (*key, it.0)));
    let node = &context.node;
    let keys: Vec<CommitKey> = offsets.keys().copied().collect();
    let edit = edit_of(node, name, &mut offsets).await?;
    let log_starts = out_of_range::log_starts(node, keys.iter().copied());
    let compared = compared_keys(caller, &keys, &log_starts);
    let before = write_if(context, (name, &compared), edit, |group| {
        audit::rewind(
            context,
            (group, &caller.member),
            offsets.iter().map(|(key, it)| (*key, it.0)),
        );
        check_not_dismissed(context, group)?;
        check_member(group, caller, &keys)
    })
    .await?;
    out_of_range::report_skips(node, (name, &before), &log_starts, &offsets);
    Ok(())
}

/// Returns the rows of offsets for a transaction, with the condition that the group stays as it is. A transaction may
/// commit during a rebalance, and without naming a member.
pub(crate) async fn pending_rows(
    context: &Context,
    name: &str,
    caller: &Caller,
    mut offsets: BTreeMap<CommitKey, Offset>,
) -> Result<RowChanges, Refusal> {
    admit_member(context, name).await?;
    audit::commit(context, (name, &caller.member), offsets.iter().map(|(key, it)| (*key, it.0)));
    let keys: Vec<CommitKey> = offsets.keys().copied().collect();
    let log_starts = out_of_range::log_starts(&context.node, keys.iter().copied());
    let compared = compared_keys(caller, &keys, &log_starts);
    let mut group = topics::read_checked(&context.node, name, &compared).await?;
    audit::rewind(context, (&group, &caller.member), offsets.iter().map(|(key, it)| (*key, it.0)));
    if caller.member.is_empty() && !keys.is_empty() {
        // The transaction may still be aborted.
        context.changes("pending");
    }
    let (begun, mut attempts) =
        (keys.iter().map(|key| key.collection).collect::<BTreeSet<_>>(), Attempts::default());
    // Written outside the transaction, because members cannot join while the group's own row is pending.
    while begun.iter().any(|id| group.begins_with_commit(*id)) {
        let edit = Edit { begun: begun.clone(), ..Edit::default() };
        let written = Box::pin(commits::write(&context.node, name, (&group, &[]), edit)).await;
        group = topics::read_checked(&context.node, name, &compared).await?;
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
    // A transaction must not change the group's own row, so the group forgets no collection.
    let edit =
        Edit { forgotten: BTreeSet::new(), ..edit_of(&context.node, name, &mut offsets).await? };
    out_of_range::report_skips(&context.node, (name, &group), &log_starts, &offsets);
    Ok(store::changes(&context.node, name, (&group, &[]), edit))
}

/// Returns the partitions whose stored offsets a commit has to read: to report skipped records, and for the audit log.
fn compared_keys<T>(
    caller: &Caller,
    keys: &[CommitKey],
    trimmed: &BTreeMap<CommitKey, T>,
) -> Vec<CommitKey> {
    keys.iter()
        .copied()
        .filter(|key| caller.member.is_empty() || trimmed.contains_key(key))
        .collect()
}

pub(super) fn changes_of(offsets: &BTreeMap<CommitKey, Offset>) -> Vec<Change> {
    offsets.iter().map(|(key, (offset, _))| Change { key: *key, offset: *offset }).collect()
}

/// Returns the edit for a commit, which may remove offsets.
async fn edit_of(
    node: &Node,
    name: &str,
    offsets: &mut BTreeMap<CommitKey, Offset>,
) -> Result<Edit, Failure> {
    let mut forgotten = BTreeSet::new();
    if offsets.values().any(|(offset, _)| offset.is_none()) {
        let group = Box::pin(store::read(node, name)).await?;
        Box::pin(out_of_range::keep_unset(node, &group, offsets)).await?;
        forgotten = group.emptied_by(&changes_of(offsets));
    }
    let notes = offsets.iter().map(|(key, (_, note))| (*key, note.clone())).collect();
    Ok(Edit { commits: changes_of(offsets), notes, forgotten, ..Edit::default() })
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

/// Deletes the commits of partitions whose collections no member reads, for every protocol. Returns those that had one.
///
/// # Errors
/// A [`Refusal`].
pub async fn delete_offsets(
    context: &Context,
    name: &str,
    keys: &[CommitKey],
) -> Result<Vec<CommitKey>, Refusal> {
    admit(context, Action::Delete, name)?;
    let group = commits::read(&context.node, name).await?;
    commits::check_none_pending(name, &group)?;
    let deleted: Vec<_> = group.commits.keys().copied().filter(|key| keys.contains(key)).collect();
    audit::offsets(context, deleted.iter().map(|key| (*key, None)));
    context.note_changed(!deleted.is_empty());
    let commits: Vec<_> = deleted.iter().map(|key| Change { key: *key, offset: None }).collect();
    let forgotten = group.emptied_by(&commits);
    write_if(context, (name, &[]), Edit { commits, forgotten, ..Edit::default() }, |group| {
        let roster = &group.roster;
        let mut read = roster.members.keys().flat_map(|id| read_by(&context.node, roster, id));
        let is_read = read.any(|id| keys.iter().any(|key| key.collection == id));
        match group.version {
            None => Err(commits::not_found(name).into()),
            Some(_) if is_read => Err(Refusal::Subscribed),
            Some(_) => Ok(()),
        }
    })
    .await?;
    Ok(deleted)
}

/// Writes an edit on the condition that the row is still the one that passed the check. Returns the group before the edit,
/// with the offsets of `keys`.
async fn write_if(
    context: &Context,
    (name, keys): (&str, &[CommitKey]),
    edit: Edit,
    check: impl Fn(&Group) -> Result<(), Refusal>,
) -> Result<Group, Refusal> {
    let mut attempts = Attempts::default();
    loop {
        let group = topics::read_checked(&context.node, name, keys).await?;
        check(&group)?;
        if edit.commits.is_empty() {
            return Ok(group);
        }
        if attempts
            .is_applied(commits::write(&context.node, name, (&group, &[]), edit.clone()).await)?
        {
            return Ok(group);
        }
    }
}
