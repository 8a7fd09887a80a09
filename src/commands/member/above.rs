//! `prkdb member remove --above`: shrinks a cluster to the nodes up to an id, as a scheduler that counts them needs it.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ErrorCode, Outcome, wire::Voters};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_proto::v1::ClusterMember;

use super::{await_removal, print_voters};
use crate::support::{
    output::Object,
    session::{self, Session},
};

/// How often a removal with an unknown outcome is repeated. The node that was asked may just have left.
const REPEATS_MAX: usize = 3;

/// Removes all nodes above `last`, except standbys.
pub(super) async fn remove(
    session: &mut Session,
    last: u64,
    wait: Option<Duration>,
    dry_run: bool,
) -> Result {
    let client = session.client().await.map_err(with_rollback_hint)?;
    let members = client.list_members().await?;
    let (nodes, staying) =
        (ids(&members, |it| it.node > last), ids(&members, |it| it.node <= last));
    let voters = Voters {
        before: ids(&members, |it| it.is_voter),
        after: ids(&members, |it| it.is_voter && it.node <= last),
    };
    let mut is_pending = false;
    if !nodes.is_empty() {
        check_room(&client, last, staying.len()).await?;
        if !dry_run {
            let what = format!("permanently remove {} from the cluster", named(&nodes));
            session.confirmation.destructive(&what)?;
        }
        is_pending = remove_each(session, &client, nodes.clone(), dry_run).await?;
        if let Some(limit) = wait.filter(|_| !dry_run) {
            await_removal(&client, limit, &nodes).await?;
        }
    }
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.member-removal/1");
        document.add("nodes", nodes.as_slice()).add("dry_run", dry_run);
        document.add("changed", !dry_run && !nodes.is_empty());
        document.add("voters_before", voters.before).add("voters_after", voters.after);
        return session.output.document(&document);
    }
    let text = if nodes.is_empty() {
        format!("no node has an id above {last}")
    } else if dry_run {
        session.output.line(&format!("would remove {}", named(&nodes)))?;
        return print_voters(session, &voters);
    } else if is_pending && wait.is_none() {
        format!("removing {}: other nodes get the replicas first", named(&nodes))
    } else {
        format!("removed {}", named(&nodes))
    };
    session.output.confirmation(&text)
}

/// The Helm chart runs this command before a rollback, even if the release does not have any pods.
fn with_rollback_hint(stop: Stop) -> Stop {
    let codes = [ErrorCode::Unreachable, ErrorCode::Deadline].map(ErrorCode::name);
    match stop {
        Stop::Failed(failure) if codes.contains(&failure.code()) => {
            let hint = "check that the nodes are running; to roll back a Helm release with 0 replicas, pass --no-hooks, \
                and choose a revision with its previous number of replicas";
            failure.hint(hint).into()
        }
        other => other,
    }
}

/// Returns the ids of some members that are no standbys. During a repair a node is listed twice.
fn ids(members: &[ClusterMember], is_wanted: impl Fn(&ClusterMember) -> bool) -> Vec<u64> {
    let wanted = members.iter().filter(|member| !member.is_standby && is_wanted(member));
    let mut ids: Vec<u64> = wanted.map(|member| member.node).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

fn named(nodes: &[u64]) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// Refuses to begin if the last removal would be refused: too few nodes would stay for the replicas of a shard.
async fn check_room(client: &Client, last: u64, staying: usize) -> Result {
    let shards = client.describe_shards().await?;
    let needed = shards.replicas.max(1) as usize;
    if staying >= needed {
        return Ok(());
    }
    let message = format!(
        "cannot remove the nodes above {last}: {staying} would remain, but a shard needs {needed}"
    );
    let hint = match staying {
        0 => "prkdb member list".to_owned(),
        _ => format!("keep more nodes, or first run: prkdb rebalance --replicas {staying} --wait"),
    };
    Err(Failure::of(ErrorCode::MemberRefused, message).hint(hint).into())
}

/// Removes nodes one by one, the highest first. Returns whether replicas still have to move.
///
/// It does not wait for those moves: they would go to nodes that leave next. A node that the others need for a majority
/// is tried again after those that are down.
async fn remove_each(
    session: &mut Session,
    client: &Client,
    mut nodes: Vec<u64>,
    dry_run: bool,
) -> Result<bool> {
    let (mut is_pending, mut repeats) = (false, 0);
    // A warning about racks counts the other nodes as staying.
    let has_warnings = nodes.len() == 1;
    let mut refused: Vec<(u64, ClientError)> = Vec::new();
    while let Some(node) = nodes.pop() {
        match session.writing(client.remove_member_with(node, dry_run)).await {
            Ok(removed) => {
                let warnings = removed.warnings.iter().filter(|_| has_warnings);
                warnings.for_each(|warning| session.stderr.warning(warning));
                is_pending |= removed.is_pending;
            }
            Err(error) if error.code() == ErrorCode::NodeNotFound => {}
            Err(error) if error.code() == ErrorCode::MemberRefused => {
                refused.push((node, error));
                continue;
            }
            Err(error) if error.outcome() == Some(Outcome::Unknown) && repeats < REPEATS_MAX => {
                repeats += 1;
                nodes.push(node);
                continue;
            }
            Err(error) => return Err(session::failure(&error).into()),
        }
        nodes.extend(refused.drain(..).rev().map(|(node, _)| node));
    }
    match refused.first() {
        Some((_, error)) => Err(session::failure(error).into()),
        None => Ok(is_pending),
    }
}
