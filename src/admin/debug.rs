//! `Admin.Diagnose` and `Admin.SetLogLevel`. Each concerns one node, and needs no leader and no write.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, OnceLock, PoisonError},
    time::Duration,
};

use prkdb_node::{
    context::Context,
    outcome::Failure,
    security::{Action, Principal, Resource},
};
use prkdb_proto::v1::{self, diagnose_reply::File};
use prkdb_types::ErrorCode;
use tokio::{
    task::{AbortHandle, spawn_blocking},
    time::{sleep, timeout},
};

use super::{collections::invalid, status};

/// Largest number of files that a node lists.
const FILES_MAX: usize = 100_000;
/// How long the list of files may take: a disk that hangs must not hold back the log.
const FILES_TIME_MAX: Duration = Duration::from_secs(2);
/// Longest time for another log level.
const LEVEL_TIME_MAX: Duration = Duration::from_hours(24);
/// The levels of PrkDB's own lines. A caller cannot turn on those of libraries, which print records.
const LEVELS: [&str; 3] = ["info", "debug", "trace"];

/// What only the program that runs a node knows.
pub trait Program: Send + Sync {
    /// Returns the options in effect, as a configuration file.
    fn config(&self) -> String;
    /// Returns the last lines of the log, as JSON.
    fn log(&self) -> String;
    /// Sets the level of the log; `None` is the configured one.
    fn set_log_level(&self, level: Option<&str>);
}

/// A process has one logger, and so one program.
static PROGRAM: OnceLock<Box<dyn Program>> = OnceLock::new();
/// The number of the last change of the level, and the task that ends it.
static LAST_CHANGE: Mutex<(u64, Option<AbortHandle>)> = Mutex::new((0, None));

/// Names the program of this process. The first one stays.
pub fn set_program(program: Box<dyn Program>) {
    let _set = PROGRAM.set(program);
}

fn program() -> Result<&'static dyn Program, Failure> {
    let message =
        "the log is not available, because the program that embeds this node handles logging";
    PROGRAM.get().map(Box::as_ref).ok_or_else(|| Failure::new(ErrorCode::Unsupported, message))
}

/// Admits an admin, also while the node starts: one that waits for a majority or cannot join never serves.
pub(super) fn admit(context: &Context) -> Result<(), Failure> {
    if !matches!(context.principal(), Principal::User(_)) {
        return context.permits(Action::Administer, Resource::Cluster);
    }
    // A starting node may not have applied the revocation of the user's role or token yet.
    context.authorise(Action::Administer, Resource::Cluster).map_err(|failure| {
        if failure.code != ErrorCode::Replaying {
            return failure;
        }
        failure.with_hint(
            "a node that is starting accepts only the cluster key: set PRKDB_CLUSTER_KEY",
        )
    })
}

pub(super) async fn diagnose(
    context: &Context,
    request: v1::DiagnoseRequest,
) -> Result<v1::DiagnoseReply, Failure> {
    admit(context)?;
    let node = &context.node;
    let mut reply = v1::DiagnoseReply {
        cluster_id: node.cluster_id().to_vec().into(),
        node_id: node.node_id(),
        nodes: status::nodes(node),
        ..Default::default()
    };
    if request.only_nodes {
        return Ok(reply);
    }
    match program() {
        Ok(program) => (reply.log, reply.config) = (program.log(), program.config()),
        Err(failure) => reply.errors.push(failure.message.into_owned()),
    }
    reply.metrics = node.metrics().render(node);
    let points = node.metrics().history.points(|_, _| true);
    reply.history = points.into_iter().map(|(_, point)| point).collect();
    let dir = node.config().data_dir.clone();
    match timeout(FILES_TIME_MAX, spawn_blocking(move || files(&dir))).await {
        Ok(Ok((files, errors))) => {
            reply.files = files;
            reply.errors.extend(errors);
        }
        _ => reply.errors.push(format!("listing the files timed out after {FILES_TIME_MAX:?}")),
    }
    Ok(reply)
}

/// Returns the files below a directory, sorted, and the reasons why some are missing.
fn files(root: &Path) -> (Vec<File>, Vec<String>) {
    let (mut files, mut errors, mut folders) = (Vec::new(), Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        let listed = fs::read_dir(root.join(&folder)).and_then(|entries| {
            for entry in entries {
                if files.len() + folders.len() >= FILES_MAX {
                    return Err(io::Error::other(format!("more than {FILES_MAX} files")));
                }
                let entry = entry?;
                let path = folder.join(entry.file_name());
                match entry.metadata() {
                    Ok(found) if found.is_dir() => folders.push(path),
                    Ok(found) => {
                        files.push(File { path: path.display().to_string(), bytes: found.len() });
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
        // The node removes files meanwhile. Only root may read `lost+found`, which a disk of its own has.
        if let Err(error) = listed
            && error.kind() != io::ErrorKind::NotFound
            && !folder.ends_with("lost+found")
        {
            errors.push(format!("list {}: {error}", root.join(folder).display()));
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    (files, errors)
}

pub(super) fn set_log_level(
    context: &Context,
    request: &v1::SetLogLevelRequest,
) -> Result<v1::SetLogLevelReply, Failure> {
    admit(context)?;
    let level = Some(request.level.as_str()).filter(|level| !level.is_empty());
    let time = Duration::from_millis(request.duration_ms);
    if level.is_some_and(|level| !LEVELS.contains(&level)) {
        return Err(invalid(format!("the log level must be one of {}", LEVELS.join(", "))));
    }
    if level.is_some() && (time.is_zero() || time > LEVEL_TIME_MAX) {
        return Err(invalid("a temporary log level must last between 1 ms and 24 hours")
            .with_hint("to change the level permanently, set log_level in the configuration file and reload it"));
    }
    context.changes(format_args!("log level {}", level.unwrap_or("default")));
    let program = program()?;
    let mut last = LAST_CHANGE.lock().unwrap_or_else(PoisonError::into_inner);
    program.set_log_level(level);
    let number = last.0 + 1;
    let ending = level.map(|_| {
        let task = tokio::spawn(async move {
            sleep(time).await;
            // An abort comes too late for a task that is running already.
            let last = LAST_CHANGE.lock().unwrap_or_else(PoisonError::into_inner);
            if last.0 == number {
                program.set_log_level(None);
            }
        });
        task.abort_handle()
    });
    if let (_, Some(earlier)) = std::mem::replace(&mut *last, (number, ending)) {
        earlier.abort();
    }
    Ok(v1::SetLogLevelReply {})
}
