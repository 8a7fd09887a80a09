//! `prkdb member promote --demote`: switches from some voters to a standby.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ErrorCode, Outcome};
use prkdb_documents::{
    failure::{Failure, Result},
    status::node_list,
};
use prkdb_proto::v1::{ClusterMember, SwitchRolesRequest};
use tokio::time::sleep;

use super::{Change, print};
use crate::support::session::{self, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Promotes a node, and waits until the demoted ones have no vote in any shard.
pub(super) async fn run(
    session: &mut Session,
    node: u64,
    mut demoted: Vec<u64>,
    dry_run: bool,
) -> Result {
    demoted.sort_unstable();
    let count = demoted.len();
    demoted.dedup();
    if demoted.contains(&node) || demoted.len() < count {
        let message = "a node is given twice".to_owned();
        return Err(Failure::usage(message).hint("prkdb member promote NEW --demote OLD").into());
    }
    let (client, old) = (session.client().await?, node_list(&demoted));
    let members = client.list_members().await?;
    let before = members.iter().filter(|it| it.is_voter).count();
    let stays = |it: &&ClusterMember| {
        let gets_free_vote = !it.is_standby && !it.is_unavailable;
        (it.is_voter || gets_free_vote || it.node == node) && !demoted.contains(&it.node)
    };
    let after = members.iter().filter(stays).count();
    if (1..before).contains(&after) {
        let message =
            format!("after the switch, the number of voters is {after} instead of {before}");
        session.stderr.warning(&message);
    }
    if !dry_run {
        session.confirmation.reversible(&format!("promote node {node}, and demote {old}"))?;
    }
    // The answer may have taken longer than the timeout.
    let client = client.with_deadline(session.deadline());
    let stderr = session.stderr;
    let switched = session.writing(async {
        let request = SwitchRolesRequest { node, demoted: demoted.clone(), dry_run };
        let reply = client.switch_roles(request).await.map_err(|it| failure(&it))?;
        reply.warnings.iter().for_each(|warning| stderr.warning(warning));
        if !dry_run {
            await_demotion(&client, node, &demoted).await?;
        }
        Result::Ok(reply.voters.unwrap_or_default())
    });
    let voters = switched.await?;
    let role = if count == 1 { "is a standby" } else { "are standbys" };
    let change = Change { node, is_changed: !dry_run && voters.before != voters.after, voters };
    print(session, &change, dry_run, &format!("node {node} votes; {old} {role}"))
}

fn failure(error: &ClientError) -> Failure {
    let failure = session::failure(error);
    if error.outcome() == Some(Outcome::Unknown) {
        return failure
            .hint("the switch may be unfinished: run the command again when all nodes respond");
    }
    failure
}

/// Waits until the nodes have lost their votes, or the deadline of the client has passed.
async fn await_demotion(client: &Client, node: u64, demoted: &[u64]) -> Result {
    let old = node_list(demoted);
    let unfinished = |error: ClientError| {
        let reason = match error.code() {
            ErrorCode::Deadline => "the timeout has passed".to_owned(),
            _ => error.to_string(),
        };
        let message = format!("node {node} votes, but {old} may still vote too: {reason}");
        Failure::of(error.code(), message).hint(format!(
            "run the command again when node {node} runs. If it is lost, promote each old voter, the last one with --demote {node}; \
             without a quorum, run: prkdb recover --dry-run"
        ))
    };
    while !client.have_no_vote(demoted).await.map_err(unfinished)? {
        let members = client.describe_members().await.map_err(unfinished)?.members;
        if let Some(kept) = members.iter().find(|it| demoted.contains(&it.node) && !it.is_standby) {
            let message = format!("another command has promoted node {} again", kept.node);
            return Err(Failure::of(ErrorCode::MemberRefused, message)
                .hint("prkdb member list")
                .into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
