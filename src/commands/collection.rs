//! `prkdb collection`: creates, changes and lists collections.

mod consumers;
pub(crate) mod settings;
mod truncate;
mod unread;

pub(crate) use unread::reader_names;

use std::ffi::OsString;

use clap::ArgGroup;
use prkdb_client::{Client, ClientError, CollectionChanges, Listing as Which, Ttl, wire};
use prkdb_documents::{
    collections::{
        self, COLUMNS_SHOWN, LISTING, PARTITIONS, RetentionArg, add_collection, name,
        partition_rows, row, ttl,
    },
    failure::{Failure, Result},
};
use prkdb_types::{ErrorCode, SettingsError};

pub use self::settings::PartitionerArg;
use self::settings::{
    CleanupArg, CompactionArgs, DurabilityArg, MappingArg, check_retention, request,
    retention_or_none, retention_text, ttl_or_none,
};
use crate::apply::{risks, settings::Settings};
use crate::support::{
    complete,
    input::Encoding,
    output::{Cell, Format, Object, TimeStyle, UnitStyle},
    session::{self, Session},
};

const EXAMPLES: &str = "\
Examples:
  prkdb collection create flights --partitions 3
  prkdb collection list
  prkdb collection describe flights -o json
  prkdb collection drop flights --confirm flights";

/// Arguments of `collection`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the collections
    List(ListArgs),
    /// Create a collection
    Create(CreateArgs),
    /// Describe a collection and its partitions
    Describe(DescribeArgs),
    /// Change the cleanup policy, retention, time to live or partition count
    Alter(AlterArgs),
    /// Rename a collection
    Rename(RenameArgs),
    /// Delete the oldest records of a collection
    Truncate(truncate::Args),
    /// Drop a collection and all its records
    #[command(visible_alias = "delete")]
    Drop(DropArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb collection list\n  prkdb collection list --sort size:desc --limit 5\n  prkdb collection list --columns name,ttl-ms,retention-ms,retention-bytes"
)]
struct ListArgs {
    /// Also list internal collections
    #[arg(long)]
    internal: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb collection create flights --partitions 3\n  prkdb collection create events --no-index --retention 7d --if-not-exists\n  prkdb collection create accounts --cleanup compact\n  prkdb collection create users --partitioner range --split-keys g,p"
)]
pub(crate) struct CreateArgs {
    /// Name of the collection: up to 249 letters, digits, '.', '_' and '-'
    pub(crate) name: String,
    /// Number of partitions [default: 3]
    #[arg(long, value_name = "N")]
    pub(crate) partitions: Option<u32>,
    /// How keys are mapped to partitions [default: ring, or kafka for more than 1,024 partitions]
    #[arg(long, value_enum)]
    pub(crate) partitioner: Option<MappingArg>,
    /// With --partitioner range: the first key of each additional range [default: one range for all keys]
    #[arg(long, value_name = "KEY,...", value_delimiter = ',')]
    pub(crate) split_keys: Vec<OsString>,
    /// Encoding of the split keys
    #[arg(long, value_enum, requires = "split_keys")]
    pub(crate) key_encoding: Option<Encoding>,
    /// Allow partitions to move to other shards. A transaction cannot span keys in different shards
    #[arg(long)]
    pub(crate) movable: bool,
    /// Place all partitions in one shard
    #[arg(long)]
    pub(crate) colocate: bool,
    /// Durability of an acknowledged write
    #[arg(long, value_enum, default_value = "sync")]
    pub(crate) durability: DurabilityArg,
    /// Cleanup policy for old records [default: keep, or expire if --retention is given]
    #[arg(long, value_enum)]
    pub(crate) cleanup: Option<CleanupArg>,
    /// Retention of each partition: an age such as 7d, or a size such as 10GiB; repeat the option to set both
    #[arg(long, value_name = "DUR|SIZE", value_parser = collections::retention)]
    pub(crate) retention: Vec<RetentionArg>,
    #[command(flatten)]
    pub(crate) compaction: CompactionArgs,
    /// Default time to live of values, such as 30s or 1h
    #[arg(long, value_name = "DUR", value_parser = ttl)]
    pub(crate) ttl: Option<Ttl>,
    /// Do not create a key index. Use this for events that are only read in order
    #[arg(long)]
    pub(crate) no_index: bool,
    /// Succeed if the collection already exists, even with different settings
    #[arg(long)]
    pub(crate) if_not_exists: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb collection describe default\n  prkdb collection describe flights -o json"
)]
struct DescribeArgs {
    /// Name of the collection
    #[arg(add = complete::collections())]
    name: String,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb collection rename flights flights-2013\n\nRecords, settings and the offsets of consumer groups are preserved. Programs that use the old name get an error."
)]
struct RenameArgs {
    /// Name of the collection
    #[arg(add = complete::collections())]
    name: String,
    /// New name
    new_name: String,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb collection drop flights\n  prkdb collection drop flights --confirm flights --if-exists"
)]
struct DropArgs {
    /// Name of the collection
    #[arg(add = complete::collections())]
    name: String,
    /// Repeat the name of the collection to confirm without a prompt
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
    /// Succeed if the collection does not exist
    #[arg(long)]
    if_exists: bool,
    /// Let the next collection with this name start at offset 0. Readers that keep an old offset then skip records
    #[arg(long)]
    reuse_offsets: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    group = ArgGroup::new("change").args(["partitions", "ttl", "retention", "cleanup", "partitioner", "movable", "colocate", "compaction_lag", "tombstone_retention"]).required(true).multiple(true),
    after_help = "Examples:\n  prkdb collection alter events --partitions 6\n  prkdb collection alter sessions --ttl 1h\n  prkdb collection alter events --retention 7d --retention 10GiB\n  prkdb collection alter default --cleanup compact"
)]
struct AlterArgs {
    /// Name of the collection
    #[arg(add = complete::collections())]
    name: String,
    /// Allow producers to choose the partition of each key, as Kafka clients expect. This cannot be undone
    #[arg(long, value_parser = ["client"], conflicts_with_all = ["partitions", "ttl", "retention", "cleanup", "compaction_lag", "tombstone_retention"])]
    partitioner: Option<String>,
    /// Allow partitions to move to other shards. A transaction cannot span keys in different shards. This cannot be
    /// undone
    #[arg(long, conflicts_with_all = ["partitioner", "partitions", "ttl", "retention", "cleanup", "compaction_lag", "tombstone_retention"])]
    movable: bool,
    /// Pin all partitions to shard 1, so that transactions can append events. The partitions must already be in shard 1
    #[arg(long, conflicts_with_all = ["movable", "partitioner", "partitions", "ttl", "retention", "cleanup", "compaction_lag", "tombstone_retention"])]
    colocate: bool,
    /// New partition count, which can only increase. A collection with a key index requires the client partitioner
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// Default time to live of values written from now on, such as 1h, or none
    #[arg(long, value_name = "DUR", value_parser = ttl_or_none)]
    ttl: Option<Ttl>,
    /// Retention of each partition: an age such as 7d, a size such as 10GiB, or none; repeat the option to set both an
    /// age and a size
    #[arg(long, value_name = "DUR|SIZE", value_parser = retention_or_none)]
    retention: Vec<RetentionArg>,
    /// Cleanup policy for old records [default: derived from --retention]
    #[arg(long, value_enum)]
    cleanup: Option<CleanupArg>,
    #[command(flatten)]
    compaction: CompactionArgs,
    #[command(flatten)]
    restore_point: crate::archive::RestorePointArg,
}

/// Runs `collection`.
///
/// # Errors
/// 3 if it does not exist, 7 if it exists with other settings, 9 if a drop is not confirmed.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::List(args) => list(session, &args).await,
        Command::Create(args) => create(session, &args).await,
        Command::Describe(args) => describe(session, &args).await,
        Command::Alter(args) => alter(session, &args).await,
        Command::Rename(args) => rename(session, &args).await,
        Command::Truncate(args) => Box::pin(truncate::run(session, &args)).await,
        Command::Drop(args) => drop(session, &args).await,
    }
}

async fn list(session: &mut Session, args: &ListArgs) -> Result {
    session.output.begin(LISTING)?;
    let client = session.client().await?;
    let which = if args.internal { Which::All } else { Which::Named };
    let mut states = client.list_collections(which).await?;
    states.sort_by(|a, b| name(a).cmp(name(b)));
    let rows = states.iter().map(row).collect();
    session.output.list_first(LISTING, COLUMNS_SHOWN, rows, &session.stderr)
}

async fn create(session: &mut Session, args: &CreateArgs) -> Result {
    if args.partitions == Some(0) {
        // The server reads 0 as the default number.
        let message = SettingsError::Partitions(0).to_string();
        return Err(Failure::of(ErrorCode::InvalidArgument, message).into());
    }
    check_retention(&args.retention)?;
    let request = request(args)?;
    let client = session.client().await?;
    let created = session.writing(client.create_collection_with(request)).await;
    let (collection, is_changed) = match created {
        Ok(reply) => {
            if reply.changed && reply.continues_at > 0 {
                session.stderr.notice(&format!(
                    "offsets continue at {}, because an earlier collection had this name",
                    reply.continues_at
                ));
            }
            (reply.collection.unwrap_or_default(), reply.changed)
        }
        Err(error) if args.if_not_exists && error.code() == ErrorCode::CollectionExists => {
            (existing(&client, &args.name).await?, false)
        }
        Err(error) => return Err(session::failure(&error).into()),
    };
    if session.output.options.format.is_json() {
        let document = collections::created(&collection, is_changed);
        return session.output.document(&document);
    }
    let said = if is_changed { "created" } else { "already there:" };
    let settings = collection.settings.unwrap_or_default();
    let retention =
        if args.retention.is_empty() { String::new() } else { retention_text(&settings) };
    session.output.confirmation(&format!("{said} collection {}{retention}", args.name))
}

async fn alter(session: &mut Session, args: &AlterArgs) -> Result {
    check_retention(&args.retention)?;
    if args.movable {
        session.stderr.warning("once partitions have moved, a transaction over keys of two shards fails with cross_shard");
        session
            .confirmation
            .destructive(&format!("permanently make collection '{}' movable", args.name))?;
    }
    let client = session.client().await?;
    let mut changes = CollectionChanges {
        partitions: args.partitions,
        ttl: args.ttl,
        cleanup: args.cleanup.map(Into::into),
        client_partitioner: args.partitioner.is_some(),
        ..Default::default()
    };
    for retention in &args.retention {
        match *retention {
            RetentionArg::None => {
                (changes.retention_ms, changes.retention_bytes) = (Some(0), Some(0));
            }
            RetentionArg::Age(ms) => changes.retention_ms = Some(ms),
            RetentionArg::Size(bytes) => changes.retention_bytes = Some(bytes),
        }
    }
    // The change itself reports a collection that cannot be read.
    let described = client.describe_collection(&args.name).await.ok();
    let before = described.and_then(|state| state.collection).map(|it| Settings::of(&it));
    let is_shortened = before.as_ref().is_some_and(|it| shortens_retention(it, &changes));
    if is_shortened
        && !matches!(session.confirmation.is_yes, Ok(true))
        && let Some(readers) = Box::pin(unread::possible_readers(&client, &args.name)).await
    {
        let what = format!("shorten the retention of collection '{}', which {readers}", args.name);
        session.confirmation.destructive(&what)?;
    }
    let client = client.with_deadline(session.deadline());
    if args.restore_point.is_set() || is_shortened {
        let announced = args.restore_point.announce(session, &client, &args.name).await;
        announced.map_err(|failure| failure.after("the collection was not changed"))?;
    }
    let client = client.with_deadline(session.deadline());
    let altered = if args.colocate {
        session.writing(client.colocate(&args.name)).await
    } else if args.movable {
        session.writing(client.make_movable(&args.name)).await
    } else {
        session
            .writing(client.alter_collection_with(&args.name, changes, args.compaction.given()))
            .await
    };
    let reply = altered?;
    let collection = reply.collection.unwrap_or_default();
    // `--movable` has printed its warning before its question.
    if let Some(before) = before.filter(|_| !args.movable) {
        for risk in risks::between(&before, &Settings::of(&collection)) {
            session.stderr.warning(&format!("collection '{}': {risk}", args.name));
        }
    }
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.collection-alter/1");
        add_collection(&mut document, &collection);
        document.add("changed", reply.changed);
        return session.output.document(&document);
    }
    print_altered(session, args, &collection, reply.changed)
}

fn print_altered(
    session: &mut Session,
    args: &AlterArgs,
    collection: &wire::Collection,
    is_changed: bool,
) -> Result {
    let said = if is_changed { "altered" } else { "already so:" };
    let settings = collection.settings.unwrap_or_default();
    let ttl = match settings.ttl_ms {
        0 => String::new(),
        ttl_ms => format!(
            ", values last {}",
            Cell::Duration(ttl_ms).text(UnitStyle::Readable, TimeStyle::Utc)
        ),
    };
    let (name, partitions) = (&args.name, settings.partitions);
    let retention =
        if args.retention.is_empty() { String::new() } else { retention_text(&settings) };
    let noun = if partitions == 1 { "partition" } else { "partitions" };
    session
        .output
        .confirmation(&format!("{said} collection {name}, {partitions} {noun}{ttl}{retention}"))
}

/// Returns whether a change sets a retention, or lowers one.
fn shortens_retention(before: &Settings, changes: &CollectionChanges) -> bool {
    let is_lower = |new: Option<u64>, old: Option<u64>| {
        new.is_some_and(|new| new > 0 && new < old.unwrap_or(u64::MAX))
    };
    is_lower(changes.retention_ms, before.retention.ms)
        || is_lower(changes.retention_bytes, before.retention.bytes)
}

async fn rename(session: &mut Session, args: &RenameArgs) -> Result {
    let RenameArgs { name, new_name } = args;
    let client = session.client().await?;
    let warning = consumers::warning(&client, name).await;
    let client = client.with_deadline(session.deadline());
    let collection = session.writing(client.rename_collection(name, new_name)).await?;
    if let Some(warning) = warning {
        session.stderr.warning(&warning);
    }
    let status = client.status().await.ok().and_then(|status| status.node);
    if status.is_some_and(|node| !node.kafka_address.is_empty()) {
        session.stderr.notice(&format!("a Kafka producer that still writes to '{name}' creates a new topic of that name, unless the nodes have --kafka-auto-create off"));
    }
    let mut document = Object::document("prkdb.collection-rename/1");
    document.add("name", collection.name).add("id", collection.id).add("old_name", name.as_str());
    session.output.done(&document, &format!("renamed collection {name} to {new_name}"))
}

async fn existing(client: &Client, name: &str) -> Result<wire::Collection> {
    Ok(client.describe_collection(name).await?.collection.unwrap_or_default())
}

async fn describe(session: &mut Session, args: &DescribeArgs) -> Result {
    session.output.begin(PARTITIONS)?;
    let client = session.client().await?;
    let state = client.describe_collection(&args.name).await?;
    let rows = partition_rows(&state);
    let document = collections::described(&state, session.output.options.time);
    match session.output.options.format {
        Format::Json => session.output.document(&document),
        Format::Table => {
            for (name, value) in
                document.members().skip(1).filter(|(name, _)| *name != "partitions")
            {
                let (label, value) = setting(name, value, session.output.options.units);
                session.output.line(&format!("{label:<16} {value}"))?;
            }
            session.output.line("")?;
            session.output.list(PARTITIONS, rows, &session.stderr)
        }
        _ => session.output.list(PARTITIONS, rows, &session.stderr),
    }
}

/// Returns the label and the value of a setting for a table.
fn setting(name: &str, value: &serde_json::Value, units: UnitStyle) -> (String, String) {
    let cell = match value.as_u64() {
        Some(ms) if name.ends_with("_ms") => Cell::Duration(ms),
        Some(bytes) if name.ends_with("_bytes") => Cell::Size(bytes),
        _ if value.is_null() => Cell::Absent,
        _ => Cell::Text(value.as_str().map_or_else(|| value.to_string(), str::to_owned)),
    };
    let label = name.strip_suffix("_ms").unwrap_or(name).to_uppercase().replace('_', "-");
    (label, cell.text(units, TimeStyle::Utc))
}

async fn drop(session: &mut Session, args: &DropArgs) -> Result {
    let what = format!("drop collection '{}'", args.name);
    session.confirmation.severe(&what, &args.name, args.confirm.as_deref())?;
    let client = session.client().await?;
    let warning = consumers::warning(&client, &args.name).await;
    let client = client.with_deadline(session.deadline());
    let (client, point) = crate::archive::point_before(session, &client, &args.name).await;
    let request =
        wire::DropCollectionRequest { name: args.name.clone(), reuse_offsets: args.reuse_offsets };
    let is_changed = match session.writing(client.drop_collection_with(request)).await {
        Ok(()) => true,
        Err(error) if args.if_exists && is_missing(&error) => false,
        Err(error) => return Err(session::failure(&error).into()),
    };
    if let Some(warning) = warning {
        session.stderr.warning(&warning);
    }
    let point = point.filter(|_| is_changed).map(|point| point.announce(session, &args.name));
    if session.output.options.format.is_json() {
        let mut document = collections::dropped(&args.name, is_changed);
        if let Some(time) = point {
            document.add("restore_at", time);
        }
        return session.output.document(&document);
    }
    let said = if is_changed { "dropped" } else { "there is no" };
    session.output.confirmation(&format!("{said} collection {}", args.name))
}

fn is_missing(error: &ClientError) -> bool {
    error.code() == ErrorCode::CollectionNotFound
}
