//! `prkdb recover`: recovers a cluster that has permanently lost a majority.

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use prkdb_client::{Client, ClientError, ClientOptions, ErrorCode};
use prkdb_documents::{
    failure::{Failure, Result},
    status::check_lost,
};
use prkdb_proto::v1::{DiagnoseRequest, RecoverReply, RecoverRequest, recover_reply::Shard};

use crate::support::{
    output::{Cell, Column, Kind, Listing},
    session::{self, Session},
    token_expiry,
};

const PLAN: Listing = Listing {
    schema: "prkdb.recover/1",
    columns: &[
        Column::new("SHARD", "shard", Kind::Number),
        Column::new("ACTION", "action", Kind::Text),
        Column::new("FROM", "from", Kind::Number),
        Column::new("LAST-WRITE", "last_write", Kind::Time),
        Column::new("PARTITIONS", "partitions", Kind::Text),
    ],
    empty: "(every shard has a majority)",
};

/// Arguments of `recover`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb recover --lost 2,3 --dry-run\n  prkdb recover --lost 2,3 --confirm CLUSTER_ID\n\n\
Each shard without a majority continues from its best replica. Writes that only the lost nodes have are lost, so start those \
nodes instead if you can. If the command is interrupted, run it again."
)]
pub struct Args {
    /// IDs of the permanently lost nodes. You can omit a node that is running with an empty disk
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    lost: Vec<u64>,
    /// Accept the loss of data in these shards: recreate them empty if no replica remains, and serve their incomplete
    /// partitions
    #[arg(long, value_name = "SHARD,...", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..))]
    give_up: Vec<u32>,
    /// Recover although the archive has writes that the remaining replicas do not have
    #[arg(long)]
    ignore_archive: bool,
    /// Print the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Confirm the recovery with the cluster ID that --dry-run prints
    #[arg(long, value_name = "CLUSTER_ID", conflicts_with = "dry_run")]
    confirm: Option<String>,
}

/// Runs `recover`.
///
/// # Errors
/// 7 if a lost node answers, another member does not, a shard has no replica left, a partition is incomplete, or the archive
/// has newer writes; 9 without `--confirm`.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    session.output.begin(PLAN)?;
    let Args { lost, give_up, ignore_archive, dry_run, confirm } = args;
    let mut asks = RecoverRequest {
        lost,
        give_up,
        ignore_archive,
        dry_run: true,
        ..RecoverRequest::default()
    };
    let (client, plan) = find_plan(session, &asks).await?;
    Box::pin(check_lost(&session.options, &client.server(), &plan.removed)).await?;
    if !plan.shards.is_empty() {
        check_version(session, &client).await?;
        check_archive(&plan.changes, ignore_archive)?;
    }
    session.output.list(PLAN, plan.shards.iter().map(row).collect(), &session.stderr)?;
    if plan.is_unchanged {
        session.stderr.notice("nothing is left to do");
        warn_of_voting_standbys(session, &client).await;
        return Ok(());
    }
    let id = hex::encode(&plan.cluster_id);
    if !plan.shards.is_empty() {
        session.stderr.warning("writes that the remaining replicas do not have are lost, and the offsets of the listed partitions continue after a gap");
    }
    plan.changes.iter().for_each(|change| session.stderr.warning(change));
    if plan.shards.iter().any(|shard| shard.shard == 0) {
        session.stderr.warning("the most recent changes to collections, users and tokens may be undone: repeat any recent revocations");
    }
    if !plan.removed.is_empty() {
        let nodes = listed(&plan.removed);
        session.stderr.warning(&format!(
            "shut down {nodes} first: lost nodes that cannot reach a remaining node may continue to serve clients"
        ));
    }
    if dry_run {
        session.stderr.hint(&format!("to recover, replace --dry-run with: --confirm {id}"));
        return Ok(());
    }
    session.confirmation.severe(&format!("recover cluster {id}"), &id, confirm.as_deref())?;
    (asks.dry_run, asks.cluster_id) = (false, plan.cluster_id);
    let client = client.with_deadline(session.deadline());
    let done = session.writing(client.recover(asks)).await.map_err(|error| unfinished(&error))?;
    let unplanned = done.changes.iter().filter(|change| !plan.changes.contains(change));
    unplanned.for_each(|change| session.stderr.warning(change));
    session.stderr.notice(&format!("the cluster continues with {}", listed(&done.survivors)));
    warn_of_voting_standbys(session, &client).await;
    if done.survivors.len() < 3 {
        session.stderr.hint("to tolerate another failure, add nodes that have an empty data directory: prkdb serve --join HOST:PORT");
    }
    Ok(())
}

async fn warn_of_voting_standbys(session: &Session, client: &Client) {
    // The recovery has succeeded, whether or not the roles can be read.
    if let Ok(standbys) = voting_standbys(client).await
        && !standbys.is_empty()
    {
        session.stderr.warning(&format!(
            "writes depend on a standby until the voters have its entries: keep {} running while prkdb shard list has it under NODES",
            listed(&standbys)
        ));
    }
}

/// Returns the standbys that vote in a shard, because the recovery has chosen their logs.
async fn voting_standbys(client: &Client) -> std::result::Result<Vec<u64>, ClientError> {
    let members = client.list_members().await?;
    let shards = client.list_shards().await?;
    let replicas = || shards.iter().flat_map(|shard| &shard.replicas);
    let standbys = members.iter().filter(|it| it.is_standby).map(|it| it.node);
    Ok(standbys.filter(|node| replicas().any(|it| it.is_voter && it.node == *node)).collect())
}

/// Asks for the plan at all servers at once: any of them may be lost, frozen or empty. Returns a client of the one that has it.
async fn find_plan(session: &Session, asks: &RecoverRequest) -> Result<(Client, RecoverReply)> {
    let (options, deadline) = (&session.options, session.deadline());
    let ask = async |options: ClientOptions| {
        let client = Client::connect(options).await?.with_deadline(deadline);
        token_expiry::warn(session.stderr, &client);
        let plan = client.recover(asks.clone()).await?;
        Ok::<_, ClientError>((client, plan))
    };
    let mut asking: FuturesUnordered<_> =
        options.servers.iter().map(|server| ask(options.for_server(server))).collect();
    let mut failure = None::<ClientError>;
    while let Some(answer) = asking.next().await {
        match answer {
            Ok(found) => return Ok(found),
            Err(error)
                if error.code().exit_code() == ErrorCode::Unreachable.exit_code()
                    || error.code() == ErrorCode::Deadline =>
            {
                // A node that says why it waits is more useful than one that is down.
                failure =
                    failure.filter(|_| error.code() == ErrorCode::Unreachable).or(Some(error));
            }
            Err(error) => return Err(session::failure(&error).into()),
        }
    }
    Err(failure
        .map_or_else(|| Failure::usage("no server is specified"), |error| session::failure(&error))
        .into())
}

/// Refuses the one version that recovers a shard without a gap in its offsets. The client does not check a starting node.
async fn check_version(session: &Session, client: &Client) -> Result {
    // A node that has started without a quorum reports its version only in its diagnostics.
    let diagnosed = client.diagnose(DiagnoseRequest::default()).await.inspect_err(|error| {
        session.stderr.warning(&format!("cannot check that the nodes are newer than version 0.1.5, which reuses offsets: {error}"));
    });
    if !diagnosed.is_ok_and(|it| it.metrics.contains("\nprkdb_build_info{version=\"0.1.5\"")) {
        return Ok(());
    }
    let message = "cannot recover: the nodes run version 0.1.5, which would reuse the offsets of the lost records";
    Err(Failure::of(ErrorCode::MemberRefused, message)
        .hint("restart all remaining nodes with this version of prkdb, and run the command again")
        .into())
}

/// Refuses the plan of version 0.1.9 for a cluster with an archive, because that version only warns of newer writes there.
fn check_archive(changes: &[String], ignore_archive: bool) -> Result {
    let is_warning =
        |it: &&String| it.starts_with("the newest restore point of the archive is from");
    let Some(warning) = changes.iter().find(is_warning).filter(|_| !ignore_archive) else {
        return Ok(());
    };
    Err(Failure::of(ErrorCode::MemberRefused, format!("the nodes run version 0.1.9; {warning}"))
        .hint("restart them with this version, which compares the archive with their logs; or add --ignore-archive")
        .into())
}

fn unfinished(error: &ClientError) -> Failure {
    let failure = session::failure(error);
    if error.code() == ErrorCode::MemberRefused {
        failure
    } else {
        failure.hint("the recovery may have begun: run the command again")
    }
}

fn listed(nodes: &[u64]) -> String {
    let ids = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    format!("{} {ids}", if nodes.len() == 1 { "node" } else { "nodes" })
}

fn row(shard: &Shard) -> Vec<Cell> {
    vec![
        Cell::Number(shard.shard.into()),
        Cell::from(if shard.is_given_up { "give-up" } else { "force" }),
        if shard.from == 0 { Cell::Absent } else { Cell::Number(shard.from) },
        shard.last_write_ms.map_or(Cell::Absent, Cell::Time),
        Cell::List(shard.partitions.clone()),
    ]
}
