//! `--dry-run` changes nothing, alone or with any other option.

use std::{collections::BTreeSet, fs};

use crate::{cases::commands, serve::Node};

/// For each command with `--dry-run`: its arguments, and the exit code of the dry run on a single node.
const EXAMPLES: &[(&str, &str, i32)] = &[
    ("delete", "k", 0),
    ("delete", "--prefix k", 0),
    ("batch-put", "more", 0),
    ("batch-put", "more --atomic", 0),
    ("batch-put", "more --sync --max-delete 100%", 0),
    ("collection truncate", "c --before latest --drop-unread", 0),
    ("collection truncate", "c --before 3", 0),
    ("revert", "--between 2020-01-01 -0s", 0),
    ("produce", "c more", 0),
    ("reset-offset", "g --topic c --to-latest", 0),
    ("apply", "settings.toml", 0),
    ("backup restore", "saved --data-dir restored", 0),
    ("archive restore", "file:///nonexistent --data-dir restored", 3),
    ("mirror run", "--source-server 127.0.0.1:1 --timeout 100ms", 4),
    ("mirror promote", "--source-lost", 3),
    ("member add", "127.0.0.1:1", 4),
    ("member promote", "2", 3),
    ("member remove", "1", 7),
    ("member replace", "2", 3),
    ("replication add", "127.0.0.1:1", 4),
    ("rebalance", "--shards 2 --replicas 1", 0),
    ("clean", "--removable", 0),
    ("recover", "--lost 2", 3),
];

/// Global options that change what a command does.
const GLOBAL: [&str; 3] = ["--yes", "--limit=1", "--output=json"];

fn find(path: &str) -> clap::Command {
    let step = |command: clap::Command, name| command.find_subcommand(name).unwrap().clone();
    path.split(' ').fold(prkdb::cli(), step)
}

/// Returns each option of a command with a value that it accepts.
fn options(path: &str) -> Vec<String> {
    let command = find(path);
    let with_value = |arg: &clap::Arg| {
        let name = arg.get_long().filter(|name| *name != "dry-run")?;
        if !arg.get_action().takes_values() {
            return Some(format!("--{name}"));
        }
        let possible = arg.get_possible_values().pop().map(|value| value.get_name().to_owned());
        let value = match (name, arg.get_value_names().map(|names| names[0].as_str())) {
            ("collection" | "topic", _) => "c",
            ("confirm" | "to-group", _) => "g",
            ("prefix", _) => "k",
            ("header", _) => "a=b",
            ("tz", _) => "local",
            ("rate", _) => "1000/s",
            (_, Some("DUR")) => "1s",
            (_, Some("SIZE")) => "1KiB",
            (_, Some("FILE")) => "scratch/file",
            (_, Some("T" | "TIME")) => "2020-01-01T00:00:00Z",
            _ => "1",
        };
        Some(format!("--{name}={}", possible.as_deref().unwrap_or(value)))
    };
    command.get_arguments().filter_map(with_value).collect()
}

#[test]
fn every_command_with_a_dry_run_has_an_example() {
    let has_dry_run =
        |path: &String| find(path).get_arguments().any(|arg| arg.get_long() == Some("dry-run"));
    let found: BTreeSet<String> = commands().into_iter().filter(has_dry_run).collect();
    assert_eq!(found, EXAMPLES.iter().map(|example| example.0.to_owned()).collect());
}

#[test]
#[ignore = "slow"]
fn dry_run_changes_nothing_with_any_other_option() {
    let node = Node::with_data();
    let dir = node.home.dir.path();
    node.write("more", "new,1\n");
    node.write("settings.toml", "[collections.added]\npartitions = 2\n");
    node.done("backup create saved");
    fs::create_dir(dir.join("scratch")).unwrap();
    let state = || (node.state(), node.done("shard list --columns shard"));
    let before = state();
    for (command, arguments, code) in EXAMPLES {
        let line = format!("{command} {arguments} --dry-run");
        let alone = node.run(&line);
        assert_eq!(alone.code, *code, "{line}\n{}", alone.stderr);
        for option in options(command).iter().map(String::as_str).chain(GLOBAL) {
            node.run(&format!("{line} {option}"));
        }
        assert_eq!(state(), before, "{line}");
        assert!(!dir.join("restored").exists(), "{line}");
    }
}
