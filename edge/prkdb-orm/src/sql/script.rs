//! Finds the statements in a user's text that change the state of a transaction or a connection.

use super::Dialect;

/// The first words of statements that can begin or end a transaction.
const TRANSACTION_WORDS: [&str; 10] =
    ["abort", "begin", "call", "commit", "end", "prepare", "rollback", "savepoint", "start", "xa"];

/// A statement on the savepoint with a name.
#[derive(Clone, Debug)]
pub(crate) enum SavepointStep {
    Set(String),
    Release(String),
    RollBackTo(String),
}

/// Where a script turns SQLite's foreign keys off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeysOff {
    ForOwnStatements,
    /// At most other pragmas follow.
    ForLaterCalls,
}

/// The effects of a user's text. The statements of this crate have none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    /// Only the server can tell whether it has begun or ended a transaction.
    pub(crate) may_control_transaction: bool,
    /// It would certainly end an open transaction.
    pub(crate) ends_transaction: bool,
    /// It may depend on columns or indexes that it does not name, as `SELECT *` does.
    pub(crate) needs_current_schema: bool,
    pub(crate) keys_off: Option<KeysOff>,
    pub(crate) savepoints: Vec<SavepointStep>,
}

impl Script {
    pub(crate) fn read(dialect: Dialect, tokens: &[&str], is_in_transaction: bool) -> Self {
        let mut script = Self { needs_current_schema: true, ..Self::default() };
        let is_mysql = dialect == Dialect::MySql;
        let mut is_in_body = false;
        for statement in tokens.split(|token| *token == ";") {
            script.may_control_transaction |=
                statement.iter().any(|it| it.eq_ignore_ascii_case("autocommit"));
            let mut words = statement.iter().filter_map(|token| word(dialect, token)).peekable();
            let Some(first) = words.peek().map(String::as_str) else { continue };
            if first != "pragma" {
                script.keys_off = script.keys_off.and(Some(KeysOff::ForOwnStatements));
            }
            // On MySQL, `END` only closes a block.
            let is_control = TRANSACTION_WORDS.contains(&first) && !(is_mysql && first == "end");
            if !is_control && !matches!(first, "create" | "pragma" | "release") {
                continue;
            }
            script.may_control_transaction |= is_control;
            let words: Vec<_> = words.collect();
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            match *words.as_slice() {
                // MySQL commits here anyway, and the statements of the body do not run now.
                ["create", ..] if is_mysql && is_in_transaction && has_body(&words) => break,
                ["create", ..] => is_in_body = has_body(&words),
                ["end", ..] if is_in_body => is_in_body = false,
                ["savepoint", .., name] => script.savepoints.push(SavepointStep::Set(name.into())),
                ["release", .., name] => {
                    script.savepoints.push(SavepointStep::Release(name.into()));
                }
                ["rollback", .., name] if words.contains(&"to") => {
                    script.savepoints.push(SavepointStep::RollBackTo(name.into()));
                }
                ["commit" | "rollback" | "abort" | "end", ..] => script.ends_transaction = true,
                ["begin"] | ["begin", "work"] | ["start", "transaction", ..] => {
                    script.ends_transaction |= is_mysql;
                }
                ["pragma", .., "foreign_keys", "off" | "no" | "false" | "0"]
                    if dialect == Dialect::Sqlite =>
                {
                    script.keys_off = Some(KeysOff::ForLaterCalls);
                }
                _ => {}
            }
        }
        script
    }
}

/// Returns a keyword, name or literal in the form in which the server compares names; `None` for other tokens.
fn word(dialect: Dialect, token: &str) -> Option<String> {
    if token.starts_with(['"', '\'', '`', '[']) {
        let name = token.get(1..token.len() - 1)?;
        return Some(if dialect == Dialect::Postgres {
            name.to_owned()
        } else {
            name.to_ascii_lowercase()
        });
    }
    token
        .starts_with(|it: char| it.is_alphanumeric() || it == '_')
        .then(|| token.to_ascii_lowercase())
}

/// Returns whether a `CREATE` statement continues after its first semicolon, up to an `END`.
fn has_body(words: &[&str]) -> bool {
    let mut head = words.iter().take_while(|word| **word != "table");
    head.any(|word| matches!(*word, "trigger" | "function" | "procedure" | "event"))
        && words.contains(&"begin")
}
