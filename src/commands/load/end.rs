//! Ends a run: writes the checkpoint, prints the result, and determines the exit code.

use std::{path::PathBuf, sync::atomic::Ordering, time::Duration};

use prkdb_documents::{
    exit,
    failure::{Failure, Outcome, Result, Stop},
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, timeout};

use super::{
    checkpoint,
    command_line::resume_command,
    job::{Job, Kind},
    pipeline::Pipeline,
    report::Tally,
    source::Source,
};
use crate::support::session::Session;

/// Time for unacknowledged batches after an interrupt.
const DRAIN: Duration = Duration::from_secs(5);

/// How a run ended, after its checkpoint was written.
pub(crate) enum End {
    /// At the end of the input, or at a rejected record.
    Finished,
    /// By a signal.
    Interrupted {
        /// Its error.
        failure: Failure,
        /// Whether a later run can continue.
        is_resumable: bool,
    },
}

/// Writes the last checkpoint, or removes it if the run is complete.
///
/// # Errors
/// 13.
pub(crate) fn finished(job: &Job<'_>, pipeline: &mut Pipeline<'_>) -> Result<End> {
    let is_complete = !pipeline.is_stopping;
    match &job.run.checkpoint {
        _ if job.run.dry_run => {}
        Some(path) if is_complete => checkpoint::remove(path)?,
        _ => pipeline.last_checkpoint()?,
    }
    Ok(End::Finished)
}

/// Waits for unacknowledged batches, and writes the checkpoint. Further errors are only printed: the exit code is
/// that of the interrupt. A pipe cannot be read again, so its records that wait for their batch are still sent.
pub(crate) async fn interrupted(
    job: &Job<'_>,
    pipeline: &mut Pipeline<'_>,
    source: &Source,
    code: u8,
) -> End {
    let started = Instant::now();
    let is_pipe = source.is_live && !job.run.dry_run;
    let mut sent = Ok(());
    if is_pipe {
        sent = timeout(DRAIN, pipeline.finish()).await.unwrap_or(Ok(()));
    }
    let drained = sent.and(pipeline.drain(DRAIN.saturating_sub(started.elapsed())).await);
    let saved = pipeline.last_checkpoint();
    let is_resumable = job.run.checkpoint.is_some() && saved.is_ok();
    let mut message = vec!["interrupted".to_owned()];
    for stop in [drained.err(), saved.err()].into_iter().flatten() {
        if let Stop::Failed(failure) = stop {
            message.push(failure.message());
        }
    }
    let records = pipeline.unanswered();
    if records > 0 {
        let they = if records == 1 { "record that was sent" } else { "records that were sent" };
        message.push(format!("{records} {they} may or may not be stored"));
    }
    let Tally { written, rejected, .. } = pipeline.tally;
    let handled = job.run.skip.saturating_add(written + rejected + records as u64);
    match source.records.load(Ordering::Relaxed).saturating_sub(handled) {
        1 if is_pipe => message.push("at least 1 record was read, but not sent".to_owned()),
        unsent @ 2.. if is_pipe => {
            message.push(format!("at least {unsent} records were read, but not sent"));
        }
        _ => {}
    }
    let mut failure = Failure::interrupted(code, message.join("; "));
    failure = failure.details(pipeline.tally.details(job.kind));
    if records > 0 {
        failure = failure.outcome(Outcome::Unknown);
    }
    if is_resumable {
        failure = failure.hint(format!("resume with: {}", resume_command(job)));
    }
    End::Interrupted { failure, is_resumable }
}

/// Writes the checkpoint after an error, and adds how to continue.
pub(crate) fn failed(job: &Job<'_>, pipeline: &mut Pipeline<'_>, stop: Stop) -> Stop {
    let Stop::Failed(failure) = stop else { return stop };
    if let Err(stop) = pipeline.last_checkpoint() {
        return stop;
    }
    let mut failure = failure.details(pipeline.tally.details(job.kind));
    let done = pipeline.tally.written;
    if done > 0 {
        let verb = if matches!(job.kind, Kind::Puts { .. }) { "put" } else { "produced" };
        // Batches that were in flight to other partitions may be stored too.
        let done = format!("at least {done} {verb} before it");
        // If the run can continue without a change, the exit code is that of the error.
        let is_refused = failure.exit() == exit::FAILURE;
        failure = if is_refused { failure.into_partial(done) } else { failure.after(done) };
    }
    match &job.run.checkpoint {
        Some(_) if job.run.resume && failure.code() == ErrorCode::UnknownProducer.name() => failure
            .context("cannot resume: the earlier run may have stored records beyond its checkpoint, and the cluster can no longer recognise them")
            .hint("find the last stored records with prkdb consume, and load the rest with --skip and a new checkpoint")
            .into(),
        Some(_) => {
            // Unless the error is temporary, resuming fails again until its cause is removed.
            let cause = failure.hint_text().filter(|_| !failure.is_transient());
            let first = cause.map_or_default(|hint| format!("{hint}; then "));
            failure.hint(format!("{first}resume with: {}", resume_command(job))).into()
        }
        None => failure.into(),
    }
}

/// Prints the counts and the result. `printed` is the result of printing the offsets.
///
/// # Errors
/// 8 if some records were stored and some rejected, 1 if none was stored, 130 or 143 after a signal.
pub(crate) fn conclude(
    session: &mut Session,
    job: &Job<'_>,
    tally: &Tally,
    elapsed: Duration,
    end: End,
    printed: Result,
) -> Result {
    let is_empty = tally.written == 0 && tally.rejected == 0;
    if is_empty && !job.run.allow_empty && matches!(end, End::Finished) {
        return Err(no_records(&job.input.name()).into());
    }
    let has_checkpoint = match &end {
        End::Interrupted { is_resumable, .. } => *is_resumable,
        End::Finished => tally.rejected > 0 && job.stops_at_error(),
    };
    let checkpoint = job.run.checkpoint.as_ref().filter(|_| has_checkpoint);
    let summarised = printed.and_then(|()| print_summary(session, job, tally, elapsed, checkpoint));
    if let End::Interrupted { failure, .. } = end {
        return Err(failure.into());
    }
    summarised?;
    if tally.misplaced > 0 {
        session.stderr.warning(&format!(
            "{} records were stored in the partition that the input specifies, although their keys \
             belong to another partition; with --repartition, the key decides",
            tally.misplaced
        ));
    }
    let Some((_, message)) = &tally.first_error else { return Ok(()) };
    let message = if job.stops_at_error() {
        message.clone()
    } else {
        format!("{} records rejected, the first: {message}", tally.rejected)
    };
    let failure =
        if tally.written > 0 { Failure::partial(message) } else { Failure::rejected(message) };
    Err(failure.details(tally.details(job.kind)).into())
}

pub(super) fn no_records(input: &str) -> Failure {
    Failure::rejected(format!("no records in {input}"))
        .hint("pass --allow-empty to accept an empty input")
}

fn print_summary(
    session: &mut Session,
    job: &Job<'_>,
    tally: &Tally,
    elapsed: Duration,
    checkpoint: Option<&PathBuf>,
) -> Result {
    if let Kind::Events { prints_offsets: true, .. } = job.kind {
        session.stderr.notice(&tally.produced_line(elapsed, job.run.dry_run));
    } else {
        let checkpoint = checkpoint.map(|path| path.display().to_string());
        tally.print(&mut session.output, job, elapsed, checkpoint.as_deref())?;
    }
    session.output.flush()
}
