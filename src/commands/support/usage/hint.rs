//! Hints for an invalid command line that are better than those of the parser.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use clap::{
    Arg, Command, Error,
    error::{ContextKind, ContextValue, ErrorKind},
};

use prkdb_types::shell::quoted;

use crate::tree::cli;

/// Names of commands in other tools, and their names here.
const OTHER_NAMES: [(&str, &str); 24] = [
    ("set", "put"),
    ("del", "delete"),
    ("rm", "delete"),
    ("remove", "delete"),
    ("ls", "scan"),
    ("list", "scan"),
    ("keys", "scan"),
    ("export", "scan -o ndjson"),
    ("dump", "scan -o ndjson"),
    ("import", "batch-put"),
    ("load", "batch-put"),
    ("publish", "produce"),
    ("pub", "produce"),
    ("subscribe", "consume"),
    ("sub", "consume"),
    ("tail", "consume"),
    ("ping", "health"),
    ("info", "status"),
    ("start", "serve"),
    ("server", "serve"),
    ("topic", "collection"),
    ("topics", "collection list"),
    ("group", "consumer"),
    ("groups", "consumer list"),
];

/// Returns a hint; `None` if the parser's own is good.
pub(super) fn hint(error: &Error, args: &[OsString]) -> Option<String> {
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let name = context(error, ContextKind::InvalidSubcommand)?;
            if args.get(1)?.to_str() != Some(name) {
                return None;
            }
            let (_, own) = OTHER_NAMES.iter().find(|(other, _)| *other == name)?;
            Some(format!("the equivalent command is: prkdb {own}"))
        }
        ErrorKind::UnknownArgument
            if matches!(
                context(error, ContextKind::InvalidArg),
                Some("--token" | "--password")
            ) =>
        {
            Some(
                "other users of this machine can see command lines: set PRKDB_TOKEN, or pass --token-file"
                    .to_owned(),
            )
        }
        ErrorKind::UnknownArgument if error.get(ContextKind::SuggestedArg).is_none() => {
            unknown(context(error, ContextKind::InvalidArg)?, args)
        }
        _ => None,
    }
}

/// Returns the option that the message blames for a wrong value, and the variable that the value came from.
pub(super) fn variable(error: &Error, args: &[OsString]) -> Option<(String, String)> {
    let value = context(error, ContextKind::InvalidValue)?;
    if args.iter().any(|arg| arg.to_string_lossy().contains(value)) {
        return None;
    }
    let shown = context(error, ContextKind::InvalidArg)?;
    let long = shown.split(' ').next()?.strip_prefix("--")?;
    let name = variable_in(&cli(), long)?;
    Some((format!("'{shown}'"), name))
}

fn context(error: &Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text),
        _ => None,
    }
}

fn variable_in(command: &Command, long: &str) -> Option<String> {
    let mut named = command.get_arguments().filter(|arg| arg.get_long() == Some(long));
    let own = named.find_map(|arg| Some(arg.get_env()?.to_str()?.to_owned()));
    own.or_else(|| command.get_subcommands().find_map(|inner| variable_in(inner, long)))
}

/// Returns the command that a line calls.
pub(super) fn called(args: &[OsString]) -> Command {
    let mut command = cli();
    command.build();
    for word in args.iter().skip(1) {
        if let Some(inner) = command.find_subcommand(word) {
            command = inner.clone();
        }
    }
    command
}

/// A word that begins with a hyphen and is no option: the user may mean it as a value.
fn unknown(invalid: &str, args: &[OsString]) -> Option<String> {
    let command = called(args);
    if invalid.starts_with("--") {
        let name = command.get_bin_name().unwrap_or("prkdb");
        return Some(format!("{name} --help lists its options"));
    }
    if !invalid.starts_with('-') {
        return surplus(&command, invalid);
    }
    // The parser only reports the first letter of the word.
    let at = args.iter().position(|arg| arg.as_bytes().starts_with(invalid.as_bytes()))?;
    let word = quoted(args.get(at)?);
    let before = args.get(at.checked_sub(1)?)?.to_str().unwrap_or_default();
    let is_named = |arg: &Arg| match before.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long),
        None => before.strip_prefix('-').is_some_and(|rest| {
            let short = arg.get_short();
            short.is_some() && rest.chars().last() == short
        }),
    };
    let takes_value = |arg: &Arg| is_named(arg) && arg.get_action().takes_values();
    if command.get_arguments().any(takes_value) {
        let equals = if before.starts_with("--") { "=" } else { "" };
        return Some(format!("to pass '{word}' as its value, write {before}{equals}{word}"));
    }
    Some(format!("to pass '{word}' as a value, use '-- {word}'"))
}

/// Returns a hint for an argument that is one too many; `None` selects the usage line.
fn surplus(command: &Command, word: &str) -> Option<String> {
    match command.get_name() {
        "expire" => {
            let unit = if word.bytes().all(|byte| byte.is_ascii_digit()) { "s" } else { "" };
            Some(format!("to set a time to live, write --in {}{unit}", quoted(word.as_ref())))
        }
        "batch-put" | "produce" => Some("it reads one FILE; run it once for each file".to_owned()),
        "put" => Some("put a VALUE that contains spaces in quotes".to_owned()),
        _ => None,
    }
}
