//! The text of a file of settings, and places in it.

use std::{fmt::Display, path::Path};

use prkdb_documents::failure::{Failure, Result};

use crate::load::read::whole_text;
use crate::support::{config::place, input};

/// Largest file that is read (`settings-file`).
const BYTES_MAX: u64 = 16 << 20;

/// A file of settings, as UTF-8.
pub(crate) struct File {
    name: String,
    text: String,
    /// Whether bytes that are not UTF-8 were replaced. In comments they do no harm.
    has_replacements: bool,
}

impl File {
    /// Reads a file, or standard input for `-`.
    ///
    /// # Errors
    /// 13 if it cannot be read; 2 if it is too large, or a terminal.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let name = if path.as_os_str() == "-" {
            input::refuse_terminal("apply", "specify a file, or pipe one to standard input")?;
            "standard input".to_owned()
        } else {
            path.display().to_string()
        };
        let read = whole_text(path, BYTES_MAX)
            .map_err(|error| Failure::io(format!("read {name}"), &error))?;
        let Some(bytes) = read else {
            let message = format!("{name}: more than {} MiB (settings-file)", BYTES_MAX >> 20);
            return Err(Failure::usage(message).hint("split it into several files").into());
        };
        Ok(Self::new(name, &bytes))
    }

    pub(crate) fn new(name: String, bytes: &[u8]) -> Self {
        // Files that were joined with `cat` have a byte order mark in the middle.
        let text = String::from_utf8_lossy(bytes).replace("\n\u{feff}", "\n");
        Self { name, text, has_replacements: std::str::from_utf8(bytes).is_err() }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether a part of the text stands for bytes that are not UTF-8.
    pub(super) fn is_misread(&self, part: &str) -> bool {
        self.has_replacements && part.contains(char::REPLACEMENT_CHARACTER)
    }

    /// Returns the name of the file, with line and column of a position.
    pub(super) fn place(&self, position: usize) -> String {
        let (line, column) = place(&self.text, position);
        format!("{}:{line}:{column}", self.name)
    }

    /// Returns the error for a mistake at a position.
    pub(super) fn wrong(&self, position: usize, why: impl Display) -> Failure {
        Failure::usage(format!("{}: {why}", self.place(position)))
    }
}
