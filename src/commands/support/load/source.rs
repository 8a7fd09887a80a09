//! Reads and parses the input ahead in a thread, with limited memory.

use std::{
    fs::{self, File},
    io::{self, BufReader, Cursor, Read, Seek as _, SeekFrom},
    os::fd::AsFd as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_documents::failure::{Failure, Result, Stop};
use tokio::sync::{mpsc, oneshot};

use super::{
    inspect::{Warning, inspect},
    job::{Job, Kind},
    parsing::Parsing,
    read::{Input, InputPosition, Item, Reader, Scanner, Shape, Table, TableOptions},
};

/// Size of the records that are passed on at once.
const CHUNK_BYTES: usize = 256 << 10;
/// Length of the queue, in chunks.
const CHUNKS: usize = 4;
const BUFFER_BYTES: usize = 256 << 10;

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
    /// The header row, if there is one.
    pub header_row: Option<Vec<u8>>,
    /// A warning about the input.
    pub warning: Option<Warning>,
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
        let Job { is_guessed, sending, kind, .. } = *job;
        let (sender, started) = oneshot::channel();
        spawn(kind, move || {
            let (input, run) = (&input, &run);
            let job = Job { input, run, parsing, is_guessed, shape, collection, sending, kind };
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
        let (mut input, size) = open(from, place.offset).map_err(|error| failed("open", &error))?;
        let warning = match place.offset {
            0 => inspect((&name, from), &mut input, job)?,
            _ => None,
        };
        let scan =
            |input, place| Ok(Scanner::new(input, place)?.stops_at_limit(job.stops_at_error()));
        let (reader, header_row) = match &job.parsing {
            Parsing::Table(options) => table(from, input, options, place, scan),
            other => scan(input, place)
                .and_then(|scanner| other.reader(scanner))
                .map(|reader| (reader, None)),
        }
        .map_err(|error| failed("read", &error))?;
        let (sender, chunks) = mpsc::channel(CHUNKS);
        let skipped = Arc::new(AtomicU64::new(0));
        let is_live = size.is_none();
        let ahead = Ahead {
            reader,
            // The thread can outlive `job`.
            shape: job.shape.clone(),
            sender,
            skipped: Arc::clone(&skipped),
            is_live,
        };
        spawn(job.kind, move || ahead.run())?;
        Ok(Self { chunks, skipped, header_row, warning, size, is_live })
    }
}

/// Starts a thread that is never joined: one that waits for a pipe ends with the process.
fn spawn(kind: Kind, read: impl FnOnce() + Send + 'static) -> Result {
    let thread = std::thread::Builder::new().name(format!("{} read", kind.command())).spawn(read);
    thread.map(drop).map_err(|error| Failure::io("start the reading thread", &error).into())
}

fn open(from: &From<'_>, offset: u64) -> io::Result<(Input, Option<u64>)> {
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

fn buffered(input: impl Read + Send + 'static) -> Input {
    BufReader::with_capacity(BUFFER_BYTES, Box::new(input))
}

/// Returns the size of standard input if it is a file.
fn stdin_size() -> Option<u64> {
    let file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    file.metadata().ok().filter(fs::Metadata::is_file).map(|metadata| metadata.len())
}

/// A reader, and the header row if there is one.
type WithHeader = (Box<dyn Reader>, Option<Vec<u8>>);

/// Opens a table. Its header row is read at the start of the input, even if reading continues elsewhere.
fn table(
    from: &From<'_>,
    input: Input,
    options: &TableOptions,
    place: InputPosition,
    scan: impl Fn(Input, InputPosition) -> io::Result<Scanner>,
) -> io::Result<WithHeader> {
    let (first, later) =
        if place.offset > 0 { (open(from, 0)?.0, Some(input)) } else { (input, None) };
    let table = Table::new(scan(first, InputPosition::default())?, options.clone())?;
    let header_row = table.header_row().map(<[u8]>::to_vec);
    let table = match later {
        Some(input) => table.at(scan(input, place)?),
        None => table,
    };
    Ok((Box::new(table), header_row))
}

/// State of the reading thread.
struct Ahead {
    reader: Box<dyn Reader>,
    shape: Shape,
    sender: mpsc::Sender<Chunk>,
    skipped: Arc<AtomicU64>,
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
                    item.content = item.content.and_then(|record| self.shape.apply(record));
                    bytes += item.raw.len() + size_of::<Item>();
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
