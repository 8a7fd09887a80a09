//! `batch-put --sync`: writes only the differences between a file and a collection.
//!
//! The whole file and the whole plan are checked before the first write. [`contents`] reads the file, [`plan`] compares it with a scan,
//! and [`refusal`] applies the limits. [`writes`] then reads the file again for the values, and [`execution`] sends them. Every write
//! is conditional on the version that the scan has found.

mod args;
mod bugs;
mod contents;
mod execution;
mod input;
#[cfg(test)]
mod model;
mod plan;
mod refusal;
mod writes;

use std::cell::Cell;

use prkdb_client::wire;
use prkdb_documents::failure::{Failure, Result, Stop};

pub(crate) use self::args::SyncArgs;
use self::{
    args::Rules,
    execution::{Execution, Written, leaves_doubt, with_own_hint},
    input::OpenFile,
    plan::{Action, Counts, Plan},
    writes::{Write, Writes},
};
use super::{
    atomic::{self, Changes, Condition, Origin},
    conditional::REQUESTS,
    job::Job,
    prepare::metadata,
    run::check_input_options,
};
use crate::support::{
    conditional::{GROUP_WRITES, Remote},
    output::{Cell as Field, Column, Kind, Listing, Object, Output},
    progress::Progress,
    runtime::block_on_with_output,
    session::Session,
    writer::Writer,
};

const PLAN: Listing = Listing {
    schema: "prkdb.batch-put-plan/1",
    columns: &[Column::new("KEY", "key", Kind::Bytes), Column::new("ACTION", "action", Kind::Text)],
    empty: "(no differences)",
};

/// The counts of the result, with their names after a load and in a plan.
const RESULT: [(Action, &str, &str); 5] = [
    (Action::Insert, "inserted", "to insert"),
    (Action::Update, "updated", "to update"),
    (Action::Delete, "deleted", "to delete"),
    (Action::Unchanged, "unchanged", "unchanged"),
    (Action::Kept, "kept", "kept"),
];

/// Makes a collection equal to a file. With `atomic`, it writes one transaction, which also has these conditions.
///
/// # Errors
/// 1 if the file is invalid, 7 if the collection or the plan is refused, 8 for any failure after the first write.
pub(crate) fn run_sync(
    session: &mut Session,
    mut job: Job<'_>,
    rules: &Rules,
    atomic: Option<&[Condition]>,
) -> Result {
    if session.output.options.limit.is_some() && !job.run.dry_run {
        let failure = Failure::usage("--sync --limit: it limits only the rows of --dry-run");
        return Err(failure.hint("limit the changes with --max-delete and --max-update").into());
    }
    check_input_options(&job)?;
    // The rules have these options, so the reader must not apply them too.
    job.keeps_last = true;
    job.shape.ttl = None;
    let input = OpenFile::new(&job, session.stderr)?;
    let written = Written::default();
    let is_explained = Cell::new(job.run.dry_run);
    session.wait_for_restarts();
    let ended = block_on_with_output(session, async |session, output| {
        let remote =
            Remote { session, client: session.streaming_client().await?, name: &job.collection };
        let run = Run {
            session,
            job: &job,
            rules,
            remote,
            input,
            written: &written,
            is_explained: &is_explained,
        };
        Box::pin(run.load(output, atomic)).await
    });
    ended
        .map_err(|stop| with_own_hint(stop, written.writer.get().is_some()))
        .map_err(|stop| if is_explained.get() { stop } else { written.explain(stop) })
}

struct Run<'a> {
    session: &'a Session,
    job: &'a Job<'a>,
    rules: &'a Rules,
    remote: Remote<'a>,
    input: OpenFile<'a>,
    written: &'a Written,
    /// An error does not need to report what was written, because this is a dry run or the commit has reported it.
    is_explained: &'a Cell<bool>,
}

/// The transaction of `--atomic`.
struct Transaction {
    changes: Changes,
    conditions: Vec<Condition>,
}

impl Transaction {
    fn add(&mut self, Write { change, condition }: Write) -> Result {
        let version = match condition {
            prkdb_client::Condition::Absent => None,
            prkdb_client::Condition::Version(version) => Some(version),
        };
        self.conditions.push(Condition::new(change.key.clone(), version));
        self.changes.add(&change.key, change.value)
    }
}

impl Run<'_> {
    async fn load(&self, output: &mut Output, atomic: Option<&[Condition]>) -> Result {
        let client = self.remote.client.with_deadline(self.session.deadline());
        // Only a load reports a missing permission to write.
        let metadata = if self.job.run.dry_run {
            client.metadata(&[self.remote.name]).await?
        } else {
            metadata(self.session, &client, self.job).await?
        };
        let limits = metadata.limits.unwrap_or_default();
        let transaction = |conditions: &[Condition]| -> Result<Transaction> {
            let changes = Changes::new(metadata, conditions, Origin::Plan)?;
            Ok(Transaction { changes, conditions: conditions.to_vec() })
        };
        let transaction = atomic.map(transaction).transpose()?;
        if self.job.run.dry_run {
            return Box::pin(self.print_plan(output, &limits, transaction)).await;
        }
        let plan = Plan::make(&self.remote, &self.input, self.rules, &limits, None).await?;
        refusal::check_plan(&plan, self.rules, false)?;
        let counts = plan.counts;
        Box::pin(self.write(plan, transaction)).await?;
        let summary = RESULT.map(|(action, name, _)| format!("{} {name}", counts.of(action)));
        let document = self.result(Object::document("prkdb.batch-put-sync/1"), counts);
        output.done(&document, &summary.join(", "))?;
        output.flush()
    }

    fn result(&self, mut object: Object, counts: Counts) -> Object {
        object.add("collection", self.remote.name);
        for (action, name, _) in RESULT {
            object.add(name, counts.of(action));
        }
        object.add("writer", self.written.writer.get());
        object
    }

    async fn print_plan(
        &self,
        output: &mut Output,
        limits: &wire::Limits,
        mut transaction: Option<Transaction>,
    ) -> Result {
        let mut rows = output.begin(PLAN)?;
        let mut print = |key: &[u8], action: Action| {
            rows.row(output, &[Field::Bytes(key.to_vec()), action.name().into()])
        };
        let plan =
            Plan::make(&self.remote, &self.input, self.rules, limits, Some(&mut print)).await?;
        let counts = plan.counts;
        let mut verdict = refusal::check_plan(&plan, self.rules, true);
        // Only the file has the keys to insert.
        let mut writes = Writes::open(plan, &self.input, self.rules, GROUP_WRITES).await?;
        while let Some(group) = writes.next_group().await? {
            for write in group {
                if write.action() == Action::Insert {
                    print(&write.change.key, Action::Insert)?;
                }
                if let Some(transaction) = &mut transaction {
                    verdict = verdict.and_then(|()| transaction.add(write));
                }
            }
        }
        rows.end_with(output, &self.session.stderr, &self.result(Object::default(), counts))?;
        let summary = RESULT.map(|(action, _, name)| format!("{} {name}", counts.of(action)));
        self.session.stderr.notice(&format!("plan: {}", summary.join(", ")));
        verdict?;
        match transaction {
            Some(transaction) => self.commit(&transaction, || ()).await,
            None => Ok(()),
        }
    }

    async fn write(&self, plan: Plan, transaction: Option<Transaction>) -> Result {
        let (counts, before) = (plan.counts, plan.before.clone());
        let writer = Writer::draw_for_conditional_load()?;
        self.remote.client.pin_writes(writer.producer_ids(), before.collection.id);
        let announce = || {
            if self.written.writer.replace(Some(writer)).is_none() {
                writer.print_undo(self.session, self.remote.name);
            }
        };
        if let Some(restore_point) = self.job.restore_point.filter(|_| counts.writes() > 0) {
            let announced =
                restore_point.announce(self.session, &self.remote.client, self.remote.name);
            announced.await.map_err(|failure| *failure)?;
        }
        let mut writes = Writes::open(plan, &self.input, self.rules, GROUP_WRITES).await?;
        let Some(mut transaction) = transaction else {
            let progress =
                Progress::of_task(self.session.stderr.has_progress, "writing", counts.writes());
            let execution = Execution {
                target: &self.remote,
                before: &before,
                written: self.written,
                concurrency: usize::from(self.job.sending.window) * REQUESTS,
                rate: self.job.run.rate,
                before_group: &announce,
                after_write: &|| progress.advance(1),
            };
            return execution.run(writes).await;
        };
        while let Some(group) = writes.next_group().await? {
            group.into_iter().try_for_each(|write| transaction.add(write))?;
        }
        let before_send = || {
            announce();
            self.written.in_doubt.set(counts.writes());
        };
        self.commit(&transaction, before_send).await.inspect_err(|stop: &Stop| {
            self.is_explained.set(!(self.written.has_written() && leaves_doubt(stop)));
        })?;
        self.written.in_doubt.set(0);
        self.written.counts.set(counts);
        Ok(())
    }

    /// Checks the conditions, and commits unless this is a dry run or nothing changes.
    async fn commit(&self, transaction: &Transaction, before_send: impl Fn()) -> Result {
        let Transaction { changes, conditions } = transaction;
        // The timeout does not include the comparison.
        let client = self.remote.client.with_deadline(self.session.deadline());
        Box::pin(atomic::commit(self.session, &client, self.job, changes, conditions, before_send))
            .await
    }
}
