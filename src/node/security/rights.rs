//! Authorisation: whether a principal may do something, and the refusal if not.

use prkdb_types::{ErrorCode, role::Role};

use super::{
    Action, COLLECTION, Login, Policy, Principal, Proof, Resource, Security, Users, date, role,
    store::User, unauthenticated,
};
use crate::outcome::Failure;

impl Policy for Security {
    fn authorise(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        let is_for_all = (action, resource) == (Action::Observe, Resource::Cluster);
        let is_allowed = match principal {
            Principal::Anonymous if self.needs_credentials() => return Err(no_credentials()),
            Principal::Anonymous => true,
            Principal::Node => matches!(action, Action::Replicate | Action::Monitor),
            Principal::Producer => action == Action::Write,
            Principal::KeyHolder => role::allows(&Role::Admin, action, resource),
            Principal::User(login) => {
                let now_ms = login.expires_ms.map_or(0, |_| self.now_ms());
                let users = self.users.load();
                users
                    .find(login, now_ms)?
                    .roles
                    .iter()
                    .any(|role| role::allows(role, action, resource))
            }
        };
        if is_allowed || is_for_all { Ok(()) } else { Err(denied(principal, action, resource)) }
    }
}

impl Users {
    /// Returns whether a user exists, and may write to some collection.
    pub(crate) fn is_writer(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|user| user.roles.iter().any(role::allows_some_write))
    }

    /// Returns the user of a login whose credential is still valid.
    pub(super) fn find(&self, login: &Login, now_ms: i64) -> Result<&User, Failure> {
        let Login { name, proof, expires_ms, issued_ms } = login;
        let user = self.by_name.get(name).map(|user| &**user);
        let user = match proof {
            Proof::Token(id) => user
                .filter(|user| user.row.tokens.contains_key(id))
                .ok_or_else(|| unknown_token(id)),
            Proof::Password(salt) => user
                .filter(|user| user.row.password.as_ref().is_some_and(|now| now.salt == *salt))
                .ok_or_else(|| unauthenticated(format!("the password of {name} has changed"))),
            Proof::Certificate => user.ok_or_else(|| {
                unauthenticated(format!("the certificate is for '{name}', who is not a user"))
            }),
        }?;
        if issued_ms.zip(self.dropped_ms(name)).is_some_and(|(issued, dropped)| issued < dropped) {
            let message =
                format!("the certificate is from before an earlier user '{name}' was dropped");
            return Err(unauthenticated(message)
                .with_hint(format!("an admin can issue another: prkdb user certificate {name}")));
        }
        let Some(expired) = expires_ms.filter(|at| *at <= now_ms).map(date) else {
            return Ok(user);
        };
        Err(match proof {
            Proof::Token(id) => unauthenticated(format!(
                "the token {id} of {name} expired on {expired}"
            ))
            .with_hint(format!("an admin can make another: prkdb token create --user {name}")),
            _ => unauthenticated(format!("the certificate of {name} expired on {expired}")),
        })
    }
}

/// The refusal of a caller without credentials.
pub fn no_credentials() -> Failure {
    unauthenticated("this cluster requires authentication")
        .with_hint("set PRKDB_TOKEN, or: prkdb profile create NAME --server ADDR")
}

pub(super) fn unknown_token(id: &str) -> Failure {
    unauthenticated(format!("the token {id} is not known: it was revoked, or never existed"))
}

pub(super) fn denied(principal: &Principal, action: Action, resource: Resource<'_>) -> Failure {
    let verb = match action {
        Action::Read => "read",
        Action::Write => "write to",
        Action::Manage => "create, change or drop",
        Action::Observe => "see",
        Action::Monitor => "read the metrics of",
        Action::BackUp => "back up",
        Action::Administer => "administer",
        Action::Replicate => "act as a node of",
        Action::Commit => "join or commit for",
        Action::Reset => "reset",
        Action::Delete => "delete",
    };
    let name = principal.name();
    let failure =
        Failure::new(ErrorCode::PermissionDenied, format!("{name} may not {verb} {resource}"));
    if let Resource::Collection(collection) = resource
        && collection.eq_ignore_ascii_case(COLLECTION)
        && action != Action::Observe
    {
        return failure.with_hint("no role allows it; an admin manages the users with: prkdb user");
    }
    let Some(role) = principal.login().and(role::needed_for(action, resource)) else {
        return failure;
    };
    // The caller chose the name in the role, and an admin will paste it into a shell.
    let role = prkdb_types::shell::quoted(role.to_string().as_ref());
    failure.with_hint(format!("an admin can allow it: prkdb user grant {name} {role}"))
}
