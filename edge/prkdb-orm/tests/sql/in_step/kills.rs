//! A program runs two chains: SQL, outbox, collection, sink, SQL. One leads through an embedded database and one through
//! a node. The program and the SQL server are each killed `PRKDB_KILLS` times; then both ends of each chain must be equal.

use std::{
    env,
    io::Write as _,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Result, ensure};
use prkdb::prelude::*;
use prkdb_client::{Client, ClientOptions, wire};
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::shop::{fresh, written};

/// Set for the program: its directory and four URLs, one on each line.
const VICTIM: &str = "PRKDB_SQL_VICTIM";
const PATIENCE: Duration = Duration::from_secs(120);

/// Each transaction adds the entries 2n and 2n + 1 and deletes 2n - 1. Whole transactions leave one odd entry.
#[derive(Collection, Table, Serialize, Deserialize, Debug, PartialEq)]
#[collection(name = "entries")]
struct Entry {
    id: i64,
}

async fn publish_for_ever(sql: &SqlDb) -> Result<(), SqlError> {
    loop {
        let published = sql.transact(IsolationLevel::Snapshot, async |tx| {
            let last = tx.query::<Entry>().max(Entry::ID).await?.unwrap_or(-1);
            for entry in [Entry { id: last + 1 }, Entry { id: last + 2 }] {
                tx.insert(&entry).await?;
                tx.publish(&entry)?;
            }
            if tx.delete::<Entry>(&last).await? {
                tx.publish_delete::<Entry>(&last)?;
            }
            Ok(())
        });
        // It fails while the server is away. The pause lets the outbox have SQLite's lock.
        let begun = Instant::now();
        drop(published.await);
        sleep(begun.elapsed().min(Duration::from_millis(100))).await;
    }
}

struct Chains {
    db: PrkDb,
    client: Client,
    /// Start and end of the embedded chain, then those of the node's.
    sql: Vec<SqlDb>,
    outboxes: (Outbox<PrkDb>, Outbox<Client>),
    sinks: (Sink<PrkDb>, Sink<Client>),
}

async fn chains(places: &str) -> Result<Chains> {
    let (dir, urls) = places.split_once('\n').expect("a directory and URLs");
    let (db, client) = (PrkDb::open(dir)?, Client::connect(ClientOptions::from_env()?).await?);
    client.ensure_collection("entries", 3).await?;
    let mut sql = Vec::new();
    for url in urls.lines() {
        sql.push(SqlDb::connect(url).await?);
    }
    let outboxes = (Outbox::new(&sql[0], &db).collection::<Entry>(), Outbox::new(&sql[2], &client));
    let of_node = Sink::new("copy", &client, &sql[3]).rows("entries", |record| {
        Ok(match &record.value {
            Some(value) => RowChange::Put(serde_json::from_slice::<Entry>(value)?),
            None => {
                RowChange::Delete(serde_json::from_slice(record.key.as_deref().ok_or("no key")?)?)
            }
        })
    });
    let sinks = (Sink::new("copy", &db, &sql[1]).table::<Entry>(), of_node);
    Ok(Chains { db, client, sql, outboxes, sinks })
}

struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

impl Program {
    fn start(places: &str) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["kills::kills", "--ignored", "--nocapture"]).env(VICTIM, places);
        Ok(Self(command.stdout(Stdio::null()).spawn()?))
    }

    /// Waits until both sinks have written something new, and then for a time that differs in each round.
    async fn work(&mut self, sql: &[SqlDb], round: u64) -> Result<()> {
        let begun = Instant::now();
        for end in [&sql[1], &sql[3]] {
            let last = || end.query::<Entry>().max(Entry::ID);
            let before = last().await?.unwrap_or_default();
            while last().await?.unwrap_or_default() < before + 4 {
                ensure!(self.0.try_wait()?.is_none(), "the program has ended");
                ensure!(begun.elapsed() < PATIENCE, "{end:?} gets no rows");
                sleep(Duration::from_millis(10)).await;
            }
        }
        let odd =
            sql[1].raw("SELECT COUNT(*) FROM entries WHERE id % 2 = 1").fetch::<(i64,)>().await?;
        ensure!(odd == [(1,)], "the table shows a part of a transaction");
        sleep(Duration::from_millis(round * 7 % 60)).await;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "kills the server of the other tests, so test.sh runs it alone"]
async fn kills() -> Result<()> {
    if let Ok(places) = env::var(VICTIM) {
        let Chains { sql, mut outboxes, mut sinks, .. } = chains(&places).await?;
        let (one, other) = (publish_for_ever(&sql[0]), publish_for_ever(&sql[2]));
        tokio::try_join!(
            one,
            other,
            outboxes.0.run(),
            outboxes.1.run(),
            sinks.0.run(),
            sinks.1.run()
        )?;
        return Ok(());
    }
    let kills: u64 = env::var("PRKDB_KILLS").map_or(Ok(3), |kills| kills.parse())?;
    let (dir, databases) =
        (tempfile::tempdir()?, [fresh().await?, fresh().await?, fresh().await?, fresh().await?]);
    let places = format!(
        "{}/data\n{}",
        dir.path().display(),
        databases.each_ref().map(|it| &*it.url).join("\n")
    );
    let server = databases[0].url.split(':').next().unwrap_or_default();
    let sql = chains(&places).await?.sql;
    for sql in &sql {
        sql.migrate::<(Entry, OutboxTable)>().await?;
    }
    for round in 0..kills {
        let mut program = Program::start(&places)?;
        program.work(&sql, round).await?;
        if server != "sqlite" {
            let mut restart = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../servers.sh"));
            restart.args(["crash", &env::var("PRKDB_SQL_DIR")?, server]).stdout(Stdio::null());
            ensure!(restart.status()?.success(), "{server} did not start again");
            program.work(&sql, round + 4).await?;
        }
    }
    let events = compare(chains(&places).await?).await?;
    Ok(writeln!(
        std::io::stderr(),
        "{server}: {kills} rounds of kills, {events:?} events, each delivered once"
    )?)
}

/// Finishes both chains, and returns the number of events in each.
async fn compare(
    Chains { db, client, sql, mut outboxes, mut sinks }: Chains,
) -> Result<[usize; 2]> {
    for start in [&sql[0], &sql[2]] {
        // Waits for a commit that the killed program had sent.
        start.raw("UPDATE entries SET id = id WHERE id % 2 = 1").execute().await?;
    }
    tokio::try_join!(outboxes.0.drain(), outboxes.1.drain())?;
    tokio::try_join!(sinks.0.catch_up(), sinks.1.catch_up())?;
    assert_eq!(db.snapshot::<Entry>().await?, sql[0].snapshot::<Entry>().await?);
    let partitions = client.describe_collection("entries").await?.partitions;
    let events = [written(&db, "entries")?, partitions.iter().map(|it| it.log_end as usize).sum()];
    for (chain, events) in sql.chunks(2).zip(events) {
        let entries = chain[0].snapshot::<Entry>().await?;
        assert_eq!(chain[1].snapshot::<Entry>().await?, entries);
        let transactions = entries.len() - 1;
        assert_eq!(events, 3 * transactions - 1, "events in the log");
    }
    // The run for the next server uses the same name, and counts its events from offset 0.
    let name = "entries".to_owned();
    client.drop_collection_with(wire::DropCollectionRequest { name, reuse_offsets: true }).await?;
    Ok(events)
}
