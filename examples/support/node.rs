//! A temporary node for an example: the example's own program, started again as `prkdb serve`.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command, ExitCode, Stdio},
};

use anyhow::Context as _;
use prkdb_client::{Client, ClientOptions, wire};
use tempfile::TempDir;

/// The allocator of the binary `prkdb`, so that the node is as fast as that one.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The collection that the node has: one partition, without a key index.
pub(crate) const EVENTS: &str = "events";

/// A node that is killed, and whose data is removed, when it is dropped.
struct Node {
    process: Child,
    _dir: TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ended = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Starts a node and runs `measure` with a client. In the node's own process, it serves instead.
pub(crate) fn run(
    measure: impl AsyncFnOnce(Client) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    if std::env::args().nth(1).as_deref() == Some("serve") {
        return Ok(prkdb::commands::run(std::env::args_os()).into());
    }
    let dir = tempfile::tempdir().context("create a temporary directory")?;
    let mut serve = Command::new(std::env::current_exe()?);
    serve.args(["serve", "--listen", "127.0.0.1:0", "--http", "none", "--log-level", "error"]);
    serve.arg("--data-dir").arg(dir.path().join("data")).env_clear().stdout(Stdio::piped());
    let mut node = Node { process: serve.spawn().context("start a node")?, _dir: dir };
    let mut ready = String::new();
    BufReader::new(node.process.stdout.take().context("read from the node")?)
        .read_line(&mut ready)?;
    let address = ready.split_whitespace().find_map(|word| word.strip_prefix("grpc="));
    let address = address.context("the node did not start: its error is above")?;

    tokio::runtime::Runtime::new()?.block_on(async {
        let client = Client::connect(ClientOptions::at(address)?).await?;
        let key_index = wire::KeyIndex::Off.into();
        let settings = wire::CollectionSettings { partitions: 1, key_index, ..Default::default() };
        client.create_collection(EVENTS, settings).await?;
        tokio::select! {
            measured = measure(client) => measured.map(|()| ExitCode::SUCCESS),
            // Returning removes the node's data.
            _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(130)),
        }
    })
}
