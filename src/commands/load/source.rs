//! Reads and parses the input ahead in a thread, with limited memory.

use std::{
    fs::File,
    io::{self, BufRead as _},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_documents::{
    failure::{Failure, Result, Stop},
    timestamp::Timestamp,
};
use tokio::sync::{mpsc, oneshot};

use super::{
    input_zone::InputZone,
    inspect::{Inspected, Judge, Notice},
    job::{Job, Kind},
    open::{From, Opened},
    parsing::Parsing,
    read::{
        Input, InputPosition, Item, Reader, Record, Scanner, Shape, Table, skip_lines, spaced_name,
        without_bom,
    },
    repeated_keys::RepeatedKeys,
};
use crate::support::{output::escape_bytes, panic, stderr::Stderr};

/// Size of the records that are passed on at once.
const CHUNK_BYTES: usize = 256 << 10;
/// Length of the queue, in chunks.
const CHUNKS: usize = 4;

/// Records that the thread passes on together.
pub(crate) type Chunk = io::Result<Vec<Item>>;

/// Records that were read ahead.
pub(crate) struct Source {
    /// Chunks of records.
    pub chunks: mpsc::Receiver<Chunk>,
    /// Number of skipped lines: empty ones and comments.
    pub skipped: Arc<AtomicU64>,
    /// Number of records that were taken from the input, including those that are not passed on yet.
    pub records: Arc<AtomicU64>,
    pub(super) findings: Arc<Mutex<Findings>>,
    /// The header row, if there is one.
    pub header_row: Option<Vec<u8>>,
    /// Notices about the input.
    pub notices: Vec<Notice>,
    /// Size of the input, if it is known.
    pub size: Option<u64>,
    /// Records can arrive at any time, as from a pipe.
    pub is_live: bool,
}

/// What the reading thread has found.
#[derive(Default)]
pub(super) struct Findings {
    /// Messages about single rows that are not reported yet.
    notices: Vec<String>,
    warnings: Vec<String>,
    /// The number of keys with different rows that were found only at the end of the input.
    repeated_keys: usize,
    /// See [`Reader::cut_line`].
    cut_line: Option<u64>,
}

fn lock(findings: &Mutex<Findings>) -> MutexGuard<'_, Findings> {
    findings.lock().unwrap_or_else(PoisonError::into_inner)
}

const KEY_ADVICE: &str = "select a unique key, pass --keep-last to keep the last row of each key, or use produce for events";

impl Source {
    /// Prints the messages about the rows that were read since the last call.
    pub(super) fn report_doubts(&self, stderr: Stderr) {
        let mut findings = lock(&self.findings);
        let (notices, warnings) =
            (std::mem::take(&mut findings.notices), std::mem::take(&mut findings.warnings));
        drop(findings);
        notices.iter().for_each(|notice| stderr.notice(notice));
        warnings.iter().for_each(|warning| stderr.warning(warning));
    }

    /// Returns the number of the last line of a completely read input, if the input may have been cut inside that line.
    pub(super) fn cut_line(&self) -> Option<u64> {
        lock(&self.findings).cut_line
    }

    /// Fails if rows of a completely read input have replaced each other.
    ///
    /// # Errors
    /// Exit 8.
    pub(super) fn check_keys(&self, job: &Job<'_>) -> Result {
        let count = lock(&self.findings).repeated_keys;
        if count == 0 {
            return Ok(());
        }
        let message = format!(
            "{}: different rows have the same key, which keeps only the last of them; keys: {count}",
            job.input.name()
        );
        Err(Failure::partial(message).hint(KEY_ADVICE).into())
    }

    /// Starts to read the input of a job in another thread: a pipe makes it wait for its writer and its first row, and
    /// signals must end that. `open` is the job's file, if the caller has opened it.
    ///
    /// # Errors
    /// As [`Source::start`].
    pub(crate) async fn start_beside(
        job: &Job<'_>,
        place: InputPosition,
        open: Option<Arc<File>>,
    ) -> Result<Self> {
        // A panic of the reading thread would otherwise look like the end of the input.
        panic::end_process();
        let (input, run, parsing) = (job.input.clone(), job.run.clone(), job.parsing.clone());
        let (shape, collection) = (job.shape.clone(), job.collection.clone());
        let Job {
            is_guessed,
            is_format_named,
            is_csv,
            picks_columns,
            keeps_last,
            zone,
            sending,
            kind,
            ..
        } = *job;
        let (sender, started) = oneshot::channel();
        spawn(kind, move || {
            let (input, run) = (&input, &run);
            let job = Job {
                input,
                run,
                parsing,
                is_guessed,
                is_format_named,
                is_csv,
                picks_columns,
                keeps_last,
                restore_point: None,
                shape,
                zone,
                collection,
                sending,
                kind,
            };
            let from = if input.is_stdin() {
                From::Stdin
            } else {
                From::File(&input.file, open.as_deref())
            };
            let _interrupted = sender.send(Self::start(&from, &job, place));
        })?;
        started.await.map_err(|ended| Failure::io("read the input", &io::Error::other(ended)))?
    }

    /// Starts to read at a position.
    ///
    /// # Errors
    /// 13 if the input cannot be opened or positioned, 2 if a column is missing in the header row.
    pub(crate) fn start(from: &From<'_>, job: &Job<'_>, place: InputPosition) -> Result<Self> {
        let name = match from {
            From::Stdin => "standard input".to_owned(),
            From::File(path, _) => path.display().to_string(),
            From::Bytes(_) => "memory".to_owned(),
        };
        let failed = |what: &str, error: &io::Error| -> Stop {
            if error.kind() == io::ErrorKind::InvalidInput && what == "read" {
                return Failure::usage(format!("{name}: {error}")).into();
            }
            Failure::io(format_args!("{what} {name}"), error).into()
        };
        let open_at =
            |offset| Opened::at(from, &job.parsing, offset).map_err(|error| failed("open", &error));
        // The first rows say how to read the others, also if the run continues elsewhere.
        let mut opened = open_at(0)?;
        let unreadable = |error| failed("read", &error);
        let judge = Judge { name: &name, from, coding: opened.coding, job };
        let binary = judge.kind(opened.input.fill_buf().map_err(unreadable)?)?;
        let mut first = skip_lines(&mut opened.input, job.input.skip_lines).map_err(unreadable)?;
        if first.offset > 0 {
            opened = opened.sampled(&job.parsing).map_err(unreadable)?;
        }
        let Opened { mut input, size, is_live, coding } = opened;
        let inspected = judge.records(without_bom(input.fill_buf().map_err(unreadable)?))?;
        if inspected.has_separator_line {
            let line = skip_lines(&mut input, 1).map_err(unreadable)?;
            (first.offset, first.line) = (first.offset + line.offset, first.line + line.line);
        }
        let keys = RepeatedKeys::of(job, size);
        // A resumed run needs the earlier keys too, so it reads the beginning again.
        let later =
            (place.offset > 0 && keys.is_none()).then(|| open_at(place.offset)).transpose()?;
        let later = later.map(|opened| (opened.input, place));
        let (reader, header_row) =
            reader(job, &inspected, (input, first), later, is_live).map_err(unreadable)?;
        let Inspected { parsing, mut notices, .. } = inspected;
        notices.extend(binary);
        if place.offset > 0 {
            notices.clear();
        }
        notices.extend(space_in_name(&parsing, header_row.as_deref()));
        let (sender, chunks) = mpsc::channel(CHUNKS);
        let (skipped, records, findings) = (Arc::default(), Arc::default(), Arc::default());
        let mut ahead = Ahead {
            reader,
            // The thread can outlive `job`.
            shape: job.shape.clone(),
            kind: job.kind,
            zone: job.zone,
            zone_warning: None,
            ttl_warning: None,
            keys,
            skip: job.run.skip,
            resumes_at: place.offset,
            skipped_earlier: 0,
            first_doubt: None,
            sender,
            skipped: Arc::clone(&skipped),
            records: Arc::clone(&records),
            findings: Arc::clone(&findings),
            is_live,
            is_compressed: coding.unpacker.is_some(),
        };
        // A doubt about the first records of a file is reported before anything is written.
        let first = (!is_live && place.offset == 0 && job.stops_at_error()).then(|| ahead.chunk());
        if let Some(doubt) = &ahead.first_doubt {
            return Err(Failure::usage(format!("{name}:{doubt}")).into());
        }
        spawn(job.kind, move || ahead.run(first))?;
        Ok(Self { chunks, skipped, records, findings, header_row, notices, size, is_live })
    }
}

/// Returns a notice if the name of a column begins or ends with a space.
fn space_in_name(parsing: &Parsing, header_row: Option<&[u8]>) -> Option<Notice> {
    let Parsing::Table(options) = parsing else { return None };
    let name = spaced_name(header_row?, options.separator)?;
    Some(Notice::new(format!("column '{name}': the space is part of its name"), ""))
}

/// Starts a thread that is never joined: one that waits for a pipe ends with the process.
fn spawn(kind: Kind, read: impl FnOnce() + Send + 'static) -> Result {
    let thread = std::thread::Builder::new().name(format!("{} read", kind.command())).spawn(read);
    thread.map(drop).map_err(|error| Failure::io("start the reading thread", &error).into())
}

/// A reader, and the header row if there is one.
type WithHeader = (Box<dyn Reader>, Option<Vec<u8>>);

/// Makes the reader of an input. It reads the first rows of a table from `first`, even if it continues at `later`.
fn reader(
    job: &Job<'_>,
    Inspected { parsing, layout, dialect, .. }: &Inspected,
    first: (Input, InputPosition),
    later: Option<(Input, InputPosition)>,
    is_live: bool,
) -> io::Result<WithHeader> {
    let scan = |(input, place)| {
        Scanner::new(input, place).map(|it| {
            it.stops_at_limit(job.stops_at_error())
                .keeps_raw(job.run.rejects.is_some())
                .of_pipe(is_live)
        })
    };
    let Parsing::Table(options) = parsing else {
        return Ok((parsing.reader(scan(later.unwrap_or(first))?, *layout)?, None));
    };
    let table = Table::with_dialect(scan(first)?, options.clone(), *dialect)?
        .with_further_columns(job.picks_columns)?
        .with_empty_tombstone(job.shape.tombstone.as_ref().is_some_and(Vec::is_empty));
    let header_row = table.header_row().map(<[u8]>::to_vec);
    let table = match later {
        Some(later) => table.at(scan(later)?)?,
        None => table,
    };
    Ok((Box::new(table), header_row))
}

/// State of the reading thread.
struct Ahead {
    reader: Box<dyn Reader>,
    shape: Shape,
    kind: Kind,
    zone: InputZone,
    /// The warning about the first timestamp that may mean another time.
    zone_warning: Option<String>,
    /// The warning about the first record that overrides `--ttl`.
    ttl_warning: Option<String>,
    keys: Option<RepeatedKeys>,
    /// The number of records that `--skip` leaves out.
    skip: u64,
    /// The records before this byte are only read for their keys.
    resumes_at: u64,
    /// The number of skipped lines among those records.
    skipped_earlier: u64,
    /// The line and the reason of the first rejection that an option can settle.
    first_doubt: Option<String>,
    sender: mpsc::Sender<Chunk>,
    skipped: Arc<AtomicU64>,
    records: Arc<AtomicU64>,
    findings: Arc<Mutex<Findings>>,
    is_live: bool,
    /// The decoder detects a truncated input.
    is_compressed: bool,
}

/// Applies the options to a record, or returns why the command cannot store it.
fn complete(
    record: &mut Record,
    kind: Kind,
    shape: &Shape,
) -> std::result::Result<(), &'static str> {
    match kind {
        Kind::Puts { .. } if record.key.is_none() => return Err("the record has no key"),
        Kind::Puts { if_absent: true } if record.value.is_none() => {
            return Err("the record deletes its key, which --if-absent does not allow");
        }
        Kind::Events { repartitions: true, .. } => record.partition = None,
        _ => {}
    }
    shape.apply(record)
}

/// Why a chunk is complete.
enum Ended {
    /// It is large enough, or no more records are available yet.
    Chunk,
    /// The input has ended.
    Input,
    /// The input has failed.
    Error(io::Error),
}

impl Ahead {
    /// Reads until the input ends or fails, or until the receiver is dropped.
    fn run(mut self, mut first: Option<(Vec<Item>, Ended)>) {
        let mut known = Vec::new();
        loop {
            let (chunk, ended) = first.take().unwrap_or_else(|| self.chunk());
            let mut is_new = |text: &String| {
                !known.contains(text) && {
                    known.push(text.clone());
                    true
                }
            };
            let notices = self.reader.doubts(matches!(ended, Ended::Input));
            lock(&self.findings).notices.extend(notices.into_iter().filter(&mut is_new));
            let warnings = self.zone_warning.iter().chain(&self.ttl_warning).cloned();
            lock(&self.findings).warnings.extend(warnings.filter(&mut is_new));
            self.skipped.store(self.reader.skipped() - self.skipped_earlier, Ordering::Relaxed);
            let is_sent = chunk.is_empty() || self.sender.blocking_send(Ok(chunk)).is_ok();
            match ended {
                Ended::Chunk if is_sent => {}
                Ended::Error(error) if is_sent => {
                    // This fails if the receiver was dropped.
                    let _sent = self.sender.blocking_send(Err(error));
                    return;
                }
                _ => return,
            }
        }
    }

    fn check_ttl(&mut self, record: &Record, start: InputPosition) {
        if self.ttl_warning.is_none() && self.shape.is_ttl_overridden(record) {
            let line = start.line + 1;
            self.ttl_warning = Some(format!(
                "line {line} has its own time to live, which overrides --ttl; remove its field ttl_ms or its header prkdb.ttl-ms"
            ));
        }
    }

    fn apply_zone(
        &mut self,
        record: &mut Record,
        start: InputPosition,
    ) -> std::result::Result<(), String> {
        if let (Some(ms), true) = (record.timestamp_ms, record.lacks_zone) {
            let time = Timestamp { ms, lacks_zone: true };
            if self.zone_warning.is_none() {
                self.zone_warning = self.zone.doubt(time).map(|(why, reading)| {
                    format!("line {} is read as {reading}: {why}", start.line + 1)
                });
            }
            record.timestamp_ms = Some(self.zone.ms(time)?);
        }
        Ok(())
    }

    /// Completes or rejects the record of an item.
    fn check(&mut self, item: &mut Item) -> io::Result<()> {
        let is_loaded = item.start.record >= self.skip;
        let mut is_in_doubt = self.reader.is_in_doubt();
        if let Ok(record) = &mut item.content {
            self.check_ttl(record, item.start);
            if let Err(why) = complete(record, self.kind, &self.shape) {
                item.content = Err(why.to_owned());
            } else if let Err(why) = self.apply_zone(record, item.start) {
                item.content = Err(why);
            } else if let (Some(keys), Some(key), true) = (&mut self.keys, &record.key, is_loaded)
                && !keys.add(key, record.value.as_deref())?
            {
                item.content = Err(format!(
                    "an earlier row has the key '{}' too; {KEY_ADVICE}",
                    escape_bytes(key)
                ));
                is_in_doubt = true;
            }
        }
        if let (Err(why), true) = (&item.content, is_in_doubt && is_loaded) {
            self.first_doubt.get_or_insert_with(|| format!("{}: {why}", item.start.line + 1));
        }
        Ok(())
    }

    /// Returns the next item to pass on; `None` at the end of the input.
    fn next(&mut self) -> io::Result<Option<Item>> {
        while let Some(mut item) = self.reader.next()? {
            self.check(&mut item)?;
            if item.end.offset > self.resumes_at {
                return Ok(Some(item));
            }
            self.skipped_earlier = self.reader.skipped();
        }
        let repeated_keys = self.keys.take().map_or(Ok(0), RepeatedKeys::finish)?;
        let mut findings = lock(&self.findings);
        findings.repeated_keys = repeated_keys;
        findings.cut_line = self.reader.cut_line().filter(|_| !self.is_compressed);
        Ok(None)
    }

    fn chunk(&mut self) -> (Vec<Item>, Ended) {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES.div_ceil(size_of::<Item>()));
        let mut bytes = 0;
        loop {
            match self.next() {
                Ok(Some(item)) => {
                    self.records.store(item.end.record, Ordering::Relaxed);
                    bytes += item.raw.len()
                        + size_of::<Item>()
                        + item.content.as_ref().map_or_else(String::len, Record::payload);
                    chunk.push(item);
                    if bytes >= CHUNK_BYTES || (self.is_live && self.reader.may_wait()) {
                        return (chunk, Ended::Chunk);
                    }
                }
                Ok(None) => return (chunk, Ended::Input),
                Err(error) => return (chunk, Ended::Error(error)),
            }
        }
    }
}
