//! `consume --exec`: runs a shell command for each record or batch, and commits the records after the command has
//! succeeded, or after a dead letter is stored.

use std::{ffi::OsStr, time::Duration};

use futures_util::FutureExt as _;
use prkdb_client::{Client, CollectionPartition, ConsumedRecord, ErrorCode};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::shell::name_with;
use tokio::time::{Instant, sleep};

use super::{
    args::Args,
    dead_letters::DeadLetters,
    group,
    retries::{DEAD_LETTERS_IN_A_ROW_MAX, Fault, Next, Retries},
    runner::{Delivery, Input, Runner, TOMBSTONE, Task},
    source::{Outages, PAUSE, Source, open},
};
use crate::support::{
    runtime::{Signals, runtime},
    session::{self, Session},
    stderr::Stderr,
};

/// Runs `consume --exec`.
///
/// # Errors
/// 1 if a command fails, 2 if it cannot be run, 8 after dead letters, 130 or 143 after a signal; otherwise as `consume`.
pub(super) fn run(session: &mut Session, args: &Args, command: &OsStr) -> Result {
    if args.processing_timeout().is_zero() {
        return Err(
            Failure::usage("--processing-timeout: must be greater than 0 with --exec").into()
        );
    }
    if args.retry_delay.is_some() && args.max_deliveries.is_none() {
        session.stderr.warning("--retry-delay has no effect without --max-deliveries");
    }
    let input = Input::of(session, args)?;
    let limit = args.count.into_iter().chain(session.output.take_limit()).min();
    let session = &*session;
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let mut signals = Signals::new()?;
        let opening = async {
            let dead_letters = Box::pin(DeadLetters::open(session, args)).await?;
            Ok::<_, Stop>((dead_letters, open(session, args).await?))
        };
        let (dead_letters, (source, client, until)) = tokio::select! {
            opened = opening => opened?,
            code = signals.next() => return Err(Stop::Quiet(code)),
        };
        let (outages, stderr) = (Outages::new(args, &client, session.stderr), session.stderr);
        let runner = Runner::start(session, args, command, input, client.cluster_id()).await?;
        let mut handler = Handler {
            args,
            session,
            client: &client,
            runner,
            source,
            retries: Retries::of(args),
            dead_letters,
            signals,
            outages,
            stderr,
            has_seen_tombstone: false,
        };
        let ended = Box::pin(handler.handle_all(limit.unwrap_or(u64::MAX))).await;
        handler.outages.report_trimmed(&handler.source);
        if ended.is_ok() {
            handler.runner.release_job().await;
        }
        // Kill what is left of a failed command before another member can get its record.
        handler.runner.kill_job().await;
        let Handler { source, outages, dead_letters, .. } = handler;
        let is_member = matches!(source, Source::Group(_));
        let left = source.leave(&outages, &ended).await;
        let is_at_end = ended?;
        left?;
        if is_at_end && is_member {
            group::warn_of_unread(session, &client, args, &until).await;
        }
        dead_letters.map_or(Ok(()), |it| it.conclude())
    });
    runtime.shutdown_background();
    ended
}

struct Handler<'a> {
    args: &'a Args,
    session: &'a Session,
    client: &'a Client,
    runner: Runner<'a>,
    source: Source,
    retries: Retries,
    dead_letters: Option<DeadLetters<'a>>,
    signals: Signals,
    outages: Outages,
    stderr: Stderr,
    has_seen_tombstone: bool,
}

/// What has become of a record.
enum Handled {
    /// It can be committed. With the exit code of a signal that arrived meanwhile.
    Done(Option<u8>),
    /// The member has lost its partition.
    Dropped,
}

impl Handler<'_> {
    /// Handles at most `limit` records. Returns whether it has reached the end of the partitions.
    async fn handle_all(&mut self, limit: u64) -> Result<bool> {
        let mut left = limit;
        while left > 0 {
            let Some(record) = self.next_record().await? else {
                // The offsets after the last record may have been removed, or belong to an aborted transaction.
                self.commit().await?;
                return Ok(true);
            };
            let (size, mut error) = (self.args.batch.unwrap_or(1).min(left), None);
            let task = self.runner.task(record, size, || {
                self.source.next_record().now_or_never()??.map_err(|it| error = Some(it)).ok()
            })?;
            let handled = self.handle(&task).await?;
            if let Handled::Done(signal) = handled {
                left -= task.count;
                task.done();
                self.commit().await?;
                if let Some(code) = signal {
                    return Err(Stop::Quiet(code));
                }
            }
            // The next read repeats a retryable error, but reports any other error as the end of the records.
            if let Some(error) = error.filter(|it| !it.is_retryable()) {
                return Err(session::failure(&error).into());
            }
            if let Some(code) = self.signals.next().now_or_never() {
                return Err(Stop::Quiet(code));
            }
        }
        Ok(false)
    }

    async fn next_record(&mut self) -> Result<Option<ConsumedRecord>> {
        loop {
            let next = tokio::select! {
                biased;
                code = self.signals.next() => return Err(Stop::Quiet(code)),
                next = self.outages.reachability.bound(self.source.next_record().map(Option::transpose)) => next,
                () = sleep(PAUSE), if self.outages.skips_trimmed => {
                    self.outages.report_trimmed(&self.source);
                    continue;
                }
            };
            self.outages.report_trimmed(&self.source);
            match next {
                Ok(record) => {
                    self.outages.resume();
                    return Ok(record);
                }
                Err(error) if self.outages.is_patient(&self.source, &error) => sleep(PAUSE).await,
                Err(error) => return Err(session::failure(&error).into()),
            }
        }
    }

    /// Delivers a record until its command succeeds, or until it has had its last delivery.
    async fn handle(&mut self, task: &Task) -> Result<Handled> {
        let (record, place) = (&task.first, task.place());
        if self.args.batch.is_none() {
            self.report_first_tombstone(record, &place);
        }
        let mut number = 1;
        loop {
            let fault = match self.runner.deliver(&mut self.signals, task, &place, number).await? {
                Delivery::Succeeded(signal) => {
                    self.retries.note_success();
                    return Ok(Handled::Done(signal));
                }
                Delivery::Failed(fault) => fault,
                Delivery::FailedWhileStopping(fault) => {
                    return Err(self.failure(record, &place, fault, number).into());
                }
            };
            self.runner.kill_job().await;
            match self.retries.after(fault, number) {
                Next::Retry(pause) => {
                    number += 1;
                    let delay = humantime::format_duration(pause);
                    self.stderr.notice(&format!(
                        "{place} failed ({fault}); delivery {number} follows in {delay}"
                    ));
                    if !self.pause(task, pause).await? {
                        self.check_collection_exists().await?;
                        self.stderr.warning(&format!(
                            "this member has lost the partition, so it does not retry or commit {place}"
                        ));
                        return Ok(Handled::Dropped);
                    }
                }
                Next::DeadLetter => {
                    self.write_dead_letter(record, &place, fault, number).await?;
                    return Ok(Handled::Done(None));
                }
                Next::Stop => return Err(self.failure(record, &place, fault, number).into()),
                Next::Outage => {
                    let why = format!(
                        "it is not stored as a dead letter, because {DEAD_LETTERS_IN_A_ROW_MAX} records have failed since the last success"
                    );
                    let hint = "fix the command or the service that it uses, and start consume again; to reject invalid \
                                records without this limit, exit with code 65";
                    return Err(self
                        .failure(record, &place, fault, number)
                        .after(why)
                        .hint(hint)
                        .into());
                }
            }
        }
    }

    /// Waits before the next delivery. Returns false as soon as the member has lost all partitions of the task. If it
    /// keeps any, the whole task is delivered again, because the next commit would skip its records there.
    ///
    /// The member can release a partition only here, and never while a command of that partition runs.
    async fn pause(&mut self, task: &Task, pause: Duration) -> Result<bool> {
        let named = |partition: &u32| CollectionPartition {
            collection: task.first.collection().into(),
            partition: *partition,
        };
        let started = Instant::now();
        loop {
            tokio::select! {
                biased;
                code = self.signals.next() => return Err(Stop::Quiet(code)),
                () = sleep(pause.saturating_sub(started.elapsed()).min(PAUSE)) => {}
            }
            if let Source::Group(member) = &mut self.source {
                // Ignore a retryable error here. If it persists, the next read or commit reports it.
                if let Some(error) =
                    member.keep_alive(true).await.err().filter(|it| !it.is_retryable())
                {
                    return Err(session::failure(&error).into());
                }
                if !task
                    .partitions
                    .iter()
                    .any(|partition| member.has_unprocessed(&named(partition)))
                {
                    return Ok(false);
                }
            }
            if started.elapsed() >= pause {
                return Ok(true);
            }
        }
    }

    /// A member also loses the partitions of a collection that is dropped.
    async fn check_collection_exists(&self) -> Result {
        let client = self.client.with_deadline(self.session.deadline());
        match Box::pin(client.metadata(&[&self.args.collection])).await {
            Err(error) if error.code() == ErrorCode::CollectionNotFound => {
                Err(session::failure(&error).into())
            }
            _ => Ok(()),
        }
    }

    async fn write_dead_letter(
        &mut self,
        record: &ConsumedRecord,
        place: &str,
        fault: Fault,
        deliveries: u32,
    ) -> Result {
        let Some(dead_letters) = &mut self.dead_letters else {
            return Err(self.failure(record, place, fault, deliveries).into());
        };
        if let Some(code) = self.signals.next().now_or_never() {
            return Err(Stop::Quiet(code));
        }
        let name = dead_letters.name;
        tokio::select! {
            biased;
            written = Box::pin(dead_letters.write(record, fault, deliveries)) => written.map_err(|stop| match stop {
                Stop::Failed(failure) => {
                    failure.context(format!("store {place} in {name}")).after("the record is not committed").into()
                }
                quiet @ Stop::Quiet(_) => quiet,
            })?,
            code = self.signals.next() => {
                self.stderr.warning(&format!("{place} is not committed, but may already be in {name}"));
                return Err(Stop::Quiet(code));
            }
        }
        let times = if deliveries == 1 { "once".to_owned() } else { format!("{deliveries} times") };
        self.stderr.warning(&format!("{place} failed {times} ({fault}), and is now in {name}"));
        Ok(())
    }

    /// Returns the error that stops `consume` at a record.
    fn failure(&self, record: &ConsumedRecord, place: &str, fault: Fault, number: u32) -> Failure {
        let (collection, partition) = (record.collection(), record.partition);
        let delivery = if number > 1 { format!(", in delivery {number}") } else { String::new() };
        let message = match fault {
            Fault::Exited(code) => {
                format!("--exec: the command exited with code {code} at {place}{delivery}")
            }
            Fault::TimedOut(_) => {
                let message = format!("--exec: the command {fault} at {place}{delivery}");
                return Failure::command_failed(message).hint("raise --processing-timeout");
            }
        };
        let hint = match &self.args.group {
            _ if self.args.batch.is_some() => {
                "no record of the batch is committed; to find the record that fails, run the command without --batch".to_owned()
            }
            Some(group) if matches!(self.source, Source::Group(_)) => {
                let options =
                    format!("--topic {collection}:{partition} --to-offset {}", record.offset + 1);
                let skip = self
                    .session
                    .settings
                    .command(format!("reset-offset {}", name_with(group, &options)));
                format!(
                    "the next run starts with this record; to skip it, wait until the group has no members, and run: {skip}"
                )
            }
            _ => "with --group, the next run would start with this record".to_owned(),
        };
        Failure::command_failed(message).hint(hint)
    }

    fn report_first_tombstone(&mut self, record: &ConsumedRecord, place: &str) {
        if record.value.is_none() && !std::mem::replace(&mut self.has_seen_tombstone, true) {
            self.stderr.notice(&format!(
                "the record at {place} is a deletion; for such records, the command gets no value and {TOMBSTONE}=1"
            ));
        }
    }

    /// Commits the records so far. During an outage it retries, because the next command must not run before that.
    async fn commit(&mut self) -> Result {
        let Source::Group(member) = &mut self.source else { return Ok(()) };
        let started = Instant::now();
        loop {
            let failure = match self.outages.reachability.bound(member.commit()).await {
                Ok(()) => return Ok(()),
                Err(error) if error.code() == ErrorCode::NotOwner => {
                    self.stderr.warning(
                        "this member has lost a partition, so its last record may be handled again",
                    );
                    return Ok(());
                }
                Err(error) => session::failure(&error),
            };
            let is_over =
                started.elapsed() >= self.outages.patience || self.outages.reachability.is_lost();
            if !failure.is_transient() || is_over {
                return Err(failure.into());
            }
            tokio::select! {
                () = sleep(PAUSE) => {}
                code = self.signals.next() => return Err(Stop::Quiet(code)),
            }
        }
    }
}
