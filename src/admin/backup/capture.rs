//! Chooses the replica from which each shard of a backup comes, and the order in which they are captured.

use std::time::Duration;

use futures_util::future::try_join_all;
use prkdb_node::{
    Best, Leader, Node, Survey, context::Context, forward::parts::PartReplies, groups,
    outcome::Failure, shards::ShardHandle, timeouts::PeerTimeout,
};
use prkdb_proto::v1::{
    self,
    backup_reply::{Message, Shard},
};
use prkdb_storage::{ShardCopy, bug::bug, kv::catalog::Catalog, log::entry::LogId};
use prkdb_types::ErrorCode;
use tokio::time::{sleep, timeout};

use super::{cut_short, next_message};
use crate::{catch_up_if_possible, snapshots};

/// How long a stale backup waits for a replica to catch up with its leader, before it looks for the newest one.
const CATCH_UP_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);

/// How long a backup waits until the entries after an old checkpoint are committed, and the pause between two checks.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(10);
const COMMIT_PAUSE: Duration = Duration::from_millis(5);

/// The files of a shard.
pub(super) enum Files {
    Here(ShardCopy),
    Remote(PartReplies<v1::BackupReply>),
    Lost,
}

/// Captures the shards that the caller asks for. The caller has the catalogue's lock.
///
/// The offsets of groups come first, so that the data is never older than they are. The catalogue comes last: the lock
/// of a node that does not lead keeps nothing from changing, and a restored node can follow only a newer catalogue.
pub(super) async fn all(
    context: &Context,
    request: v1::BackupRequest,
) -> Result<Vec<(Shard, Files)>, Failure> {
    let node = &context.node;
    // The attempt before this one may have met damage a moment ago.
    node.shards().local().for_each(|handle| node.note_met_damage(&handle));
    if let Some(part) = context.part {
        return Ok(vec![here(node, part.shard, request.is_stale).await?]);
    }
    let is_unsure = request.is_stale || node.shards().local().any(|handle| handle.is_damaged());
    let survey = if is_unsure { Some(node.cluster().survey().await) } else { None };
    let count = survey.as_ref().map_or(node.shards().numbers().end, Survey::shards);
    let of_groups = node.route(groups::COLLECTION).map_or_default(|route| route.shards());
    let (first, others) = (1..count).partition(|shard| of_groups.contains(shard));
    let (mut captured, before) = (Vec::new(), node.catalog());
    for shards in [first, others, vec![0]] {
        let each = shards.into_iter().map(|shard| one(context, survey.as_ref(), shard, request));
        captured.extend(try_join_all(each).await?);
    }
    if let Some(survey) = survey.as_ref().filter(|_| request.is_stale && count > 2)
        && !bug!(BackupMixesTimes)
    {
        Box::pin(check_nothing_moved(node, survey, &before)).await?;
    }
    captured.sort_by_key(|(about, _)| about.shard);
    Ok(captured)
}

/// Refuses a stale backup during which a partition may have moved to a shard that was already captured. The client
/// repeats it, if possible at the leader of the catalogue, whose lock keeps partitions in place.
///
/// The survey and the catalogue are those from before the capture.
async fn check_nothing_moved(
    node: &Node,
    survey: &Survey<'_>,
    catalog: &Catalog,
) -> Result<(), Failure> {
    if catch_up_if_possible(node).await && node.catalog().collections == catalog.collections {
        return Ok(());
    }
    let now = node.cluster().survey().await;
    if now.log_end(0) == survey.log_end(0) {
        return Ok(());
    }
    let changed =
        || Failure::new(ErrorCode::NoLeader, "the catalogue has changed during the backup");
    Err(now.redirect_to_leader(0).await.unwrap_or_else(changed))
}

async fn one(
    context: &Context,
    survey: Option<&Survey<'_>>,
    shard: u32,
    request: v1::BackupRequest,
) -> Result<(Shard, Files), Failure> {
    let node = &context.node;
    let sound = node.shards().get(shard).filter(|handle| !handle.is_damaged());
    let best = match (survey, sound) {
        (None, _) => node.holder_elsewhere(shard)?.map_or(Best::Here, Best::At),
        (Some(_), Some(_)) if !request.is_stale || bug!(BackupMixesTimes) => Best::Here,
        (Some(survey), None) if !request.is_stale => survey.soundest(shard),
        (Some(survey), None) => survey.newest(shard),
        (Some(survey), Some(handle)) => {
            match timeout(node.timeouts().of(CATCH_UP_TIME_MAX), handle.read_barrier()).await {
                Ok(Ok(())) => Best::Here,
                _ => survey.newest(shard),
            }
        }
    };
    match best {
        Best::Here => here(node, shard, request.is_stale).await,
        Best::At(holder) => remote(context, (&holder, shard), request).await,
        Best::Lost if request.is_stale && request.skips_lost_shards && shard != 0 => {
            Ok((Shard { shard, ..Shard::default() }, Files::Lost))
        }
        Best::Lost => {
            let message = format!("no reachable node has shard {shard}");
            Err(Failure::new(ErrorCode::NoLeader, message)
                .with_hint("connect to a node that has data; prkdb status lists the nodes"))
        }
    }
}

async fn here(node: &Node, shard: u32, is_stale: bool) -> Result<(Shard, Files), Failure> {
    let handle = node.shard(shard)?;
    if !is_stale {
        // Another node may lead the shard: its acknowledged writes belong in the backup.
        handle.read_barrier().await?;
    }
    // Without room for a checkpoint, the last one serves with the log after it.
    let is_current = handle.checkpoint_if_room().await?;
    let is_first = !is_current && handle.shard.last_checkpoint().is_none();
    let mut copy =
        if is_first { handle.copy_in_memory().await? } else { snapshots::last(&handle)? };
    let mut end = copy.version.applied;
    if is_stale {
        handle.shard.add_tail(&mut copy).map_err(|error| Failure::from(&error))?;
    } else if !is_current && !is_first {
        end = add_committed_tail(&handle, &mut copy).await?;
    }
    let bytes = copy.parts.iter().map(|part| part.len).sum();
    Ok((Shard { shard, term: end.term, index: end.index, bytes }, Files::Here(copy)))
}

/// Adds the log after its checkpoint to a copy, and waits until all of that is committed. Returns the last entry that
/// the log had afterwards.
async fn add_committed_tail(handle: &ShardHandle, copy: &mut ShardCopy) -> Result<LogId, Failure> {
    // After a barrier the log has only entries that its leader has, and none is replaced while the term lasts.
    let term = handle.current_term();
    handle.read_barrier().await?;
    handle.shard.add_tail(copy).map_err(|error| Failure::from(&error))?;
    let last = handle.shard.log_state().last.unwrap_or(copy.version.applied);
    let is_applied = || handle.shard.applied().0.is_some_and(|applied| applied.index >= last.index);
    let waiting = async {
        while !is_applied() && handle.current_term() == term {
            sleep(COMMIT_PAUSE).await;
        }
    };
    if timeout(COMMIT_TIME_MAX, waiting).await.is_ok() && handle.current_term() == term {
        return Ok(last);
    }
    let message = format!("shard {} has lost its leader during the backup", handle.number);
    Err(Failure::new(ErrorCode::NoLeader, message).with_hint("run the backup again"))
}

async fn remote(
    context: &Context,
    (holder, shard): (&Leader, u32),
    request: v1::BackupRequest,
) -> Result<(Shard, Files), Failure> {
    let mut replies = context.backup_at((holder, shard), request).await?;
    match next_message(&mut replies).await? {
        Message::Begin(begin) if begin.cluster_id == context.node.cluster_id().as_slice() => {
            let taken = begin.shards.into_iter().find(|taken| taken.shard == shard);
            Ok((taken.ok_or_else(cut_short)?, Files::Remote(replies)))
        }
        _ => Err(cut_short()),
    }
}
