//! Sinks during random writes, splits, truncations, renames, restores and restarts of a node. `PRKDB_SEED` selects the steps.
//!
//! One sink catches up after every step, and another only sometimes. Afterwards its table equals the collection. A sink
//! fails exactly if history that it needs was lost, and the remedy in its error must work.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Context as _, Result, ensure};
use prkdb_client::{Client, ClientOptions, Delete, Get, Put};
use prkdb_orm::prelude::*;
use prkdb_testkit::{Process, Rng};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::shop::{Place, fresh};

const STEPS: i64 = 100;
const KEYS: usize = 24;

#[derive(Table, Serialize, Deserialize, Debug, PartialEq)]
#[table(name = "items")]
struct Item {
    id: String,
    step: i64,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Split,
    Truncate,
    Rename,
    Backup,
    RestoreCollection,
    RestoreNode,
    RestartNode,
    RestartSinks,
}

/// A node of the binary in `PRKDB_BIN`.
struct Node {
    process: Option<Process>,
    binary: String,
    home: TempDir,
    address: SocketAddr,
}

impl Node {
    fn start(&mut self) {
        let mut command =
            prkdb_testkit::serve(&self.binary, self.home.path(), &self.home.path().join("log"));
        command.args(["--http", "none", "--data-dir", "data", "--segment-bytes", "16MiB"]);
        command.args(["--listen", &self.address.to_string()]);
        self.process.insert(Process::spawn(&mut command)).ready();
    }

    fn run(&self, line: &str) -> Result<()> {
        let mut command = prkdb_testkit::command(&self.binary, self.home.path());
        command.env("PRKDB_SERVER", self.address.to_string());
        let output = command.args(line.split(' ')).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    async fn client(&self) -> Result<Client> {
        Ok(Client::connect(ClientOptions::at(&self.address.to_string())?).await?)
    }
}

/// A program with a sink and its own SQL database.
struct Program {
    place: Place,
    sql: SqlDb,
    sink: Option<Sink<Client>>,
    /// The offset up to which the sink has read each partition.
    read: BTreeMap<u32, u64>,
    is_source_replaced: bool,
}

impl Program {
    async fn new() -> Result<Self> {
        let place = fresh().await?;
        let sql = SqlDb::connect(&place.url).await?;
        Ok(Self { place, sql, sink: None, read: BTreeMap::new(), is_source_replaced: false })
    }

    async fn catch_up(&mut self, node: &Node, collection: &str) -> Result<()> {
        if self.sink.is_none() {
            let sink = Sink::new("items", &node.client().await?, &self.sql);
            self.sink = Some(sink.rows(collection, |record| {
                Ok(match &record.value {
                    Some(value) => RowChange::Put(serde_json::from_slice::<Item>(value)?),
                    None => {
                        RowChange::Delete(String::from_utf8(record.key.clone().unwrap().into())?)
                    }
                })
            }));
        }
        self.sink.as_mut().unwrap().catch_up().await?;
        Ok(())
    }

    async fn check(&mut self, node: &Node, collection: &str) -> Result<()> {
        let client = node.client().await?;
        let bounds = client.list_offsets(collection, Vec::new()).await?;
        let is_lost = self.is_source_replaced
            || bounds
                .iter()
                .any(|it| self.read.get(&it.partition).is_some_and(|read| *read < it.log_start));
        match self.catch_up(node, collection).await {
            Ok(()) => ensure!(!is_lost, "the sink did not report a loss"),
            Err(error) => {
                ensure!(is_lost, "no history was lost: {error}");
                ensure!(error.to_string().contains("delete the sink's row"), "no remedy: {error}");
                self.place.run("DELETE FROM prkdb_sinks WHERE name = 'items'").await?;
                self.sink = None;
                self.catch_up(node, collection).await?;
            }
        }
        self.read = bounds.iter().map(|it| (it.partition, it.log_end)).collect();
        self.is_source_replaced = false;

        let mut stored = Vec::new();
        for number in 0..KEYS {
            if let Some(found) = client.get(Get::new(collection, key(number))).await?.value {
                stored.push(serde_json::from_slice::<Item>(&found.value)?);
            }
        }
        let table = self.sql.snapshot::<Item>().await?;
        ensure!(table == stored, "the table has {table:?}, and the collection {stored:?}");
        Ok(())
    }
}

fn key(number: usize) -> String {
    format!("{number:02}")
}

struct History {
    node: Node,
    programs: [Program; 2],
    random: Rng,
    collection: String,
    /// The file of the last backup, and the name that the collection has in it.
    backup: (String, String),
}

impl History {
    async fn write(&mut self, step: i64) -> Result<()> {
        let client = self.node.client().await?;
        for _ in 0..8 {
            let id = key(self.random.below(KEYS));
            if self.random.below(4) == 0 {
                client.delete(Delete::new(&self.collection, id)).await?;
            } else {
                let value = serde_json::to_vec(&Item { id: id.clone(), step })?;
                client.put(Put::new(&self.collection, id, value)).await?;
            }
        }
        Ok(())
    }

    async fn split(&mut self, step: i64) -> Result<()> {
        let client = self.node.client().await?;
        let at = format!("{}-{step}", key(self.random.below(KEYS)));
        let parent = client.partitions(&self.collection).await?.of(at.as_bytes());
        self.node
            .run(&format!("partition split {}:{parent} --at {at} --wait --yes", self.collection))?;
        let child = client.list_offsets(&self.collection, Vec::new()).await?.pop().unwrap();
        for program in &mut self.programs {
            program.read.insert(child.partition, child.log_start);
        }
        Ok(())
    }

    async fn truncate(&mut self) -> Result<()> {
        let all = self.node.client().await?.list_offsets(&self.collection, Vec::new()).await?;
        let bounds = &all[self.random.below(all.len())];
        let before =
            bounds.log_end.saturating_sub(self.random.pick(&[0, 1, 5])).max(bounds.log_start);
        let line =
            format!("--partition {} --before {before} --drop-unread --yes", bounds.partition);
        self.node.run(&format!("collection truncate {} {line}", self.collection))
    }

    /// Restarts the programs with another name of the collection.
    fn switch_to(&mut self, collection: String) {
        if self.collection != collection {
            self.collection = collection;
            self.restart_sinks();
        }
    }

    fn restart_sinks(&mut self) {
        self.programs.iter_mut().for_each(|program| program.sink = None);
    }

    async fn take(&mut self, step: Step, number: i64) -> Result<()> {
        let name = self.collection.clone();
        let new_name = format!("items-{number}");
        let (file, saved_name) = self.backup.clone();
        match step {
            Step::Write => self.write(number).await?,
            Step::Split => self.split(number).await?,
            Step::Truncate => self.truncate().await?,
            Step::Rename => {
                self.node.client().await?.rename_collection(&name, &new_name).await?;
                self.switch_to(new_name);
            }
            Step::Backup => {
                self.backup = (format!("{number}.backup"), name);
                self.node.run(&format!("backup create {}", self.backup.0))?;
            }
            Step::RestoreCollection => {
                self.node.client().await?.drop_collection(&name).await?;
                let copy = if self.random.below(2) == 0 { name } else { new_name };
                self.node
                    .run(&format!("backup restore {file} --collection {saved_name} --as {copy}"))?;
                self.switch_to(copy);
            }
            Step::RestoreNode => {
                self.node.process = None;
                std::fs::remove_dir_all(self.node.home.path().join("data"))?;
                self.node.run(&format!("backup restore {file} --data-dir data"))?;
                self.node.start();
                self.switch_to(saved_name);
            }
            Step::RestartNode => {
                self.node.process = None;
                self.node.start();
            }
            Step::RestartSinks => self.restart_sinks(),
        }
        for (index, program) in self.programs.iter_mut().enumerate() {
            program.is_source_replaced |=
                matches!(step, Step::RestoreCollection | Step::RestoreNode);
            if index == 0 || number == 0 || self.random.below(5) == 0 {
                program
                    .check(&self.node, &self.collection)
                    .await
                    .context(format!("sink {index}"))?;
            }
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_equals_its_collection_or_reports_lost_history() -> Result<()> {
    let binary = std::env::var("PRKDB_BIN").context("PRKDB_BIN, which edge/test.sh sets")?;
    let address = prkdb_testkit::free_addresses(1)[0];
    let mut node = Node { process: None, binary, home: tempfile::tempdir()?, address };
    node.start();
    node.run("collection create items --partitioner range")?;
    let programs = [Program::new().await?, Program::new().await?];
    let mut history = History {
        node,
        programs,
        random: Rng::from_env(),
        collection: "items".into(),
        backup: Default::default(),
    };
    history.take(Step::Backup, 0).await?;
    let mut steps = Vec::new();
    for number in 1..=STEPS {
        let step = match history.random.below(25) {
            0..9 => Step::Write,
            9..12 => Step::Split,
            12..16 => Step::Truncate,
            16..18 => Step::Rename,
            18..20 => Step::Backup,
            20 => Step::RestoreCollection,
            21 => Step::RestoreNode,
            22 => Step::RestartNode,
            _ => Step::RestartSinks,
        };
        steps.push(step);
        history.take(step, number).await.with_context(|| format!("after {steps:?}"))?;
    }
    Ok(())
}
