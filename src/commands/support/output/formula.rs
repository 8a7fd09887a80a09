//! Keeps a spreadsheet from running a cell of a CSV file as a formula. Other users choose names and notes.

fn is_formula(cell: &[u8]) -> bool {
    matches!(cell.trim_ascii_start(), [b'=' | b'+' | b'-' | b'@', _, ..])
}

/// Returns whether a spreadsheet would run stored data. A number with a sign is not a formula.
pub(super) fn would_run(cell: &[u8]) -> bool {
    let is_number = |text: &[u8]| {
        text.iter().any(u8::is_ascii_digit)
            && str::from_utf8(text).is_ok_and(|it| it.parse::<f64>().is_ok())
    };
    is_formula(cell) && !is_number(cell.trim_ascii())
}

/// Puts an apostrophe before a cell that begins like a formula.
pub(super) fn as_text(mut cell: Vec<u8>) -> Vec<u8> {
    if is_formula(&cell) {
        cell.insert(0, b'\'');
    }
    cell
}

/// Removes the apostrophe of [`as_text`].
pub(crate) fn original(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|rest| is_formula(rest.as_bytes())).unwrap_or(cell)
}
