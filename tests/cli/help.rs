//! Help: short, on stdout, with examples that can be typed.

use crate::{cases::commands, support::Home};

#[test]
#[ignore = "slow"]
fn help_of_every_command_is_on_stdout_and_has_two_examples() {
    let home = Home::new();
    for command in commands() {
        let by_help = home.run(&format!("help {command}"));
        for option in ["-h", "--help"] {
            let line = format!("{command} {option}");
            let said = home.run(&line);
            assert_eq!((said.code, said.stderr.as_str()), (0, ""), "{line}");
            let text = said.text();
            let count = text.lines().filter(|line| line.trim_start().contains("prkdb ")).count();
            assert!(text.contains("Examples:") && count >= 2, "{line}\n{text}");
            let first = text.lines().next().unwrap();
            assert!(!first.ends_with('.'), "{line}: {first}");
            if option == "--help" {
                assert_eq!(by_help.stdout, said.stdout, "{command}");
            }
        }
    }
}

/// The examples of every command.
pub(crate) fn examples() -> Vec<String> {
    fn collect(command: &clap::Command, all: &mut Vec<String>) {
        let after = command.get_after_help().or(command.get_after_long_help());
        let after = after.map_or_default(ToString::to_string);
        let lines = after.lines().filter(|line| line.starts_with("  "));
        all.extend(lines.map(|line| line.trim().to_owned()));
        command.get_subcommands().for_each(|sub| collect(sub, all));
    }
    let mut all = Vec::new();
    collect(&prkdb::cli(), &mut all);
    all
}

#[test]
#[ignore = "slow"]
fn every_example_can_be_parsed() {
    let mut cli = prkdb::cli();
    let mut parsed = 0;
    for example in examples() {
        for part in example.split([';', '|', '<', '>', '(', ')']) {
            let Some(at) = part.find("prkdb ") else { continue };
            let words = words(&part[at..]);
            if let Err(error) = cli.try_get_matches_from_mut(&words) {
                panic!("{example}: {words:?}\n{error}");
            }
            parsed += 1;
        }
    }
    assert!(parsed > 50, "{parsed}");
}

/// Splits a line at spaces, but not inside single quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut is_quoted = false;
    for c in line.trim().chars() {
        match c {
            '\'' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            c => words.last_mut().unwrap().push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

#[test]
fn short_help_of_the_root_lists_each_command_once_under_a_heading() {
    let home = Home::new();
    let said = crate::support::said(home.command(["-h"]).env("COLUMNS", "80"));
    let text = said.text();
    assert!(text.contains("\n\nKeys and values:\n  put "), "{text}");
    for command in prkdb::cli().get_subcommands() {
        let start = format!("  {} ", command.get_name());
        assert_eq!(text.lines().filter(|line| line.starts_with(&start)).count(), 1, "{start}");
    }
    assert!(text.lines().count() <= 80 && text.lines().all(|line| line.len() <= 80), "{text}");
}

#[test]
fn without_arguments_short_help_is_on_stderr() {
    let said = Home::new().run("");
    assert_eq!((said.code, said.stdout.is_empty()), (2, true));
    assert!(said.stderr.contains("Usage: prkdb"));
}

#[test]
fn a_typing_error_gets_a_suggestion() {
    let home = Home::new();
    for (line, suggestion) in [
        ("gett", "'get'"),
        ("collection crate c", "'create'"),
        ("get k --quite", "'--quiet'"),
        ("help exit-code", "'exit-codes'"),
    ] {
        let said = home.run(line);
        assert_eq!(said.code, 2, "{line}");
        assert!(said.stderr.contains(suggestion), "{line}\n{}", said.stderr);
    }
}

#[test]
fn version_names_program_version_and_target() {
    let home = Home::new();
    let line = home.run("--version").text();
    assert!(line.starts_with(&format!("prkdb {} (", env!("CARGO_PKG_VERSION"))), "{line}");
    assert_eq!(home.run("version").text(), line);
}

#[test]
fn exit_codes_are_those_of_the_table() {
    let text = Home::new().run("help exit-codes").text();
    for row in prkdb::documents::exit::TABLE {
        let has = |line: &str| {
            let mut words = line.split_whitespace();
            words.next() == Some(&row.code.to_string()) && words.next() == Some(row.name)
        };
        assert!(text.lines().any(has), "{}", row.code);
    }
}

#[test]
fn every_variable_of_a_flag_is_in_its_help_and_in_help_environment() {
    fn walk(command: &clap::Command, all: &mut Vec<String>) {
        all.extend(
            command
                .get_arguments()
                .filter_map(|arg| arg.get_env().map(|name| name.to_string_lossy().into_owned())),
        );
        command.get_subcommands().for_each(|sub| walk(sub, all));
    }
    let mut names = Vec::new();
    walk(&prkdb::cli(), &mut names);
    assert!(names.len() > 10);
    let text = Home::new().run("help environment").text();
    for name in names {
        assert!(text.lines().any(|line| line.starts_with(&name)), "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn completions_are_there_for_five_shells() {
    let home = Home::new();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let said = home.run(&format!("completions {shell}"));
        assert_eq!(said.code, 0);
        assert!(said.text().contains("batch-put"), "{shell}");
    }
}

#[test]
fn completions_that_ask_are_there_for_five_shells() {
    let home = Home::new();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let said = home.run(&format!("completions {shell} --dynamic"));
        assert_eq!((said.code, said.stderr.as_str()), (0, ""), "{shell}");
        assert!(said.text().contains("COMPLETE"), "{shell}\n{}", said.text());
    }
}

#[test]
fn help_of_a_command_lists_only_the_names_of_the_global_options() {
    let home = Home::new();
    let root = home.run("--help").text();
    for line in ["put --help", "-s a collection create --help", "help put"] {
        let help = home.run(line).text();
        let (own, global) = help.split_once("Global options").unwrap();
        assert!(own.contains("Examples:") && !own.contains("--connect-timeout"), "{help}");
        let tree = prkdb::commands::tree::cli();
        let options =
            tree.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "version");
        for name in options.filter_map(clap::Arg::get_long) {
            assert!(
                global.contains(&format!("--{name}")) && root.contains(&format!("--{name}")),
                "{name}"
            );
        }
    }
    assert!(home.run("put --help").text().lines().count() <= 85);
    assert!(root.contains("--connect-timeout <DUR>"));
}
