//! `prkdb init`: allows an empty node to bootstrap a new cluster.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::{
    dir::{DataDir, DirError, Kind, ReplicaDir, StartRequest, Wanted},
    disk::RealDisk,
};
use rustix::process::geteuid;

use crate::{
    serve,
    support::{
        global::Global,
        output::{Format, Object, Output, OutputOptions},
        stderr::Stderr,
    },
};

const AFTER_HELP: &str = "\
An empty node waits for this command if it has a network address and no --peers, or if its archive already has a cluster, \
because it may be a member that has lost its disk. Run the command on the node's machine, before or after the node starts. \
It has no effect on a directory with data.

Examples:
  prkdb init --data-dir ./data
  prkdb init --config /etc/prkdb/server.toml";

/// Arguments of `init`. `--config` is the node's file, as for `serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    /// Data directory of the node [default: as for serve]
    #[arg(long, value_name = "DIR", env = "PRKDB_DATA_DIR", hide_env_values = true)]
    data_dir: Option<PathBuf>,
    /// ID of the node, which selects the default data directory [default: 1]
    #[arg(long, value_name = "N", env = "PRKDB_NODE_ID", hide_env_values = true,
        value_parser = clap::value_parser!(u64).range(1..))]
    node_id: Option<u64>,
}

/// Runs `init`.
///
/// # Errors
/// 2 for an invalid server file, 13 if the directory cannot be written, and the errors of a foreign directory.
pub fn run(global: &Global, stderr: Stderr, Args { data_dir, node_id }: Args) -> Result {
    let mut node = serve::Args { data_dir, node_id, ..serve::Args::default() };
    if let Some(file) = serve::config_file(global) {
        node = node.with_file(&file)?;
    }
    if let Some(warning) = serve::ignored_file(global).filter(|_| node.data_dir.is_none()) {
        stderr.warning(&warning);
    }
    let dir = node.data_dir_or_default();
    let failed =
        |error: io::Error| Failure::io(format_args!("initialise {}", dir.display()), &error);
    let refused = |error: DirError| Failure::of(error.code(), error.to_string());
    if !dir.exists() {
        // As for serve, only the default directory gets its parent: another missing parent may be an unmounted disk.
        DirBuilder::new()
            .recursive(node.data_dir.is_none())
            .mode(0o700)
            .create(&dir)
            .map_err(failed)?;
        give_to_owner_of_parent(&dir).map_err(failed)?;
    }
    let is_changed = !has_logs(&dir).map_err(refused)?;
    if is_changed {
        StartRequest::Init.set(&RealDisk, &dir, true).map_err(refused)?;
        give_to_owner_of_parent(&dir.join(StartRequest::Init.file_name())).map_err(failed)?;
    }
    let format = global.output.unwrap_or(Format::Plain);
    let mut output = Output::stdout(OutputOptions { format, ..OutputOptions::plain() });
    let (shown, mut document) = (dir.display(), Object::document("prkdb.init/1"));
    document.add("data_dir", shown.to_string()).add("changed", is_changed);
    if format.is_json() {
        output.document(&document)?;
    } else if !global.quiet && is_changed {
        output.line(&format!("the node with the directory {shown} may bootstrap a new cluster"))?;
    } else if !global.quiet {
        output.line(&format!("{shown} already has data; nothing was changed"))?;
    }
    output.flush()
}

/// Returns whether a node has written a log in a directory.
fn has_logs(dir: &Path) -> std::result::Result<bool, DirError> {
    let wanted = Wanted { kind: Kind::Node, node_id: 0, cluster_id: None };
    match DataDir::inspect(&RealDisk, dir, &wanted) {
        Ok(_) | Err(DirError::Locked { .. }) => {}
        Err(error) => return Err(error),
    }
    let has_files =
        |it: &ReplicaDir| fs::read_dir(it.path()).is_ok_and(|mut it| it.next().is_some());
    Ok(ReplicaDir::list(&RealDisk, dir)?.iter().any(has_files))
}

/// Lets the node's user have what root creates for it.
fn give_to_owner_of_parent(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let Some(parent) = path.parent().filter(|_| geteuid().is_root()) else { return Ok(()) };
    let owner = fs::metadata(parent)?;
    lchown(&path, Some(owner.uid()), Some(owner.gid()))
}
