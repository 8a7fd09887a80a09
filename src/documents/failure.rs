//! The errors of commands, and of requests to the HTTP API.
//!
//! A [`Failure`] contains everything that both forms of an error need: the line `prkdb: what: why`, and the JSON
//! object of `prkdb.error/1`.

use std::{fmt, io};

use prkdb_types::{ErrorCode, ErrorKind, Retry};
use serde::Serialize;

use super::exit;

/// Outcome of a write that ended with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It was not applied, and never will be.
    NotApplied,
    /// The write may or may not be applied.
    Unknown,
    /// It was applied; a later step failed.
    Applied,
}

/// An error of a command.
#[derive(Clone, Debug)]
pub struct Failure {
    code: &'static str,
    exit: u8,
    message: String,
    hint: Option<String>,
    is_retryable: bool,
    outcome: Option<Outcome>,
    node: Option<String>,
    details: Option<Box<serde_json::Value>>,
    may_ask_nodes: bool,
}

/// Why a command ends early.
#[derive(Debug)]
pub enum Stop {
    /// Print an error.
    Failed(Box<Failure>),
    /// Print nothing more: the output already shows the error, or its reader has ended.
    Quiet(u8),
}

/// Result of a command.
pub type Result<T = ()> = std::result::Result<T, Stop>;

impl Failure {
    /// Creates an error with a code of the common table.
    pub fn of(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code: code.name(),
            exit: code.exit_code(),
            message: prkdb_tls::hide_tokens(&message.into()),
            hint: None,
            is_retryable: code.retry() == Retry::Automatic || code.kind() == ErrorKind::Unavailable,
            outcome: None,
            node: None,
            details: None,
            may_ask_nodes: true,
        }
    }

    /// Creates an error that only the client uses.
    fn local(code: &'static str, exit: u8, message: impl Into<String>) -> Self {
        Self { code, exit, is_retryable: false, ..Self::of(ErrorCode::Internal, message) }
    }

    /// A wrong flag, argument or configuration.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::local("usage", exit::USAGE, message)
    }

    /// Some items succeeded and some failed.
    pub fn partial(message: impl Into<String>) -> Self {
        Self::local("partial", exit::PARTIAL, message)
    }

    /// Records were rejected, and nothing was stored.
    pub fn rejected(message: impl Into<String>) -> Self {
        Self::local("rejected", exit::FAILURE, message)
    }

    /// A command of the user failed.
    pub fn command_failed(message: impl Into<String>) -> Self {
        Self::local("command_failed", exit::FAILURE, message)
    }

    /// A measurement failed, or its result is worse than expected.
    pub fn measurement(message: impl Into<String>) -> Self {
        Self::local("measurement", exit::FAILURE, message)
    }

    /// A confirmation was refused or not possible.
    pub fn not_confirmed(message: impl Into<String>) -> Self {
        Self::local("not_confirmed", exit::NOT_CONFIRMED, message)
    }

    /// The node answers that it does not serve.
    pub fn unhealthy(message: impl Into<String>) -> Self {
        Self::local("unhealthy", exit::UNHEALTHY, message)
    }

    /// The output file exists already.
    pub fn file_exists(message: impl Into<String>) -> Self {
        Self::local("file_exists", 7, message)
    }

    /// A checkpoint belongs to another input or collection.
    pub fn checkpoint_mismatch(message: impl Into<String>) -> Self {
        Self::local("checkpoint_mismatch", 7, message)
    }

    /// The cluster does not have the settings of a file.
    pub fn differs(message: impl Into<String>) -> Self {
        Self::local("differs", 7, message)
    }

    /// A revert cannot prove its result, or its collection does not allow it.
    pub fn revert_refused(message: impl Into<String>) -> Self {
        Self::local("revert_refused", 7, message)
    }

    /// A pattern matches no name.
    pub fn no_match(message: impl Into<String>) -> Self {
        Self::local("no_match", exit::NOT_FOUND, message)
    }

    /// A collection is not suitable for an option.
    pub fn unsuitable(message: impl Into<String>) -> Self {
        Self::local("unsuitable", 7, message)
    }

    /// A signal stopped the command; `exit` is its exit code.
    pub fn interrupted(exit: u8, message: impl Into<String>) -> Self {
        Self::local("interrupted", exit, message)
    }

    /// A local file failed: `what` is a verb and its object, such as `open data.txt`.
    pub fn io(what: impl fmt::Display, why: &io::Error) -> Self {
        Self::of(ErrorCode::Io, format!("{what}: {}", reason(why)))
    }

    /// Adds a command or an option that solves the problem.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(prkdb_tls::hide_tokens(&hint.into()));
        self
    }

    /// Adds the outcome of the write. An unknown one sets exit code 5, so that no script takes the write for refused. Only
    /// the codes of a signal, of a partial result and of damaged data stay.
    #[must_use]
    pub fn outcome(mut self, outcome: Outcome) -> Self {
        let kept =
            [exit::INTERRUPTED, exit::TERMINATED, exit::PARTIAL, ErrorCode::Corrupt.exit_code()];
        if outcome == Outcome::Unknown && !kept.contains(&self.exit) {
            self.exit = exit::TIMEOUT;
        }
        self.outcome = Some(outcome);
        self
    }

    /// Adds the node that reported the error.
    #[must_use]
    pub fn node(mut self, node: impl Into<String>) -> Self {
        self.node = Some(node.into());
        self
    }

    /// Sets whether a retry may succeed.
    #[must_use]
    pub fn retryable(mut self, is_retryable: bool) -> Self {
        self.is_retryable = is_retryable;
        self
    }

    /// Sets whether the command may ask the nodes for the cause.
    #[must_use]
    pub fn asking_nodes(mut self, may_ask_nodes: bool) -> Self {
        self.may_ask_nodes = may_ask_nodes;
        self
    }

    /// Returns whether the command may ask the nodes for the cause.
    pub fn may_ask_nodes(&self) -> bool {
        self.may_ask_nodes
    }

    /// Adds details to the JSON form.
    #[must_use]
    pub fn details(mut self, details: serde_json::Value) -> Self {
        self.details = Some(Box::new(details));
        self
    }

    /// Puts the item that failed before the message.
    #[must_use]
    pub fn context(mut self, what: impl fmt::Display) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// Appends a description of the work that was done before the failure.
    #[must_use]
    pub fn after(mut self, done: impl fmt::Display) -> Self {
        self.message = format!("{}; {done}", self.message);
        self
    }

    /// Turns it into the failure of a command that has done part of its work, which `done` describes.
    #[must_use]
    pub fn into_partial(self, done: impl fmt::Display) -> Self {
        Self { code: "partial", exit: exit::PARTIAL, ..self.after(done) }
    }

    /// Returns whether a later retry may succeed without a change.
    pub fn is_transient(&self) -> bool {
        self.is_retryable
    }

    /// Returns the exit code.
    pub fn exit(&self) -> u8 {
        self.exit
    }

    /// Returns the name of the error.
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// Returns the message on one line.
    pub fn message(&self) -> String {
        super::escape::one_line(&self.message)
    }

    /// Returns the hint on one line.
    pub fn hint_text(&self) -> Option<String> {
        self.hint.as_deref().map(super::escape::one_line)
    }

    /// Returns the object of the JSON form.
    pub fn to_json(&self) -> impl Serialize {
        ErrorDocument {
            schema: "prkdb.error/1",
            error: ErrorBody {
                code: self.code,
                exit: self.exit,
                message: self.message(),
                hint: self.hint_text(),
                retryable: self.is_retryable,
                outcome: self.outcome,
                node: self.node.clone(),
                details: self.details.clone(),
            },
        }
    }
}

#[derive(Serialize)]
struct ErrorDocument {
    schema: &'static str,
    error: ErrorBody,
}

#[derive(Serialize)]
struct ErrorBody {
    code: &'static str,
    exit: u8,
    message: String,
    hint: Option<String>,
    retryable: bool,
    outcome: Option<Outcome>,
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<Box<serde_json::Value>>,
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(Box::new(failure))
    }
}

/// Removes the error numbers that the standard library appends to the system's messages.
pub fn without_numbers(text: &str) -> String {
    let mut parts = text.split(" (os error ");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        plain.push_str(part.split_once(')').map_or(part, |(_, rest)| rest));
    }
    plain
}

/// Returns the reason of an I/O error, without the error number.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error ") {
        Some(end) => text.get(..end).unwrap_or(&text).to_lowercase(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_form_has_the_fields_of_its_schema_in_order() {
        let failure = Failure::of(ErrorCode::UnknownOutcome, "put a: no answer")
            .outcome(Outcome::Unknown)
            .hint("read the key");
        assert_eq!(
            serde_json::to_string(&failure.to_json()).unwrap(),
            r#"{"schema":"prkdb.error/1","error":{"code":"unknown_outcome","exit":5,"message":"put a: no answer","hint":"read the key","retryable":true,"outcome":"unknown","node":null}}"#
        );
    }

    #[test]
    fn an_unknown_outcome_is_exit_code_5_whatever_has_failed() {
        let exit = |code, outcome| Failure::of(code, "").outcome(outcome).exit();
        for code in [ErrorCode::NoLeader, ErrorCode::DiskFull, ErrorCode::Internal] {
            assert_eq!(exit(code, Outcome::Unknown), 5);
            assert_eq!(exit(code, Outcome::NotApplied), code.exit_code());
        }
        assert_eq!(exit(ErrorCode::Corrupt, Outcome::Unknown), 12);
        assert_eq!(Failure::interrupted(130, "").outcome(Outcome::Unknown).exit(), 130);
    }

    #[test]
    fn io_reasons_have_no_number() {
        let missing = io::Error::from_raw_os_error(2);
        assert_eq!(reason(&missing), "no such file or directory");
        assert_eq!(without_numbers("a: b (os error 2)"), "a: b");
        assert_eq!(without_numbers("a (os error 2), c (os error 13): d"), "a, c: d");
    }

    #[test]
    fn a_message_with_line_breaks_stays_one_line() {
        assert_eq!(Failure::usage("a\nb\x1b[2J").message(), "a\\nb\\x1b[2J");
    }
}
