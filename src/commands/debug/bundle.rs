//! `prkdb debug bundle`: asks all nodes at once, and writes their answers to one archive.

use std::{io, path::Path};

use flate2::{Compression, write::GzEncoder};
use futures_util::future::{join, join_all};
use prkdb_client::{ClientError, Clock as _, ErrorCode, Listing as Which, SystemClock, wire};
use prkdb_documents::{
    collections,
    escape::{one_line, without_user_data},
    failure::{Failure, Result},
    groups, quotas, shards,
    status::{self, Asked},
    transactions,
};
use serde_json::json;

use super::nodes::Nodes;
use crate::{
    access::files,
    support::{
        output::{Object, TimeStyle},
        session::{self, Session},
    },
};

/// The files of an archive, and a line for each part that is missing.
#[derive(Default)]
struct Bundle {
    files: Vec<(String, String)>,
    errors: Vec<String>,
}

/// The answers of one node.
type Answers = (Asked, std::result::Result<wire::DiagnoseReply, Failure>);

pub(super) async fn run(session: &mut Session, path: &Path) -> Result {
    let is_stdout = path.as_os_str() == "-";
    if is_stdout && session.output.is_terminal {
        let failure = Failure::usage("debug bundle: standard output is a terminal");
        return Err(failure.hint("specify a file, or redirect the output").into());
    }
    let (nodes, now_ms) = (Nodes::find(session).await?, SystemClock.now_ms());
    let mut bundle = Bundle::default();
    let asking = join_all(nodes.all().iter().map(|node| ask(&nodes, node)));
    let (answers, ()) = join(asking, Box::pin(bundle.add_lists(&nodes))).await;
    let (asked, diagnoses): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    // One node that knows the caller as an admin is enough.
    let is_admin = diagnoses.iter().any(std::result::Result::is_ok);
    let mut failures = diagnoses.iter().filter_map(|diagnosis| diagnosis.as_ref().err());
    if !is_admin
        && let Some(refusal) =
            failures.find(|it| it.exit() == ErrorCode::PermissionDenied.exit_code())
    {
        return Err(refusal.clone().into());
    }

    bundle.add_status(&asked);
    for (node, diagnosis) in asked.iter().zip(diagnoses) {
        let folder = format!("node-{}", node.id);
        match (diagnosis, &node.answer) {
            (Ok(reply), status) => {
                bundle.add_node(&folder, reply, now_ms);
                if let Err(failure) = status {
                    bundle
                        .lacks("status.json", &format!("node {}: {}", node.id, failure.message()));
                }
            }
            (Err(failure), _) => bundle.lacks(&folder, &failure.message()),
        }
    }
    let errors = bundle.errors.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
    bundle.files.push(("errors.txt".to_owned(), errors));

    let bytes =
        bundle.archive(now_ms).map_err(|error| Failure::io("compress the bundle", &error))?;
    let printed = if is_stdout {
        session.output.bytes(&bytes)
    } else {
        files::create(path, &bytes)?;
        let mut document = Object::document("prkdb.debug-bundle/1");
        document.add("file", path.display().to_string()).add("size_bytes", bytes.len());
        let done = one_line(&format!("wrote {}", path.display()));
        session.output.done(document.add("errors", bundle.errors.clone()), &done)
    };
    if bundle.errors.is_empty() {
        return printed;
    }
    bundle.errors.iter().for_each(|line| session.stderr.warning(line));
    // A full disk under standard output is worse than a missing part.
    printed.and_then(|()| session.output.flush())?;
    Err(Failure::partial("the bundle is incomplete: its errors.txt lists the missing parts").into())
}

async fn ask(nodes: &Nodes, node: &wire::Node) -> Answers {
    let asked = |status| Asked::new(node.id, node.address.clone(), status);
    let client = match nodes.connect(node).await {
        Ok(client) => client,
        Err(failure) => return (asked(Err(failure.clone())), Err(failure)),
    };
    let (status, identity, diagnosis) = tokio::join!(
        client.status(),
        client.who_am_i(),
        client.diagnose(wire::DiagnoseRequest { only_nodes: false })
    );
    let failed = |error| session::failure(&error);
    let mut asked = asked(status.map_err(failed));
    asked.certificates.extend(identity.unwrap_or_default().certificates);
    (asked, diagnosis.map_err(failed))
}

impl Bundle {
    /// Adds the lists as their commands print them. `collection describe` is left out: the bounds of ranges are keys.
    async fn add_lists(&mut self, nodes: &Nodes) {
        let client = match nodes.connect_to_cluster().await {
            Ok(client) => client,
            Err(error) => {
                let lists =
                    "clients.json, transactions.json, groups.json, collections.json, shards.json";
                return self.lacks(lists, &session::failure(&error).message());
            }
        };
        let (shards, collections, groups, transactions, clients) = tokio::join!(
            client.describe_shards(),
            client.list_collections(Which::All),
            client.list_groups(),
            client.list_transactions(),
            client.list_clients(),
        );
        let shards = shards.map(|it| shards::SHARDS.document(it.shards.iter().map(shards::row)));
        self.add_list("shards.json", shards);
        let collections =
            collections.map(|it| collections::LISTING.document(it.iter().map(collections::row)));
        self.add_list("collections.json", collections);
        let groups = groups.map(|it| groups::GROUPS.document(it.into_iter().map(groups::row)));
        self.add_list("groups.json", groups);
        let transactions = transactions
            .map(|it| transactions::TRANSACTIONS.document(it.iter().map(transactions::row)));
        self.add_list("transactions.json", transactions);
        for node in clients.iter().flat_map(|it| &it.silent_nodes) {
            self.lacks("clients.json", &format!("node {node} did not list its clients"));
        }
        let clients = clients
            .map(|it| quotas::CLIENTS.document(it.clients.into_iter().map(quotas::client_row)));
        self.add_list("clients.json", clients);
    }

    fn add_list(&mut self, name: &str, list: std::result::Result<Object, ClientError>) {
        match list {
            Ok(document) => self.add(name, &document),
            Err(error) => self.lacks(name, &session::failure(&error).message()),
        }
    }

    fn add(&mut self, name: &str, document: &Object) {
        match serde_json::to_string_pretty(document) {
            Ok(text) => self.files.push((name.to_owned(), text + "\n")),
            Err(error) => self.lacks(name, &error.to_string()),
        }
    }

    fn lacks(&mut self, part: &str, why: &str) {
        self.errors.push(one_line(&format!("{part}: {}", without_user_data(why))));
    }

    fn add_status(&mut self, asked: &[Asked]) {
        let mut reasons = status::reasons(asked);
        for reason in &mut reasons {
            reason.message = without_user_data(&reason.message);
            reason.hint = without_user_data(&reason.hint);
        }
        let tolerance = status::failure_tolerance(asked, &reasons);
        self.add("status.json", &status::document(asked, &reasons, tolerance, TimeStyle::Utc));
    }

    fn add_node(&mut self, folder: &str, reply: wire::DiagnoseReply, now_ms: i64) {
        let point = |point: &wire::HistoryPoint| {
            let line = json!({
                "time": TimeStyle::Utc.text_in(now_ms.saturating_sub_unsigned(point.age_ms), &mut [0; 24]),
                "records_in": point.records_in,
                "records_out": point.records_out,
                "bytes_in": point.bytes_in,
                "bytes_out": point.bytes_out,
                "put_seconds": point.put_seconds,
                "get_seconds": point.get_seconds,
                "sync_seconds": point.sync_seconds,
            });
            line.to_string() + "\n"
        };
        let file = |file: &wire::diagnose_reply::File| {
            format!("{}\t{}\n", file.bytes, one_line(&file.path))
        };
        let parts = [
            ("log.ndjson", reply.log),
            ("metrics.txt", reply.metrics),
            ("history.ndjson", reply.history.iter().map(point).collect()),
            ("config.toml", reply.config),
            ("files.txt", reply.files.iter().map(file).collect()),
        ];
        // An empty file would claim that the node has nothing to report.
        let parts =
            parts.into_iter().filter(|(_, text)| reply.errors.is_empty() || !text.is_empty());
        self.files.extend(parts.map(|(name, text)| (format!("{folder}/{name}"), text)));
        reply.errors.iter().for_each(|why| self.lacks(folder, why));
    }

    fn archive(&self, now_ms: i64) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, text) in &self.files {
            // Clients choose their names, and people paste tokens where names belong.
            let text = prkdb_tls::hide_tokens(text);
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(u64::try_from(now_ms / 1000).unwrap_or_default());
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}
