//! The arguments of `mirror`.

use std::path::PathBuf;

use prkdb_mirror::Patterns;

const EXAMPLES: &str = "\
Examples:
  prkdb mirror run --source-kafka kafka1:9092
  prkdb mirror list
  prkdb mirror promote --source-kafka kafka1:9092

A mirror is a read-only collection that has the committed records of a topic in another cluster, each at the same offset. \
The usual settings select the target.";

const RUN_EXAMPLES: &str = "\
Examples:
  prkdb mirror run --source-kafka kafka1:9092 --dry-run
  prkdb mirror run 'orders*' --source-kafka kafka1:9093 --source-config client.properties
  prkdb mirror run orders --source-profile paris --exit-at-end

The command creates the mirrors, and copies records, settings and the offsets of groups until it is stopped. It stores no \
state, so you can restart it at any time. It waits while a cluster is unavailable.

The exit code is 0 when all mirrors are promoted, 3 if a pattern matches nothing, 6 if a login or a permission fails, 7 if no \
mirror can continue, and 14 if a cluster is too old. With --exit-at-end, it is 4 if a cluster is unavailable for longer than \
--timeout, and 8 if only some collections have failed.";

const PROMOTE_EXAMPLES: &str = "\
Examples:
  prkdb mirror promote --source-kafka kafka1:9092 --dry-run
  prkdb mirror promote 'orders*' --source-kafka kafka1:9092
  prkdb mirror promote --source-lost

Stop the producers and consumers first. The command copies the remaining records and offsets, checks that the source is \
unchanged for 5 seconds, and makes the collections writable. That cannot be undone. Run it again later to find records that a \
forgotten producer has written to the source.

The exit code is 7 if the promotion is refused or the source has grown since it, 4 if a cluster is unavailable for longer than \
--timeout, and 9 without a confirmation.";

/// Arguments of `mirror`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Create mirrors, and keep copying their source
    Run(RunArgs),
    /// List the mirrors with their state and lag
    List(ListArgs),
    /// End mirrors, so that clients can write to them
    Promote(PromoteArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb mirror list")]
pub(super) struct ListArgs {}

#[derive(Debug, clap::Args)]
#[command(after_help = RUN_EXAMPLES)]
pub(super) struct RunArgs {
    #[command(flatten)]
    pub(super) source: SourceArgs,
    /// Create the mirrors of compacted Kafka topics without a key index
    #[arg(long, conflicts_with_all = ["source_profile", "source_server"])]
    pub(super) no_index: bool,
    /// Print the topics, settings and groups, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Exit after copying the records that were committed at the start
    #[arg(long)]
    pub(super) exit_at_end: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = PROMOTE_EXAMPLES)]
pub(super) struct PromoteArgs {
    #[command(flatten)]
    pub(super) source: SourceArgs,
    /// Do not contact the source. Records that were not copied are lost, and the offsets continue after a gap
    #[arg(long, conflicts_with_all = ["source_kafka", "source_config", "source_profile", "source_server", "source_token_file", "skip_groups"])]
    pub(super) source_lost: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct SourceArgs {
    /// Topics: a name, or a prefix followed by '*'. A name that begins with __ needs a pattern that does
    #[arg(value_name = "PATTERN", default_value = "*", value_parser = Patterns::parse_one)]
    pub(super) patterns: Vec<String>,
    /// Bootstrap servers of a Kafka source, separated by commas
    #[arg(long, value_name = "ADDR", value_parser = Brokers::parse, conflicts_with_all = ["source_profile", "source_server", "source_token_file"])]
    pub(super) source_kafka: Option<Brokers>,
    /// File with librdkafka's properties for TLS and SASL
    #[arg(long, value_name = "FILE", requires = "source_kafka", conflicts_with_all = ["source_profile", "source_server"])]
    pub(super) source_config: Option<PathBuf>,
    /// Profile with the servers and the credentials of a PrkDB source
    #[arg(long, value_name = "NAME", conflicts_with_all = ["source_server", "source_token_file"])]
    pub(super) source_profile: Option<String>,
    /// Addresses of nodes of a PrkDB source, separated by commas
    #[arg(long, value_name = "ADDR")]
    pub(super) source_server: Option<String>,
    /// File with your token for --source-server
    #[arg(long, value_name = "FILE", requires = "source_server")]
    pub(super) source_token_file: Option<PathBuf>,
    /// Groups that are neither copied nor checked: names or prefixes followed by '*', separated by commas
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = Patterns::parse_one)]
    pub(super) skip_groups: Vec<String>,
}

/// Addresses of Kafka brokers, each as `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Brokers(pub(super) Vec<String>);

impl Brokers {
    fn parse(list: &str) -> Result<Self, String> {
        let one = |text: &str| {
            let text = text.trim();
            let (host, port) = match text.rsplit_once(':') {
                Some((host, port)) if !text.ends_with(']') => (host, port),
                _ => (text, "9092"),
            };
            let is_ipv6 = host
                .strip_prefix('[')
                .and_then(|it| it.strip_suffix(']'))
                .is_some_and(|it| it.parse::<std::net::Ipv6Addr>().is_ok());
            let is_name = !host.is_empty()
                && host.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
            match port.parse::<u16>() {
                Ok(port @ 1..) if is_ipv6 || is_name => Ok(format!("{host}:{port}")),
                _ => Err("specify HOST or HOST:PORT; the protocol and the login belong in --source-config".to_owned()),
            }
        };
        list.split(',').map(one).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_without_a_port_gets_the_default() {
        assert_eq!(
            Brokers::parse("a, b.c:1,[::1],[::1]:2").unwrap().0,
            ["a:9092", "b.c:1", "[::1]:9092", "[::1]:2"]
        );
        for text in ["", "a,", "a:0", "a:x", "::1", "[a]:1", "ssl://a:1", "u:p@a:1"] {
            Brokers::parse(text).unwrap_err();
        }
    }
}
