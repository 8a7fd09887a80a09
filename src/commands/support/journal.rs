//! Gives lines on stderr their priority in the systemd journal (`sd-daemon(3)`).

use std::{borrow::Cow, io, sync::LazyLock};

/// The priority of a line. A line without one has the priority `info`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// `err`.
    Error,
    /// `warning`.
    Warning,
}

/// A script in a unit inherits the variable even if it redirects stderr, so the variable has to match the stream.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let own = rustix::fs::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    own.is_ok_and(|own| std::env::var_os("JOURNAL_STREAM").is_some_and(|named| named == *own))
});

/// Begins each line with the priority, if stderr is the journal. The journal removes that prefix.
pub fn with_priority(lines: &[u8], priority: Option<Priority>) -> Cow<'_, [u8]> {
    let prefix = match priority.filter(|_| *IS_JOURNAL) {
        None => return lines.into(),
        Some(Priority::Error) => b"<3>",
        Some(Priority::Warning) => b"<4>",
    };
    let lines = lines.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|line| prefix.iter().chain(line)).copied().collect()
}
