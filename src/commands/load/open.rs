//! Opens an input as text. A packed file is checked to its end first.

use std::{
    fs::File,
    io::{self, BufRead as _, Cursor, Read as _, Seek as _, SeekFrom},
    os::fd::AsFd as _,
    path::Path,
};

use bytes::Bytes;

use super::{
    parsing::Parsing,
    read::{
        Coding, Input, SAMPLE_BYTES, SAMPLE_ROWS, buffered, decoded, inner_returns, with_line_feeds,
    },
};

/// Source of records.
pub(crate) enum From<'a> {
    /// Standard input.
    Stdin,
    /// A file. If it is already open, it is read again from its start, even if its path now leads to another file.
    File(&'a Path, Option<&'a File>),
    /// Memory.
    Bytes(Bytes),
}

/// An input whose bytes are unpacked.
pub(super) struct Opened {
    pub(super) input: Input,
    pub(super) coding: Coding,
    /// The number of its bytes, if it is known.
    pub(super) size: Option<u64>,
    /// Records can arrive at any time, as from a pipe.
    pub(super) is_live: bool,
}

impl Opened {
    /// Opens an input at an offset of its text. At offset 0, its buffer has a sample.
    pub(super) fn at(from: &From<'_>, parsing: &Parsing, offset: u64) -> io::Result<Self> {
        let mut file = match from {
            From::Stdin => File::from(io::stdin().as_fd().try_clone_to_owned()?),
            From::File(path, None) => File::open(path)?,
            From::File(_, Some(open)) => {
                let mut file = open.try_clone()?;
                file.rewind()?;
                file
            }
            From::Bytes(bytes) => {
                let input = buffered(Cursor::new(bytes.clone()));
                return Self::of(input, Some(bytes.len() as u64), parsing)?.0.skip(offset);
            }
        };
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let size = metadata.is_file().then_some(metadata.len());
        if size.is_some() && offset == 0 {
            check_whole(&mut file, parsing)?;
        }
        let (opened, is_changed) = Self::of(buffered(file.try_clone()?), size, parsing)?;
        if is_changed || offset == 0 {
            return opened.skip(offset);
        }
        file.seek(SeekFrom::Start(offset))?;
        Ok(Self { input: buffered(file), ..opened })
    }

    /// Also returns whether the text differs from the bytes.
    fn of(bytes: Input, size: Option<u64>, parsing: &Parsing) -> io::Result<(Self, bool)> {
        let (input, coding) = decoded(bytes, parsing.has_lines())?;
        let (is_live, size) = (size.is_none(), size.filter(|_| !coding.is_decoded()));
        let mut opened = Self { input, coding, size, is_live }.sampled(parsing)?;
        let mut had_returns = false;
        if let Parsing::Table(_) = parsing {
            (opened.input, had_returns) = with_line_feeds(opened.input)?;
        }
        Ok((opened, coding.is_decoded() || had_returns))
    }

    fn skip(mut self, bytes: u64) -> io::Result<Self> {
        io::copy(&mut self.input.by_ref().take(bytes), &mut io::sink())?;
        Ok(self)
    }

    /// Fills the buffer, in whatever pieces the bytes come. The writer of a pipe may wait for the
    /// result of its first record, so that record is enough, unless the pipe is packed.
    pub(super) fn sampled(mut self, parsing: &Parsing) -> io::Result<Self> {
        let Some(terminator) = parsing.terminator() else { return Ok(self) };
        let mut missing = match (self.is_live, self.coding.unpacker) {
            (false, _) => usize::MAX,
            (true, Some(_)) => SAMPLE_ROWS,
            (true, None) => 1,
        };
        let mut sample = Vec::new();
        // Only the second line shows whether a CR in the first line of a table ends a row.
        let is_undecided = |sample: &[u8]| {
            matches!(parsing, Parsing::Table(_)) && inner_returns(sample).eq([true])
        };
        while (missing > 0 || is_undecided(&sample)) && sample.len() < SAMPLE_BYTES {
            let piece = self.input.fill_buf()?;
            let count = piece.len();
            if count == 0 {
                break;
            }
            missing = missing.saturating_sub(memchr::memchr_iter(terminator, piece).count());
            sample.extend_from_slice(piece);
            self.input.consume(count);
        }
        Ok(Self { input: buffered(Cursor::new(sample).chain(self.input)), ..self })
    }
}

/// Decodes a file without keeping the text: the checksum of a packing comes last.
fn check_whole(file: &mut File, parsing: &Parsing) -> io::Result<()> {
    let start = file.stream_position()?;
    let (mut text, coding) = decoded(buffered(file.try_clone()?), parsing.has_lines())?;
    if coding.is_decoded() {
        io::copy(&mut text, &mut io::sink())?;
    }
    file.seek(SeekFrom::Start(start)).map(drop)
}
