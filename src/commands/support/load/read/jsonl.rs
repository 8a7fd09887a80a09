//! Reads keys and values from JSON lines, in the format of `scan -o ndjson`: `{"key": .., "value": ..}`.

use std::io;

use prkdb_documents::lenient::Integer;
use prkdb_types::{
    headers::{TTL_MS, Ttl, TtlText},
    limits::MAX_TTL_MS,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{
    Header, Item, Reader, Record, Scanner,
    delimited::too_long,
    json::{self, FROM_WINDOWS, present, wrong},
    printed::or_printed,
    scanner::Terminator,
};

const OTHER_OBJECTS: &str =
    "; prkdb produce COLLECTION FILE --key-field F stores each line under the key in its field F";

/// Reader of such lines.
pub struct JsonLines {
    lines: Lines,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(default)]
    key: Option<String>,
    #[serde(default)]
    key_b64: Option<String>,
    #[serde(default, borrow, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(default)]
    value_b64: Option<String>,
    #[serde(default)]
    op: Operation,
    #[serde(default)]
    ttl_ms: Option<Integer<u64>>,
    // `scan` prints it, too.
    #[serde(default, rename = "schema")]
    _schema: IgnoredAny,
    #[serde(default, rename = "version")]
    _version: IgnoredAny,
    #[serde(default, rename = "partition")]
    _partition: IgnoredAny,
    #[serde(default, rename = "timestamp")]
    _timestamp: IgnoredAny,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    #[default]
    Put,
    Delete,
}

impl JsonLines {
    /// Reads lines, and skips those with the prefix `comment`, unless it is empty.
    pub fn new(scanner: Scanner, comment: Vec<u8>) -> Self {
        Self { lines: Lines::new(scanner, comment) }
    }
}

impl Reader for JsonLines {
    fn next(&mut self) -> io::Result<Option<Item>> {
        self.lines.next(|line| parse(line).or_else(|why| or_printed(line, why, OTHER_OBJECTS)))
    }

    fn skipped(&self) -> u64 {
        self.lines.skipped
    }

    fn may_wait(&self) -> bool {
        self.lines.may_wait()
    }
}

/// Reads the lines of all formats with one record on each line, without empty ones.
pub(super) struct Lines {
    scanner: Scanner,
    comment: Vec<u8>,
    /// Number of skipped lines: empty ones and comments.
    pub(super) skipped: u64,
}

impl Lines {
    /// Skips lines with the prefix `comment`, unless it is empty.
    pub(super) fn new(scanner: Scanner, comment: Vec<u8>) -> Self {
        Self { scanner, comment, skipped: 0 }
    }

    /// Returns the next line, parsed by `parse`.
    pub(super) fn next(
        &mut self,
        parse: impl FnOnce(&[u8]) -> Result<Record, String>,
    ) -> io::Result<Option<Item>> {
        loop {
            let start = self.scanner.place;
            if !self.scanner.next(&mut Terminator(b'\n'))? {
                return Ok(None);
            }
            let line = self.scanner.content(b'\n');
            let is_comment = !self.comment.is_empty() && line.starts_with(&self.comment);
            if !self.scanner.is_too_long && (line.trim_ascii().is_empty() || is_comment) {
                self.skipped += 1;
                continue;
            }
            let content = match std::str::from_utf8(line) {
                _ if self.scanner.is_too_long => Err(too_long()),
                // JSON must be UTF-8, but the parser does not check strings that it skips.
                Err(error) => Err(not_text(error.valid_up_to())),
                Ok(_) => parse(line),
            };
            self.scanner.place.record += 1;
            let raw = std::mem::take(&mut self.scanner.raw);
            return Ok(Some(Item { start, end: self.scanner.place, content, raw }));
        }
    }

    /// Returns whether the buffer contains no complete line.
    pub(super) fn may_wait(&self) -> bool {
        self.scanner.may_wait(b'\n')
    }
}

fn not_text(valid: usize) -> String {
    format!("not UTF-8 at column {}{FROM_WINDOWS}", valid + 1)
}

pub(super) fn ttl_header(ttl_ms: u64) -> Result<Header, String> {
    if ttl_ms > MAX_TTL_MS {
        return Err(format!("'ttl_ms' is {ttl_ms}, limit {MAX_TTL_MS}"));
    }
    Ok((TTL_MS.to_owned(), TtlText::new(Ttl::Ms(ttl_ms)).as_bytes().to_vec()))
}

fn parse(line: &[u8]) -> Result<Record, String> {
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| wrong(line, &error))?;
    let key = json::key(line.key, line.key_b64)?.ok_or("no field 'key' or 'key_b64'")?;
    let ttl_ms = line.ttl_ms.map(|number| number.0);
    let value = match line.op {
        Operation::Put => json::value(line.value, line.value_b64)?,
        Operation::Delete if ttl_ms.is_some() => {
            return Err("'delete' takes no 'ttl_ms'".to_owned());
        }
        Operation::Delete if line.value.is_some() || line.value_b64.is_some() => {
            return Err("'delete' takes no value".to_owned());
        }
        Operation::Delete => None,
    };
    if value.is_none() && ttl_ms.is_some() {
        return Err("a value of null deletes the key, and takes no 'ttl_ms'".to_owned());
    }
    let headers = ttl_ms.map(ttl_header).transpose()?.into_iter().collect();
    Ok(Record { key: Some(key), value, headers, ..Record::default() })
}
