//! Splits an input at terminators, with limited memory, and tracks the position.

use std::{
    io::{self, BufRead as _, Read},
    time::Duration,
};

use super::{BOM, Input, InputPosition, RECORD_BYTES_MAX};

/// Ctrl-C stops both ends of a pipe, and the end of the pipe can arrive before the signal.
const SIGNAL_WAIT: Duration = Duration::from_millis(200);

/// Reads the input in pieces that end with a terminator.
pub struct Scanner {
    input: Input,
    /// Position of the next piece.
    pub place: InputPosition,
    /// The current piece, with its terminator.
    pub raw: Vec<u8>,
    /// The piece was too long to keep: then `raw` is empty.
    pub is_too_long: bool,
    /// The number of the last line, once the input has ended without a terminator.
    pub(super) unterminated_line: Option<u64>,
    limit: usize,
    stops_at_limit: bool,
    keeps_raw: bool,
    /// The last complete line ended with CR LF.
    had_return: bool,
    drops_all_returns: bool,
    /// The delay of a last piece without its terminator.
    last_delay: Duration,
}

/// Finds the end of a piece.
pub trait Ends {
    /// Returns how many of the bytes belong to the piece, and whether it ends there.
    fn scan(&mut self, bytes: &[u8]) -> (usize, bool);

    /// Returns whether the bytes that were just scanned have no line break but the one that ends the piece.
    fn is_one_line(&self) -> bool {
        false
    }
}

/// A piece ends with this byte.
pub(crate) struct Terminator(pub u8);

impl Ends for Terminator {
    fn is_one_line(&self) -> bool {
        self.0 == b'\n'
    }

    fn scan(&mut self, bytes: &[u8]) -> (usize, bool) {
        match memchr::memchr(self.0, bytes) {
            Some(at) => (at + 1, true),
            None => (bytes.len(), false),
        }
    }
}

/// Skips a byte order mark; returns its length.
fn skip_byte_order_mark(mut input: Input) -> io::Result<(Input, u64)> {
    let begin = input.fill_buf()?;
    if begin.starts_with(BOM) {
        input.consume(BOM.len());
        return Ok((input, 3));
    }
    if begin.is_empty() || !BOM.starts_with(begin) {
        return Ok((input, 0));
    }
    // A pipe may deliver the mark in parts.
    let capacity = input.capacity();
    let mut begin = Vec::with_capacity(BOM.len());
    input.by_ref().take(3).read_to_end(&mut begin)?;
    if begin == BOM {
        return Ok((input, 3));
    }
    let whole: Box<dyn Read + Send> = Box::new(io::Cursor::new(begin).chain(input));
    Ok((io::BufReader::with_capacity(capacity, whole), 0))
}

impl Scanner {
    /// Starts at a position; a byte order mark at the start of the input is skipped.
    ///
    /// # Errors
    /// Errors of the input.
    pub fn new(input: Input, mut place: InputPosition) -> io::Result<Self> {
        let mut input = input;
        if place.offset == 0 {
            (input, place.offset) = skip_byte_order_mark(input)?;
        }
        let limit = RECORD_BYTES_MAX;
        let (raw, is_too_long, stops_at_limit) = (Vec::new(), false, false);
        Ok(Self {
            input,
            place,
            raw,
            is_too_long,
            unterminated_line: None,
            limit,
            stops_at_limit,
            keeps_raw: true,
            had_return: false,
            drops_all_returns: false,
            last_delay: Duration::ZERO,
        })
    }

    /// Ends the input at a piece that exceeds the limit. Searching for the end of the piece would
    /// hang on an endless input.
    #[must_use]
    pub fn stops_at_limit(mut self, stops: bool) -> Self {
        self.stops_at_limit = stops;
        self
    }

    /// Sets whether items get their original bytes, which only a file of rejected records needs.
    #[must_use]
    pub fn keeps_raw(self, keeps_raw: bool) -> Self {
        Self { keeps_raw, ..self }
    }

    /// Sets whether the input is a pipe. Its writer may have been stopped in the middle of a line, so an unterminated last piece
    /// is delayed until the same signal has had time to stop this process.
    #[must_use]
    pub(crate) fn of_pipe(self, is_pipe: bool) -> Self {
        Self { last_delay: if is_pipe { SIGNAL_WAIT } else { Duration::ZERO }, ..self }
    }

    /// Makes a line lose all carriage returns at its end. Python's `csv` module writes CR CR LF on Windows.
    #[must_use]
    pub(super) fn drops_all_returns(self) -> Self {
        Self { drops_all_returns: true, ..self }
    }

    /// Returns the original bytes for the item of the current piece.
    pub(super) fn original(&mut self) -> Vec<u8> {
        if self.keeps_raw { std::mem::take(&mut self.raw) } else { Vec::new() }
    }

    /// Reads the next piece into `raw`, and moves the position after it; `false` at the end of the input.
    ///
    /// # Errors
    /// Errors of the input.
    pub fn next(&mut self, ends: &mut impl Ends) -> io::Result<bool> {
        self.raw.clear();
        if self.is_too_long && self.stops_at_limit {
            return Ok(false);
        }
        self.is_too_long = false;
        let begin = self.place.offset;
        loop {
            let bytes = match self.input.fill_buf() {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if bytes.is_empty() {
                let has_piece = self.place.offset > begin;
                if has_piece {
                    self.unterminated_line = Some(self.place.line + 1);
                    std::thread::sleep(self.last_delay);
                }
                return Ok(has_piece);
            }
            let (taken, is_end) = ends.scan(bytes);
            let piece = bytes.get(..taken).unwrap_or(bytes);
            self.place.line += if ends.is_one_line() { is_end.into() } else { count_lines(piece) };
            self.place.offset += u64::try_from(taken).unwrap_or(u64::MAX);
            if !self.is_too_long {
                if self.raw.len() + taken > self.limit {
                    self.is_too_long = true;
                    self.raw = Vec::new();
                } else {
                    self.raw.extend_from_slice(piece);
                }
            }
            self.input.consume(taken);
            if is_end {
                self.had_return = self.raw.ends_with(b"\r\n");
            }
            if is_end || (self.is_too_long && self.stops_at_limit) {
                return Ok(true);
            }
        }
    }

    /// Returns whether the buffer contains no complete piece with this terminator.
    pub fn may_wait(&self, terminator: u8) -> bool {
        memchr::memchr(terminator, self.input.buffer()).is_none()
    }

    /// Returns the bytes that can be read without waiting.
    pub fn buffered(&self) -> &[u8] {
        self.input.buffer()
    }

    /// Reads exactly `count` bytes into `raw`, or fewer at the end of the input; skips them if there are too many.
    ///
    /// # Errors
    /// Errors of the input.
    pub fn take(&mut self, count: u64) -> io::Result<u64> {
        struct Count(u64);
        impl Ends for Count {
            fn scan(&mut self, bytes: &[u8]) -> (usize, bool) {
                let wanted = usize::try_from(self.0).unwrap_or(usize::MAX).min(bytes.len());
                self.0 -= u64::try_from(wanted).unwrap_or(0);
                (wanted, self.0 == 0)
            }
        }
        let begin = self.place.offset;
        if count > 0 {
            self.next(&mut Count(count))?;
        } else {
            self.raw.clear();
        }
        Ok(self.place.offset - begin)
    }

    /// Sets the length of the longest piece that is kept.
    #[cfg(test)]
    #[must_use]
    pub fn with_limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Returns the piece without its terminator. A line also loses its carriage return, and the
    /// byte order mark that begins each of several joined files.
    pub fn content(&self, terminator: u8) -> &[u8] {
        if terminator != b'\n' {
            return self.raw.strip_suffix(&[terminator]).unwrap_or(&self.raw);
        }
        let ([0xef, 0xbb, 0xbf, line @ ..] | line) = self.raw.as_slice();
        let mut content = match line {
            [content @ .., b'\r', b'\n'] | [content @ .., b'\n'] => content,
            // A shell's `$(cat FILE)` removes the last LF, and leaves its CR.
            [content @ .., b'\r'] if self.had_return => content,
            content => return content,
        };
        while let (true, [rest @ .., b'\r']) = (self.drops_all_returns, content) {
            content = rest;
        }
        content
    }
}

fn count_lines(bytes: &[u8]) -> u64 {
    u64::try_from(memchr::memchr_iter(b'\n', bytes).count()).unwrap_or(u64::MAX)
}
