//! `prkdb quota`: sets and lists the rates of users, and the space of collections.

use clap::ArgGroup;
use prkdb_client::{Client, wire};
use prkdb_documents::{
    cell::readable_size,
    failure::Result,
    quotas::{QUOTAS, rate_row, space_row},
    values,
};
use prkdb_types::{
    CollectionName,
    quota::{is_in_space, rate_user, space_pattern},
};

use super::client::check_answered;
use crate::support::{output::Object, session::Session};

const SET_EXAMPLES: &str = "\
Examples:
  prkdb quota set --user '*' --write-rate 10MiB --read-rate 50MiB
  prkdb quota set --user '*' --read-rate none
  prkdb quota set --collections 'ads.*' --space 200GiB

A rate limit delays requests. Each node enforces it separately, over gRPC, HTTP and Kafka together. A space quota \
rejects writes with quota_exceeded when the collections reach that size. Only one replica is counted.";

const LIST_EXAMPLES: &str = "\
Examples:
  prkdb quota list

WRITING and READING are the current rates on the node where they are highest. Without the monitor role, you see only \
the quotas that apply to you.";

/// Arguments of `quota`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb quota set --user '*' --write-rate 10MiB\n  prkdb quota list",
    arg_required_else_help = true
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Set or remove a user's rate limits, or a space quota for collections
    #[command(after_help = SET_EXAMPLES)]
    Set(SetArgs),
    /// List the quotas and their current usage
    #[command(after_help = LIST_EXAMPLES)]
    List,
}

#[derive(Debug, clap::Args)]
#[command(
    group(ArgGroup::new("subject").args(["user", "collections"]).required(true)),
    group(ArgGroup::new("rates").args(["write_rate", "read_rate"]).multiple(true))
)]
struct SetArgs {
    /// Name of the user, or '*' for the default of users without their own limit
    #[arg(long, value_name = "NAME", value_parser = rate_user, requires = "rates")]
    user: Option<String>,
    /// Bytes per second that the user may write on each node, or none
    #[arg(long, value_name = "SIZE", value_parser = rate, conflicts_with = "collections")]
    write_rate: Option<u64>,
    /// Bytes per second that the user may read on each node, or none
    #[arg(long, value_name = "SIZE", value_parser = rate, conflicts_with = "collections")]
    read_rate: Option<u64>,
    /// Name of a collection, or a prefix followed by '*'
    #[arg(long, value_name = "PATTERN", value_parser = space_pattern, requires = "space")]
    collections: Option<String>,
    /// Maximum total size of the collections, or none
    #[arg(long, value_name = "SIZE", value_parser = size, conflicts_with = "user")]
    space: Option<u64>,
}

/// Parses the limit of a space. `none` is 0, as in the protocol.
pub(crate) fn size(text: &str) -> std::result::Result<u64, String> {
    // A size with a unit is read as a float, which rounds the largest ones.
    let exact = text.strip_suffix('B').and_then(|bytes| bytes.parse().ok());
    match text {
        "none" => Ok(0),
        _ => match exact.map_or_else(|| values::size(text), Ok)? {
            0 => Err("a quota must be at least 1 byte; use none to remove it".to_owned()),
            bytes => Ok(bytes),
        },
    }
}

/// As [`size`], with or without `/s`.
pub(crate) fn rate(text: &str) -> std::result::Result<u64, String> {
    size(text.strip_suffix("/s").unwrap_or(text))
}

/// Runs `quota`.
///
/// # Errors
/// 3 if the user does not exist, 6 unless an admin sets a quota, 8 if a list lacks the use of a node.
pub async fn run(session: &mut Session, args: Args) -> Result {
    match args.command {
        Command::Set(args) => set(session, args).await,
        Command::List => list(session).await,
    }
}

/// Warns of each collection whose values expire, but whose records are never removed.
pub(crate) async fn warn_of_expiring_values(session: &Session, client: &Client, patterns: &[&str]) {
    // The quota is already set, so a failure here must not fail the command.
    for collection in crate::apply::settings::collections(client).await.unwrap_or_default() {
        let settings = collection.settings.unwrap_or_default();
        let has_retention = settings.retention_ms > 0 || settings.retention_bytes > 0;
        let name = collection.name;
        let is_covered = CollectionName::parse(&name)
            .is_ok_and(|name| patterns.iter().any(|pattern| is_in_space(pattern, &name)));
        if is_covered && settings.ttl_ms > 0 && !has_retention {
            session.stderr.warning(&format!(
                "collection '{name}' has a time to live but no retention, so its expired values keep counting towards \
                 the quota; set --retention with prkdb collection alter"
            ));
        }
    }
}

async fn set(session: &mut Session, args: SetArgs) -> Result {
    session.output.refuse_special_formats()?;
    let request = wire::SetQuotaRequest {
        user: args.user.unwrap_or_default(),
        write_rate_bytes: args.write_rate,
        read_rate_bytes: args.read_rate,
        collections: args.collections.unwrap_or_default(),
        space_bytes: args.space,
        dry_run: false,
    };
    let client = session.client().await?;
    let set = session.writing(client.set_quota(request)).await;
    let wire::SetQuotaReply { changed, rates, space } = set?;
    let text =
        |bytes: Option<u64>, unit| bytes.map_or("none".to_owned(), |it| readable_size(it) + unit);
    let mut document = Object::document("prkdb.quota-set/1");
    let said = if let Some(wire::SpaceQuota { collections, space_bytes, is_exceeded, .. }) = space {
        if is_exceeded {
            let warning =
                format!("'{collections}' already exceeds this quota, so writes are refused");
            session.stderr.warning(&warning);
        }
        let bytes = Some(space_bytes).filter(|bytes| *bytes > 0);
        if bytes.is_some() {
            warn_of_expiring_values(session, &client, &[&collections]).await;
        }
        document.add("collections", collections.as_str()).add("space_bytes", bytes);
        format!("collections {collections}: space {}", text(bytes, ""))
    } else {
        let wire::RateQuota { user, write_rate_bytes: write, read_rate_bytes: read, .. } =
            rates.unwrap_or_default();
        if user != "*" && [args.write_rate, args.read_rate].contains(&Some(0)) {
            let listed = client.list_quotas(false).await.unwrap_or_default();
            if listed.rates.iter().any(|rates| {
                rates.user == "*"
                    && (write.is_none() && rates.write_rate_bytes.is_some()
                        || read.is_none() && rates.read_rate_bytes.is_some())
            }) {
                session.stderr.warning(&format!(
                    "the default rates apply where {user} has none: prkdb quota list"
                ));
            }
        }
        document.add("user", user.as_str());
        document.add("write_rate_bytes", write).add("read_rate_bytes", read);
        format!("user {user}: write rate {}, read rate {}", text(write, "/s"), text(read, "/s"))
    };
    if session.output.options.format.is_json() {
        document.add("changed", changed);
        return session.output.document(&document);
    }
    session.output.confirmation(&said)
}

async fn list(session: &mut Session) -> Result {
    session.output.begin(QUOTAS)?;
    let client = session.client().await?;
    let listed = client.list_quotas(true).await?;
    let rows = listed.rates.into_iter().map(rate_row);
    let rows = rows.chain(listed.spaces.into_iter().map(space_row)).collect();
    session.output.list(QUOTAS, rows, &session.stderr)?;
    check_answered(&listed.silent_nodes, "use")
}
