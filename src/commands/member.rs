//! `prkdb member`: lists, adds and removes nodes of a cluster.

mod above;
mod switch;

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{
    Client, Endpoint, ErrorCode,
    wire::{AddMemberRequest, ClusterShard, Voters},
};
use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use prkdb_proto::tally::quorum_of;
use prkdb_proto::v1::ListShardsReply;
use prkdb_types::limits::MAX_VOTERS;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    shard::await_shards,
    support::{
        output::{Cell, Column, Kind, Listing, Object},
        session::Session,
    },
};

/// Interval at which `--wait` checks the node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const MEMBER_EXAMPLES: &str = "\
Examples:
  prkdb member list
  prkdb member add 127.0.0.1:50054
  prkdb member remove 4 --dry-run
  prkdb member replace 3 --yes";

const MEMBERS: Listing = Listing {
    schema: "prkdb.member-list/1",
    columns: &[
        Column::new("NODE", "node", Kind::Number),
        Column::new("ADDRESS", "address", Kind::Text),
        Column::new("ROLE", "role", Kind::Text),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("RACK", "rack", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
    ],
    empty: "(no nodes)",
};

/// Arguments of `member`.
#[derive(Debug, clap::Args)]
#[command(after_help = MEMBER_EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the nodes of the cluster
    List(ListArgs),
    /// Add a node that was started with --standby as a voter, or cancel the removal of a node
    Add(AddArgs),
    /// Promote a standby to voter, optionally in the place of other voters
    Promote(PromoteArgs),
    /// Remove a node permanently, after moving its replicas to other nodes
    Remove(RemoveArgs),
    /// Allow a node that lost its data to rejoin with an empty data directory
    Replace(ReplaceArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb member list")]
struct ListArgs {}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb member add 127.0.0.1:50054 --wait\n  prkdb member add 4=127.0.0.1:50054"
)]
struct AddArgs {
    /// Address of the node, optionally with its ID [default ID: assigned by the cluster]
    #[arg(value_name = "[ID=]ADDR", value_parser = address)]
    node: (u64, String),
    /// Wait up to this long until the node has caught up and is a voter [default: 1h]
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
    /// Run all checks and print the resulting voters without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb member promote 4\n  prkdb member promote 4 --dry-run\n  prkdb member promote 4 --demote 1,2,3"
)]
struct PromoteArgs {
    /// ID of the node
    #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Make these voters standbys, and wait until they have lost their votes; no write is lost
    #[arg(long, value_name = "NODES", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    demote: Vec<u64>,
    /// Run all checks and print the resulting voters without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb member remove 4 --dry-run\n  prkdb member remove 4 --wait --yes\n  prkdb member remove --above 3 --wait --yes"
)]
struct RemoveArgs {
    /// ID of the node, which may still be running
    #[arg(value_name = "NODE", required_unless_present = "above", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Remove all nodes with a higher ID, except standbys; succeeds if there are none
    #[arg(long, value_name = "N", conflicts_with = "node", value_parser = clap::value_parser!(u64).range(1..))]
    above: Option<u64>,
    /// Wait up to this long until the replicas have moved and the node is removed [default: 1h]
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
    /// Run all checks and print the resulting voters without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb member replace 3 --yes\n  prkdb member replace 3 --yes --wait 10m"
)]
struct ReplaceArgs {
    /// ID of the node, which must be stopped
    #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Wait up to this long until the node has rejoined and caught up [default: 1h]
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
    /// Run all checks and print the voters during the replacement, without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// Parses an address with an optional id before it.
fn address(text: &str) -> std::result::Result<(u64, String), String> {
    let (id, address) = match text.split_once('=') {
        None => (0, text),
        Some((id, address)) => {
            let id: Option<u64> = id.trim().parse().ok().filter(|id| *id > 0);
            (id.ok_or_else(|| format!("'{text}' is not ID=HOST:PORT"))?, address.trim())
        }
    };
    let address = Endpoint::parse(address).map_err(|error| error.to_string())?;
    Ok((id, address.to_string()))
}

/// Runs `member`.
///
/// # Errors
/// 3 if the node is no member, 4 if it does not answer, 7 if the change is refused, 5 if it takes longer than
/// `--wait`.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::List(ListArgs {}) => list(session).await,
        Command::Add(args) => add(session, args).await,
        Command::Promote(PromoteArgs { node, demote, dry_run }) if !demote.is_empty() => {
            switch::run(session, node, demote, dry_run).await
        }
        Command::Promote(PromoteArgs { node, dry_run, .. }) => {
            if !dry_run {
                session.confirmation.routine(&format!("promote node {node}"))?;
            }
            let client = session.client().await?;
            let voters = session.writing(client.promote_member(node, dry_run)).await?;
            if voters.before != voters.after
                && client.describe_shards().await.is_ok_and(|list| list.replicas > 0)
            {
                session.stderr.warning(&format!("as a voter, node {node} keeps only the shards that are placed on it, and deletes each other copy once all voters of that shard respond; to place some there, run: prkdb rebalance"));
            }
            let change = Change { node, is_changed: !dry_run, voters };
            print(session, &change, dry_run, &format!("node {node} votes"))
        }
        Command::Remove(args) => remove(session, args).await,
        Command::Replace(args) => replace(session, args).await,
    }
}

/// A change of a member, made or planned.
struct Change {
    node: u64,
    is_changed: bool,
    voters: Voters,
}

/// Prints a change; `text` describes it for people.
fn print(session: &mut Session, change: &Change, dry_run: bool, text: &str) -> Result {
    let Change { node, is_changed, voters } = change;
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.member-change/1");
        document.add("node", *node).add("dry_run", dry_run).add("changed", *is_changed);
        document.add("voters_before", voters.before.as_slice());
        document.add("voters_after", voters.after.as_slice());
        return session.output.document(&document);
    }
    if dry_run { print_voters(session, voters) } else { session.output.confirmation(text) }
}

/// Prints which nodes vote before and after a change, and how many of them must agree.
fn print_voters(session: &mut Session, voters: &Voters) -> Result {
    let shown = |ids: &[u64]| {
        let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
        format!("nodes {} vote, {} must agree", ids.join(", "), quorum_of(ids.len()))
    };
    session.output.line(&format!("now:   {}", shown(&voters.before)))?;
    session.output.line(&format!("after: {}", shown(&voters.after)))
}

async fn add(session: &mut Session, args: AddArgs) -> Result {
    let AddArgs { node: (node, address), wait, dry_run } = args;
    let client = session.client().await?;
    let asks = AddMemberRequest { address: address.clone(), node, is_standby: false, dry_run };
    let added = session.writing(client.add_member(asks)).await?;
    let node = added.node;
    let text = if added.is_kept {
        format!("node {node} ({address}) stays: its removal is cancelled")
    } else if added.is_changed {
        format!("node {node} ({address}) joins: it votes once it has everything")
    } else {
        format!("node {node} ({address}) is a member")
    };
    let is_changed = added.is_changed && !dry_run;
    let change = Change { node, is_changed, voters: added.voters.unwrap_or_default() };
    print(session, &change, dry_run, &text)?;
    wait_for_vote(session, &client, node, wait.filter(|_| !dry_run)).await
}

async fn remove(session: &mut Session, args: RemoveArgs) -> Result {
    let RemoveArgs { node, above, wait, dry_run } = args;
    let node = match (node, above) {
        (Some(node), _) => node,
        (None, Some(last)) => return above::remove(session, last, wait, dry_run).await,
        (None, None) => return Err(Failure::usage("specify a node, or pass --above N").into()),
    };
    let client = session.client().await?;
    if !dry_run {
        session
            .confirmation
            .destructive(&format!("permanently remove node {node} from the cluster"))?;
    }
    let removed = session.writing(client.remove_member_with(node, dry_run)).await?;
    removed.warnings.iter().for_each(|warning| session.stderr.warning(warning));
    if let Some(limit) = wait.filter(|_| !dry_run && removed.is_pending) {
        await_removal(&client, limit, &[node]).await?;
    }
    let text = if removed.is_pending && wait.is_none() {
        format!("node {node} leaves: its process ends when other nodes have its replicas")
    } else {
        format!("node {node} is removed; its process ends")
    };
    let voters = removed.voters.unwrap_or_default();
    print(session, &Change { node, is_changed: !dry_run, voters }, dry_run, &text)
}

/// Waits until some nodes have no replica left.
async fn await_removal(client: &Client, limit: Duration, nodes: &[u64]) -> Result {
    let missing = |list: &ListShardsReply| {
        list.shards.iter().rev().find_map(|shard| {
            let node = shard.replicas.iter().find(|it| nodes.contains(&it.node))?.node;
            Some(format!("node {node} still has shard {}", shard.shard))
        })
    };
    await_shards(client, limit, missing).await
}

async fn replace(session: &mut Session, args: ReplaceArgs) -> Result {
    let ReplaceArgs { node, wait, dry_run } = args;
    let client = session.client().await?;
    if !dry_run {
        session
            .confirmation
            .destructive(&format!("remove the replicas of node {node} and all their data"))?;
    }
    let members = client.describe_members().await?;
    let next = match members.members.iter().find(|it| it.node == node && it.is_standby) {
        Some(standby) => format!("--standby, and run: prkdb replication add {}", standby.address),
        None => "--peers or --join".to_owned(),
    };
    let voters = session.writing(client.replace_member(node, dry_run)).await?;
    let text = format!("node {node} is removed: start it with an empty data directory and {next}");
    print(session, &Change { node, is_changed: !dry_run, voters }, dry_run, &text)?;
    wait_for_vote(session, &client, node, wait.filter(|_| !dry_run)).await
}

/// Waits until a node has all entries and votes, if `wait` is set.
async fn wait_for_vote(
    session: &mut Session,
    client: &Client,
    node: u64,
    wait: Option<Duration>,
) -> Result {
    let Some(limit) = wait else { return Ok(()) };
    // A script may start the node as soon as it reads the first message.
    session.output.flush()?;
    let began = Instant::now();
    if timeout(limit, votes(&client.with_deadline(None), node)).await.is_err() {
        let message = format!("node {node} has not caught up after {limit:?}");
        return Err(Failure::of(ErrorCode::Deadline, message).hint("prkdb member list").into());
    }
    if session.output.options.format.is_json() {
        // The JSON document was printed already, and the exit code says the rest.
        return Ok(());
    }
    let took = began.elapsed().as_secs_f64();
    session.output.confirmation(&format!("node {node} has everything after {took:.1} s"))
}

/// Waits until a node votes in every shard in which it is to vote, and has all entries that were committed at that time.
async fn votes(client: &Client, node: u64) {
    let mut wanted: Option<Vec<u64>> = None;
    loop {
        // The asked node may be stopping, or taking over the leadership: try again.
        let ListShardsReply { mut shards, replicas, .. } =
            client.describe_shards().await.unwrap_or_default();
        let members = client.list_members().await.unwrap_or_default();
        let is_standby = members.iter().any(|member| member.node == node && member.is_standby);
        let has_no_vote = shards.first().is_some_and(|metadata| {
            metadata.replicas.iter().filter(|it| it.is_voter && it.node != node).count()
                >= MAX_VOTERS
        });
        shards.retain(|it| {
            replicas == 0 || it.shard == 0 || it.replicas.iter().any(|own| own.node == node)
        });
        let has = shards.iter().map(|shard| {
            let may_follow = is_standby || (has_no_vote && (replicas == 0 || shard.shard == 0));
            let own = shard
                .replicas
                .iter()
                .find(|own| own.node == node && (own.is_voter || may_follow))?;
            Some(shard.committed.saturating_sub(own.lag?))
        });
        if let Some(has) = has.collect::<Option<Vec<u64>>>().filter(|has| !has.is_empty()) {
            let wanted =
                wanted.get_or_insert_with(|| shards.iter().map(|shard| shard.committed).collect());
            if has.iter().zip(wanted).all(|(has, wanted)| has >= wanted) {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the largest lag of each node over all shards; `None` if the lag in a shard is unknown.
pub(super) fn lags(shards: Vec<ClusterShard>) -> BTreeMap<u64, Option<u64>> {
    let mut lags: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    for replica in shards.into_iter().flat_map(|shard| shard.replicas) {
        let worst = lags.entry(replica.node).or_insert(Some(0));
        *worst = worst.zip(replica.lag).map(|(worst, lag)| worst.max(lag));
    }
    lags
}

async fn list(session: &mut Session) -> Result {
    session.output.begin(MEMBERS)?;
    let client = session.client().await?;
    let members = client.list_members().await?;
    let lags = lags(client.list_shards().await?);
    let rows = members.into_iter().map(|member| {
        let role = match (member.is_leader, member.is_voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) if member.is_standby => "standby",
            (false, false) => "learner",
        };
        vec![
            Cell::Number(member.node),
            Cell::Text(member.address),
            Cell::from(role),
            lags.get(&member.node).copied().flatten().map_or(Cell::Absent, Cell::Number),
            if member.rack.is_empty() { Cell::Absent } else { Cell::Text(member.rack) },
            Cell::from(match (member.is_leaving, member.is_unavailable) {
                (true, _) => "leaving",
                (false, true) => "unavailable",
                (false, false) if member.fault.is_empty() => "active",
                (false, false) => member.fault.as_str(),
            }),
        ]
    });
    session.output.list(MEMBERS, rows.collect(), &session.stderr)
}
