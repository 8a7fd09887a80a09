//! `prkdb doctor`: finds problems of this machine, of a data directory and of the cluster.
//!
//! It changes nothing: the file that measures the disk never has a name. Each check is a row with a result and a
//! hint.

use std::{
    fmt::Display,
    fs, io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use prkdb_client::wire;
use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop, reason},
};
use prkdb_storage::{
    clock::{Clock as _, SystemClock},
    dir::{self, BALLAST_BYTES, DataDir, OfflineDir, Use},
    disk::{Disk as _, ReadOnlyDisk, RealDisk},
};
use prkdb_types::{ErrorCode, shell::quoted};
use rustix::process::{Resource, geteuid, getrlimit};

use crate::{
    serve::{self, Server},
    status,
    support::{
        output::{Cell, Column, Kind, Listing, readable_size},
        owner::{self, Mismatch},
        runtime::runtime,
        session::{self, Session},
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb doctor
  prkdb doctor --data-dir /var/lib/prkdb -o json";

const CHECKS: Listing = Listing {
    schema: "prkdb.doctor/1",
    columns: &[
        Column::new("CHECK", "check", Kind::Text),
        Column::new("STATUS", "status", Kind::Text),
        Column::new("FOUND", "found", Kind::Text),
        Column::new("HINT", "hint", Kind::Text),
    ],
    empty: "(no checks)",
};

/// Arguments of `doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Data directory to examine; a node may be using it [default: none]
    #[arg(long, value_name = "DIR", env = "PRKDB_DATA_DIR", hide_env_values = true)]
    data_dir: Option<PathBuf>,
}

/// With less free space than this, `doctor` warns.
const FREE_BYTES: u64 = 1 << 30;
/// Open files that a node needs to start, and those that it needs with all connections.
const FILES_MIN: u64 = 256;
const FILES_WANTED: u64 = 1280;
/// Default of Linux; each sealed segment that is read is a memory map.
const MAPS_WANTED: u64 = 65_530;
/// Number and size of the writes that measure the disk, and the median time above which `doctor` warns.
const PROBES: usize = 16;
const PROBE_BYTES: usize = 4096;
const SYNC_SLOW: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Ok,
    Skip,
    Warn,
    Fail,
    /// A failure because stored data is damaged.
    Corrupt,
}

impl Status {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Skip => "SKIP",
            Self::Warn => "WARN",
            Self::Fail | Self::Corrupt => "FAIL",
        }
    }
}

struct Check {
    name: &'static str,
    status: Status,
    found: String,
    hint: Option<String>,
}

impl Check {
    fn new(name: &'static str, status: Status, found: impl Into<String>) -> Self {
        Self { name, status, found: found.into(), hint: None }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// A check that could not run.
    fn unknown(name: &'static str, why: impl Display) -> Self {
        Self::new(name, Status::Skip, why.to_string())
    }

    /// An error that would also end a start.
    fn failed(name: &'static str, failure: &Failure) -> Self {
        let is_corrupt = failure.code() == ErrorCode::Corrupt.name();
        let status = if is_corrupt { Status::Corrupt } else { Status::Fail };
        Self { hint: failure.hint_text(), ..Self::new(name, status, failure.message()) }
    }

    fn row(&self) -> Vec<Cell> {
        vec![
            Cell::from(self.name),
            Cell::from(self.status.name()),
            Cell::Text(self.found.clone()),
            self.hint.clone().map_or(Cell::Absent, Cell::Text),
        ]
    }
}

/// Runs `doctor`.
///
/// # Errors
/// 11 if a check warns, 10 if one fails, 12 if stored data is damaged.
pub fn run(session: &mut Session, args: &Args, server: &Server) -> Result {
    session.output.begin(CHECKS)?;
    let mut checks = vec![config(server), files(), maps(), huge_pages()];
    checks.extend(cluster(session)?);
    match args.data_dir.as_deref() {
        Some(dir) => checks.extend(directory(dir, server)),
        None => {
            checks.push(Check::unknown("data-dir", "none is named").hint("pass --data-dir DIR"));
        }
    }
    let rows = checks.iter().map(Check::row).collect();
    session.output.list(CHECKS, rows, &session.stderr)?;
    let has = |status| checks.iter().any(|check| check.status == status);
    let code = match () {
        () if has(Status::Corrupt) => ErrorCode::Corrupt.exit_code(),
        () if has(Status::Fail) => exit::UNHEALTHY,
        () if has(Status::Warn) => exit::DEGRADED,
        () => return Ok(()),
    };
    session.output.flush()?;
    Err(Stop::Quiet(code))
}

/// Returns one check for each problem that the nodes report.
fn cluster(session: &Session) -> Result<Vec<Check>> {
    const NAME: &str = "cluster";
    let (asked, reasons) = match runtime()?.block_on(status::examine(&session.options)) {
        Ok(examined) => examined,
        Err(error) if error.code() == ErrorCode::Unreachable => {
            let found = "no node answers";
            return Ok(vec![
                Check::unknown(NAME, found).hint("specify a node with --server HOST:PORT"),
            ]);
        }
        Err(error) => return Ok(vec![Check::failed(NAME, &session::failure(&error))]),
    };
    if reasons.is_empty() {
        let (nodes, plural) = (asked.len(), if asked.len() == 1 { "" } else { "s" });
        return Ok(vec![Check::new(NAME, Status::Ok, format!("{nodes} node{plural}, all well"))]);
    }
    let check = |reason: wire::Reason| {
        let status = match reason.severity() {
            wire::Severity::Critical => Status::Fail,
            wire::Severity::Degraded | wire::Severity::Unspecified => Status::Warn,
        };
        let hint = if reason.hint.is_empty() { "prkdb status".to_owned() } else { reason.hint };
        Check::new(NAME, status, reason.message).hint(session.settings.selection.in_hint(&hint))
    };
    Ok(reasons.into_iter().map(check).collect())
}

/// Checks the configuration file of a node, if there is one. The client's own file was read before.
fn config(server: &Server) -> Check {
    let named = serve::named_config_file();
    let file = named.clone().unwrap_or_else(|| serve::DEFAULT_FILE.into());
    if crate::support::config::is_none(&file) {
        return Check::unknown("server-config", "no file is selected");
    }
    if named.is_none() && !file.exists() {
        return Check::unknown("server-config", format!("there is no {}", file.display()));
    }
    match (server.check_file)(&file) {
        Ok(()) => Check::new("server-config", Status::Ok, format!("{} is read", file.display())),
        Err(Stop::Failed(failure)) => Check::failed("server-config", &failure),
        Err(Stop::Quiet(_)) => Check::unknown("server-config", "not read"),
    }
}

fn files() -> Check {
    // A node raises its own limit as far as it is allowed to.
    let Some(found) = getrlimit(Resource::Nofile).maximum else {
        return Check::new("open-files", Status::Ok, "no limit");
    };
    let status = match found {
        ..FILES_MIN => Status::Fail,
        FILES_MIN..FILES_WANTED => Status::Warn,
        _ => return Check::new("open-files", Status::Ok, format!("up to {found}")),
    };
    Check::new("open-files", status, format!("up to {found}, a node wants {FILES_WANTED}"))
        .hint("run ulimit -n 65536, or set LimitNOFILE= in the service")
}

fn maps() -> Check {
    const NAME: &str = "max-map-count";
    let path = "/proc/sys/vm/max_map_count";
    match fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u64>().ok()) {
        None => Check::unknown(NAME, format!("{path} cannot be read")),
        Some(count) if count < MAPS_WANTED => {
            Check::new(NAME, Status::Warn, format!("{count}, below {MAPS_WANTED}"))
                .hint(format!("sysctl vm.max_map_count={MAPS_WANTED}"))
        }
        Some(count) => Check::new(NAME, Status::Ok, count.to_string()),
    }
}

fn huge_pages() -> Check {
    const NAME: &str = "huge-pages";
    let path = "/sys/kernel/mm/transparent_hugepage/enabled";
    let Ok(text) = fs::read_to_string(path) else {
        return Check::unknown(NAME, format!("{path} cannot be read"));
    };
    let chosen = text.split(['[', ']']).nth(1).unwrap_or_default();
    if chosen == "always" {
        return Check::new(NAME, Status::Warn, "transparent huge pages: always")
            .hint(format!("echo madvise > {path}, so that memory is released sooner"));
    }
    Check::new(NAME, Status::Ok, format!("transparent huge pages: {chosen}"))
}

/// Checks a data directory: content, permissions, lock, free space, and the speed of the disk.
fn directory(dir: &Path, server: &Server) -> Vec<Check> {
    const NAME: &str = "data-dir";
    let metadata = match fs::metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
            let parent = parent.unwrap_or(Path::new("."));
            let check = match tempfile::tempfile_in(parent) {
                Ok(_) => Check::new(NAME, Status::Ok, "not there yet: the first start creates it"),
                Err(error) => {
                    let found = format!("not there, and cannot be created: {}", reason(&error));
                    let hint = format!("create {} for the user of the node", dir.display());
                    Check::new(NAME, Status::Fail, found).hint(hint)
                }
            };
            return vec![check, space(parent), sync(parent)];
        }
        Err(error) => return vec![unreadable(NAME, dir, &error)],
        Ok(metadata) if !metadata.is_dir() => {
            return vec![Check::new(
                NAME,
                Status::Fail,
                format!("{} is not a directory", dir.display()),
            )];
        }
        Ok(metadata) => metadata,
    };
    vec![
        identity(dir, server),
        permissions(dir, &metadata),
        lock(dir),
        logs(dir, server),
        space(dir),
        sync(dir),
    ]
}

fn unreadable(name: &'static str, path: &Path, error: &io::Error) -> Check {
    Check::new(name, Status::Fail, format!("{}: {}", path.display(), reason(error)))
}

fn open(dir: &Path) -> std::result::Result<OfflineDir, Failure> {
    let disk = ReadOnlyDisk::new(std::sync::Arc::new(RealDisk));
    OfflineDir::open(&disk, dir, Use::ReadLive)
        .map_err(|error| Failure::of(error.code(), error.to_string()))
}

fn identity(dir: &Path, server: &Server) -> Check {
    const NAME: &str = "data-dir";
    if DataDir::entries(&RealDisk, dir).is_ok_and(|entries| entries.is_empty()) {
        return Check::new(NAME, Status::Ok, "empty: the first start fills it");
    }
    if let Err(Stop::Failed(failure)) = (server.check_fence)(dir) {
        return Check::failed(NAME, &failure);
    }
    match open(dir) {
        Ok(open) => {
            let identity = open.identity();
            let found = format!(
                "{} {} of cluster {}",
                identity.kind, identity.node_id, identity.cluster_id
            );
            Check::new(NAME, Status::Ok, found)
        }
        Err(failure) => Check::failed(NAME, &failure),
    }
}

fn permissions(dir: &Path, metadata: &fs::Metadata) -> Check {
    const NAME: &str = "permissions";
    let (mode, owner) = (metadata.mode() & 0o777, metadata.uid());
    let found = format!("mode {mode:03o}, owner {owner}");
    if owner != geteuid().as_raw() && !geteuid().is_root() {
        return Check::new(
            NAME,
            Status::Fail,
            format!("{found}, this is user {}", geteuid().as_raw()),
        )
        .hint(format!("run it as the owner, or chown {}", quoted(dir.as_os_str())));
    }
    if mode & 0o700 != 0o700 {
        return Check::new(NAME, Status::Fail, found)
            .hint(format!("chmod 700 {}", quoted(dir.as_os_str())));
    }
    if let Some(Mismatch { found, hint }) = owner::files_of_root(dir) {
        return Check::new(NAME, Status::Warn, found).hint(hint);
    }
    if mode & 0o077 != 0 {
        return Check::new(NAME, Status::Warn, format!("{found}: open to others")).hint(format!(
            "chmod 700 {}; the node also does this at its next start",
            quoted(dir.as_os_str())
        ));
    }
    Check::new(NAME, Status::Ok, found)
}

fn lock(dir: &Path) -> Check {
    const NAME: &str = "lock";
    if DataDir::entries(&RealDisk, dir).is_ok_and(|entries| entries.is_empty()) {
        return Check::unknown(NAME, "there is no data directory");
    }
    let Ok(open) = open(dir) else { return Check::unknown(NAME, "not looked at") };
    let Some(holder) = open.holder() else {
        return Check::new(NAME, Status::Ok, "free: no node runs on the directory");
    };
    let pid = holder.pid.map_or_else(|| "unknown".to_owned(), |pid| pid.to_string());
    if holder.is_ending() {
        return Check::new(NAME, Status::Warn, format!("held by process {pid}, which is ending"))
            .hint("wait until the process has exited");
    }
    Check::new(NAME, Status::Ok, format!("held by process {pid}, which runs"))
}

fn logs(dir: &Path, server: &Server) -> Check {
    const NAME: &str = "logs";
    let Ok(open) = open(dir) else { return Check::unknown(NAME, "not read") };
    let identity = open.identity();
    if open.holder().is_some() {
        return Check::unknown(NAME, "in use: a node that runs reads them itself")
            .hint("prkdb status");
    }
    if identity.kind != dir::Kind::Node {
        return Check::unknown(NAME, "not those of a node").hint("prkdb wal verify --data-dir DIR");
    }
    match (server.read_logs)(dir, identity.node_id) {
        Ok(Some(found)) => Check::new(NAME, Status::Ok, found),
        Ok(None) | Err(Stop::Quiet(_)) => Check::unknown(NAME, "there is none"),
        Err(Stop::Failed(failure)) => Check::failed(NAME, &failure),
    }
}

fn space(dir: &Path) -> Check {
    const NAME: &str = "free-space";
    let space = match RealDisk.space(dir) {
        Ok(space) => space,
        Err(error) => return unreadable(NAME, dir, &error),
    };
    let found = format!("{} of {}", readable_size(space.free), readable_size(space.total));
    let status = match space.free {
        ..BALLAST_BYTES => Status::Fail,
        BALLAST_BYTES..FREE_BYTES => Status::Warn,
        _ => return Check::new(NAME, Status::Ok, found),
    };
    Check::new(NAME, status, found)
        .hint("writes are refused when the disk is full: free some disk space")
}

/// Measures writes and syncs like those of a log, in a file without a name.
fn sync(dir: &Path) -> Check {
    const NAME: &str = "fsync";
    let mut times = match probe(dir) {
        Ok(times) => times,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Check::unknown(NAME, format!("{} cannot be written to", dir.display()));
        }
        Err(error) => return unreadable(NAME, dir, &error),
    };
    times.sort_unstable();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let worst = times.last().copied().unwrap_or_default();
    let found = format!("median {median:.1?}, worst {worst:.1?} of {PROBES}");
    if median > SYNC_SLOW {
        return Check::new(NAME, Status::Warn, found)
            .hint("every acknowledgement waits for a sync: use a faster disk");
    }
    Check::new(NAME, Status::Ok, found)
}

fn probe(dir: &Path) -> io::Result<Vec<Duration>> {
    let file = tempfile::tempfile_in(dir)?;
    let clock = SystemClock::new();
    let block = [0x5a; PROBE_BYTES];
    let mut times = Vec::with_capacity(PROBES);
    for number in 0..PROBES {
        file.write_all_at(&block, (number * PROBE_BYTES) as u64)?;
        let before = clock.monotonic();
        file.sync_data()?;
        times.push(clock.monotonic().saturating_sub(before));
    }
    Ok(times)
}
