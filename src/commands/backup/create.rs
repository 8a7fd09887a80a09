//! `backup create`: writes the shards of a node to a file.

use std::{
    fs::File,
    io::{self, BufWriter, IsTerminal as _, Seek as _, Write},
    path::{Path, PathBuf},
};

use prkdb_client::{
    Client,
    wire::BackupRequest,
    wire::backup_reply::{Begin, Message},
};

use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use super::{
    archive::{About, AboutShard, Writer},
    records::Records,
    restore::is_data_directory,
    writeback::Writeback,
};
use crate::support::{
    output::{Object, readable_size},
    session::Session,
};

/// How often a backup starts over after it has met damage.
const RESTARTS_MAX: u32 = 3;

/// Compression of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Compress {
    /// No compression.
    None,
    /// Zstandard.
    Zstd,
}

/// Writes that a backup must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Freshness {
    /// Every write that was acknowledged before the backup.
    Linearizable,
    /// The writes that are stored on the reachable nodes; works without a leader.
    Stale,
}

/// Arguments of `backup create`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb backup create nightly.backup\n  \
    prkdb backup create - --compress zstd | ssh vault 'cat > nightly.backup'")]
pub(super) struct CreateArgs {
    /// File to write; it must not exist. '-' is standard output
    file: PathBuf,
    /// Compression of the file
    #[arg(long, value_name = "CODEC", value_enum, default_value = "none")]
    compress: Compress,
    /// Writes that the backup must contain
    #[arg(long, value_name = "LEVEL", value_enum, default_value = "linearizable")]
    consistency: Freshness,
    /// Keep the backup even if some records are damaged, and list those records
    #[arg(long)]
    skip_damaged: bool,
}

impl CreateArgs {
    /// Returns the options of a backup that lacks nothing.
    pub(super) fn complete(compress: Compress) -> Self {
        Self {
            file: PathBuf::new(),
            compress,
            consistency: Freshness::Linearizable,
            skip_damaged: false,
        }
    }

    pub(super) fn is_stdout(&self) -> bool {
        self.file.as_os_str() == "-"
    }
}

/// Size and problems of a new backup.
pub(super) struct Written {
    pub(super) begin: Begin,
    files: usize,
    bytes: u64,
    /// Damaged places.
    damaged: Vec<String>,
    /// Shards that are missing, or do not fit the catalogue.
    missing: Vec<String>,
}

pub(super) async fn run(session: &mut Session, args: &CreateArgs) -> Result {
    session.output.refuse_special_formats()?;
    let started = Instant::now();
    if args.is_stdout() {
        if io::stdout().is_terminal() {
            let failure = Failure::usage("backup create: standard output is a terminal");
            return Err(failure.hint("specify a FILE, or redirect the output").into());
        }
        let client = session.client().await?;
        let out = BufWriter::with_capacity(1 << 20, io::stdout());
        let (mut out, written) = receive(&client, out, args).await?;
        out.flush().map_err(|error| Failure::io("write standard output", &error))?;
        conclude(session, &client, &written, args).await;
        return Ok(());
    }
    let path = &args.file;
    let failed = |error: io::Error| Failure::io(format_args!("write {}", path.display()), &error);
    let taken = || {
        let message = format!("{}: exists already", path.display());
        Failure::file_exists(message).hint("specify another file, or remove the existing file")
    };
    if std::fs::symlink_metadata(path).is_ok() {
        return Err(taken().into());
    }
    let dir = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    check_directory(dir)?;
    let client = session.client().await?;
    let temporary =
        tempfile::Builder::new().prefix(".prkdb-backup-").tempfile_in(dir).map_err(failed)?;
    let (written, size) = fill(&client, (temporary.as_file(), path), args).await?;
    name(temporary, path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => taken(),
        _ => failed(error),
    })?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
    conclude(session, &client, &written, args).await;
    report(session, path, &written, size, started)
}

/// Gives a finished file its name, unless another file has that.
pub(super) fn name(file: tempfile::NamedTempFile, path: &Path) -> io::Result<()> {
    // A mounted bucket stores a file when it is closed.
    let Err(refused) = file.into_temp_path().persist_noclobber(path) else { return Ok(()) };
    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    // Such file systems can neither link nor rename on a condition.
    Ok(refused.path.persist(path)?)
}

/// Refuses a place inside the directory of a node.
pub(super) fn check_directory(dir: &Path) -> Result {
    let whole = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let Some(ours) = whole.ancestors().find(|above| is_data_directory(above)) else {
        return Ok(());
    };
    let message = format!("{}: is a data directory", ours.display());
    Err(Failure::usage(message).hint("write the backup elsewhere").into())
}

/// Writes a backup to a new file, and syncs it. Also returns the size of the file.
pub(super) async fn fill(
    client: &Client,
    (mut file, shown): (&File, &Path),
    args: &CreateArgs,
) -> Result<(Written, u64)> {
    let failed = |error: io::Error| Failure::io(format_args!("write {}", shown.display()), &error);
    let (mut last, mut attempts_left) = (None, RESTARTS_MAX);
    let (mut out, written) = loop {
        let out = BufWriter::with_capacity(1 << 20, Writeback::new(file));
        match receive(client, out, args).await {
            // The node knows the damage now, and takes that shard from a sound replica if there is one.
            Err(Stop::Failed(failure))
                if failure.code() == ErrorCode::Corrupt.name()
                    && last != Some(failure.message())
                    && attempts_left > 0 =>
            {
                (last, attempts_left) = (Some(failure.message()), attempts_left - 1);
                file.set_len(0).and_then(|()| file.rewind()).map_err(failed)?;
            }
            received => break received?,
        }
    };
    out.flush().and_then(|()| file.sync_all()).map_err(failed)?;
    Ok((written, file.metadata().map_err(failed)?.len()))
}

/// Says what a stored backup lacks. If it lacks nothing, the cluster notes its time for the metric.
pub(super) async fn conclude(
    session: &Session,
    client: &Client,
    written: &Written,
    args: &CreateArgs,
) {
    if args.consistency == Freshness::Linearizable && written.damaged.is_empty() {
        let client = client.with_deadline(session.deadline());
        // An older node has no such metric.
        if let Err(error) = client.confirm_backup(written.begin.created_ms).await
            && error.code() != ErrorCode::Unsupported
        {
            session.stderr.warning(&format!(
                "the backup is stored, but the cluster could not record its time: {error}"
            ));
        }
    }
    if args.consistency == Freshness::Stale {
        let node = written.begin.node_id;
        session.stderr.warning(&format!(
            "the backup contains the data of node {node} and of the nodes that it can reach: acknowledged writes that were not replicated to these nodes are missing"
        ));
    }
    written.missing.iter().for_each(|missing| session.stderr.warning(missing));
    for place in &written.damaged {
        session.stderr.warning(&format!("damaged on the node, and missing in the backup: {place}"));
    }
}

/// Writes the data that the node sends.
async fn receive<W: Write>(client: &Client, out: W, args: &CreateArgs) -> Result<(W, Written)> {
    match args.compress {
        Compress::None => receive_into(client, out, args).await,
        Compress::Zstd => {
            let failed = |error: io::Error| Failure::io("compress the backup", &error);
            let encoder = zstd::stream::write::Encoder::new(out, 0).map_err(failed)?;
            let (encoder, written) = receive_into(client, encoder, args).await?;
            Ok((encoder.finish().map_err(failed)?, written))
        }
    }
}

/// Checks the records while they arrive: a damaged backup must not replace good ones.
async fn receive_into<W: Write>(
    client: &Client,
    out: W,
    args: &CreateArgs,
) -> Result<(W, Written)> {
    let skips_damaged = args.skip_damaged;
    let failed = |error: io::Error| Failure::io("write the backup", &error);
    let odd = || Failure::of(ErrorCode::Internal, "the node sent an invalid backup");
    let is_stale = args.consistency == Freshness::Stale;
    let opened = client.backup_with(BackupRequest { is_stale, skips_lost_shards: is_stale }).await;
    let mut stream = opened?;
    let mut out = Some(out);
    let mut writer: Option<(Writer<W>, Begin)> = None;
    let mut records = Records::default();
    while let Some(message) = stream.next().await? {
        match (message, &mut writer) {
            (Message::Begin(begin), None) => {
                let out = out.take().ok_or_else(odd)?;
                let begun = Writer::begin(out, &about(&begin)).map_err(failed)?;
                writer = Some((begun, begin));
            }
            (Message::File(file), Some((writer, _))) => {
                records.file(file.shard, &file.name);
                writer.file(file.shard, &file.name, file.bytes).map_err(failed)?;
            }
            (Message::Data(data), Some((writer, _))) => {
                records.data(&data);
                writer.data(&data).map_err(failed)?;
            }
            (Message::End(_), Some(_)) => break,
            _ => return Err(odd().into()),
        }
        if let Some(place) = records.first_damaged().filter(|_| !skips_damaged) {
            return Err(refused(place).into());
        }
    }
    let (writer, begin) = writer.ok_or_else(odd)?;
    let contents = records.finish();
    let missing = [contents.gaps(&about(&begin)), contents.contradictions()].concat();
    let damaged = contents.damaged;
    if let Some(place) = damaged.first().filter(|_| !skips_damaged) {
        return Err(refused(place).into());
    }
    let (out, files, bytes) = writer.finish().map_err(failed)?;
    Ok((out, Written { begin, files, bytes, damaged, missing }))
}

fn refused(place: &str) -> Failure {
    let message = format!("the node's log is damaged, and was not backed up: {place}");
    Failure::of(ErrorCode::Corrupt, message).hint(
        "'backup create --skip-damaged' backs up the intact records; an earlier backup may contain the others",
    )
}

fn about(begin: &Begin) -> About {
    let shards = begin.shards.iter();
    About {
        format: 1,
        version: begin.version.clone(),
        cluster_id: hex::encode(&begin.cluster_id),
        node_id: begin.node_id,
        created_ms: begin.created_ms,
        shards: shards
            .map(|at| AboutShard { shard: at.shard, term: at.term, index: at.index })
            .collect(),
    }
}

fn report(
    session: &mut Session,
    path: &Path,
    written: &Written,
    size: u64,
    started: Instant,
) -> Result {
    let shards = written.begin.shards.iter().filter(|shard| shard.bytes > 0).count();
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.backup-create/1");
        document
            .add("file", path.display().to_string())
            .add("cluster_id", hex::encode(&written.begin.cluster_id))
            .add("shards", u64::try_from(shards).unwrap_or(u64::MAX))
            .add("files", u64::try_from(written.files).unwrap_or(u64::MAX))
            .add("bytes", written.bytes)
            .add("file_bytes", size)
            .add("damaged", written.damaged.clone())
            .add("missing", written.missing.clone())
            .add("elapsed_ms", u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX));
        return session.output.document(&document);
    }
    let plural = if shards == 1 { "" } else { "s" };
    session.output.confirmation(&format!(
        "backed up {shards} shard{plural} to {}, {} in {:.2} s",
        path.display(),
        readable_size(size),
        started.elapsed().as_secs_f64()
    ))
}
