//! The status of a cluster: asks all its nodes, and makes the document.

mod reasons;
mod servers;
mod summary;
mod tolerance;
mod views;

use std::collections::BTreeMap;

use futures_util::future::{join_all, join3};
use prkdb_client::{Client, ClientError, ClientOptions, Endpoint, wire};

pub use self::{
    reasons::{reasons, says_no_leader},
    summary::summary,
    tolerance::{check_safe_to_stop, failure_tolerance, node_list},
    views::check_lost,
};
use super::{
    Listing,
    cell::{Cell, Column, Kind, TimeStyle},
    failure::Failure,
    object::Object,
};

pub const NODES: Listing = Listing {
    schema: "prkdb.status/1",
    columns: &[
        Column::new("NODE", "node", Kind::Number),
        Column::new("ADDRESS", "address", Kind::Text),
        Column::new("ROLE", "role", Kind::Text),
        Column::new("HEALTH", "health", Kind::Text),
        Column::new("VERSION", "version", Kind::Text).minor(),
        Column::new("SHARDS", "shards", Kind::Number).minor(),
        Column::new("LEADS", "leads", Kind::Number).minor(),
        Column::new("LAG", "lag", Kind::Number).minor(),
        Column::new("DISK-USED", "disk_used", Kind::Size),
        Column::new("DISK-FREE", "disk_free", Kind::Size),
        Column::new("UPTIME", "uptime", Kind::Duration),
        Column::new("ERROR", "error", Kind::Text).minor(),
        Column::new("KAFKA", "kafka", Kind::Text).minor(),
    ],
    empty: "(no nodes)",
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Healthy,
    Degraded,
    Critical,
}

impl State {
    pub fn worst(reasons: &[wire::Reason]) -> Self {
        reasons.iter().map(|reason| Self::of(reason.severity())).max().unwrap_or(Self::Healthy)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
        }
    }

    pub fn of(severity: wire::Severity) -> Self {
        match severity {
            wire::Severity::Unspecified => Self::Healthy,
            wire::Severity::Degraded => Self::Degraded,
            wire::Severity::Critical => Self::Critical,
        }
    }
}

/// A node and its answer.
#[derive(Debug)]
pub struct Asked {
    pub id: u64,
    pub address: String,
    pub answer: Result<wire::StatusReply, Failure>,
    /// A node of another cluster answers at its address.
    is_foreign: bool,
    /// Set if it does not respond to the client, but to another node.
    reached: Option<wire::node_view::Reached>,
    /// Its view, if it is still starting.
    starting: Option<wire::NodeView>,
    /// When its certificates expire, by name.
    pub certificates: BTreeMap<String, i64>,
    /// The voters of all shards, if it leads shard 0.
    shard_voters: Option<Vec<wire::ShardVoters>>,
}

impl Asked {
    /// The response of another node than `id` counts as a failure.
    pub fn new(id: u64, address: String, answer: Result<wire::StatusReply, Failure>) -> Self {
        let answer = answer.and_then(|reply| check_sender(id, &reply).map(|()| reply));
        let certificates = BTreeMap::new();
        Self {
            id,
            address,
            answer,
            is_foreign: false,
            reached: None,
            starting: None,
            certificates,
            shard_voters: None,
        }
    }

    /// Asks for the certificates, too.
    async fn with_certificates(mut self, client: &Client) -> Self {
        self.certificates.extend(client.who_am_i().await.unwrap_or_default().certificates);
        self
    }
}

/// Checks that a response comes from the node that was meant. Another member may have taken its address.
///
/// # Errors
/// `unreachable`, as if nothing had responded.
pub fn check_sender(id: u64, reply: &wire::StatusReply) -> Result<(), Failure> {
    match reply.node.as_ref().filter(|node| node.id != id) {
        Some(other) => {
            let message = format!("node {} responds at the address of node {id}", other.id);
            Err(Failure::of(prkdb_client::ErrorCode::Unreachable, message))
        }
        None => Ok(()),
    }
}

/// A node without a data directory has no cluster yet.
fn has_cluster(reply: &wire::StatusReply) -> bool {
    reply.cluster_id.iter().any(|byte| *byte != 0)
}

/// Asks the client's node, and then all others. A node that is starting only knows its own links, so another member replaces it as
/// the first one.
///
/// # Errors
/// That of the client's node, unless it is starting and another member responds. The refusal of a node that is too old.
pub async fn ask_all(options: &ClientOptions, client: &Client) -> Result<Vec<Asked>, Failure> {
    let waiting = match client.status().await {
        Ok(first) => return refuse_old_nodes(ask_others(options, client, first).await),
        Err(error) if error.code() == prkdb_client::ErrorCode::Replaying => Failure::from(error),
        Err(error) => return Err(error.into()),
    };
    let request = wire::StatusRequest { probe: Vec::new(), even_if_starting: true };
    let Ok((client, starting)) = ask_with(options, &client.server(), request).await else {
        return Err(waiting);
    };
    let own = starting.node.as_ref().map(|it| it.id);
    let asked = Box::pin(ask_others(options, &client, starting)).await;
    if let Some(other) =
        asked.iter().find(|it| Some(it.id) != own && it.is_working() && it.answer.is_ok())
        && let Ok((client, first)) = ask(options, &other.address).await
    {
        return refuse_old_nodes(Box::pin(ask_others(options, &client, first)).await);
    }
    Err(match reasons(&asked).into_iter().find(|it| it.lacks_voters) {
        Some(cause) => waiting.hint(cause.hint),
        None => waiting,
    })
}

/// Fails if the client has refused a node because of its version, since that node would be reported as down.
fn refuse_old_nodes(asked: Vec<Asked>) -> Result<Vec<Asked>, Failure> {
    let mut failures = asked.iter().filter_map(|it| it.answer.as_ref().err());
    match failures.find(|it| it.code() == prkdb_client::ErrorCode::Unsupported.name()) {
        Some(refusal) => Err(refusal.clone()),
        None => Ok(asked),
    }
}

/// Asks all nodes that the first one named, at the same time.
pub async fn ask_others(
    options: &ClientOptions,
    client: &Client,
    mut first: wire::StatusReply,
) -> Vec<Asked> {
    let own = first.node.clone().unwrap_or_default();
    let others = first.nodes.clone().into_iter().filter(|node| node.id != own.id);
    let is_foreign = |reply: &wire::StatusReply| {
        has_cluster(reply) && has_cluster(&first) && reply.cluster_id != first.cluster_id
    };
    let asking = others.map(async |node| match ask(options, &node.address).await {
        Ok((_, reply)) if is_foreign(&reply) => {
            let message =
                format!("it belongs to another cluster, {}", hex::encode(&reply.cluster_id));
            let failure = Failure::of(prkdb_client::ErrorCode::IdentityMismatch, message);
            Asked { is_foreign: true, ..Asked::new(node.id, node.address, Err(failure)) }
        }
        Ok((client, reply)) => {
            let shard_voters = tolerance::ask_leader(options, &node.address, &reply).await;
            let asked = Asked { shard_voters, ..Asked::new(node.id, node.address, Ok(reply)) };
            asked.with_certificates(&client).await
        }
        Err(failure) => Asked::new(node.id, node.address, Err(failure)),
    });
    let mixed = servers::of_other_clusters(options, (client.server(), &first));
    let server = client.server();
    let shard_voters = tolerance::ask_leader(options, &server, &first);
    let (mut asked, mixed, shard_voters) = join3(join_all(asking), mixed, shard_voters).await;
    first.reasons.extend(mixed);
    let address = if own.address.is_empty() { server } else { own.address };
    let own = Asked { shard_voters, ..Asked::new(own.id, address, Ok(first)) };
    asked.push(own.with_certificates(client).await);
    asked.sort_by_key(|asked| asked.id);
    Box::pin(views::ask_starting(options, &mut asked)).await;
    Box::pin(views::probe_silent(options, &mut asked)).await;
    views::correct_cut_off_starts(&mut asked);
    asked
}

/// Connects to one node. The client does not retry, because a retry could reach another node.
async fn connect(options: &ClientOptions, address: &str) -> Result<Client, ClientError> {
    let server = Endpoint::parse(address)?;
    Client::connect(ClientOptions { retries: 0, ..options.for_server(&server) }).await
}

pub async fn ask(
    options: &ClientOptions,
    address: &str,
) -> Result<(Client, wire::StatusReply), Failure> {
    ask_with(options, address, wire::StatusRequest::default()).await
}

/// Returns the status of one node, and a client that uses only that node.
pub async fn ask_with(
    options: &ClientOptions,
    address: &str,
    request: wire::StatusRequest,
) -> Result<(Client, wire::StatusReply), Failure> {
    let client = connect(options, address).await?;
    let reply = client.status_with(request).await?;
    Ok((client, reply))
}

pub fn row(node: &Asked, reasons: &[wire::Reason]) -> Vec<Cell> {
    let mut cells = vec![Cell::Number(node.id), Cell::Text(node.address.clone())];
    let Some(status) =
        node.answer.as_ref().ok().map(|reply| reply.node.clone().unwrap_or_default())
    else {
        let error = node.answer.as_ref().err().map_or_default(Failure::message);
        let health = if node.is_overloaded() { State::Degraded.name() } else { "down" };
        cells.extend([Cell::Absent, Cell::from(health)]);
        cells.extend(std::iter::repeat_n(Cell::Absent, 7));
        cells.extend([Cell::Text(error), Cell::Absent]);
        return cells;
    };
    let own = reasons.iter().filter(|reason| reason.node == Some(node.id));
    let health = match own.map(|reason| State::of(reason.severity())).max() {
        None | Some(State::Healthy) => "ok",
        Some(state) => state.name(),
    };
    cells.extend([
        match status.role() {
            wire::Role::Unspecified => Cell::Absent,
            wire::Role::Leader => Cell::from("leader"),
            wire::Role::Follower => Cell::from("follower"),
            wire::Role::Learner => Cell::from("learner"),
        },
        Cell::from(health),
        Cell::Text(status.version),
        Cell::Number(u64::from(status.shards)),
        Cell::Number(u64::from(status.leads)),
        Cell::Number(status.lag),
        Cell::Size(status.disk_used_bytes),
        Cell::Size(status.disk_free_bytes),
        Cell::Duration(status.uptime_ms),
        Cell::Absent,
        if status.kafka_address.is_empty() {
            Cell::Absent
        } else {
            Cell::Text(status.kafka_address)
        },
    ]);
    cells
}

/// Returns id, number of shards and version of the cluster, from the first node that answered.
pub fn cluster(asked: &[Asked]) -> (String, u64, String) {
    let replies = asked.iter().filter_map(|node| node.answer.as_ref().ok());
    let reply = replies.min_by_key(|reply| !has_cluster(reply)).cloned().unwrap_or_default();
    let node = reply.node.unwrap_or_default();
    (hex::encode(&reply.cluster_id), u64::from(reply.shards.max(node.shards)), node.version)
}

/// Returns the state of the archive, which the leader of shard 0 reports.
pub fn archive(asked: &[Asked]) -> Option<&wire::ArchiveStatus> {
    asked.iter().find_map(|node| node.answer.as_ref().ok()?.archive.as_ref())
}

/// Returns the warnings of all nodes that have responded. They do not change the state of the cluster.
pub fn warnings(asked: &[Asked]) -> impl Iterator<Item = &wire::Reason> {
    asked.iter().flat_map(|node| &node.answer).flat_map(|reply| &reply.warnings)
}

fn warning_object(warning: &wire::Reason) -> Object {
    let mut object = Object::default();
    object.add("code", warning.code.as_str()).add("node", warning.node);
    object.add("message", warning.message.as_str()).add("hint", warning.hint.as_str());
    object
}

pub fn reason_object(reason: &wire::Reason) -> Object {
    let mut object = Object::default();
    object
        .add("severity", State::of(reason.severity()).name())
        .add("code", reason.code.as_str())
        .add("node", reason.node)
        .add("shard", reason.shard)
        .add("message", reason.message.as_str())
        .add("hint", Some(reason.hint.as_str()).filter(|hint| !hint.is_empty()));
    object
}

pub fn document(
    asked: &[Asked],
    reasons: &[wire::Reason],
    tolerance: Option<u64>,
    time: TimeStyle,
) -> Object {
    let (id, shards, version) = cluster(asked);
    let mut about = Object::default();
    about
        .add("id", id)
        .add("state", State::worst(reasons).name())
        .add("shards", shards)
        .add("version", version)
        .add("failure_tolerance", tolerance);
    let node_object = |node: &Asked| {
        let mut object = NODES.item(&row(node, reasons), time);
        for (name, at) in &node.certificates {
            object.add(format!("{name}_certificate_expires"), time.text_in(*at, &mut [0; 24]));
        }
        object
    };
    let nodes: Vec<Object> = asked.iter().map(node_object).collect();
    let objects = |reasons: &[wire::Reason]| reasons.iter().map(reason_object).collect::<Vec<_>>();
    let mut document = Object::document(NODES.schema);
    document.add("cluster", about).add("nodes", nodes).add("reasons", objects(reasons));
    document.add("summary", objects(&summary(asked, reasons)));
    document.add("warnings", warnings(asked).map(warning_object).collect::<Vec<_>>());
    if let Some(state) = archive(asked) {
        let text = |ms: Option<i64>| ms.map(|ms| time.text_in(ms, &mut [0; 24]).into_owned());
        let mut object = Object::default();
        object.add("url", state.url.as_str()).add("from", text(state.from_ms));
        object.add("to", text(state.to_ms)).add("lag_ms", state.lag_ms);
        document.add("archive", object);
    }
    document
}

#[cfg(test)]
mod tests {
    use prkdb_client::ErrorCode;

    use super::*;

    #[test]
    fn node_that_is_too_old_fails_the_status_but_an_unreachable_one_does_not() {
        let failed = |code| Asked::new(2, "b:1".to_owned(), Err(Failure::of(code, "no")));
        assert!(refuse_old_nodes(vec![failed(ErrorCode::Unreachable)]).is_ok());
        let asked = vec![failed(ErrorCode::Unreachable), failed(ErrorCode::Unsupported)];
        assert_eq!(refuse_old_nodes(asked).err().map(|it| it.code()), Some("unsupported"));
    }
}
