//! The signals that a node handles.

use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

use crate::{
    Node, NodeError,
    security::{SecurityConfig, upkeep},
    threads::off_runtime,
};

/// Reads the configuration again, and returns its security settings.
pub(super) type Reload = Box<dyn Fn() -> Option<SecurityConfig> + Send>;

/// Logs the state of the shards at every SIGUSR1.
pub(super) async fn dump_on_signal(node: Arc<Node>, mut asked: Signal) {
    while asked.recv().await.is_some() {
        for handle in node.shards().local() {
            let stats = handle.shard.stats();
            info!(
                shard = handle.number,
                term = handle.term(),
                revision = handle.shard.revision(),
                lag = handle.lag(),
                segments = stats.segment_count,
                log_bytes = stats.log_bytes,
                keys = stats.keys,
                producers = stats.producers,
                "state"
            );
        }
        info!(phase = ?node.phase(), connections = node.limits().open_connections(), "state");
    }
}

/// Reloads the configuration at every SIGHUP.
pub(super) async fn reload_on_signal(node: Arc<Node>, mut on_reload: Reload, mut asked: Signal) {
    while asked.recv().await.is_some() {
        let reloaded = off_runtime("reload", move || (on_reload(), on_reload));
        let Ok((config, handler)) = reloaded.await else { return };
        on_reload = handler;
        upkeep::reload(&node, config).await;
        upkeep::warn_if_open(&node);
    }
}

/// Starts to receive a signal.
pub(super) fn listen(kind: SignalKind) -> Result<Signal, NodeError> {
    signal(kind).map_err(NodeError::io("listen for signals", "the process"))
}

/// SIGTERM and SIGINT.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn listen() -> Result<Self, NodeError> {
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal that is not a duplicate of the one that has just arrived.
    pub(super) async fn second(&mut self) -> i32 {
        let first = tokio::time::Instant::now();
        loop {
            let signal = self.next().await;
            if first.elapsed() >= prkdb_types::limits::SAME_SIGNAL {
                return signal;
            }
        }
    }

    /// Waits for the next one and returns its number.
    ///
    /// Cancel safety: a signal is not lost.
    pub(super) async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.terminate.recv() => SignalKind::terminate().as_raw_value(),
            _ = self.interrupt.recv() => SignalKind::interrupt().as_raw_value(),
        }
    }
}

/// A shell's code for a process that a signal ended.
const SIGNAL_EXIT_BASE: i32 = 128;

#[expect(clippy::exit, reason = "a second signal asks for just this; the log recovers from it")]
pub(super) fn exit_at_once(signal: i32) -> ! {
    std::process::exit(SIGNAL_EXIT_BASE + signal)
}
