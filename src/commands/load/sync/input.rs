//! The file of `--sync`. It is opened once and read twice, so that a new file with the same name cannot mix with it.

use std::{fs::File, io, sync::Arc, time::SystemTime};

use prkdb_documents::failure::{Failure, Result, Stop};

use crate::{
    load::{
        checkpoint::Rejected,
        job::Job,
        read::{InputPosition, Item},
        run::open_rejects,
        source::Source,
    },
    support::{progress::Progress, stderr::Stderr},
};

/// The next part of an input.
pub(super) enum Part {
    Items(Vec<Item>),
    /// The end, with the number of the last line if the input may have been cut inside that line.
    End {
        cut_line: Option<u64>,
    },
}

/// An input that can be read again. The model test replaces the file with bytes in memory.
pub(super) trait Input {
    type Reading;

    fn name(&self) -> String;

    /// Starts at the beginning. Only the first reading prints notices and progress.
    async fn open(&self, is_first: bool) -> Result<Self::Reading>;

    async fn next(&self, reading: &mut Self::Reading) -> Result<Part>;

    /// Saves a rejected record for `--rejects`.
    fn save_rejected(&self, reading: &Self::Reading, item: &Item, reason: &str) -> Result;

    /// Fails if the size or the modification time is not the one at the start.
    fn check_unchanged(&self) -> Result;

    /// Returns the error for an input that has changed.
    fn changed(&self) -> Stop {
        Failure::differs(format!("{} has changed during the load", self.name()))
            .hint("write the next file under another name, and rename it when it is complete")
            .into()
    }
}

pub(super) struct OpenFile<'a> {
    job: &'a Job<'a>,
    stderr: Stderr,
    file: Arc<File>,
    stamp: (u64, SystemTime),
}

pub(super) struct Reading {
    source: Source,
    /// Only the first reading has one.
    progress: Option<Progress>,
}

fn stamp(file: &File) -> io::Result<(u64, SystemTime)> {
    let metadata = file.metadata()?;
    Ok((metadata.len(), metadata.modified()?))
}

impl<'a> OpenFile<'a> {
    pub(super) fn new(job: &'a Job<'a>, stderr: Stderr) -> Result<Self> {
        let failed = |error| Failure::io(format_args!("open {}", job.input.name()), &error);
        let file = File::open(&job.input.file).map_err(failed)?;
        let stamp @ (size, _) = stamp(&file).map_err(failed)?;
        // The content selects the decoder, so nothing else detects a compressed file that was cut before its first byte.
        if size == 0 && job.input.has_compressed_name() {
            return Err(failed(io::Error::other(
                "its compressed data is truncated: it has 0 bytes",
            ))
            .into());
        }
        Ok(Self { job, stderr, file: Arc::new(file), stamp })
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        Failure::io(format_args!("read {}", self.name()), error)
    }
}

impl Input for OpenFile<'_> {
    type Reading = Reading;

    fn name(&self) -> String {
        self.job.input.name()
    }

    async fn open(&self, is_first: bool) -> Result<Reading> {
        let file = Some(Arc::clone(&self.file));
        let source = Source::start_beside(self.job, InputPosition::default(), file).await?;
        if !is_first {
            return Ok(Reading { source, progress: None });
        }
        source.notices.iter().for_each(|notice| notice.print(self.stderr));
        // This removes the rejected record of an earlier run.
        if let Some(mut rejects) =
            open_rejects(self.job, Rejected::default(), source.header_row.as_deref())?
        {
            rejects.sync()?;
        }
        let progress = Some(Progress::new(self.stderr.has_progress, source.size));
        Ok(Reading { source, progress })
    }

    async fn next(&self, Reading { source, progress }: &mut Reading) -> Result<Part> {
        let chunk = source.chunks.recv().await;
        if progress.is_some() {
            source.report_doubts(self.stderr);
        }
        let Some(chunk) = chunk else { return Ok(Part::End { cut_line: source.cut_line() }) };
        let items = chunk.map_err(|error| self.unreadable(&error))?;
        if let (Some(progress), Some(last)) = (progress, items.last()) {
            progress.set(last.end.offset, last.end.record);
        }
        Ok(Part::Items(items))
    }

    fn save_rejected(&self, reading: &Reading, item: &Item, reason: &str) -> Result {
        let header_row = reading.source.header_row.as_deref();
        if let Some(mut rejects) = open_rejects(self.job, Rejected::default(), header_row)? {
            rejects.add(item.start, &item.raw, reason)?;
            rejects.sync()?;
        }
        Ok(())
    }

    fn check_unchanged(&self) -> Result {
        let now = stamp(&self.file).map_err(|error| self.unreadable(&error))?;
        if now == self.stamp { Ok(()) } else { Err(self.changed()) }
    }
}
