//! Authentication: from a credential to a principal, for every protocol.

use std::sync::atomic::Ordering;

use prkdb_tls::{Holder, Token, Verified};
use prkdb_types::ErrorCode;
use tokio::time::timeout;

use super::{
    Action, Caller, Credential, Login, Origin, Policy as _, Principal, Proof, Resource, Users,
    keys::Keys, rights::unknown_token, unauthenticated,
};
use crate::{Node, core::Phase, limits::names, outcome::Failure, timeouts::PeerTimeout};

/// How long a new connection waits for the newest users. Without a leader, those of this replica count.
const CATCH_UP_TIME_MAX: PeerTimeout = PeerTimeout::from_millis(250);

impl Users {
    /// Identifies a caller. On a node without a cluster key, every caller is anonymous.
    ///
    /// # Errors
    /// [`ErrorCode::Unauthenticated`], which is written to the audit log; [`ErrorCode::Overloaded`];
    /// [`ErrorCode::PermissionDenied`] for an account that a node without a key does not serve;
    /// [`ErrorCode::Replaying`] and [`ErrorCode::NoLeader`] if this node may not have the credential yet.
    pub async fn identify(
        node: &Node,
        origin: &Origin,
        credential: Credential,
        call: &str,
    ) -> Result<Caller, Failure> {
        let security = node.security();
        let here = |principal| Caller { principal, address: Some(origin.address) };
        let claimed = credential.claimed_user().map(str::to_owned);
        let found = match (security.keys.load_full(), credential) {
            (None, _) => security.check_account(origin).map(|()| here(Principal::Anonymous)),
            (_, Credential::Forwarded(caller)) if origin.is_node() => {
                if let Some(login) = caller.principal.login()
                    && security.users.load().find(login, security.now_ms()).is_err()
                {
                    // A node that has just started, or has no leader, must not call the login unknown.
                    catch_up(node).await?;
                }
                return Ok(caller);
            }
            (Some(keys), credential) => {
                Box::pin(principal(node, &keys, origin, credential)).await.map(here)
            }
        };
        let admitted = found.and_then(|caller| {
            security.authorise(&caller.principal, Action::Observe, Resource::Cluster)?;
            Ok(caller)
        });
        match &admitted {
            Ok(Caller { principal: Principal::Anonymous, .. }) => {
                origin.anonymous_call.get_or_init(|| call.to_owned());
                security.note_insecure(origin.address, call);
            }
            Err(failure) if failure.code == ErrorCode::Unauthenticated => {
                // Any other name may be a password that was typed into the wrong field.
                let user = claimed.filter(|name| security.users().by_name.get(name).is_some());
                let user = user.map_or_default(|name| format!("user '{name}', "));
                let object = user + &failure.message;
                security.audit(&here(Principal::Anonymous), call, &object, Some(failure));
            }
            _ => {}
        }
        admitted
    }
}

async fn principal(
    node: &Node,
    keys: &Keys,
    origin: &Origin,
    credential: Credential,
) -> Result<Principal, Failure> {
    let has_secret = matches!(
        credential,
        Credential::Token(_) | Credential::Password(..) | Credential::Scram(_)
    );
    if !origin.is_private() && (has_secret || !keys.config.allow_insecure) {
        return Err(unauthenticated(
            "this cluster accepts only encrypted connections from other machines",
        )
        .with_hint("connect with TLS: set PRKDB_TOKEN, and use a client that supports tokens"));
    }
    let is_user =
        has_secret || matches!(origin.certificate, Some(Verified { holder: Holder::User(_), .. }));
    if is_user && node.security().drops_users() {
        return Err(node.not_open());
    }
    // This makes a role that was granted a moment ago valid on every node.
    let is_first = is_user && !origin.has_caught_up.swap(true, Ordering::Relaxed);
    let caught_up = if is_first { Some(catch_up(node).await) } else { None };
    let login = match (credential, &origin.certificate) {
        (Credential::Unreadable, _) => return Err(Credential::unreadable()),
        (Credential::Token(token), _) => match by_token(node, keys, &token) {
            Some(login) => login,
            None => {
                match caught_up {
                    Some(result) => result?,
                    None => catch_up(node).await?,
                }
                by_token(node, keys, &token).ok_or_else(|| unknown_token(token.id()))?
            }
        },
        (_, _) if is_user && node.phase() == Phase::Replaying => return Err(node.not_open()),
        (Credential::Password(name, password), _) => by_password(node, name, &password).await?,
        (Credential::Scram(proof), _) => proof.login(node).await?,
        (_, Some(Verified { holder: Holder::User(name), issued_ms, expires_ms })) => Login {
            name: name.clone(),
            proof: Proof::Certificate,
            expires_ms: *expires_ms,
            issued_ms: *issued_ms,
        },
        (_, Some(Verified { holder: Holder::Node, .. })) => return Ok(Principal::Node),
        (_, Some(Verified { holder: Holder::Admin, .. })) => return Ok(Principal::KeyHolder),
        (_, None) => return Ok(Principal::Anonymous),
    };
    Ok(Principal::User(Box::new(login)))
}

pub(super) async fn catch_up(node: &Node) -> Result<(), Failure> {
    Users::refresh(node)?;
    if node.phase() == Phase::Replaying {
        return Err(node.not_open());
    }
    let late = |_| {
        Failure::new(
            ErrorCode::NoLeader,
            "new tokens cannot be verified, because no leader is reachable",
        )
    };
    timeout(node.timeouts().of(CATCH_UP_TIME_MAX), Box::pin(Users::latest(node)))
        .await
        .map_err(late)?
        .map(drop)
}

fn by_token(node: &Node, keys: &Keys, token: &Token) -> Option<Login> {
    let users = node.security().users.load();
    let name = users.by_token.get(token.id())?;
    let row = users.by_name.get(&**name)?.row.tokens.get(token.id())?;
    // The timing of this comparison can reveal only a part of a hash, which is useless to an attacker.
    (row.hash == token.hash() && keys.trusted.contains(&token.authority())).then(|| Login {
        name: name.to_string(),
        proof: Proof::Token(token.id().to_owned()),
        expires_ms: row.expires_ms,
        issued_ms: None,
    })
}

async fn by_password(node: &Node, name: String, password: &str) -> Result<Login, Failure> {
    let users = node.security().users.load_full();
    let stored = users.by_name.get(&name).and_then(|user| user.row.password.as_ref());
    let checked = node.security().passwords.check(&name, stored, password).await;
    let is_right = checked.inspect_err(|_| node.metrics().limit(names::PASSWORD_CHECKS))?;
    let stored = stored.filter(|_| is_right);
    let stored = stored.ok_or_else(|| unauthenticated("the user or the password is wrong"))?;
    Ok(Login {
        name,
        proof: Proof::Password(stored.salt.clone()),
        expires_ms: None,
        issued_ms: None,
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use prkdb_tls::ClusterKey;

    use super::*;
    use crate::{Config, security::SecurityConfig};

    #[tokio::test]
    async fn another_machine_may_not_send_secrets_in_the_clear() {
        let config = Config::new("unused".into(), 1 << 30);
        let node = Node::new(config, String::new(), crate::Machine::default());
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(
            ClusterKey::generate(None, node.clock().wall_ms()).unwrap().expose().as_bytes(),
        )
        .unwrap();
        let remote = Origin::new([192, 0, 2, 1].into(), false, None);
        for (allow_insecure, credential, is_refused) in [
            (true, Credential::Connection, false),
            (true, Credential::of_login("ann", "secret"), true),
            (false, Credential::Connection, true),
        ] {
            let cluster_key = Some(file.path().to_owned());
            node.security()
                .load(Some(SecurityConfig { cluster_key, allow_insecure, ..Default::default() }))
                .unwrap();
            let refusal = Users::identify(&node, &remote, credential, "Kv/Get").await.err();
            assert_eq!(
                refusal.map(|failure| failure.message.contains("only encrypted")),
                is_refused.then_some(true)
            );
        }
    }

    #[tokio::test]
    async fn a_starting_node_does_not_call_a_forwarded_login_unknown() {
        let node =
            crate::testing::without_shards(Config::new("unused".into(), 1 << 30), Phase::Replaying);
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(
            ClusterKey::generate(None, node.clock().wall_ms()).unwrap().expose().as_bytes(),
        )
        .unwrap();
        let cluster_key = Some(file.path().to_owned());
        node.security().load(Some(SecurityConfig { cluster_key, ..Default::default() })).unwrap();
        let peer = Origin::new(
            [127, 0, 0, 1].into(),
            true,
            Some(Verified { holder: Holder::Node, issued_ms: None, expires_ms: None }),
        );
        let login = Login {
            name: "ann".to_owned(),
            proof: Proof::Token("id".to_owned()),
            issued_ms: None,
            expires_ms: None,
        };
        let caller = Caller { principal: Principal::User(Box::new(login)), address: None };
        let refusal = Users::identify(&node, &peer, Credential::Forwarded(caller), "Kv/Put").await;
        assert_eq!(refusal.unwrap_err().code, ErrorCode::Replaying);
    }
}
