//! Executes a run.

use std::sync::Arc;

use prkdb_client::{Client, WriterOptions};
use prkdb_documents::failure::{Failure, Result, Stop};
use tokio::time::Instant;

use super::{
    atomic::{self, Condition},
    checkpoint::{self, Rejected, State},
    end::{conclude, failed, finished, interrupted},
    fingerprint::Input,
    job::{Job, Kind},
    link::Link,
    offsets::Offsets,
    open::From,
    parsing::Parsing,
    pipeline::{Pipeline, Stamps},
    prepare::{Prepared, limit, open_writer, options, prepare, purpose},
    read::InputPosition,
    rejects::{self, Rejects},
    report::Tally,
    resume::{restore, snapshot},
    source::Source,
};
use crate::{
    archive::PointBefore,
    support::{
        progress::Progress,
        runtime::{Signals, runtime},
        session::Session,
        writer::Writer,
    },
};

/// Executes a run.
///
/// # Errors
/// 8 if some records were stored and some rejected, 1 if none was stored, 7 if a checkpoint does not match.
pub(crate) fn run(session: &mut Session, job: &Job<'_>) -> Result {
    check_options(session, job)?;
    session.wait_for_restarts();
    runtime()?.block_on(async {
        let signals = Signals::new()?;
        Box::pin(start(session, job, signals)).await
    })
}

/// Executes a run as one transaction.
///
/// # Errors
/// 7 if a condition does not hold, 1 if a record is rejected or the input is too large.
pub(crate) fn run_atomic(session: &mut Session, job: &Job<'_>, conditions: &[Condition]) -> Result {
    check_options(session, job)?;
    runtime()?.block_on(Box::pin(atomic::run(session, job, conditions)))
}

fn check_options(session: &Session, job: &Job<'_>) -> Result {
    if session.output.options.limit.is_some() {
        let message = format!("{} --limit: it does not limit the input", job.kind.command());
        let hint = "to load only the first records, pass them through head";
        return Err(Failure::usage(message).hint(hint).into());
    }
    check_input_options(job)
}

pub(super) fn check_input_options(job: &Job<'_>) -> Result {
    if job.input.ragged_rows
        && matches!(&job.parsing, Parsing::Table(table) if table.value_column.is_none())
    {
        return Err(Failure::usage("--ragged-rows: needs --value-column").into());
    }
    if job.input.no_header_row && matches!(&job.parsing, Parsing::Table(table) if table.has_header)
    {
        let failure = Failure::usage("--no-header-row: the columns then have no names");
        return Err(failure
            .hint("select the key and the value by number, with --key-column and --value-column")
            .into());
    }
    rejects::check(job)
}

async fn start(session: &mut Session, job: &Job<'_>, mut signals: Signals) -> Result {
    let started = Instant::now();
    let preparing = prepare(session, job);
    let Prepared { mut link, mut options, state: noted, client } = tokio::select! {
        prepared = preparing => prepared?,
        code = signals.next() => return Err(Stop::Quiet(code)),
    };
    let state = noted.as_ref().filter(|_| job.run.resume);
    let place = state.map_or_else(InputPosition::default, State::place);
    let mut source = tokio::select! {
        source = Source::start_beside(job, place, None) => source?,
        code = signals.next() => return Err(interrupted_early(job, code)),
    };
    source.notices.iter().for_each(|notice| notice.print(session.stderr));
    let point = tokio::select! {
        point = announce_point(session, job, client.clone(), state) => point?,
        code = signals.next() => return Err(interrupted_early(job, code)),
    };
    // A pipe can run for days.
    let is_endless = source.is_live && job.run.checkpoint.is_none();
    if is_endless {
        options.stamps = Stamps::Clock(Arc::clone(&session.options.clock));
        if let Link::Puts(puts) = &mut link {
            puts.stamps = options.stamps.clone();
        }
    }
    let progress = Progress::new(session.stderr.has_progress, source.size);
    let mut pipeline = Pipeline::new(link, options, progress);
    pipeline.stderr = Some(session.stderr);
    if let Some(client) = client.filter(|_| is_endless) {
        pipeline.watch_partitions(&client);
    }
    let known = state.map_or_else(Rejected::default, |state| state.rejects);
    pipeline.with_rejects(open_rejects(job, known, source.header_row.as_deref())?);
    if let Some(state) = state {
        restore(&mut pipeline, state);
        pipeline.tally.writer = Some(Writer::of(pipeline.producer_id()));
    }
    if let Kind::Events { prints_offsets: true, .. } = job.kind {
        pipeline.with_offsets(Offsets::begin(&mut session.output)?);
    }
    if let (Some(path), Some(state)) = (&job.run.checkpoint, noted) {
        keep_checkpoint(job, &mut pipeline, path, State { restore_point: point, ..state })?;
    }
    let ended = tokio::select! {
        // The last line of a pipe must not be accepted after a signal.
        biased;
        code = signals.next() => Ok(Some(code)),
        ended = pipeline.run(&mut source) => ended.map(|()| None),
    };
    pipeline.tally.skipped = source.skipped.load(std::sync::atomic::Ordering::Relaxed);
    let ended = match ended {
        Ok(Some(code)) => Ok(Box::pin(interrupted(job, &mut pipeline, &source, code)).await),
        Ok(None) => finished(job, &mut pipeline),
        Err(stop) => Err(failed(job, &mut pipeline, stop)),
    };
    let tally = pipeline.tally();
    // A revert would append the earlier event of each key again.
    let revertible = pipeline.revertible_writer().filter(|_| matches!(job.kind, Kind::Puts { .. }));
    let offsets = pipeline.take_offsets();
    drop(pipeline);
    source.report_doubts(session.stderr);
    let printed = offsets.map_or(Ok(()), |offsets| offsets.end(session.stderr));
    let concluded = ended
        .and_then(|end| conclude(session, job, &tally, started.elapsed(), end, printed))
        .and_then(|()| source.check_keys(job));
    if let Some(writer) = revertible {
        writer.offer_undo(session, &job.collection);
    }
    concluded
}

/// Prints the restore point that undoes a load, and returns it if `--restore-point` has taken it.
async fn announce_point(
    session: &Session,
    job: &Job<'_>,
    client: Option<Client>,
    resumed: Option<&State>,
) -> Result<Option<PointBefore>> {
    let first = resumed.and_then(|state| state.restore_point);
    let Some((option, client)) = job.restore_point.zip(client) else { return Ok(first) };
    if job.run.resume {
        return option.announce_again(session, first, &job.collection).map(|()| first);
    }
    let announced = option.announce(session, &client, &job.collection).await;
    Ok(announced.map_err(|failure| failure.after("no record was sent"))?)
}

/// Lets the pipeline save its progress in the checkpoint at `path`.
fn keep_checkpoint<'a>(
    job: &Job<'_>,
    pipeline: &mut Pipeline<'a>,
    path: &'a std::path::Path,
    mut state: State,
) -> Result {
    if job.run.resume && std::mem::take(&mut state.producer.is_settled) {
        // From here on, the run may store records beyond its checkpoint.
        checkpoint::write(path, &state)?;
    }
    let input = Input::of(&job.input.file, job.parsing.has_lines())?;
    pipeline.with_save(Box::new(move |pipeline, rejects| {
        checkpoint::write(path, &snapshot(pipeline, rejects, &input, state.clone())?)
    }));
    if !job.run.resume {
        // From here on, a later run can continue after any failure.
        pipeline.checkpoint()?;
    }
    Ok(())
}

/// Returns the result of a signal while the first rows are inspected. A pipe cannot return what was read from it.
fn interrupted_early(job: &Job<'_>, code: u8) -> Stop {
    if !job.input.is_pipe() {
        return Stop::Quiet(code);
    }
    Failure::interrupted(
        code,
        "interrupted; no record was sent, even if some were read from the pipe",
    )
    .into()
}

pub(super) fn open_rejects(
    job: &Job<'_>,
    known: Rejected,
    header_row: Option<&[u8]>,
) -> Result<Option<Rejects>> {
    let Some(path) = &job.run.rejects else { return Ok(None) };
    let mut rejects = Rejects::open(path, known, job.parsing.terminator())?;
    if let Some(row) = header_row {
        rejects.header_row(row)?;
    }
    Ok(Some(rejects))
}

/// Stores records from memory, as the command does from a file.
///
/// # Errors
/// As [`run`].
pub(crate) async fn from_memory(
    session: &Session,
    client: &Client,
    bytes: Vec<u8>,
    job: &Job<'_>,
) -> Result<Tally> {
    let mut source = Source::start(&From::Bytes(bytes.into()), job, InputPosition::default())?;
    let partitions = client.partitions(&job.collection).await?;
    let writer = WriterOptions { purpose: purpose(job.kind), ..WriterOptions::default() };
    let (writer, answers) = open_writer(session, client, &job.collection, writer).await?;
    let mut options = options(session, job);
    limit(&mut options, &writer.limits());
    let link = Link::Batches { writer, answers, partitions };
    let progress = Progress::new(session.stderr.has_progress, source.size);
    let mut pipeline = Pipeline::new(link, options, progress);
    pipeline.run(&mut source).await?;
    Ok(pipeline.tally())
}
