//! The help of `prkdb` itself, which groups the commands under headings.

use std::fmt::Write as _;

/// The headings, each with its commands in the order in which they are listed.
const GROUPS: [(&str, &str); 9] = [
    ("Run a server", "serve dev demo"),
    ("Keys and values", "put get delete scan watch batch-put revert ttl expire persist lock"),
    ("Events and consumer groups", "produce consume consumer reset-offset transaction"),
    ("Collections and settings", "collection partition apply export"),
    ("Cluster management", "member replication leader drain rebalance shard"),
    ("Backup and recovery", "backup archive diff snapshot recover wal"),
    ("Monitoring and troubleshooting", "status health top metrics client doctor debug bench"),
    ("Access control", "auth user token quota profile"),
    ("Other commands", "help version completions man"),
];

/// Replaces the flat list of commands in the help of the root, since clap supports only one heading for commands.
pub(crate) fn with_grouped_commands(root: clap::Command) -> clap::Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}{usage-heading} {usage}\n");
    // Writing to a String cannot fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {}", summary(command));
        }
    }
    let _ = write!(template, "\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

fn summary(command: &clap::Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    match command.get_visible_aliases().collect::<Vec<_>>().as_slice() {
        [] => about,
        [alias] => format!("{about} [alias: {alias}]"),
        aliases => format!("{about} [aliases: {}]", aliases.join(", ")),
    }
}
