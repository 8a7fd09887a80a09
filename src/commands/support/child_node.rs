//! A node that a command runs as its own child process.

use std::{
    ffi::OsStr,
    fs::File,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use prkdb_client::{Client, ClientOptions, Credentials, Endpoint};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

use crate::{
    access::{auth, credentials::Source},
    support::session::Session,
};

/// Returns the error for a node whose temporary directory cannot be created.
pub(crate) fn no_directory(error: &std::io::Error) -> Failure {
    let what = format!("create a temporary directory in {}", std::env::temp_dir().display());
    Failure::io(what, error).hint("set TMPDIR to a writable directory")
}

/// How long a command without a timeout waits for a connection to its own node.
const CONNECT_TIME_MAX: Duration = Duration::from_hours(1);

/// A node in a child process. Dropping it kills the node, unless `is_kept` is set.
pub(crate) struct Node {
    /// Its process.
    pub(crate) child: Child,
    /// Address of the node.
    pub(crate) address: String,
    /// Leave the node running when this is dropped.
    pub(crate) is_kept: bool,
    credentials: Option<Credentials>,
}

impl Node {
    /// Starts a node with its data and log in a directory.
    ///
    /// # Errors
    /// The errors of starting a process; the error of the node if it does not become ready.
    pub(crate) fn start(dir: &Path) -> Result<Self> {
        Self::start_with(dir, &[], Stdio::null())
    }

    /// Starts a node that keeps a backup as it is, and that only this process can call.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(crate) fn start_for_backup(dir: &Path) -> Result<Self> {
        let key = dir.join("cluster.key");
        auth::write_key(&key, false)?;
        let options = ["--pause-retention", "--private", "--exit-with-stdin", "--cluster-key"]
            .map(OsStr::new);
        // The pipe closes however this process ends.
        let mut node =
            Self::start_with(dir, &[&options[..], &[key.as_os_str()]].concat(), Stdio::piped())?;
        node.credentials = Source::ClusterKey(key).read()?;
        Ok(node)
    }

    fn start_with(dir: &Path, options: &[&OsStr], stdin: Stdio) -> Result<Self> {
        let failed = |error: std::io::Error| Failure::io("start the node", &error);
        let log: PathBuf = dir.join("node.log");
        let log_file = File::options().create(true).append(true).open(&log).map_err(failed)?;
        let program = std::env::current_exe().map_err(failed)?;
        let mut command = Command::new(program);
        // Settings for another node must not reach this one: with `PRKDB_PEERS` it would contact that node's cluster.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("PRKDB_") {
                command.env_remove(name);
            }
        }
        let mut child = command
            .args([
                "serve",
                "--config",
                "none",
                "--listen",
                "127.0.0.1:0",
                "--http",
                "none",
                "--all-users-if-unknown",
                "--data-dir",
            ])
            .arg(dir.join("data"))
            .args(options)
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(log_file)
            .spawn()
            .map_err(failed)?;
        let mut line = String::new();
        if let Some(stdout) = child.stdout.take() {
            BufReader::new(stdout).read_line(&mut line).map_err(failed)?;
        }
        let address = line.split_whitespace().find_map(|word| word.strip_prefix("grpc="));
        let mut node = Self {
            child,
            address: address.unwrap_or_default().to_owned(),
            is_kept: false,
            credentials: None,
        };
        if node.address.is_empty() {
            // Standard output closes when the process exits.
            let exit = line.is_empty().then(|| node.child.wait().ok()?.code()).flatten();
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            return Err(start_failure(&log, exit).into());
        }
        Ok(node)
    }

    /// Connects to the node, with the settings of a command.
    ///
    /// # Errors
    /// Exit 4 if it does not answer.
    pub(crate) async fn connect(&self, session: &Session) -> Result<Client> {
        let server = Endpoint::parse(&self.address)?;
        let mut options = ClientOptions {
            servers: vec![server],
            credentials: self.credentials.clone(),
            ..session.options.clone()
        };
        // There is no other server to try, so a node on a busy machine gets the whole timeout.
        options.connect_timeout =
            options.connect_timeout.max(options.timeout.unwrap_or(CONNECT_TIME_MAX));
        Ok(Client::connect(options).await?)
    }

    /// Kills the process, without a clean shutdown.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn kill(&mut self) -> Result {
        let failed = |error: std::io::Error| Failure::io("kill the node", &error);
        self.child.kill().map_err(failed)?;
        self.child.wait().map_err(failed)?;
        Ok(())
    }
}

/// Returns the error in a node's log, without its hint, which refers to a temporary directory.
fn start_failure(log: &str, exit: Option<i32>) -> Failure {
    let error = log.lines().rev().find_map(|line| line.strip_prefix("prkdb: "));
    let error = error.or_else(|| log.lines().last()).unwrap_or("it printed no message");
    let mut codes = [ErrorCode::Corrupt, ErrorCode::Io, ErrorCode::NewerFormat].into_iter();
    let code = codes.find(|code| exit == Some(code.exit_code().into()));
    Failure::of(
        code.unwrap_or(ErrorCode::Internal),
        format!("the temporary node did not start: {error}"),
    )
}

impl Drop for Node {
    fn drop(&mut self) {
        if !self.is_kept {
            // It may have ended by itself.
            let _killed = self.child.kill();
            let _reaped = self.child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_start_reports_the_error_and_exit_code_of_the_node() {
        let failure = start_failure("{}\nprkdb: shard 1: corrupt\nhint: see /deleted\n", Some(12));
        assert_eq!(failure.message(), "the temporary node did not start: shard 1: corrupt");
        assert_eq!((failure.exit(), start_failure("", None).exit()), (12, 1));
    }
}
