//! The status of the cluster, its shards and open transactions, and the caller's session.

use std::time::Duration;

use prkdb_client::{Client, ErrorCode, wire};
use prkdb_documents::{
    access,
    cell::TimeStyle,
    failure::Failure,
    object::Object,
    shards::{self, SHARDS},
    status::{self, Asked},
    transactions::{self, TRANSACTIONS},
};
use prkdb_node::security::Proof;
use tokio::time::sleep;

use super::{Call, Result, reply::invalid};

/// A node that takes longer counts as down: the console must show a frozen node within seconds.
pub(super) const NODE_TIME_MAX: Duration = Duration::from_millis(1500);
/// While a sign-in waits, the state of the cluster is checked at this interval.
const CHECK_EVERY: Duration = Duration::from_secs(1);

async fn ask_all(call: &Call) -> Result<Vec<Asked>> {
    // The caller's usual client leaves a node without a leader, and would wait for frozen ones.
    let own = Client::connect(call.connected.options.clone()).await?;
    let first = own.status().await?;
    Ok(status::ask_others(&call.direct_options(), &own, first).await)
}

pub(super) async fn status(call: Call) -> Result {
    let asked = ask_all(&call).await?;
    let reasons = status::reasons(&asked);
    let tolerance = status::failure_tolerance(&asked, &reasons);
    call.found(&status::document(&asked, &reasons, tolerance, TimeStyle::Utc))
}

/// Lists the shards. `racks` has the rack of each of a shard's `nodes`, in their order.
pub(super) async fn list_shards(call: Call) -> Result {
    let client = call.client();
    let (list, members) = (client.describe_shards().await?, client.list_members().await?);
    let rack = |node: u64| {
        let member = members.iter().find(|member| member.node == node)?;
        Some(member.rack.clone()).filter(|rack| !rack.is_empty())
    };
    let items = list.shards.iter().map(|shard| {
        let racks: Vec<Option<String>> = shards::voters(shard).into_iter().map(rack).collect();
        let mut item = SHARDS.item(&shards::row(shard), TimeStyle::Utc);
        item.add("racks", racks);
        item
    });
    let mut document = Object::document(SHARDS.schema);
    document.add("items", items.collect::<Vec<Object>>());
    call.found(&document)
}

pub(super) async fn list_transactions(call: Call) -> Result {
    let open = call.client().list_transactions().await?;
    call.found(&TRANSACTIONS.document(open.iter().map(transactions::row)))
}

pub(super) async fn who_am_i(call: Call) -> Result {
    let row = access::caller_row(call.client().who_am_i().await?);
    call.found(&access::CALLER.document([row]))
}

pub(super) async fn sign_in(call: Call) -> Result {
    let created = tokio::select! {
        created = call.client().create_session() => created?,
        failure = lost_majority(&call) => return Err(failure.into()),
    };
    Ok(call.done(&access::new_token(access::TOKEN_CREATED, created, TimeStyle::Utc)))
}

/// Completes once the cluster has no majority, which a write would take its whole time limit to find out.
async fn lost_majority(call: &Call) -> Failure {
    loop {
        sleep(CHECK_EVERY).await;
        // Many waiting requests that ask all nodes would overload a healthy cluster.
        let node = &call.api.node;
        if node.leader_of_shard(0).is_some() && !node.cluster().is_cut_off() {
            continue;
        }
        let asked = ask_all(call).await.unwrap_or_default();
        let reasons = status::reasons(&asked);
        // Sessions are stored in the metadata shard, so an outage of a data shard does not prevent a sign-in.
        if !reasons.iter().any(|it| status::says_no_leader(it) && it.shard.unwrap_or(0) == 0) {
            continue;
        }
        let lines = status::summary(&asked, &reasons);
        if let Some(cause) = lines.into_iter().find(|line| line.code == "no_quorum") {
            let failure =
                Failure::of(ErrorCode::NoLeader, format!("create session: {}", cause.message));
            return failure
                .hint("an existing token still works, and so does the password in each request");
        }
    }
}

/// Returns the ID of the request's token, if that token is a session. Programs may depend on any other token.
fn session_of(call: &Call) -> Option<String> {
    let login = call.caller.principal.login()?;
    let Proof::Token(id) = &login.proof else { return None };
    let users = call.api.node.security().users();
    let token = users.by_name.get(&login.name)?.row.tokens.get(id)?;
    token.parent.is_some().then(|| id.clone())
}

pub(super) async fn sign_out(call: Call) -> Result {
    let Some(id) = session_of(&call) else {
        let failure = invalid("cannot sign out: the request's credential is not a session");
        return Err(failure.hint("to end a token, run prkdb token revoke ID").into());
    };
    let revoked =
        call.client().revoke_token(wire::RevokeTokenRequest { id, ..Default::default() }).await?;
    Ok(call.done(&access::revoked(revoked.info.unwrap_or_default())))
}
