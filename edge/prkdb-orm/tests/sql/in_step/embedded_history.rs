//! An embedded sink while its collection, its table and its SQL database change at random. `PRKDB_SEED` selects the steps.
//!
//! After a successful `catch_up`, the table equals the collection. Rows that reference a live record never change, and every
//! acknowledged SQL write is visible to another connection.

use anyhow::{Context as _, Result, bail, ensure};
use prkdb::prelude::*;
use prkdb_orm::prelude::*;
use prkdb_testkit::Rng;
use prkdb_types::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::shop::{Order, Place, collections, fresh};

const STEPS: u64 = 60;
/// The record that rows of the table `notes` reference. Only a drop of the collection removes it.
const REFERENCED: i64 = 0;

#[derive(Collection, Table, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[collection(name = "seats")]
struct Seat {
    id: i64,
    #[index(unique)]
    number: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Write,
    Exchange,
    DropCollection,
    EmptyTable,
    DeleteRowAndRestart,
    Restart,
    /// Version 0.1.6 stored no rows for tables.
    Upgrade,
    SecondSink,
    ForeignKey,
    FailedScript,
}

struct History {
    place: Place,
    sql: SqlDb,
    db: PrkDb,
    other: PrkDb,
    sink: Sink<PrkDb>,
    random: Rng,
    last_number: i64,
    has_notes: bool,
}

fn sink(name: &str, db: &PrkDb, sql: &SqlDb) -> Sink<PrkDb> {
    Sink::new(name, db, sql).table::<Seat>()
}

impl History {
    async fn put(&mut self, id: i64) -> Result<()> {
        self.last_number += 1;
        Ok(self.db.put(&Seat { id, number: self.last_number }).await?)
    }

    async fn write(&mut self) -> Result<()> {
        for _ in 0..=self.random.below(5) {
            let id = self.random.pick(&[REFERENCED, 1, 2, 3, 4]);
            if id != REFERENCED && self.random.below(3) == 0 {
                self.db.delete::<Seat>(&id).await?;
            } else {
                self.put(id).await?;
            }
        }
        Ok(())
    }

    async fn drop_notes(&mut self) -> Result<()> {
        if std::mem::take(&mut self.has_notes) {
            self.place.run("DROP TABLE notes").await?;
        }
        Ok(())
    }

    fn restart(&mut self) {
        self.sink = sink("first", &self.db, &self.sql);
    }

    async fn second_sink(&mut self) -> Result<()> {
        let mut second = sink("second", &self.other, &self.sql);
        let rows = self.sql.snapshot::<Seat>().await?;
        if !rows.is_empty() {
            let refused = second.catch_up().await.err().context("a sink has replaced rows")?;
            ensure!(refused.code() == ErrorCode::TableMismatch, "{refused}");
            ensure!(self.sql.snapshot::<Seat>().await? == rows);
            self.place.run("DELETE FROM seats").await?;
        }
        second.catch_up().await?;
        if self.random.below(2) == 0 {
            self.restart();
        }
        let refused = self.sink.catch_up().await.err().context("two sinks share the table")?;
        ensure!(refused.code() == ErrorCode::ConflictDetected, "{refused}");
        self.other.put(&Seat { id: 9, number: self.last_number }).await?;
        second.catch_up().await?;
        ensure!(self.sql.snapshot::<Seat>().await? == self.other.snapshot::<Seat>().await?);
        self.place.run("DELETE FROM prkdb_sinks WHERE name = 'second'").await?;
        let refused = self.sink.catch_up().await.err().context("a sink has replaced rows")?;
        ensure!(refused.code() == ErrorCode::TableMismatch, "{refused}");
        self.place.run("DELETE FROM seats").await
    }

    async fn take(&mut self, step: Step, number: u64) -> Result<()> {
        if matches!(
            step,
            Step::EmptyTable | Step::SecondSink | Step::ForeignKey | Step::DropCollection
        ) {
            self.drop_notes().await?;
        }
        match step {
            Step::Write => self.write().await?,
            Step::Exchange => {
                if let [one, .., other] = self.db.snapshot::<Seat>().await?.as_slice() {
                    let mut transaction = self.db.transaction();
                    transaction.put(&Seat { id: one.id, ..*other })?;
                    transaction.put(&Seat { id: other.id, ..*one })?;
                    transaction.commit().await?;
                }
            }
            Step::DropCollection => {
                self.write().await?;
                let (caught_up, dropped) = tokio::join!(self.sink.catch_up(), async {
                    self.db.drop_collection("seats").await
                });
                caught_up?;
                dropped?;
            }
            Step::EmptyTable => self.place.run("DELETE FROM seats").await?,
            Step::DeleteRowAndRestart => {
                self.place.run("DELETE FROM seats WHERE id = 1").await?;
                self.restart();
            }
            Step::Restart => self.restart(),
            Step::Upgrade => {
                self.place.run("DELETE FROM prkdb_sinks WHERE name <> 'first'").await?;
                self.restart();
            }
            Step::SecondSink => self.second_sink().await?,
            Step::ForeignKey => {
                self.put(REFERENCED).await?;
                self.sink.catch_up().await?;
                let action = self.random.pick(&["NO ACTION", "CASCADE", "SET NULL"]);
                let key = format!("FOREIGN KEY (seat) REFERENCES seats (id) ON DELETE {action}");
                self.place.run(&format!("CREATE TABLE notes (seat BIGINT, {key}); INSERT INTO notes VALUES ({REFERENCED})")).await?;
                self.has_notes = true;
            }
            Step::FailedScript => {
                let script = self.random.pick(&["BEGIN; DELETE FROM missing; COMMIT", "BEGIN"]);
                ensure!(self.sql.raw(script).execute().await.is_err(), "{script} has succeeded");
            }
        }
        self.sql.insert(&Order { id: number, customer: 1, total: 1.0 }).await?;
        let visible = self.place.number("SELECT COUNT(*) FROM orders").await?;
        ensure!(visible == number.cast_signed(), "an acknowledged insert is not committed");
        self.check(step).await
    }

    async fn check(&mut self, step: Step) -> Result<()> {
        let has_writes = self.random.below(2) == 0;
        if has_writes {
            self.write().await?;
        }
        let caught_up = self.sink.catch_up().await;
        if self.has_notes {
            ensure!(
                self.place.number("SELECT COUNT(seat) FROM notes").await? == 1,
                "a note has changed"
            );
        }
        let only_updates = matches!(step, Step::Write | Step::ForeignKey | Step::FailedScript);
        let rows = match caught_up {
            Ok(done) => done.rows,
            Err(error)
                if self.has_notes
                    && !only_updates
                    && matches!(
                        error.code(),
                        ErrorCode::TableMismatch | ErrorCode::ReferenceViolation
                    ) =>
            {
                self.drop_notes().await?;
                self.sink.catch_up().await?.rows
            }
            Err(error) => bail!(error),
        };
        let is_idle =
            !has_writes && matches!(step, Step::Restart | Step::Upgrade | Step::FailedScript);
        ensure!(!is_idle || rows == 0, "the table was copied without a reason");
        let table = self.sql.snapshot::<Seat>().await?;
        let records = self.db.snapshot::<Seat>().await?;
        ensure!(table == records, "the table has {table:?}, and the collection {records:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedded_sink_equals_its_collection_and_changes_no_other_rows() -> Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Order>().await?;
    let (_dir, db) = collections()?;
    let (_other_dir, other) = collections()?;
    let mut sink = sink("first", &db, &sql);
    sink.catch_up().await?;
    let random = Rng::from_env();
    let mut history =
        History { place, sql, db, other, sink, random, last_number: 0, has_notes: false };
    let mut steps = Vec::new();
    for number in 1..=STEPS {
        let step = match history.random.below(16) {
            0..5 => Step::Write,
            5..7 => Step::Exchange,
            7..9 => Step::ForeignKey,
            9 => Step::DropCollection,
            10 => Step::EmptyTable,
            11 => Step::DeleteRowAndRestart,
            12 => Step::Restart,
            13 => Step::Upgrade,
            14 => Step::SecondSink,
            _ => Step::FailedScript,
        };
        steps.push(step);
        history.take(step, number).await.with_context(|| format!("after {steps:?}"))?;
    }
    Ok(())
}
