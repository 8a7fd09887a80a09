//! Messages for an invalid command line, and for help.
//!
//! An error of the parser, which has several lines, is turned into one line and a hint, like every other error.

mod hint;

use std::{
    ffi::OsString,
    io::{IsTerminal as _, Write as _},
};

use clap::error::ErrorKind;
use prkdb_documents::{exit, failure::Failure};

use crate::support::{
    global::ColorChoice,
    stderr::{self, Stderr},
};

/// Prints the message of the parser; returns the exit code.
pub(crate) fn unparsed(error: &clap::Error, args: &[OsString]) -> u8 {
    let choice = color_choice(args);
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            let is_coloured = stderr::is_coloured(choice, std::io::stdout().is_terminal());
            print(&text(error, is_coloured))
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let is_coloured = stderr::is_coloured(choice, stderr::stderr_is_terminal());
            Stderr::plain().text(&text(error, is_coloured));
            exit::USAGE
        }
        // With a variable that replaces an option, the parser does not notice that the command line is empty.
        ErrorKind::MissingSubcommand => {
            Stderr::plain().text(&hint::called(args).render_help().to_string());
            exit::USAGE
        }
        _ => {
            let stderr = Stderr {
                is_json: has_json_output(args),
                is_coloured: stderr::is_coloured(choice, stderr::stderr_is_terminal()),
                ..Stderr::plain()
            };
            stderr.failure(&failure(error, args));
            exit::USAGE
        }
    }
}

fn text(error: &clap::Error, is_coloured: bool) -> String {
    let rendered = error.render();
    if is_coloured { rendered.ansi().to_string() } else { rendered.to_string() }
}

/// The first paragraph of the parser is the message. Its tip, or else its usage line, is the hint.
fn failure(error: &clap::Error, args: &[OsString]) -> Failure {
    let text = error.render().to_string();
    let mut paragraphs = text.split("\n\n");
    let first: Vec<&str> = paragraphs.next().unwrap_or_default().lines().map(str::trim).collect();
    let message = first.join(" ");
    let mut message = message.strip_prefix("error: ").unwrap_or(&message).to_owned();
    if let Some((flag, variable)) = hint::variable(error, args) {
        message = message.replace(&flag, &variable);
    }
    if let Some(hint) = hint::hint(error, args) {
        return Failure::usage(message).hint(hint);
    }
    let mut hint = None;
    for line in text.lines().map(str::trim) {
        if let Some(tip) = line.strip_prefix("tip: ") {
            hint = Some(tip.to_owned());
            break;
        }
        if let Some(usage) = line.strip_prefix("Usage: ") {
            hint = Some(format!("usage: {usage}"));
        }
    }
    match hint {
        Some(hint) => Failure::usage(message).hint(hint),
        None => Failure::usage(message),
    }
}

/// Finds `--color` even if the rest of the command line is invalid.
fn color_choice(args: &[OsString]) -> ColorChoice {
    match value_of(args, &["--color"]) {
        Some("always") => ColorChoice::Always,
        Some("never") => ColorChoice::Never,
        _ => ColorChoice::Auto,
    }
}

fn has_json_output(args: &[OsString]) -> bool {
    let asked = value_of(args, &["-o", "--output"]).map(str::to_owned);
    let asked = asked.or_else(|| std::env::var("PRKDB_OUTPUT").ok());
    matches!(asked.as_deref(), Some("json" | "ndjson" | "jsonl"))
}

fn value_of<'a>(args: &'a [OsString], names: &[&str]) -> Option<&'a str> {
    let mut found = None;
    let mut args = args.iter().skip(1).map(|arg| arg.to_str().unwrap_or_default());
    while let Some(arg) = args.next() {
        if arg == "--" {
            break;
        }
        for name in names {
            if arg == *name {
                found = args.next();
                break;
            }
            let joined = arg.strip_prefix(name);
            let value = joined.map(|rest| rest.strip_prefix('=').unwrap_or(rest));
            if value.is_some() {
                found = value;
            }
        }
    }
    found
}

/// Prints a result, such as help, to stdout.
fn print(text: &str) -> u8 {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => exit::OK,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => exit::OK,
        Err(error) => {
            let failure = Failure::io("write to standard output", &error);
            Stderr::plain().failure(&failure);
            failure.exit()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn the_format_is_found_in_each_of_its_forms() {
        for line in ["p put -o json", "p put --output=ndjson", "p --output json put", "p -ojson"] {
            assert!(has_json_output(&args(line)), "{line}");
        }
        assert!(!has_json_output(&args("p put -- -o json")));
        assert!(!has_json_output(&args("p put")));
    }

    #[test]
    fn a_typing_error_gets_the_nearest_name_on_one_line() {
        let error = crate::tree::cli().try_get_matches_from(["prkdb", "gett"]).unwrap_err();
        let failure = failure(&error, &args("prkdb gett"));
        assert_eq!(failure.message(), "unrecognized subcommand 'gett'");
        assert_eq!(failure.hint_text().unwrap(), "a similar subcommand exists: 'get'");
    }

    #[test]
    fn a_missing_argument_is_named() {
        let error = crate::tree::cli().try_get_matches_from(["prkdb", "put"]).unwrap_err();
        assert!(failure(&error, &args("prkdb put")).message().contains("<KEY>"), "{error}");
    }

    #[test]
    fn a_hint_is_what_can_be_typed() {
        for (line, expected) in [
            ("prkdb set k v", "the equivalent command is: prkdb put"),
            ("prkdb put k -param", "to pass '-param' as a value, use '-- -param'"),
            ("prkdb get k --timeout -1", "to pass '-1' as its value, write --timeout=-1"),
            ("prkdb get k --xyzzy", "prkdb get --help lists its options"),
            ("prkdb get k --timeoutt 1s", "a similar argument exists: '--timeout'"),
        ] {
            let args = args(line);
            let error = crate::tree::cli().try_get_matches_from(&args).unwrap_err();
            assert_eq!(failure(&error, &args).hint_text().as_deref(), Some(expected), "{line}");
        }
    }
}
