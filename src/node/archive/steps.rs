//! The questions between nodes about the archive, and their way to the node that answers.

use std::{sync::Arc, time::Duration};

use prkdb_archive::{Base, Folder, LogObject, Mark, Row};
use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    compare, conflict,
    failing::Failing,
    identity,
    settings::{AGREE_HINT, Settings},
    sync, unavailable, upload,
};
use crate::{
    Leader, Node,
    forward::failure_of,
    outcome::Failure,
    raft::{hold::Cut, of_peer},
    timeouts::PeerTimeout,
};

pub(super) const SHARE_HINT: &str = "all nodes must share the directory or the bucket";

/// Time limits of the steps.
const QUESTION_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);
const ASK_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(180);
/// Interval at which a caller checks that the node it waits for still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Answered by any node, with its [`Settings`].
    Settings,
    /// Answered by any node, with the ID of the cluster's folder as that node sees it. Needs feature level 11.
    FolderId,
    /// Answered by the writer, with the mark of each shard.
    Marks,
    /// Answered by the writer, with the time of a new restore point. Needs feature level 8.
    LastPoint,
    /// Answered with [`Asked`].
    Ask(Box<Ask>),
    /// Answered with a [`Cut`].
    Hold { shard: u32, time: Duration },
    /// Releases a hold, and is answered with [`Uploaded`].
    Upload(Upload),
}

/// The folder and the page that a round works on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) url: String,
    pub(super) folder_id: String,
    pub(super) page: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Ask {
    pub(super) shard: u32,
    pub(super) target: Target,
    /// What is archived.
    pub(super) row: Row,
    pub(super) time_ms: i64,
    pub(super) window: Duration,
    /// An operator wants a base that was begun at this page or later.
    pub(super) bases_from_page: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Asked {
    Leads(Leads),
    /// The archive has entries that this cluster never had; the text says which.
    Differs(String),
}

/// The state of a leader, after a majority has confirmed its term.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Leads {
    pub(super) term: u64,
    pub(super) applied: u64,
    /// Set if it cannot continue the archived log: the entry after which that begins again.
    pub(super) restart: Option<Mark>,
    /// A base that is complete, and in no page yet.
    pub(super) base: Option<Base>,
    /// Why its last base has failed.
    pub(super) base_failure: Option<String>,
    /// The same with a hint and a count. Nodes of version 0.1.5 neither send nor read it.
    #[serde(default)]
    pub(super) base_failing: Option<Failing>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Upload {
    pub(super) shard: u32,
    pub(super) term: u64,
    pub(super) target: Target,
    pub(super) after: Mark,
    /// Where to end; `None`: at the last applied entry.
    pub(super) cut: Option<Cut>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Uploaded {
    pub(super) logs: Vec<LogObject>,
    pub(super) mark: Mark,
    pub(super) end: End,
    /// The log's time of the first write that was read. Nodes of version 0.1.5 do not report it.
    #[serde(default)]
    pub(super) first_write_ms: Option<i64>,
    /// What to do about [`End::Failed`]; may be empty.
    #[serde(default)]
    pub(super) hint: String,
}

/// Where an upload has ended.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum End {
    /// At the cut, whose hold has lasted.
    Cut,
    /// At the last applied entry.
    Applied,
    /// At the limit of one round.
    Limit,
    Failed(String),
}

impl Target {
    /// Returns the folder, once this node has seen that its own URL leads to the writer's.
    pub(super) async fn folder(&self, node: &Node) -> Result<Folder, Failure> {
        let (id, url) = (node.node_id(), &self.url);
        let Some(archive) = node.config().archive.archive().filter(|own| own.url() == url) else {
            let own = Settings::own(node);
            return Err(conflict(
                format!("node {id} has {own}, and the cluster uses {url}"),
                AGREE_HINT,
            ));
        };
        let folder = archive.folder(ClusterId(node.cluster_id()));
        if *lock(&node.archive.folder_id) != self.folder_id {
            if folder.id().await?.as_ref() != Some(&self.folder_id) {
                let message =
                    format!("at {url}, node {id} does not see the folder of the other nodes");
                return Err(conflict(message, SHARE_HINT));
            }
            lock(&node.archive.folder_id).clone_from(&self.folder_id);
        }
        Ok(folder)
    }

    /// Checks before an upload that this node still sees the writer's folder and its newest page. A mount can change on one node alone.
    pub(super) async fn check_before_upload(&self, node: &Node) -> Result<(), Failure> {
        lock(&node.archive.folder_id).clear();
        match self.folder(node).await?.page(self.page.saturating_sub(1)).await {
            Err(error) if error.is_damage() => {
                let (id, url) = (node.node_id(), &self.url);
                let message =
                    format!("at {url}, node {id} does not see the newest page of the journal");
                Err(conflict(message, SHARE_HINT))
            }
            page => Ok(page.map(drop)?),
        }
    }
}

fn encode(value: &impl Serialize) -> bytes::Bytes {
    serde_json::to_vec(value).expect("texts and numbers can be written").into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(bytes).map_err(|error| {
        Failure::new(
            ErrorCode::InvalidArgument,
            format!("a step of the archive cannot be read: {error}"),
        )
    })
}

/// Answers another node.
pub(crate) async fn answer(
    node: &Arc<Node>,
    request: &v1::ArchiveStepRequest,
) -> Result<v1::ArchiveStepReply, Failure> {
    if request.cluster_id != node.cluster_id().as_slice() {
        return Err(Failure::new(
            ErrorCode::IdentityMismatch,
            "this node belongs to another cluster",
        ));
    }
    Ok(v1::ArchiveStepReply { answer: take(node, decode(&request.step)?).await? })
}

async fn take(node: &Arc<Node>, step: Step) -> Result<bytes::Bytes, Failure> {
    Ok(match step {
        Step::Settings => encode(&Settings::own(node)),
        Step::FolderId => encode(&identity::seen(node).await?),
        Step::Marks => encode(&node.archive.view.borrow().marks),
        Step::LastPoint => encode(&Box::pin(sync::last_point(node)).await?),
        Step::Ask(ask) => encode(&Box::pin(compare::ask(node, *ask)).await?),
        Step::Hold { shard, time } => encode(&node.shard(shard)?.group.hold.begin(time)),
        Step::Upload(upload) => encode(&Box::pin(upload::run(node, upload)).await?),
    })
}

/// Lets a node take a step; `None` is this one.
pub(super) async fn call<T: DeserializeOwned>(
    node: &Arc<Node>,
    at: Option<&Leader>,
    step: Step,
) -> Result<T, Failure> {
    let time_max = match step {
        Step::Settings | Step::Marks | Step::Hold { .. } => node.timeouts().of(QUESTION_TIME_MAX),
        Step::Ask(_) | Step::FolderId => node.timeouts().of(ASK_TIME_MAX),
        Step::Upload(_) => UPLOAD_TIME_MAX,
        Step::LastPoint => sync::STOP_TIME_MAX * 2,
    };
    let answered = async {
        match at {
            Some(other) => request(node, other, &step).await,
            None => take(node, step).await,
        }
    };
    let Ok(answer) = tokio::time::timeout(time_max, Box::pin(answered)).await else {
        let id = at.map_or(node.node_id(), |other| other.node_id);
        return Err(unavailable(format!(
            "node {id} did not respond within {} s",
            time_max.as_secs()
        )));
    };
    decode(&answer?)
}

async fn request(node: &Node, other: &Leader, step: &Step) -> Result<bytes::Bytes, Failure> {
    let channel = node.connections().for_requests(&other.address);
    let channel = channel.map_err(|error| unavailable(format!("{}: {error}", other.address)))?;
    let cluster_id = node.cluster_id().to_vec().into();
    let request = v1::ArchiveStepRequest { cluster_id, step: encode(step) };
    let reply = of_peer(channel).archive_step(request).await;
    reply.map(|it| it.into_inner().answer).map_err(|status| failure_of(other.node_id, &status))
}

/// Returns the ID of the cluster's folder as a member sees it; `None` if that member or its store does not respond.
pub(super) async fn folder_id_at(node: &Node, id: u64) -> Option<Option<String>> {
    let asked = async {
        match node.other_nodes().into_iter().find(|it| it.node_id == id) {
            Some(other) => decode(&request(node, &other, &Step::FolderId).await?),
            None => identity::seen(node).await,
        }
    };
    tokio::time::timeout(node.timeouts().of(ASK_TIME_MAX), Box::pin(asked)).await.ok()?.ok()
}

/// As [`call`], at the leader of a shard. It does not wait for a node that has ceased to lead.
pub(super) async fn call_leader<T: DeserializeOwned>(
    node: &Arc<Node>,
    (shard, leader): (u32, Option<&Leader>),
    step: Step,
) -> Result<T, Failure> {
    let id = leader.map_or(node.node_id(), |other| other.node_id);
    let deposed = async {
        loop {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            if node.leader_of_shard(shard) != Some(id) {
                return unavailable(format!("node {id} is no longer its leader"));
            }
        }
    };
    tokio::select! {
        biased;
        answer = call(node, leader, step) => answer,
        failure = deposed => Err(failure),
    }
}
