//! A node without ports, for the tests and fuzz targets of this crate and of the crates above it.

use std::{fmt, path::Path, sync::Arc};

use tokio::runtime::{Builder, Runtime};

use crate::{
    Config, Machine, Node, NodeError,
    core::Phase,
    fatal::Fatal,
    server::{
        self,
        boot::{self, Booted},
        directory::try_open_directory,
    },
};

/// Returns a node that has opened neither its directory nor its shards.
pub fn without_shards(config: Config, phase: Phase) -> Arc<Node> {
    let node = Arc::new(Node::new(config, "127.0.0.1:0".to_owned(), Machine::default()));
    node.enter(phase);
    node
}

/// A node whose shards run. Dropping it stops them.
pub struct Running {
    pub node: Arc<Node>,
    pub runtime: Runtime,
    booted: Option<Booted>,
    fatal: Fatal,
}

impl Running {
    /// Starts a node as [`crate::run`] does.
    pub fn boot(config: Config) -> Result<Self, NodeError> {
        let mut running = Self::new(config);
        let Self { node, runtime, fatal, .. } = &running;
        running.booted = Some(runtime.block_on(server::boot(node, runtime.handle(), fatal))?);
        running.node.enter(Phase::Serving);
        Ok(running)
    }

    /// Starts a node with one data shard. It creates no collection by itself.
    pub fn start(dir: &Path) -> Self {
        let config = Config { segment_bytes: 1 << 20, ..Config::new(dir.join("data"), 1 << 30) };
        let mut running = Self::new(config);
        let booted = running.runtime.block_on(running.start_shards());
        running.booted = Some(booted.expect("the shards start"));
        running.node.enter(Phase::Serving);
        running
    }

    fn new(config: Config) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let (node, runtime) =
            (without_shards(config, Phase::Replaying), runtime.expect("a runtime starts"));
        Self { node, runtime, booted: None, fatal: Fatal::default() }
    }

    async fn start_shards(&self) -> Result<Booted, NodeError> {
        let Self { node, runtime, fatal, .. } = self;
        let directory = Arc::new(try_open_directory(node, None)?);
        node.adopt(directory.identity().clone());
        let (opened, _) = server::open::open_replicas(node, &directory, None).await?;
        let _is_reserved = directory.begin_ballast(node.disk());
        let booted = boot::start(node, &directory, opened, true, runtime.handle(), fatal).await?;
        for shard in node.shards().local() {
            let _leads = shard.leading().wait_for(|term| *term != 0).await.map(drop);
        }
        while !crate::catalog::level_gate::has_previous_level(node) {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        Ok(booted)
    }

    /// Returns the error that would have ended the node's process.
    pub fn take_error(&self) -> Option<NodeError> {
        self.fatal.take()
    }

    /// Stops the shards, and releases the directory.
    pub fn stop(self) {}
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(booted) = self.booted.take().filter(|_| !std::thread::panicking()) {
            self.runtime.block_on(booted.stop());
        }
    }
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Running").field("node", &self.node).finish_non_exhaustive()
    }
}
