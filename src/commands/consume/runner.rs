//! Runs the command of `consume --exec` for one record or one batch. It knows neither where records come from, nor how they are committed.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Write},
    os::{
        fd::AsFd as _,
        unix::{ffi::OsStrExt as _, fs::FileExt as _},
    },
    pin::pin,
    rc::Rc,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use prkdb_client::{Confirmation, ConsumedRecord, ErrorCode};
use prkdb_documents::failure::{Failure, Result, Stop};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::time::{Instant, sleep};

use super::{args::Args, print::Printer, retries::Fault};
use crate::support::{
    job::{Command, Event, Job},
    output::{Format, Output, OutputOptions},
    runtime::Signals,
    session::Session,
    stderr::Stderr,
};

/// Longest key that is passed in a variable.
const KEY_BYTES_MAX: usize = 64 << 10;
/// The variable that distinguishes a deletion from an empty value.
pub(super) const TOMBSTONE: &str = "PRKDB_RECORD_TOMBSTONE";
/// The exit codes with which a shell reports that it could not run a program.
const NOT_RUN: [u8; 2] = [126, 127];

/// A batch ends with the record that reaches this size.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// The records that one command gets.
pub(super) struct Task {
    pub(super) first: ConsumedRecord,
    pub(super) count: u64,
    pub(super) partitions: BTreeSet<u32>,
    /// The confirmations of the records after the first one.
    others: Vec<Confirmation>,
    input: Bytes,
}

impl Task {
    /// Confirms the records to their group.
    pub(super) fn done(self) {
        self.first.done();
        self.others.into_iter().for_each(Confirmation::done);
    }

    /// Describes the records for messages.
    pub(super) fn place(&self) -> String {
        let Self { first, count, .. } = self;
        let place =
            format!("offset {} of {}/{}", first.offset, first.collection(), first.partition);
        if *count == 1 { place } else { format!("the batch of {count} records from {place}") }
    }
}

/// How a command has ended.
pub(super) enum Delivery {
    /// With the exit code of a signal that arrived meanwhile.
    Succeeded(Option<u8>),
    Failed(Fault),
    /// It has timed out after a signal, so the record must not be delivered again.
    FailedWhileStopping(Fault),
}

pub(super) struct Runner<'a> {
    session: &'a Session,
    args: &'a Args,
    command: &'a OsStr,
    input: Input,
    /// The variable that describes this command to its children.
    parent: (&'static str, Option<OsString>),
    /// `None` after a failed command, until the next command starts.
    job: Option<Job>,
}

impl<'a> Runner<'a> {
    pub(super) async fn start(
        session: &'a Session,
        args: &'a Args,
        command: &'a OsStr,
        input: Input,
        cluster_id: Option<String>,
    ) -> Result<Self> {
        let parent = session.settings.for_children(cluster_id);
        Ok(Self {
            session,
            args,
            command,
            input,
            parent,
            job: Some(Job::start(session.stderr).await?),
        })
    }

    /// Allows the processes that successful commands have left behind to keep running.
    pub(super) async fn release_job(&mut self) {
        if let Some(job) = self.job.take() {
            job.release().await;
        }
    }

    /// Makes a task of a record, and of up to `limit - 1` further records that `more` returns.
    pub(super) fn task(
        &self,
        first: ConsumedRecord,
        limit: u64,
        mut more: impl FnMut() -> Option<ConsumedRecord>,
    ) -> Result<Task> {
        let partitions = BTreeSet::from([first.partition]);
        let mut task = Task {
            input: first.value.clone().unwrap_or_default(),
            first,
            count: 1,
            partitions,
            others: Vec::new(),
        };
        let Input(Some(options)) = &self.input else { return Ok(task) };
        let buffer = Buffer::default();
        let mut output = Output::to(Box::new(buffer.clone()), options.clone());
        let mut printer =
            Printer::begin(&mut output, &self.args.collection, self.args.format.clone())?;
        printer.record(&mut output, task.first.partition, &task.first.view())?;
        while task.count < limit
            && output.position() < BATCH_BYTES_MAX
            && let Some(record) = more()
        {
            task.count += 1;
            task.partitions.insert(record.partition);
            printer.record(&mut output, record.partition, &record.view())?;
            task.others.extend(record.into_confirmation());
        }
        printer.end(&mut output, Stderr { is_quiet: true, ..Stderr::plain() })?;
        output.warn_of_formulas(self.session.stderr);
        Ok(Task { input: buffer.0.take().into(), ..task })
    }

    /// Runs the command once.
    pub(super) async fn deliver(
        &mut self,
        signals: &mut Signals,
        task: &Task,
        place: &str,
        number: u32,
    ) -> Result<Delivery> {
        let input = file_in_memory(&task.input)
            .map_err(|error| Failure::io("start the command of --exec", &error))?;
        let command = self.command(&task.first, number);
        let job = match self.job.take() {
            Some(job) => self.job.insert(job),
            None => self.job.insert(Job::start(self.session.stderr).await?),
        };
        job.run(command, input.as_fd());
        let limit = self.args.processing_timeout();
        let mut overdue = pin!(sleep(limit));
        let mut signal = None;
        let mut signalled = Instant::now();
        let code = loop {
            let is_signalled = signal.is_some();
            let signals = &mut *signals;
            let next_signal = async move {
                if is_signalled { signals.second(signalled).await } else { signals.next().await }
            };
            tokio::select! {
                event = job.next_event() => match event {
                    Ok(Event::Exited(code)) => break code,
                    Ok(Event::Gone) => {}
                    Ok(Event::NotStarted(why)) => {
                        return Err(Failure::of(ErrorCode::Io, format!("start the command of --exec: {why}")).into());
                    }
                    Err(failure) => return Err(failure.context(format!("--exec at {place}")).into()),
                },
                () = &mut overdue => {
                    let fault = Fault::TimedOut(limit);
                    if signal.is_some() {
                        return Ok(Delivery::FailedWhileStopping(fault));
                    }
                    return Ok(Delivery::Failed(fault));
                }
                code = next_signal => {
                    signalled = Instant::now();
                    if signal.replace(code).is_some() {
                        return Err(Stop::Quiet(code));
                    }
                    self.session.stderr.notice("waiting for the running command; a second signal kills it");
                }
            }
        };
        if code == 0 {
            return Ok(Delivery::Succeeded(signal));
        }
        if let Some(signal) = signal.or_else(|| signals.next().now_or_never()) {
            // A service manager sends its signal to the command too, so the record is not at fault.
            self.session.stderr.warning(&format!(
                "the command was interrupted at {place}, which is not committed"
            ));
            return Err(Stop::Quiet(signal));
        }
        if NOT_RUN.contains(&code) {
            let message =
                format!("--exec: the command could not be run (exit code {code}) at {place}");
            return Err(Failure::usage(message).hint("check its name and its permissions").into());
        }
        Ok(Delivery::Failed(Fault::Exited(code)))
    }

    /// Kills what is left of the last command.
    pub(super) async fn kill_job(&mut self) {
        if let Some(job) = self.job.take()
            && let Err(survivors) = job.kill().await
        {
            self.session.stderr.warning(&survivors);
        }
    }

    fn command(&self, record: &ConsumedRecord, delivery: u32) -> Command {
        let key = record.key.as_ref().filter(|it| it.len() <= KEY_BYTES_MAX && !it.contains(&0));
        let of_record = [
            ("PRKDB_RECORD_PARTITION", Some(record.partition.to_string().into())),
            ("PRKDB_RECORD_OFFSET", Some(record.offset.to_string().into())),
            ("PRKDB_RECORD_TIMESTAMP", Some(record.timestamp_ms.to_string().into())),
            ("PRKDB_RECORD_KEY", key.map(|key| OsStr::from_bytes(key).to_owned())),
            (TOMBSTONE, record.value.is_none().then(|| "1".into())),
        ];
        let of_record =
            of_record.map(|(name, value)| (name, value.filter(|_| self.args.batch.is_none())));
        let variables = of_record.into_iter().chain([
            ("PRKDB_RECORD_COLLECTION", Some(record.collection().into())),
            ("PRKDB_RECORD_DELIVERY", Some(delivery.to_string().into())),
            self.parent.clone(),
        ]);
        Command {
            program: "/bin/sh".into(),
            arguments: vec!["-c".into(), self.command.to_owned()],
            variables: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
        }
    }
}

/// What a command reads: the value, or with these options the record as `consume` prints it.
pub(super) struct Input(Option<OutputOptions>);

#[derive(Clone, Default)]
struct Buffer(Rc<RefCell<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Input {
    pub(super) fn of(session: &mut Session, args: &Args) -> Result<Self> {
        let has_format = args.format.as_ref().map_or(session.is_format_named, |it| !it.is_empty());
        if args.batch.is_some() && !has_format {
            let failure =
                Failure::usage("--batch: needs -o or -f, because bare values have no separator");
            return Err(failure
                .hint("pass -o ndjson, or -f '%v\\n' for values without line breaks")
                .into());
        }
        // A format from the environment or a profile is meant for people, and must not change what a command reads.
        if !session.is_format_named {
            if args.format.is_none() {
                return Ok(Self(None));
            }
            session.output.options.format = Format::Plain;
        }
        // Refuse wrong options before the first record.
        Printer::begin(&mut session.output, &args.collection, args.format.clone())?;
        let options = session.output.options.clone();
        // A batch is a complete document, whose reader may skip the first row.
        let has_headers =
            options.has_headers && args.batch.is_some() && options.format == Format::Csv;
        Ok(Self(Some(OutputOptions { has_headers, is_coloured: false, ..options })))
    }
}

/// Returns a file with the whole input of a command. A pipe would end early if this process were killed while it writes, and
/// the command would handle a part of the record.
fn file_in_memory(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("record", MemfdFlags::CLOEXEC)?);
    file.write_all_at(content, 0)?;
    Ok(file)
}
