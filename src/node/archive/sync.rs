//! Lets a command or a stop wait for a point. Each is a numbered request, which a round that begins later serves.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tracing::{info, warn};

use super::{
    conflict,
    round::GAP_DELAY,
    settings::{self, Settings},
    steps::{Step, call_leader},
    unavailable,
    writer::{View, copy_conflict},
};
use crate::{Node, outcome::Failure};

/// How long a stop waits for its point.
pub(super) const STOP_TIME_MAX: Duration = Duration::from_secs(5);
/// Interval at which a request checks that this node still leads.
const LEAD_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Requests {
    last: AtomicU64,
    waiting: AtomicU64,
    /// Bases that were begun before this page are to be replaced.
    bases_from_page: AtomicU64,
    pub(super) arrived: Notify,
}

/// A request that waits.
struct Waiting<'a>(&'a Requests, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Requests {
    fn add(&self) -> Waiting<'_> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let number = self.last.fetch_add(1, Ordering::SeqCst) + 1;
        self.arrived.notify_one();
        Waiting(self, number)
    }

    pub(super) fn last(&self) -> u64 {
        self.last.load(Ordering::SeqCst)
    }

    /// Returns whether a request waits for another round.
    pub(super) fn waits(&self, view: &View) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
            && (view.served < self.last()
                || view.bases_page < self.bases_from_page.load(Ordering::SeqCst))
    }

    /// Returns the first page of wanted bases. A number beyond the next page is of another journal.
    pub(super) fn bases_from(&self, next_page: u64) -> u64 {
        let forget = |page| (page > next_page).then_some(0);
        let known = self.bases_from_page.try_update(Ordering::SeqCst, Ordering::SeqCst, forget);
        known.err().unwrap_or(0)
    }
}

/// Returns whether the cluster has an archive, or this node was started with one.
pub fn is_used(node: &Node) -> bool {
    node.config().archive.archive().is_some() || Settings::stored(node).url().is_some()
}

/// Returns the URL, the newest restore point, and why the archive is behind if it is. The reply is empty if the cluster has no archive.
///
/// # Errors
/// [`ErrorCode::NotLeader`].
pub fn report(node: &Node) -> Result<v1::SyncArchiveReply, Failure> {
    if !is_used(node) {
        return Ok(v1::SyncArchiveReply::default());
    }
    node.check_leads(0)?;
    let view = node.archive.view.borrow().clone();
    let lag = super::lag(node).filter(|lag| *lag > node.config().archive.interval + GAP_DELAY);
    let cause = lag.zip(view.cause).map(|(lag, cause)| {
        format!("the archive may not have the writes of the last {} s: {cause}", lag.as_secs())
    });
    Ok(v1::SyncArchiveReply {
        cause: cause.unwrap_or_default(),
        time_ms: view.span.map(|(_, newest)| newest.clock_ms()),
        url: url(node),
        ..Default::default()
    })
}

fn url(node: &Node) -> String {
    let (stored, own) = (Settings::stored(node), Settings::own(node));
    stored.url().or(own.url()).unwrap_or_default().to_owned()
}

pub(super) fn require_archive(node: &Node) -> Result<(), Failure> {
    if is_used(node) {
        return Ok(());
    }
    let hint = "start every node with: prkdb serve --archive URL";
    Err(conflict("the cluster has no archive".to_owned(), hint))
}

/// Waits until every acknowledged write can be restored, or until `deadline`: the reply then says why not.
///
/// # Errors
/// [`ErrorCode::NotLeader`]; [`ErrorCode::ArchiveRefused`] without an archive, and in a conflict.
pub async fn sync(
    node: &Node,
    request: &v1::SyncArchiveRequest,
    deadline: Instant,
) -> Result<v1::SyncArchiveReply, Failure> {
    node.check_leads(0)?;
    require_archive(node)?;
    let (state, mut bases_from_page) = (&node.archive, 0);
    if request.base {
        bases_from_page = request.bases_from_page;
        if bases_from_page == 0 {
            let has_page = |view: &View, number| view.attempted >= number && view.page.is_some();
            let view = wait(node, deadline, &has_page).await?;
            let Ok(View { page: Some(page), .. }) = view else {
                return Ok(unserved(node, &view, 0));
            };
            bases_from_page = page + 1;
        }
        state.requests.bases_from_page.fetch_max(bases_from_page, Ordering::SeqCst);
    }
    let is_served =
        |view: &View, number| view.served >= number && view.bases_page >= bases_from_page;
    let view = wait(node, deadline, &is_served).await?;
    let Ok(View { span: Some((_, newest)), .. }) = view else {
        return Ok(unserved(node, &view, bases_from_page));
    };
    if request.base {
        state.view.send_modify(|view| view.damage = None);
    }
    Ok(v1::SyncArchiveReply {
        time_ms: Some(newest.clock_ms()),
        url: url(node),
        bases_from_page,
        ..Default::default()
    })
}

fn unserved(
    node: &Node,
    view: &Result<View, Option<Failure>>,
    bases_from_page: u64,
) -> v1::SyncArchiveReply {
    let failing_base = node.archive.view.borrow().failing_bases.clone().pop_first();
    let (cause, hint) = match (view, failing_base) {
        (Err(Some(cause)), _) => (cause.to_string(), cause.hint.to_string()),
        (_, Some((shard, failing))) if bases_from_page > 0 => (
            format!("the base backup of shard {shard} has failed: {}", failing.cause),
            failing.hint,
        ),
        _ if bases_from_page > 0 => {
            ("the new base backups are not complete".to_owned(), String::new())
        }
        _ => ("the store has not responded yet".to_owned(), String::new()),
    };
    v1::SyncArchiveReply { cause, hint, bases_from_page, ..Default::default() }
}

/// Asks for a round, and waits until the view is as wanted. At the deadline it returns the cause of the last miss.
async fn wait(
    node: &Node,
    deadline: Instant,
    is_done: &(dyn Fn(&View, u64) -> bool + Sync),
) -> Result<Result<View, Option<Failure>>, Failure> {
    let mut views = node.archive.view.subscribe();
    let request = node.archive.requests.add();
    loop {
        node.check_leads(0)?;
        let view = views.borrow_and_update().clone();
        if view.attempted >= request.1 {
            if let Some(how) = &view.conflict {
                return Err(copy_conflict(how));
            }
            let lasting =
                [ErrorCode::ArchiveRefused, ErrorCode::Unsupported, ErrorCode::NewerFormat];
            if let Some(cause) = view.cause.as_ref().filter(|cause| lasting.contains(&cause.code)) {
                return Err(cause.clone());
            }
        }
        if is_done(&view, request.1) {
            return Ok(Ok(view));
        }
        if Instant::now() >= deadline {
            return Ok(Err(view.cause));
        }
        let _either =
            timeout_at(deadline.min(Instant::now() + LEAD_CHECK_INTERVAL), views.changed()).await;
    }
}

/// Stores the options of a single node that stops right after its first start. Its last point cannot: no write passes then.
pub(crate) async fn prepare_last_point(node: &Arc<Node>) {
    if node.config().archive.archive().is_some() {
        // The last point says what has failed.
        let _agreed = tokio::time::timeout(STOP_TIME_MAX, Box::pin(settings::agree(node))).await;
    }
}

/// Takes a restore point on the writer, for a node that stops. Returns the time of the point.
pub(super) async fn last_point(node: &Node) -> Result<i64, Failure> {
    let deadline = Instant::now() + STOP_TIME_MAX;
    let reply = sync(node, &v1::SyncArchiveRequest::default(), deadline).await?;
    reply.time_ms.ok_or_else(|| unavailable(reply.cause))
}

/// Requests a restore point from the writer, so that the log before it need not be kept. Returns the time of the point.
pub(crate) async fn request_point(node: &Arc<Node>) -> Result<i64, Failure> {
    Box::pin(super::steps::call(node, node.leader_elsewhere(0).as_ref(), Step::LastPoint)).await
}

/// Requests a restore point before this node stops. Every node does, because its stop may take the quorum from the writer.
pub(crate) async fn take_last_point(node: &Arc<Node>) {
    if node.config().archive.archive().is_none() {
        return;
    }
    let deadline = Instant::now() + STOP_TIME_MAX;
    let (mut asked, mut cause) = (None, crate::proposer::no_leader());
    // A writer that stops at the same time transfers its leadership.
    while let Some(id) = node.leader_of_shard(0).filter(|id| asked != Some(*id)) {
        asked = Some(id);
        let writer = node.leader_elsewhere(0);
        let taken = match &writer {
            None => last_point(node).await,
            Some(writer) => {
                let call = call_leader(node, (0, Some(writer)), Step::LastPoint);
                let late =
                    |_| Err(unavailable(format!("node {id} did not take a restore point in time")));
                timeout_at(deadline, Box::pin(call)).await.unwrap_or_else(late)
            }
        };
        match taken {
            Ok(time_ms) => return info!(time_ms, "the archive has all writes"),
            Err(failure) => cause = failure,
        }
        if Instant::now() >= deadline {
            break;
        }
    }
    warn!(%cause, "stopping without a final restore point in the archive");
}
