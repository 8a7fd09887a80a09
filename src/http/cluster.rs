//! The status of the cluster, and the caller's session.

use prkdb_client::wire;
use prkdb_documents::{access, cell::TimeStyle, status};
use prkdb_node::security::Proof;

use super::{Call, Result, reply::invalid};

/// The lifetime of the token for which a password is exchanged: 12 hours.
const SESSION_MS: u64 = 12 * 60 * 60 * 1000;

pub(super) async fn status(call: Call) -> Result {
    let first = call.client().latest().status().await?;
    let asked = status::ask_others(&call.connected.options, call.client(), first).await;
    call.found(&status::document(&asked, &status::reasons(&asked), TimeStyle::Utc))
}

pub(super) async fn who_am_i(call: Call) -> Result {
    let row = access::caller_row(call.client().who_am_i().await?);
    call.found(&access::CALLER.document([row]))
}

pub(super) async fn sign_in(call: Call) -> Result {
    let request = wire::CreateTokenRequest {
        user: String::new(),
        note: "session".to_owned(),
        lifetime_ms: Some(SESSION_MS),
    };
    let created = call.client().create_token(request).await?;
    Ok(call.done(&access::new_token(access::TOKEN_CREATED, created, TimeStyle::Utc)))
}

pub(super) async fn sign_out(call: Call) -> Result {
    let Some(Proof::Token(id)) = call.caller.principal.login().map(|login| login.proof.clone())
    else {
        return Err(invalid("the request has no token that could be revoked").into());
    };
    let revoked = call.client().revoke_token(wire::RevokeTokenRequest { id }).await?;
    Ok(call.done(&access::revoked(revoked.info.unwrap_or_default())))
}
