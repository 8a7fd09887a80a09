//! Copies one collection of a backup to a running cluster.
//!
//! A backup only contains whole shards. It is restored to a temporary directory, a node serves that, and two
//! processes copy the records: `consume` reads them there, and `produce` writes them to the cluster.

use std::process::Stdio;

use prkdb_client::ErrorCode;

use super::restore::{RestoreArgs, restored};
use crate::commands::{
    access::credentials::Source,
    child_node::Node,
    exit,
    failure::{Failure, Result, Stop},
    output::Object,
    session::{self, Session},
};

/// Copies a collection of a backup to the cluster of the session.
///
/// # Errors
/// 3 if the backup does not contain it, 7 if the cluster has a collection of this name, and the errors of copying.
pub(super) async fn restore(session: &mut Session, args: &RestoreArgs, name: &str) -> Result {
    let failed = |error| session::failure(&error);
    let target = args.new_name.as_deref().unwrap_or(name);
    let cluster = session.client().await?;
    match cluster.describe_collection(target).await {
        Ok(_) => {
            let message = format!("collection '{target}' exists; nothing was restored");
            let failure = Failure::of(ErrorCode::CollectionExists, message);
            return Err(failure.hint("give the restored one another name: --as NAME").into());
        }
        Err(error) if error.code() == ErrorCode::CollectionNotFound => {}
        Err(error) => return Err(failed(error).into()),
    }
    let dir = tempfile::Builder::new()
        .prefix("prkdb-restore-")
        .tempdir()
        .map_err(|error| Failure::io("create a temporary directory", &error))?;
    restored(session, args, &dir.path().join("data")).await?;
    let node = Node::start(dir.path())?;
    let backup = node.connect(session).await?;
    let state = backup.describe_collection(name).await.map_err(|error| {
        failed(error).context("the backup").hint("prkdb backup inspect lists its content")
    })?;
    let settings = state.collection.and_then(|collection| collection.settings).unwrap_or_default();
    // Copying a large backup took a while.
    let cluster = cluster.with_deadline(session.deadline());
    let created = session.writing(cluster.create_collection(target, settings)).await;
    created.map_err(failed)?;
    let records = copy(session, (&node.address, name), target)?;
    let mut document = Object::document("prkdb.backup-restore-collection/1");
    document.add("collection", target).add("records", records);
    session.output.done(&document, &format!("restored collection {target}, {records} records"))
}

/// Copies all records; returns their number.
fn copy(session: &Session, (from, name): (&str, &str), target: &str) -> Result<u64> {
    let program = std::env::current_exe()
        .map_err(|error| Failure::io("find the program that runs", &error))?;
    let started = |error: std::io::Error| Failure::io("start the copy", &error);
    let mut reading = Source::None
        .command(&program)
        .args(["--server", from, "consume", name, "--exit-at-end", "-o", "ndjson"])
        .env_remove("PRKDB_TIME")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(started)?;
    let servers: Vec<String> = session.options.servers.iter().map(ToString::to_string).collect();
    let written = session
        .credentials
        .command(&program)
        .args(["--server", &servers.join(","), "produce", target])
        .args(["--format", "jsonl", "--allow-empty", "-o", "json"])
        .stdin(reading.stdout.take().map_or_else(Stdio::null, Stdio::from))
        .stderr(Stdio::inherit())
        .output();
    let read = reading.wait().map_err(started)?;
    let written = written.map_err(started)?;
    let code = match (read.code(), written.status.code()) {
        (Some(0), Some(0)) => {
            let report: serde_json::Value =
                serde_json::from_slice(&written.stdout).unwrap_or_default();
            return Ok(report
                .get("produced")
                .and_then(serde_json::Value::as_u64)
                .unwrap_or_default());
        }
        // The failed process has printed its own error.
        (Some(0), code) | (code, _) => code.and_then(|code| u8::try_from(code).ok()),
    };
    session.stderr.hint(&format!("the copy is incomplete: prkdb collection drop {target}"));
    Err(Stop::Quiet(code.unwrap_or(exit::FAILURE)))
}
