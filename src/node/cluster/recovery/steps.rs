//! The steps of a recovery, as the node takes them that they concern. Each can be repeated, and can arrive late.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use prkdb_proto::v1::{
    self, RecoveryStepReply as Reply, RecoveryStepRequest as Request,
    recovery_step_reply::{Replica as ReplicaState, State},
    recovery_step_request::{Disown, Step, Tidy},
};
use prkdb_storage::sequencer::{Reshape, WriteRequest};
use prkdb_types::ErrorCode;
use tokio::time::timeout;
use tonic::Code;
use tracing::{info, warn};

use super::{contents, offsets, preview, settle, waiting};
use crate::{
    Node, VERSION,
    cluster::join::{admission::node_of, bootstrap::settle_time, former::Former},
    config::SHARDS_MAX,
    fence, groups,
    outcome::Failure,
    raft::{Change, Member, Purpose},
    shards::{Cause, Finding, ShardHandle, files},
    threads::off_runtime,
    timeouts::PeerTimeout,
};

/// How long a node may take to say what it has, and to take any other step.
const LOOK_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(3);
const STEP_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(30);
/// Number of keys that one entry disowns at most.
const KEYS_AT_ONCE: usize = 8192;

/// Lets a node take a step under a fence, in a shard.
///
/// # Errors
/// [`ErrorCode::NoLeader`] for whatever the next round may find mended.
pub(super) async fn ask(
    node: &Arc<Node>,
    member: &Member,
    (fence, shard): (u64, u32),
    step: Step,
) -> Result<Reply, Failure> {
    let limit = if matches!(step, Step::Look(_) | Step::Probe(_)) {
        node.timeouts().of(LOOK_TIME_MAX)
    } else {
        node.timeouts().of(STEP_TIME_MAX)
    };
    let request =
        Request { cluster_id: node.cluster_id().to_vec().into(), fence, shard, step: Some(step) };
    let address = node.connections().address(member);
    let asking = async {
        if member.node_id == node.node_id() {
            return Ok(answer(node, request).await);
        }
        let mut client =
            node.connections().at(&address, Purpose::Control).map_err(|error| error.to_string())?;
        client.recovery_step(request).await.map(tonic::Response::into_inner).map_err(|status| {
            match status.code() {
                Code::Unimplemented => format!("a recovery needs version {VERSION} there"),
                _ => status.message().to_owned(),
            }
        })
    };
    let replied = timeout(limit, asking).await.unwrap_or_else(|_| Err("no answer".to_owned()));
    let mut reply = replied.map_err(|reason| waiting(format!("{address}: {reason}")))?;
    let Some(error) = reply.error.take() else { return Ok(reply) };
    let code = ErrorCode::from_name(&error.code)
        .filter(|code| [ErrorCode::DiskFull, ErrorCode::Corrupt].contains(code));
    let message = format!("node {}: {}", member.node_id, error.message);
    Err(Failure::new(code.unwrap_or(ErrorCode::NoLeader), message).with_hint(error.hint))
}

/// Takes a step, to its end even if the caller goes away.
pub(crate) fn answer(node: &Arc<Node>, request: Request) -> BoxFuture<'static, Reply> {
    let task = tokio::spawn(take(Arc::clone(node), request));
    Box::pin(async move {
        let taken = task.await.unwrap_or_else(|_| Err(waiting("the node is stopping".to_owned())));
        taken.unwrap_or_else(|failure| Reply {
            error: Some(crate::outcome::to_detail(&failure)),
            ..Reply::default()
        })
    })
}

async fn take(node: Arc<Node>, request: Request) -> Result<Reply, Failure> {
    let Request { cluster_id, fence, shard, step } = request;
    if node.identity().is_some() && *cluster_id != node.cluster_id() {
        return Err(waiting("it belongs to another cluster".to_owned()));
    }
    let step = step.ok_or_else(|| {
        waiting(format!("it does not know a step: run version {VERSION} everywhere"))
    })?;
    let needs_fence = !matches!(
        step,
        Step::Look(_) | Step::Probe(_) | Step::Inspect(_) | Step::Preview(_) | Step::SetFence(_)
    );
    let forces = matches!(step, Step::Begin(_) | Step::Vote(_) | Step::Append(_));
    let _alone = if forces || matches!(step, Step::SetFence(_)) {
        Some(node.fencing().changing.lock().await)
    } else {
        None
    };
    let is_current = fence == node.fencing().number() && node.is_recovering();
    if (needs_fence && !is_current) || (forces && !node.forced_shards().contains(&shard)) {
        return Err(waiting("it is at another step of a recovery".to_owned()));
    }
    if needs_fence {
        // Before any shard appends an entry: a node that was restarted alone knows only the time of its last one.
        settle_time(&node, &node.fencing().get().survivors).await;
    }
    let mut reply = Reply::default();
    match step {
        Step::Look(_) => reply.state = Some(look(&node)),
        Step::Probe(probe) => reply.nodes = answering(&node, probe.members).await,
        Step::SetFence(new) => set_fence(&node, new).await?,
        Step::Begin(_) => begin(&node, shard).await?,
        Step::Vote(vote) => {
            let handle = replica(&node, shard, vote.to.as_ref())?;
            handle.group.vote_for_recovery(&vote, handle.dir.clone()).await.map_err(waiting)?;
        }
        Step::Append(append) => {
            let handle = replica(&node, shard, append.to.as_ref())?;
            set_aside_others(&node, &handle).await?;
            handle.group.append_for_recovery(append).await.map_err(waiting)?;
        }
        Step::Tidy(changes) => tidy(&node, shard, &changes).await.map_err(waiting)?,
        Step::List(_) => reply = contents::list(&node, shard).await?,
        Step::Inspect(_) => reply = contents::inspect(&node, shard).await?,
        Step::Preview(request) => reply = Box::pin(preview::preview(&node, request)).await?,
        Step::Skip(skip) => offsets::skip(&node, shard, skip.partitions).await?,
        Step::Disown(keys) => disown(&node, shard, keys).await?,
        Step::LowerOffsets(_) => {
            reply.changes = Box::pin(groups::restored::lower_offsets_in(&node, shard)).await?;
        }
        Step::Expect(voters) => Box::pin(Former::expect_lost(&node, voters.members)).await?,
        Step::Settle(_) => reply.changes = Box::pin(settle::settle(&node)).await?,
    }
    Ok(reply)
}

fn look(node: &Node) -> State {
    // First, so that a node which opens its logs meanwhile is asked again.
    let from = node.cluster().introduction();
    let handles = (0..=SHARDS_MAX).flat_map(|shard| node.shards().both(shard));
    let replicas = handles.map(|handle| ReplicaState {
        shard: handle.number,
        id: handle.group.replica(),
        term: handle.shard.vote().map_or(0, |vote| vote.term),
        last: handle
            .shard
            .log_state()
            .last
            .map(|last| v1::EntryId { term: last.term, index: last.index }),
        membership: handle.group.membership(),
        leads: handle.leads_group(),
        abstains: handle.group.abstains()
            || handle.group.is_truncated()
            || (handle.group.is_in_doubt() && !handle.group.is_alone()),
        is_damaged: handle.is_damaged(),
        is_filling: node.cluster().repairs.is_filling(&handle),
        last_write_ms: handle.shard.log_time_ms(),
        replaces_damaged: (handle.begun_for.iter())
            .find(|finding| finding.cause == Cause::DamagedLog)
            .map_or_default(|finding| finding.detail.clone()),
    });
    let layout = node.shards().layout().unwrap_or_default();
    State {
        from: Some(from),
        fence: Some(v1::Fence::clone(&node.fencing().get())),
        settled: fence::settled_in(&node.catalog()),
        replicas: replicas.collect(),
        new_shards: layout
            .rows
            .iter()
            .filter(|(_, row)| row.founder.is_some())
            .map(|(shard, _)| *shard)
            .collect(),
        has_directory: node.fencing().is_open(),
        shards: node.shards().numbers().end,
    }
}

async fn answering(node: &Node, members: Vec<v1::Member>) -> Vec<u64> {
    let asked = members.into_iter().map(async |v1::Member { address, node_id, .. }| {
        let address = node.connections().address(&Member { address, node_id, is_standby: false });
        let announced = node.peers().announced(node_id).filter(|other| *other != address);
        let places = std::iter::once(&address).chain(&announced);
        let found = join_all(places.map(|place| node.cluster().node_at(place))).await;
        found.iter().flatten().find_map(|from| {
            let is_own = from.cluster_id.is_empty() || *from.cluster_id == node.cluster_id();
            // A node that waits without data and without joining never gets its replicas back.
            (is_own && from.node_id == node_id && !from.is_apart).then_some(node_id)
        })
    });
    join_all(asked).await.into_iter().flatten().collect()
}

async fn set_fence(node: &Arc<Node>, new: v1::Fence) -> Result<(), Failure> {
    if !node.fencing().is_open() || new.number <= node.fencing().number() {
        return Ok(());
    }
    let (number, lost) = (new.number, new.lost.iter().map(|it| it.node).collect::<Vec<_>>());
    node.set_fence(new).await?;
    // Shards are about to go back in time.
    node.figures.forget();
    node.confirmed_rows.forget();
    lost.iter().for_each(|id| node.peers().forget(*id));
    warn!(number, ?lost, "recovery: the fence is stored");
    Ok(())
}

fn replica(
    node: &Node,
    shard: u32,
    to: Option<&v1::ReplicaAddress>,
) -> Result<Arc<ShardHandle>, Failure> {
    let found =
        node.shards().both(shard).find(|it| Some(it.group.replica()) == to.map(|to| to.replica));
    found.ok_or_else(|| waiting(format!("it has another replica of shard {shard} by now")))
}

/// Keeps the files of a shard's replicas that do not run, when the shard continues from another one. The end of the repair
/// would delete them, and they may have the last copy of its records.
async fn set_aside_others(node: &Arc<Node>, winner: &ShardHandle) -> Result<(), Failure> {
    let (owner, shard) = (Arc::clone(node), winner.number);
    let running: Vec<_> = node.shards().both(shard).map(|handle| handle.dir.clone()).collect();
    let set_aside =
        move || files::set_aside(owner.disk(), &owner.config().data_dir, shard, &running);
    Ok(off_runtime("recovery", set_aside).await??)
}

async fn begin(node: &Arc<Node>, shard: u32) -> Result<(), Failure> {
    if node.shards().both(shard).next().is_none() {
        let finding = Finding::new(Cause::Moved, &"no replica of it was left");
        node.shards().mark_placed(node).await?;
        let new = node.shards().start_second(node, shard, finding.clone()).await?;
        node.cluster().repairs.begin(shard, &finding, node.clock().wall_ms());
        node.cluster().repairs.fills(&new);
        // Only now: a repair that is seen without its replica would start another one.
        node.wake.all();
        info!(shard, "recovery: a shard begins empty");
    }
    Ok(())
}

async fn tidy(node: &Node, shard: u32, Tidy { lost, promoted }: &Tidy) -> Result<(), String> {
    let handle = node
        .shards()
        .both(shard)
        .find(|it| it.leads_group())
        .ok_or("it is no longer the leader")?;
    let changing = async {
        let guard = handle.group.begin_change().await?;
        for gone in guard.replicas.iter().filter(|it| lost.contains(&node_of(node, it))) {
            guard.apply(Change::Remove(gone.id)).await?;
            info!(shard, node = gone.member.node_id, "recovery: a lost node is removed");
        }
        let standbys =
            handle.group.replicas().into_iter().filter(|it| promoted.contains(&it.member.node_id));
        let members: BTreeMap<_, _> =
            standbys.map(|it| (it.id, Member { is_standby: false, ..it.member })).collect();
        // A concurrent recovery may have promoted another standby.
        if !members.is_empty() && handle.group.replicas().iter().all(|it| it.member.is_standby) {
            guard.apply(Change::Rename(members)).await?;
        }
        Ok(())
    };
    timeout(node.timeouts().of(LOOK_TIME_MAX), changing)
        .await
        .unwrap_or_else(|_| Err(format!("a quorum of shard {shard} is not reachable")))
}

async fn disown(
    node: &Node,
    shard: u32,
    Disown { partition, from, to }: Disown,
) -> Result<(), Failure> {
    node.check_leads(shard)?;
    let handle = node.shard(shard)?;
    let collection = handle.shard.catalog().partitions.get(&partition).map(|put| put.collection);
    let Some(keys) = collection.and_then(|collection| handle.shard.scan(collection)) else {
        return Ok(());
    };
    let mut key = Vec::new();
    let below = keys.range(Bound::Unbounded, Bound::Excluded(&from)).next_back_into(&mut key);
    let mut after = below.map_or_default(|_| Bytes::from(key));
    let to = if to.is_empty() { Bound::Unbounded } else { Bound::Excluded(&*to) };
    while let Some((last, _)) = keys.range(Bound::Excluded(&after), to).take(KEYS_AT_ONCE).last() {
        let last = Bytes::from(last);
        let step =
            Reshape::Disown { partition, after: std::mem::replace(&mut after, last.clone()), last };
        node.write(shard, WriteRequest::Reshape(Arc::new(step)), None).await?;
    }
    Ok(())
}
