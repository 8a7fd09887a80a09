//! Reads and parses the input ahead in a thread, with limited memory.

use std::{
    fs::{self, File},
    io::{self, Cursor, Read, Seek as _, SeekFrom},
    os::fd::AsFd as _,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_documents::failure::{Failure, Result, Stop};
use tokio::sync::{mpsc, oneshot};

use super::{
    inspect::{Inspected, Warning, inspect},
    job::{Job, Kind},
    parsing::Parsing,
    read::{
        Input, InputPosition, Item, Reader, Scanner, Shape, Table, buffered, decoded, skip_lines,
        spaced_name, with_line_feeds,
    },
};

/// Size of the records that are passed on at once.
const CHUNK_BYTES: usize = 256 << 10;
/// Length of the queue, in chunks.
const CHUNKS: usize = 4;

/// Source of records.
pub(crate) enum From<'a> {
    /// Standard input.
    Stdin,
    /// A file.
    File(&'a Path),
    /// Memory.
    Bytes(Vec<u8>),
}

/// Records that the thread passes on together.
pub(crate) type Chunk = io::Result<Vec<Item>>;

/// Records that were read ahead.
pub(crate) struct Source {
    /// Chunks of records.
    pub chunks: mpsc::Receiver<Chunk>,
    /// Number of skipped lines: empty ones and comments.
    pub skipped: Arc<AtomicU64>,
    /// A warning about the end of the input, once that is read.
    pub doubt: Arc<OnceLock<String>>,
    /// The header row, if there is one.
    pub header_row: Option<Vec<u8>>,
    /// Warnings about the input.
    pub warnings: Vec<Warning>,
    /// Size of the input, if it is known.
    pub size: Option<u64>,
    /// Records can arrive at any time, as from a pipe.
    pub is_live: bool,
}

impl Source {
    /// Starts to read the input of a job in another thread: a pipe makes it wait for its writer and its first row, and
    /// signals must end that.
    ///
    /// # Errors
    /// As [`Source::start`].
    pub(crate) async fn start_beside(job: &Job<'_>, place: InputPosition) -> Result<Self> {
        let (input, run, parsing) = (job.input.clone(), job.run.clone(), job.parsing.clone());
        let (shape, collection) = (job.shape.clone(), job.collection.clone());
        let Job { is_guessed, picks_columns, sending, kind, .. } = *job;
        let (sender, started) = oneshot::channel();
        spawn(kind, move || {
            let (input, run) = (&input, &run);
            let job = Job {
                input,
                run,
                parsing,
                is_guessed,
                picks_columns,
                shape,
                collection,
                sending,
                kind,
            };
            let from = if input.is_stdin() { From::Stdin } else { From::File(&input.file) };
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
            From::File(path) => path.display().to_string(),
            From::Bytes(_) => "memory".to_owned(),
        };
        let failed = |what: &str, error: &io::Error| -> Stop {
            if error.kind() == io::ErrorKind::InvalidInput && what == "read" {
                return Failure::usage(format!("{name}: {error}")).into();
            }
            Failure::io(format_args!("{what} {name}"), error).into()
        };
        let open_at = |offset| open(from, job, offset).map_err(|error| failed("open", &error));
        // The first rows say how to read the others, also if the run continues elsewhere.
        let Opened { mut input, size, is_live } = open_at(0)?;
        let first =
            skip_lines(&mut input, job.input.skip_lines).map_err(|it| failed("read", &it))?;
        let Inspected { parsing, mut warnings } = inspect((&name, from), &mut input, job)?;
        let later = (place.offset > 0).then(|| open_at(place.offset)).transpose()?;
        let later = later.map(|opened| (opened.input, place));
        let (reader, header_row) =
            reader(job, &parsing, (input, first), later).map_err(|error| failed("read", &error))?;
        if place.offset > 0 {
            warnings.clear();
        }
        if let (Parsing::Table(options), Some(row)) = (&parsing, &header_row)
            && let Some(name) = spaced_name(row, options.separator)
        {
            let message = format!("column '{name}': the space is part of its name");
            warnings.push(Warning { message: message.into(), hint: "" });
        }
        let (sender, chunks) = mpsc::channel(CHUNKS);
        let (skipped, doubt) = (Arc::default(), Arc::default());
        let ahead = Ahead {
            reader,
            // The thread can outlive `job`.
            shape: job.shape.clone(),
            needs_key: matches!(job.kind, Kind::Puts { .. }),
            sender,
            skipped: Arc::clone(&skipped),
            doubt: Arc::clone(&doubt),
            is_live,
        };
        spawn(job.kind, move || ahead.run())?;
        Ok(Self { chunks, skipped, doubt, header_row, warnings, size, is_live })
    }
}

/// Starts a thread that is never joined: one that waits for a pipe ends with the process.
fn spawn(kind: Kind, read: impl FnOnce() + Send + 'static) -> Result {
    let thread = std::thread::Builder::new().name(format!("{} read", kind.command())).spawn(read);
    thread.map(drop).map_err(|error| Failure::io("start the reading thread", &error).into())
}

/// An input whose bytes are unpacked text, if its format has lines.
struct Opened {
    input: Input,
    /// The number of its bytes, if it is known.
    size: Option<u64>,
    is_live: bool,
}

/// Opens an input at an offset of its text.
fn open(from: &From<'_>, job: &Job<'_>, offset: u64) -> io::Result<Opened> {
    let (input, size) = open_bytes(from, 0)?;
    let is_live = size.is_none();
    let has_lines = job.parsing.terminator() == Some(b'\n');
    let (input, is_decoded) = if has_lines { decoded(input)? } else { (input, false) };
    let is_table = matches!(job.parsing, Parsing::Table(_));
    let (mut input, had_returns) = if is_table { with_line_feeds(input)? } else { (input, false) };
    if is_decoded || had_returns {
        io::copy(&mut input.by_ref().take(offset), &mut io::sink())?;
    } else if offset > 0 {
        input = open_bytes(from, offset)?.0;
    }
    Ok(Opened { input, size: size.filter(|_| !is_decoded), is_live })
}

fn open_bytes(from: &From<'_>, offset: u64) -> io::Result<(Input, Option<u64>)> {
    match from {
        From::Stdin => Ok((buffered(io::stdin()), stdin_size())),
        From::File(path) => {
            let mut file = File::open(path)?;
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            let size = metadata.is_file().then_some(metadata.len());
            if offset > 0 {
                file.seek(SeekFrom::Start(offset))?;
            }
            Ok((buffered(file), size))
        }
        From::Bytes(bytes) => {
            let size = u64::try_from(bytes.len()).ok();
            let mut cursor = Cursor::new(bytes.clone());
            cursor.set_position(offset);
            Ok((buffered(cursor), size))
        }
    }
}

/// Returns the size of standard input if it is a file.
fn stdin_size() -> Option<u64> {
    let file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    file.metadata().ok().filter(fs::Metadata::is_file).map(|metadata| metadata.len())
}

/// A reader, and the header row if there is one.
type WithHeader = (Box<dyn Reader>, Option<Vec<u8>>);

/// Makes the reader of an input. It reads the first rows of a table from `first`, even if it continues at `later`.
fn reader(
    job: &Job<'_>,
    parsing: &Parsing,
    first: (Input, InputPosition),
    later: Option<(Input, InputPosition)>,
) -> io::Result<WithHeader> {
    let scan = |(input, place)| {
        Scanner::new(input, place).map(|it| it.stops_at_limit(job.stops_at_error()))
    };
    let Parsing::Table(options) = parsing else {
        return Ok((parsing.reader(scan(later.unwrap_or(first))?)?, None));
    };
    let table = Table::new(scan(first)?, options.clone())?.with_further_columns(job.picks_columns);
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
    needs_key: bool,
    sender: mpsc::Sender<Chunk>,
    skipped: Arc<AtomicU64>,
    doubt: Arc<OnceLock<String>>,
    is_live: bool,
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
    fn run(mut self) {
        loop {
            let (chunk, ended) = self.chunk();
            self.skipped.store(self.reader.skipped(), Ordering::Relaxed);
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

    fn chunk(&mut self) -> (Vec<Item>, Ended) {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        loop {
            match self.reader.next() {
                Ok(Some(mut item)) => {
                    item.content = item.content.and_then(|record| match record.key {
                        None if self.needs_key => Err("the record has no key".to_owned()),
                        _ => self.shape.apply(record),
                    });
                    bytes += item.raw.len() + size_of::<Item>();
                    chunk.push(item);
                    if bytes >= CHUNK_BYTES || (self.is_live && self.reader.may_wait()) {
                        return (chunk, Ended::Chunk);
                    }
                }
                Ok(None) => {
                    let _set_once = self.reader.doubt().map(|doubt| self.doubt.set(doubt));
                    return (chunk, Ended::Input);
                }
                Err(error) => return (chunk, Ended::Error(error)),
            }
        }
    }
}
