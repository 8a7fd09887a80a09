//! Reads a record from a line of JSON, for `batch-put`, `produce` and HTTP alike.

mod dumps;
mod keys;
mod objects;
mod printed;

use self::printed::{as_put, or_printed};
pub use self::{dumps::is_dump, objects::ObjectFields};
use crate::{
    envelope::{self, Record},
    json_value::FROM_WINDOWS,
    timestamp::TimestampFormat,
};

/// What the lines are.
#[derive(Clone, Debug)]
pub enum LineFormat {
    /// Keys with their values, or whatever a command prints.
    Keys,
    /// Events with their fields, or whatever a command prints.
    Events(TimestampFormat),
    /// Objects with fields of the user's own. The whole line is the value.
    Objects(ObjectFields),
}

impl LineFormat {
    /// Reads one line. If its fields are the user's own and should not be, the error ends with `hint`.
    pub fn parse(&self, line: &[u8], hint: &str) -> Result<Record, String> {
        // JSON must be UTF-8, but the parser does not check strings that it skips.
        if let Err(error) = std::str::from_utf8(line) {
            return Err(format!("not UTF-8 at column {}{FROM_WINDOWS}", error.valid_up_to() + 1));
        }
        let parsed = match self {
            Self::Keys => match keys::parse(line) {
                Err(_) if is_dump(line) => dumps::parse(line).and_then(as_put),
                parsed => parsed.or_else(|why| or_printed(line, why, hint)),
            },
            Self::Events(times) => match envelope::parse(line, Some(times)) {
                Err(_) if is_dump(line) => dumps::parse(line),
                parsed => parsed.or_else(|why| or_printed(line, why, hint)),
            },
            Self::Objects(fields) => objects::parse(line, fields),
        };
        let has_return = || line.trim_ascii().windows(2).any(|pair| pair == b"\r{");
        parsed.map_err(
            |why| if has_return() { "it ends with CR alone, not with LF".into() } else { why },
        )
    }
}
