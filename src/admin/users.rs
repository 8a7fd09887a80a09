//! Creates, changes and lists users and their tokens.

use std::time::Duration;

use prkdb_node::{
    context::Context,
    outcome::Failure,
    security::{
        Action, Login, Principal, Proof, Resource, TokenRow, UserRow, Users, created,
        no_credentials, random, sessions,
    },
};
use prkdb_proto::v1;
use prkdb_tls::{Fingerprint, Token};
use prkdb_types::{
    ErrorCode,
    role::{ROLES_MAX, Role, user_name},
};

use super::collections::invalid;

const TOKENS_MAX: usize = 256;
const NOTE_BYTES_MAX: usize = 256;
const PASSWORD_BYTES_MAX: usize = 1024;

/// Admits an admin, and the user `owner` if one is named. Returns the fingerprint for new tokens.
fn admit(context: &Context, owner: Option<&str>) -> Result<Fingerprint, Failure> {
    let is_owner = owner.is_some() && owner == own_name(context);
    let action = if is_owner { Action::Observe } else { Action::Administer };
    context.authorise(action, Resource::Cluster)?;
    authority(context)
}

/// Returns the fingerprint for new tokens, unless the node does not have a key or the caller is anonymous.
fn authority(context: &Context) -> Result<Fingerprint, Failure> {
    let keys = context.node.security().keys().ok_or_else(|| {
        invalid("this node has no users: it runs without --cluster-key")
            .with_hint("prkdb auth init, then: prkdb serve --cluster-key cluster.key")
    })?;
    // Otherwise anybody could make themselves an admin while the cluster is being secured.
    if *context.principal() == Principal::Anonymous {
        return Err(
            no_credentials().with_hint("set PRKDB_CLUSTER_KEY to the file of the cluster key")
        );
    }
    Ok(keys.cluster_key().fingerprint())
}

fn own_name(context: &Context) -> Option<&str> {
    context.principal().login().map(|login| login.name.as_str())
}

/// Returns the caller's login, if the caller is this user.
fn login_of<'a>(context: &'a Context, user: &str) -> Option<&'a Login> {
    context.principal().login().filter(|login| login.name == user)
}

/// Returns when the caller's credential ends, unless the caller is an admin. Nothing that it makes may last longer.
fn own_end_ms(context: &Context) -> Option<i64> {
    let expires_ms = context.principal().login()?.expires_ms;
    expires_ms.filter(|_| !context.may(Action::Administer, Resource::Cluster))
}

/// Changes the row of a user who must exist.
async fn edit<T>(
    context: &Context,
    name: &str,
    edit: impl Fn(&mut UserRow) -> Result<T, Failure>,
) -> Result<T, Failure> {
    user_name(name).map_err(invalid)?;
    let edit =
        move |row: &mut Option<UserRow>| edit(row.as_mut().ok_or_else(|| Users::not_found(name))?);
    Users::change(&context.node, name, context.deadline, edit).await
}

fn grant(row: &mut UserRow, roles: &[String]) -> Result<(), Failure> {
    for role in roles {
        role.parse::<Role>().map_err(invalid)?;
        if !row.roles.contains(role) {
            row.roles.push(role.clone());
        }
        if row.roles.len() > ROLES_MAX {
            return Err(invalid(format!("a user can have at most {ROLES_MAX} roles (user-roles)")));
        }
    }
    Ok(())
}

fn describe(name: &str, row: &UserRow) -> v1::User {
    v1::User {
        name: name.to_owned(),
        roles: row.roles.clone(),
        tokens: u32::try_from(row.tokens.len()).unwrap_or(u32::MAX),
        has_password: row.password.is_some(),
        created_ms: row.created_ms,
    }
}

fn describe_token(user: &str, id: &str, row: &TokenRow) -> v1::TokenInfo {
    let TokenRow { created_ms, expires_ms, .. } = *row;
    let (id, user, note) = (id.to_owned(), user.to_owned(), row.note.clone());
    v1::TokenInfo { id, user, note, created_ms, expires_ms }
}

/// Returns a token with an unused ID, and its row without an expiry.
fn new_token(context: &Context, authority: Fingerprint) -> Result<(Token, TokenRow), Failure> {
    let token = loop {
        let token = Token::new(random()?, random()?, authority);
        if context.node.security().users().by_token.get(token.id()).is_none() {
            break token;
        }
    };
    let row = TokenRow {
        hash: token.hash(),
        created_ms: context.node.clock().wall_ms(),
        authority: authority.as_bytes().to_vec(),
        ..TokenRow::default()
    };
    Ok((token, row))
}

fn add_token(
    context: &Context,
    row: &mut UserRow,
    (authority, creator): (Fingerprint, Option<String>),
    request: &v1::CreateTokenRequest,
) -> Result<v1::CreateTokenReply, Failure> {
    let v1::CreateTokenRequest { user, note, lifetime_ms } = request;
    if note.len() > NOTE_BYTES_MAX || note.contains(char::is_control) {
        return Err(invalid(format!("a note must be one line of at most {NOTE_BYTES_MAX} bytes")));
    }
    if *lifetime_ms == Some(0) {
        return Err(invalid("the lifetime of a token must be greater than 0"));
    }
    let (token, stored) = new_token(context, authority)?;
    let created_ms = stored.created_ms;
    let is_full =
        |row: &UserRow| row.tokens.values().filter(|it| it.parent.is_none()).count() >= TOKENS_MAX;
    if is_full(row) {
        row.tokens.retain(|_, token| token.expires_ms.is_none_or(|at| at > created_ms));
    }
    if is_full(row) {
        return Err(invalid(format!("{user} has {TOKENS_MAX} tokens already (user-tokens)"))
            .with_hint("prkdb token revoke ID"));
    }
    let wanted_ms = lifetime_ms.map(|ms| created_ms.saturating_add_unsigned(ms));
    let expires_ms = wanted_ms.into_iter().chain(own_end_ms(context)).min();
    let stored = TokenRow { expires_ms, note: note.clone(), creator, ..stored };
    let info = Some(describe_token(user, token.id(), &stored));
    row.tokens.insert(token.id().to_owned(), stored);
    context.changes(format_args!("token {}", token.id()));
    if let Some(end_ms) = expires_ms {
        context.changes(format_args!("lifetime_ms {}", end_ms.saturating_sub(created_ms)));
    }
    Ok(v1::CreateTokenReply { info, token: token.expose() })
}

pub(super) fn who_am_i(context: &Context) -> Result<v1::WhoAmIReply, Failure> {
    // `status` asks this too, for the certificates.
    crate::status::authorise(context, &v1::StatusRequest::default())?;
    let (security, principal) = (context.node.security(), context.principal());
    let roles = match security.users().by_name.get(principal.name()) {
        Some(user) => user.row.roles.clone(),
        None if *principal == Principal::Node => Vec::new(),
        None => vec![Role::Admin.to_string()],
    };
    let credential = match principal.login().map(|login| &login.proof) {
        Some(Proof::Token(id)) => format!("token {id}"),
        Some(Proof::Password(_)) => "password".to_owned(),
        None if *principal == Principal::Anonymous => "none".to_owned(),
        _ => "certificate".to_owned(),
    };
    let expiries = security.keys().map_or_default(|keys| keys.expiries.clone());
    Ok(v1::WhoAmIReply {
        certificates: expiries.into_iter().map(|(name, at)| (name.to_owned(), at)).collect(),
        name: principal.name().to_owned(),
        roles,
        credential,
        expires_ms: principal.login().and_then(|login| login.expires_ms),
        authority_pem: security.keys().map_or_default(|keys| keys.cluster_key().certificates_pem()),
    })
}

pub(super) async fn list(
    context: &Context,
    _request: v1::ListUsersRequest,
) -> Result<v1::ListUsersReply, Failure> {
    admit(context, None)?;
    let users = Users::latest(&context.node).await?;
    let users = users.by_name.entries().map(|(name, user)| describe(name, &user.row)).collect();
    Ok(v1::ListUsersReply { users })
}

pub(super) async fn create(
    context: &Context,
    request: v1::CreateUserRequest,
) -> Result<v1::CreateUserReply, Failure> {
    let authority = admit(context, None)?;
    let v1::CreateUserRequest { name, roles, without_token, lifetime_ms } = request;
    let user = user_name(&name).map_err(invalid)?;
    context.changes(format_args!("user '{name}'"));
    let mut row = UserRow { created_ms: context.node.clock().wall_ms(), ..UserRow::default() };
    grant(&mut row, &roles)?;
    row.roles.iter().for_each(|role| context.changes(format_args!("grant {role}")));
    let first = v1::CreateTokenRequest { user, note: String::new(), lifetime_ms };
    let token = (!without_token)
        .then(|| add_token(context, &mut row, (authority, None), &first))
        .transpose()?;
    let insert = |stored: &mut Option<UserRow>| match stored.replace(row.clone()) {
        None => Ok(()),
        Some(_) => Err(Failure::new(ErrorCode::UserExists, format!("user '{name}' exists"))
            .with_hint(format!("for another token: prkdb token create --user {name}"))),
    };
    Users::change(&context.node, &name, context.deadline, insert).await?;
    Ok(v1::CreateUserReply { user: Some(describe(&name, &row)), token })
}

pub(super) async fn alter(
    context: &Context,
    request: v1::AlterUserRequest,
) -> Result<v1::AlterUserReply, Failure> {
    let v1::AlterUserRequest { name, grant: granted, revoke, password } = request;
    admit(context, (granted.is_empty() && revoke.is_empty()).then_some(&name))?;
    context.changes(format_args!("user '{name}'"));
    granted.iter().for_each(|role| context.changes(format_args!("grant {role}")));
    revoke.iter().for_each(|role| context.changes(format_args!("revoke {role}")));
    let note =
        |new: &&str| context.changes(if new.is_empty() { "password removed" } else { "password" });
    let password = match password.as_deref().inspect(note) {
        None => None,
        Some("") => Some(None),
        Some(_) if own_end_ms(context).is_some() => {
            let message = "a credential that expires cannot set a password, which does not expire";
            return Err(Failure::new(ErrorCode::PermissionDenied, message)
                .with_hint(format!("an admin can set it: prkdb user password {name}")));
        }
        Some(long) if long.len() > PASSWORD_BYTES_MAX => {
            return Err(invalid(format!("a password can have at most {PASSWORD_BYTES_MAX} bytes")));
        }
        Some(password) => Some(Some(context.node.security().passwords.hash(password).await?)),
    };
    let change = |row: &mut UserRow| {
        let before = row.clone();
        // A silent success would let an admin believe that a mistyped role is gone.
        if let Some(role) = revoke.iter().find(|role| !row.roles.contains(role)) {
            return Err(invalid(format!("{name} does not have the role '{role}'"))
                .with_hint("prkdb user list shows the roles"));
        }
        row.roles.retain(|role| !revoke.contains(role));
        grant(row, &granted)?;
        if let Some(password) = &password {
            let creator = created::creator(login_of(context, &name), row)?;
            row.password_creator = creator.filter(|_| password.is_some());
            row.password.clone_from(password);
        }
        Ok(v1::AlterUserReply { user: Some(describe(&name, row)), changed: *row != before })
    };
    edit(context, &name, change).await.inspect(|reply| context.note_changed(reply.changed))
}

pub(super) async fn remove(
    context: &Context,
    v1::DropUserRequest { name }: v1::DropUserRequest,
) -> Result<v1::DropUserReply, Failure> {
    admit(context, None)?;
    context.changes(format_args!("user '{name}'"));
    let remove = |row: &mut Option<UserRow>| row.take().ok_or_else(|| Users::not_found(&name));
    Users::change(&context.node, &name, context.deadline, remove).await?;
    // A certificate that is issued after the response must not have the time of an older one.
    let dropped_ms = context.node.security().users().dropped_ms(&name).unwrap_or(0);
    let left_ms = dropped_ms.saturating_sub(context.node.clock().wall_ms()).clamp(0, 1000);
    tokio::time::sleep(Duration::from_millis(left_ms.cast_unsigned())).await;
    Ok(v1::DropUserReply {})
}

pub(super) async fn list_tokens(
    context: &Context,
    request: v1::ListTokensRequest,
) -> Result<v1::ListTokensReply, Failure> {
    let only = match request.user.as_str() {
        "" if context.may(Action::Administer, Resource::Cluster) => None,
        "" => own_name(context),
        name => Some(name),
    };
    admit(context, only)?;
    let users = Users::latest(&context.node).await?;
    if let Some(name) = only.filter(|name| users.by_name.get(*name).is_none()) {
        return Err(Users::not_found(name));
    }
    let listed = users.by_name.entries().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let (mut reply, keys) = (v1::ListTokensReply::default(), context.node.security().keys());
    for (name, user) in listed {
        for (id, token) in &user.row.tokens {
            reply.tokens.push(describe_token(name, id, token));
            if !token.authority.is_empty()
                && keys.as_ref().is_some_and(|it| !it.trusts(&token.authority))
            {
                reply.of_other_key.push(id.clone());
            }
        }
    }
    Ok(reply)
}

pub(super) async fn create_token(
    context: &Context,
    mut request: v1::CreateTokenRequest,
) -> Result<v1::CreateTokenReply, Failure> {
    if request.user.is_empty() {
        own_name(context).unwrap_or_default().clone_into(&mut request.user);
    }
    let authority = admit(context, Some(&request.user))?;
    if request.user.is_empty() {
        return Err(invalid("a token needs a user").with_hint("specify the user with --user NAME"));
    }
    context.changes(format_args!("user '{}'", request.user));
    let add = |row: &mut UserRow| {
        let creator = created::creator(login_of(context, &request.user), row)?;
        add_token(context, row, (authority, creator), &request)
    };
    edit(context, &request.user, add).await
}

pub(super) async fn create_session(context: &Context) -> Result<v1::CreateTokenReply, Failure> {
    context.authorise(Action::Observe, Resource::Cluster)?;
    let authority = authority(context)?;
    let login = context.principal().login().ok_or_else(|| {
        invalid("a session needs a user")
            .with_hint("sign in with a user's password, token or certificate")
    })?;
    context.node.check_leads(0)?;
    let (token, row) = new_token(context, authority)?;
    context.changes(format_args!("user '{}', token {}", login.name, token.id()));
    let open =
        |user: &mut Option<UserRow>| sessions::open(user.as_mut(), login, token.id(), row.clone());
    let session = Users::change(&context.node, &login.name, context.deadline, open).await?;
    let info = Some(describe_token(&login.name, token.id(), &session));
    Ok(v1::CreateTokenReply { info, token: token.expose() })
}

pub(super) async fn revoke_token(
    context: &Context,
    request: v1::RevokeTokenRequest,
) -> Result<v1::RevokeTokenReply, Failure> {
    let (choice, id) = (request.created(), request.id);
    // A caller without any right is refused before it learns why the users cannot be read.
    let users = Users::latest(&context.node).await.map_err(|failure| {
        context.permits(Action::Observe, Resource::Cluster).err().unwrap_or(failure)
    })?;
    let owner = users.by_token.get(&id).map(|name| &**name);
    admit(context, owner)?;
    let unknown = || {
        let message = prkdb_tls::hide_tokens(&format!("no token has the id '{id}'"));
        Failure::new(ErrorCode::TokenNotFound, message).with_hint("prkdb token list")
    };
    let owner = owner.ok_or_else(unknown)?;
    context.changes(format_args!("user '{owner}', token {id}"));
    let revoke = |user: &mut UserRow| {
        let (own, now_ms) = (login_of(context, owner), context.node.clock().wall_ms());
        let also_revoked = created::settle(user, &id, own, (choice, now_ms))?;
        let info = Some(describe_token(owner, &id, &user.tokens.remove(&id).ok_or_else(unknown)?));
        Ok(v1::RevokeTokenReply {
            info,
            has_password: user.password.is_some(),
            also_revoked,
            has_settled_created: true,
        })
    };
    let reply = edit(context, owner, revoke).await?;
    reply.also_revoked.iter().for_each(|credential| context.changes(credential));
    Ok(reply)
}
