//! Generates the reference pages of `docs/` from the same tables as the help.

use std::fmt::Write as _;

use prkdb::{
    commands::{help, tree::cli},
    documents::exit,
    node::{
        metrics::{Description, LIMIT_REMEDIES, Metrics},
        problems::{PROBLEMS, Problem},
    },
};
use prkdb_types::{ErrorCode, Retry};

/// First line of a generated page.
const MADE: &str = "<!-- Made from the program: UPDATE=1 cargo test --test cli -->\n";

/// Returns `docs/reference/cli.md`.
pub(crate) fn cli_page() -> String {
    let mut root = cli().term_width(100);
    root.build();
    let mut text = format!(
        "{MADE}# Command line\n\nThe output of `prkdb COMMAND --help`, for every command. Global options are listed once, under `prkdb`.\n"
    );
    text.push_str("\n| command | purpose |\n|---|---|\n");
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        let about = command.get_about().map_or_default(ToString::to_string);
        let _ = writeln!(text, "| [`{name}`](#prkdb-{name}) | {about} |");
    }
    add_command(&mut root, true, &mut text);
    let _ = write!(text, "\n## Environment\n\n```text\n{}```\n", help::environment());
    let _ = write!(text, "\n## Output formats\n\n```text\n{}```\n", help::FORMATS);
    let _ = write!(text, "\n## Exit codes\n\n```text\n{}```\n", exit::table_text());
    text
}

fn add_command(command: &mut clap::Command, is_root: bool, text: &mut String) {
    let name = command.get_bin_name().unwrap_or_else(|| command.get_name()).to_owned();
    let help = command.render_long_help().to_string();
    let help = if is_root { help } else { without_global_options(&help) };
    // Writing to a String cannot fail.
    let _ = write!(text, "\n## `{name}`\n\n```text\n{}\n```\n", help.trim_end());
    let names: Vec<String> = command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set())
        .map(|sub| sub.get_name().to_owned())
        .collect();
    for name in names {
        if let Some(sub) = command.find_subcommand_mut(&name) {
            add_command(sub, false, text);
        }
    }
}

/// Removes the global options, which are described on the page of `prkdb`.
fn without_global_options(help: &str) -> String {
    let mut out = String::new();
    let mut is_inside = false;
    for line in help.lines() {
        if line == "Global options:" {
            is_inside = true;
        } else if !line.starts_with(' ') && !line.is_empty() {
            is_inside = false;
        }
        if !is_inside {
            out.push_str(line.trim_end());
            out.push('\n');
        }
    }
    out
}

/// Returns `docs/reference/errors.md`.
pub(crate) fn errors_page() -> String {
    let mut text = format!(
        "{MADE}# Errors\n\nThe code of an error appears as `error.code` in JSON, and as `code` in the gRPC error details. \
         The kind tells a program how to handle the error. The client automatically retries the errors that are marked \
         *retried* until its deadline. A retry has the same sequence number, so a write is applied only once.\n\n\
         | code | gRPC | HTTP | kind | exit code | retried | meaning |\n|---|---|---|---|---|---|---|\n"
    );
    for code in ErrorCode::ALL {
        let grpc = code.grpc_code().map_or("-".to_owned(), |number| number.to_string());
        let repeated = if code.retry() == Retry::Automatic { "yes" } else { "no" };
        let (name, kind, exit, summary) =
            (code.name(), code.kind(), code.exit_code(), code.summary());
        let http = code.http_status();
        let _ = writeln!(
            text,
            "| {name} | {grpc} | {http} | {kind:?} | {exit} | {repeated} | {summary} |"
        );
    }
    text.push_str("\n## Exit codes\n\n| code | name | when |\n|---|---|---|\n");
    for row in exit::TABLE {
        let _ = writeln!(text, "| {} | {} | {} |", row.code, row.name, row.when);
    }
    text
}

/// Returns `docs/reference/server-file.md`.
pub(crate) fn server_file_page() -> String {
    let mut text = format!(
        "{MADE}# Server configuration\n\n`prkdb serve --config FILE` reads its options from a TOML file. The keys are \
         the names of the options, with `_` instead of `-`. Command-line options and environment variables override the \
         file. Strings, sizes and durations are quoted.\n\n\
         | key | value | meaning |\n|---|---|---|\n"
    );
    let mut root = cli();
    root.build();
    let flags = root.find_subcommand("serve").into_iter().flat_map(clap::Command::get_arguments);
    let own = |flag: &&clap::Arg| {
        !flag.is_global_set() && !flag.is_hide_set() && flag.get_help_heading().is_none()
    };
    for flag in flags.filter(own) {
        let Some(name) = flag.get_long().filter(|name| !matches!(*name, "help" | "check")) else {
            continue;
        };
        let help = flag.get_help().map_or_default(ToString::to_string);
        let _ = writeln!(text, "| `{}` | {} | {help} |", name.replace('-', "_"), value_of(flag));
    }
    text
}

/// Describes the values of a key.
fn value_of(flag: &clap::Arg) -> String {
    let choices: Vec<String> = flag
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
        .map(|value| format!("`\"{}\"`", value.get_name()))
        .collect();
    if !flag.get_action().takes_values() {
        return "`true`".to_owned();
    }
    if !choices.is_empty() {
        return choices.join(", ");
    }
    match flag.get_value_names().and_then(|names| names.first()).map(AsRef::as_ref) {
        Some("N") => "number".to_owned(),
        Some("SIZE") => "size, such as `\"256MiB\"`".to_owned(),
        Some("DUR") => "duration, such as `\"10s\"`".to_owned(),
        Some("ADDR") => "address, `\"HOST:PORT\"`".to_owned(),
        Some("DIR" | "FILE") => "path".to_owned(),
        Some(other) => format!("text, `\"{other}\"`"),
        None => "text".to_owned(),
    }
}

/// Returns `docs/reference/metrics.md`.
pub(crate) fn metrics_page() -> String {
    let mut text = format!(
        "{MADE}# Metrics\n\nA node serves these as OpenMetrics text under `/metrics` of its HTTP address, and to `prkdb \
         metrics`. [Monitoring](../guide/monitoring.md) has dashboards and alerts for them. Names and labels are \
         stable. A counter's samples end in `_total`, a histogram's in `_bucket`, `_sum` and `_count`.\n\n\
         A metric by collection or group has at most 1,000 series: further names share the series of the empty name. \
         The coordinator of a group reports its lag. For the age it reads at most 1,024 batches in a scrape, from each \
         group's partitions with most lag.\n\n| name | type | labels | meaning |\n|---|---|---|---|\n"
    );
    for Description { name, kind, labels, help } in Metrics::descriptions() {
        let _ = writeln!(text, "| {name} | {} | {} | {help}. |", kind.as_str(), labels.join(", "));
    }
    text += "\n## Problems\n\nThe reasons that `prkdb status` prints, and the label `code` of `prkdb_problem`.\n\n\
             | reason | severity | what to do |\n|---|---|---|\n";
    for Problem { code, severities, advice } in PROBLEMS {
        let _ = writeln!(text, "| `{code}` | {} | {advice} |", severities.join(" or "));
    }
    text += "\n## Limits\n\nThe label `limit` of `prkdb_limit_rejections`.\n\n| limit | on | what to do |\n|---|---|---|\n";
    for [name, limited, remedy] in LIMIT_REMEDIES {
        let _ = writeln!(text, "| `{name}` | {limited} | {remedy} |");
    }
    text
}

const RUNBOOKS: &str = include_str!("../../docs/guide/runbooks.md");

#[test]
fn each_reason_of_status_has_one_section_in_the_runbooks() {
    let lists = RUNBOOKS.lines().filter_map(|line| line.strip_prefix("Reasons: "));
    let mut listed: Vec<&str> = lists.flat_map(|list| list.split('`').skip(1).step_by(2)).collect();
    let mut known: Vec<&str> = PROBLEMS.iter().map(|problem| problem.code).collect();
    listed.sort_unstable();
    known.sort_unstable();
    assert_eq!(listed, known);
}

#[test]
fn each_alert_links_to_a_section_of_the_runbooks() {
    let headings = RUNBOOKS.lines().filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        line.trim_start_matches(['#', ' ']).to_lowercase().replace(',', "").replace(' ', "-")
    };
    let anchors: Vec<String> = headings.map(anchor).collect();
    for alert in include_str!("../../docker/alerts.yml").split("- alert: ").skip(1) {
        let link = alert
            .lines()
            .find_map(|line| line.trim().strip_prefix("guide: docs/guide/runbooks.md#"));
        assert!(anchors.iter().any(|anchor| Some(anchor.as_str()) == link), "{alert}");
    }
}
