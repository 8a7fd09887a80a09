//! Finds the nodes of a cluster and connects to each, also while it has no leader.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use prkdb_client::{Client, ClientError, ClientOptions, Endpoint, ErrorCode, wire};
use prkdb_documents::{exit, failure::Failure};
use tokio::time::Instant;

use crate::support::{session::Session, token_expiry};

/// Time for a node to accept a connection and answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// The nodes of a cluster, as the servers of the options know them.
pub(super) struct Nodes {
    options: ClientOptions,
    /// The server that knows most of the cluster.
    main: Reached,
    /// Other servers that have answered.
    others: Vec<Reached>,
    all: Vec<wire::Node>,
}

/// A server that has said which node it is.
struct Reached {
    client: Client,
    server: Endpoint,
    node_id: u64,
    /// `None` while it has not joined or begun a cluster.
    cluster: Option<String>,
    nodes: Vec<wire::Node>,
}

impl Nodes {
    /// Asks all servers of the options at once, so that a frozen one delays nothing.
    ///
    /// # Errors
    /// If no server answers: a refusal, or else one of the failures.
    pub(super) async fn find(session: &Session) -> Result<Self, Failure> {
        let options = ClientOptions { timeout: Some(ANSWER_TIME_MAX), ..session.options.clone() };
        let mut asking: FuturesUnordered<_> =
            options.servers.iter().map(|server| Reached::ask(&options, server)).collect();
        let (mut others, mut failures) = (Vec::new(), Vec::new());
        // A node that is still starting knows only itself.
        while others.iter().all(|reached: &Reached| reached.nodes.len() < 2)
            && let Some(answer) = asking.next().await
        {
            match answer {
                Ok(reached) => others.push(reached),
                Err(failure) => failures.push(failure),
            }
        }
        drop(asking);
        others.sort_by_key(|reached| (reached.nodes.len(), reached.cluster.is_some()));
        let Some(main) = others.pop() else {
            let is_silence = |it: &Failure| [exit::UNAVAILABLE, exit::TIMEOUT].contains(&it.exit());
            let failure = failures.into_iter().min_by_key(is_silence);
            return Err(failure.unwrap_or_else(|| Failure::usage("no server is specified")));
        };
        token_expiry::warn(session.stderr, &main.client);
        others.retain(|other| other.may_be_with(&main));
        let mut all = main.nodes.clone();
        all.extend(others.iter().flat_map(|other| other.nodes.iter().cloned()));
        all.sort_by_key(|node| node.id);
        all.dedup_by_key(|node| node.id);
        Ok(Self { options, main, others, all })
    }

    /// Returns the nodes, by id.
    pub(super) fn all(&self) -> &[wire::Node] {
        &self.all
    }

    /// Returns a client that waits for an election, and whose time limit has begun with this call.
    ///
    /// # Errors
    /// The server no longer answers.
    pub(super) async fn connect_to_cluster(&self) -> Result<Client, ClientError> {
        let deadline = deadline();
        let client = Client::connect(self.options.for_server(&self.main.server)).await?;
        Ok(client.with_deadline(Some(deadline)))
    }

    /// Returns a client of a node that repeats no call, and whose time limit has begun with this call.
    ///
    /// # Errors
    /// The node does not answer, or another one has its address.
    pub(super) async fn connect(&self, node: &wire::Node) -> Result<Client, Failure> {
        // The address that the caller has named may be the only one that works from here.
        let mut named = std::iter::once(&self.main).chain(&self.others);
        if let Some(reached) = named.find(|reached| reached.node_id == node.id) {
            return Ok(reached.client.with_deadline(Some(deadline())));
        }
        let server = Endpoint::parse(&node.address)?;
        let found = Reached::ask(&self.options, &server).await?;
        if found.node_id != node.id || !found.may_be_with(&self.main) {
            let cluster = found.cluster.map_or("no cluster".into(), |id| format!("cluster {id}"));
            let message = format!("{} is node {} of {cluster}", node.address, found.node_id);
            return Err(Failure::of(ErrorCode::IdentityMismatch, message));
        }
        Ok(found.client)
    }
}

impl Reached {
    async fn ask(options: &ClientOptions, server: &Endpoint) -> Result<Self, Failure> {
        let deadline = deadline();
        // An overloaded node is slow to accept a connection, and its log is the one that matters.
        let connect_timeout = ANSWER_TIME_MAX;
        let options = ClientOptions { retries: 0, connect_timeout, ..options.for_server(server) };
        let client = Client::connect(options).await?;
        let client = client.with_deadline(Some(deadline));
        let request = wire::DiagnoseRequest { only_nodes: true };
        let wire::DiagnoseReply { node_id, cluster_id, nodes, .. } =
            client.diagnose(request).await?;
        let cluster = cluster_id.iter().any(|byte| *byte != 0).then(|| hex::encode(&cluster_id));
        Ok(Self { client, server: server.clone(), node_id, cluster, nodes })
    }

    fn may_be_with(&self, other: &Self) -> bool {
        self.cluster.is_none() || other.cluster.is_none() || self.cluster == other.cluster
    }
}

fn deadline() -> Instant {
    Instant::now() + ANSWER_TIME_MAX
}
