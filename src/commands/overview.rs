//! The help of `prkdb` itself, which groups the commands under headings.

use std::fmt::Write as _;

/// The headings, each with its commands in the order in which they are listed.
const GROUPS: [(&str, &str); 9] = [
    ("Run a server", "serve init dev demo"),
    ("Keys and values", "put get delete scan watch batch-put revert ttl expire persist lock"),
    ("Events and consumer groups", "produce consume consumer reset-offset transaction"),
    ("Collections and settings", "collection partition apply export clean"),
    ("Cluster management", "member replication leader drain rebalance shard"),
    ("Backup and recovery", "backup archive mirror diff snapshot recover wal"),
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

/// Shortens the long help of every subcommand: it lists only the names of the global options, after its examples. Completions
/// use the tree without this change.
pub(crate) fn with_short_global_options(mut root: clap::Command) -> clap::Command {
    root.build();
    let paragraph =
        format!("Global options, which prkdb --help describes: {}", global_names(&root));
    root.mut_subcommands(|command| shorten(command, &paragraph))
}

/// Returns the names of the global options, separated by commas.
pub(crate) fn global_names(root: &clap::Command) -> String {
    let listed = root.get_arguments().filter(|it| it.is_global_set() && !it.is_hide_set());
    let names: Vec<_> = listed.filter_map(|it| Some(format!("--{}", it.get_long()?))).collect();
    names.join(", ")
}

fn shorten(command: clap::Command, paragraph: &str) -> clap::Command {
    let own = command.get_after_long_help().or(command.get_after_help());
    let text = own.map_or_else(|| paragraph.to_owned(), |own| format!("{own}\n\n{paragraph}"));
    command
        .after_long_help(text)
        .mut_args(|arg| if arg.is_global_set() { arg.hide_long_help(true) } else { arg })
        .mut_subcommands(|inner| shorten(inner, paragraph))
}

fn summary(command: &clap::Command) -> String {
    let about = command.get_about().map_or_default(ToString::to_string);
    match command.get_visible_aliases().collect::<Vec<_>>().as_slice() {
        [] => about,
        [alias] => format!("{about} [alias: {alias}]"),
        aliases => format!("{about} [aliases: {}]", aliases.join(", ")),
    }
}
