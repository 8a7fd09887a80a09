//! Entry points for fuzzing the parsers of positions and record formats.

use prkdb_types::RecordView;

use super::start_at::PositionArg;
use crate::support::template::{Fields, Template};

/// Parses a start and an end position; returns both as text.
pub fn place(text: &str) -> (Result<String, String>, Result<String, String>) {
    let shown = |place: PositionArg| format!("{place:?}");
    (PositionArg::start(text).map(shown), PositionArg::end(text).map(shown))
}

/// Parses a record format, and formats a record with it: for a file, and for a terminal.
///
/// # Errors
/// The format is invalid.
pub fn template(text: &str, record: &RecordView<'_>) -> Result<(Vec<u8>, Vec<u8>), String> {
    let (template, fields) = (Template::of_records(text)?, Fields::of_record("events", 3, record));
    let (mut plain, mut escaped) = (Vec::new(), Vec::new());
    template.add(&mut plain, &fields, false);
    template.add(&mut escaped, &fields, true);
    Ok((plain, escaped))
}
