//! The logs of all nodes and the steps of a run, in simulated time.

use std::{io, sync::Mutex};

use tokio::sync::Notify;
use tracing_subscriber::EnvFilter;

use crate::{deadlines, half, membership, scheduler};

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
static ADDED: Notify = Notify::const_new();

/// Adds each write to the log as a line.
struct Writer;

impl io::Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        if !text.starts_with("DEBUG membership") {
            note(text.trim());
        }
        membership::observe(text.trim());
        deadlines::observe(text.trim());
        half::write_log(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Collects what the nodes log. `PRKDB_LOG` sets the filter, as for a node.
pub(crate) fn begin() {
    let filter = prkdb::node::log_filter(std::env::var("PRKDB_LOG").ok().as_deref())
        + ",prkdb_node::membership=debug,prkdb_node::raft::connections=debug";
    let lines = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
    lines.with_env_filter(EnvFilter::new(filter)).with_writer(|| Writer).init();
}

pub(crate) fn note(text: &str) {
    let who = match scheduler::process().host {
        0 => "      ".to_owned(),
        host => format!("node {host}"),
    };
    LINES.lock().unwrap().push(format!("{:8.3} {who} {text}", scheduler::now().as_secs_f64()));
    // A wake-up changes the run, and more logging must not.
    if !text.starts_with("DEBUG") && !text.starts_with("TRACE") {
        ADDED.notify_waiters();
    }
}

pub(crate) fn len() -> usize {
    LINES.lock().unwrap().len()
}

/// Returns the lines from a number on.
pub(crate) fn lines(from: usize) -> Vec<String> {
    LINES.lock().unwrap()[from..].to_vec()
}

/// Follows the log.
pub(crate) struct Tail {
    seen: usize,
}

impl Tail {
    /// Begins behind the last line.
    pub(crate) fn new() -> Self {
        Self { seen: len() }
    }

    /// Waits for a line of a node that has one of some phrases; returns the host and the line.
    pub(crate) async fn next(&mut self, phrases: &[&str]) -> (u8, String) {
        loop {
            let added = ADDED.notified();
            for line in lines(self.seen) {
                self.seen += 1;
                if let ["node", host] = line[9..].split(' ').take(2).collect::<Vec<_>>()[..]
                    && phrases.iter().any(|phrase| line.contains(phrase))
                {
                    return (host.parse().unwrap(), line);
                }
            }
            added.await;
        }
    }
}
