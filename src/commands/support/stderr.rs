//! Prints errors, hints, warnings and notices to stderr.
//!
//! It never prints results, and ignores errors: if stderr is closed, nobody can be notified.

use std::{
    io::{self, IsTerminal as _, Write as _},
    sync::{Mutex, PoisonError},
};

use anstyle::{AnsiColor, Style};
use prkdb_documents::failure::Failure;

use crate::support::{
    global::ColorChoice,
    journal::{Priority, with_priority},
    output::one_line,
    settings::Selection,
};

/// The number of warnings that are kept for [`take_warnings`].
const KEPT_WARNINGS_MAX: usize = 32;
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

static SELECTION: Mutex<Option<Selection>> = Mutex::new(None);

/// Makes the commands in all later warnings and hints select the same cluster as this command.
pub(crate) fn repeat_in_commands(selection: Selection) {
    *SELECTION.lock().unwrap_or_else(PoisonError::into_inner) = Some(selection);
}

/// Adds the options and variables that select the cluster to the commands in a message.
pub(crate) fn with_selection(message: &str) -> String {
    let selection = SELECTION.lock().unwrap_or_else(PoisonError::into_inner);
    selection.as_ref().map_or_else(|| message.to_owned(), |selection| selection.in_hint(message))
}

/// Returns the warnings since the last call, for a command that clears the screen.
pub(crate) fn take_warnings() -> Vec<String> {
    std::mem::take(&mut WARNINGS.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Settings of the output to stderr.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent switches, each with a flag")]
pub struct Stderr {
    /// Print no notices, hints or progress.
    pub is_quiet: bool,
    /// Print errors also as one line of JSON.
    pub is_json: bool,
    /// Use colours.
    pub is_coloured: bool,
    /// Draw progress.
    pub has_progress: bool,
}

impl Stderr {
    /// Returns the settings for errors in the command line.
    pub fn plain() -> Self {
        Self { is_quiet: false, is_json: false, is_coloured: false, has_progress: false }
    }

    /// Prints the error that ended a command.
    pub fn failure(&self, failure: &Failure) {
        self.line("prkdb:", Some(Priority::Error), &failure.message());
        if let Some(hint) = failure.hint_text()
            && !self.is_quiet
        {
            // A filter of the journal that selects the error should select its hint too.
            let line = self.styled("hint:", None, &hint);
            write(&with_priority(line.as_bytes(), Some(Priority::Error)));
        }
        if self.is_json
            && let Ok(mut json) = serde_json::to_vec(&failure.to_json())
        {
            json.push(b'\n');
            write(&json);
        }
    }

    /// Prints the error of one item, while the command continues.
    pub fn item_failed(&self, message: &str) {
        self.line("prkdb:", Some(Priority::Error), &one_line(message));
    }

    /// Prints a warning, also with `--quiet`.
    pub fn warning(&self, message: &str) {
        let mut kept = WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() < KEPT_WARNINGS_MAX {
            kept.push(message.to_owned());
        }
        drop(kept);
        self.line("warning:", Some(Priority::Warning), &one_line(&with_selection(message)));
    }

    /// Prints a hint.
    pub fn hint(&self, message: &str) {
        if !self.is_quiet {
            self.line("hint:", None, &one_line(&with_selection(message)));
        }
    }

    /// Prints a message that is neither a result nor an error.
    pub fn notice(&self, message: &str) {
        if !self.is_quiet {
            write(format!("{}\n", one_line(message)).as_bytes());
        }
    }

    /// Prints a text of several lines, such as the help for an empty command line.
    pub fn text(&self, text: &str) {
        write(text.as_bytes());
    }

    fn line(self, label: &str, priority: Option<Priority>, message: &str) {
        write(&with_priority(self.styled(label, priority, message).as_bytes(), priority));
    }

    fn styled(self, label: &str, priority: Option<Priority>, message: &str) -> String {
        if self.is_coloured {
            let color = match priority {
                Some(Priority::Error) => AnsiColor::Red,
                Some(Priority::Warning) => AnsiColor::Yellow,
                None => AnsiColor::Cyan,
            };
            let style = Style::new().bold().fg_color(Some(color.into()));
            format!("{style}{label}{style:#} {message}\n")
        } else {
            format!("{label} {message}\n")
        }
    }
}

/// One `write` for each message: messages of several processes do not mix.
fn write(bytes: &[u8]) {
    let _written = io::stderr().lock().write_all(bytes);
}

/// Returns whether an output is coloured: the option takes precedence over the environment.
pub fn is_coloured(choice: ColorChoice, is_terminal: bool) -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    match choice {
        ColorChoice::Always => true,
        ColorChoice::Never => false,
        ColorChoice::Auto if is_set("NO_COLOR") => false,
        ColorChoice::Auto
            if std::env::var_os("CLICOLOR_FORCE").is_some_and(|v| !v.is_empty() && v != "0") =>
        {
            true
        }
        ColorChoice::Auto => {
            is_terminal && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
        }
    }
}

/// Returns whether stderr is a terminal.
pub fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}
