//! The tokens and the password that a token has created for its own user. A leaked token could otherwise outlive its revocation
//! in them.

use std::collections::BTreeSet;

use prkdb_proto::v1::revoke_token_request::Created;
use prkdb_types::ErrorCode;

use super::{Login, Proof, UserRow, rights::unknown_token, sessions::Parent};
use crate::outcome::Failure;

const PASSWORD: &str = "the password";

/// The token or the password on which a login rests. A session rests on the credential that has opened it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Basis<'a> {
    Token(&'a str),
    Password,
    Other,
}

fn basis<'a>(login: Option<&'a Login>, user: &'a UserRow) -> Result<Basis<'a>, Failure> {
    Ok(match login.map(|login| &login.proof) {
        Some(Proof::Token(id)) => {
            match &user.tokens.get(id).ok_or_else(|| unknown_token(id))?.parent {
                None => Basis::Token(id),
                Some(Parent::Token(parent)) => Basis::Token(parent),
                Some(Parent::Password(_)) => Basis::Password,
                Some(Parent::Certificate(_)) => Basis::Other,
            }
        }
        Some(Proof::Password(_)) => Basis::Password,
        Some(Proof::Certificate) | None => Basis::Other,
    })
}

/// Returns the token that counts as the creator of a new credential. `own` is the caller, if that is the same user.
///
/// # Errors
/// `Unauthenticated` if the caller's token was revoked meanwhile.
pub fn creator(own: Option<&Login>, user: &UserRow) -> Result<Option<String>, Failure> {
    Ok(match basis(own, user)? {
        Basis::Token(id) => Some(id.to_owned()),
        Basis::Password => user.password_creator.clone(),
        Basis::Other => None,
    })
}

/// Decides about the valid credentials that the token `id` has created, directly or through other tokens, before its revocation.
/// The credential of the request, `own`, stays with what it has created. Returns the credentials that were removed.
///
/// # Errors
/// [`ErrorCode::AlterRefused`] if there are any, and the caller has not chosen.
pub fn settle(
    user: &mut UserRow,
    id: &str,
    own: Option<&Login>,
    (choice, now_ms): (Created, i64),
) -> Result<Vec<String>, Failure> {
    let requester = basis(own, user)?;
    let mut family = BTreeSet::from([id.to_owned()]);
    let is_of = |family: &BTreeSet<String>, creator: &Option<String>| {
        creator.as_ref().is_some_and(|it| family.contains(it))
    };
    while let Some((child, _)) = user.tokens.iter().find(|(child, token)| {
        is_of(&family, &token.creator)
            && !family.contains(*child)
            && requester != Basis::Token(child)
    }) {
        family.insert(child.clone());
    }
    let has_password = user.password.is_some()
        && is_of(&family, &user.password_creator)
        && requester != Basis::Password;
    let tokens = user.tokens.iter().filter(|(other, token)| {
        *other != id && family.contains(*other) && token.expires_ms.is_none_or(|at| at > now_ms)
    });
    let mut created: Vec<String> = tokens.map(|(id, _)| format!("token {id}")).collect();
    created.extend(has_password.then(|| PASSWORD.to_owned()));
    match choice {
        Created::Unspecified if !created.is_empty() => {
            let message =
                format!("token {id} has created {}; nothing was revoked", created.join(", "));
            return Err(Failure::new(ErrorCode::AlterRefused, message).with_hint(format!(
                "if it has leaked, run: prkdb token revoke {id} --cascade; to keep what it has created, run: prkdb token revoke {id} --keep-created"
            )));
        }
        Created::Revoke => {
            user.tokens.retain(|other, _| other == id || !family.contains(other));
            user.password.take_if(|_| has_password);
        }
        Created::Unspecified | Created::Keep => {
            created.clear();
            family.retain(|it| it == id);
        }
    }
    // What stays is still found when the creator of this token is revoked.
    let heir = user.tokens.get(id).and_then(|token| token.creator.clone());
    let creators = user.tokens.values_mut().map(|token| &mut token.creator);
    for creator in creators.chain([&mut user.password_creator]).filter(|it| is_of(&family, it)) {
        creator.clone_from(&heir);
    }
    Ok(created)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::{TokenRow, Verifier};

    /// Token a has created b and the expired e; b has created c and the password; s is a session of b.
    fn user() -> UserRow {
        let token = |creator: Option<&str>| TokenRow {
            creator: creator.map(str::to_owned),
            ..TokenRow::default()
        };
        let tokens = [
            ("a", token(None)),
            ("b", token(Some("a"))),
            ("c", token(Some("b"))),
            ("d", token(None)),
            ("e", TokenRow { expires_ms: Some(5), ..token(Some("a")) }),
            ("s", TokenRow { parent: Some(Parent::Token("b".to_owned())), ..token(None) }),
        ];
        UserRow {
            tokens: tokens.map(|(id, token)| (id.to_owned(), token)).into(),
            password: Some(Verifier::default()),
            password_creator: Some("b".to_owned()),
            ..UserRow::default()
        }
    }

    fn login(proof: Proof) -> Login {
        Login { name: "u".to_owned(), proof, expires_ms: None, issued_ms: None }
    }

    fn by_token(id: &str) -> Login {
        login(Proof::Token(id.to_owned()))
    }

    #[test]
    fn creator_is_the_token_on_which_the_login_rests() {
        let logins = [
            by_token("a"),
            by_token("s"),
            login(Proof::Password(Vec::new())),
            login(Proof::Certificate),
        ];
        let found = logins.map(|it| creator(Some(&it), &user()).unwrap().unwrap_or_default());
        assert_eq!(found, ["a", "b", "b", ""]);
        assert_eq!(
            creator(Some(&by_token("x")), &user()).unwrap_err().code,
            ErrorCode::Unauthenticated
        );
    }

    #[test]
    fn revocation_needs_a_choice_only_for_credentials_besides_the_requesting_one() {
        let refusal = |id, own: Option<Login>| {
            settle(&mut user(), id, own.as_ref(), (Created::Unspecified, 5))
                .err()
                .map(|it| it.message)
        };
        assert_eq!(
            refusal("a", None).unwrap(),
            "token a has created token b, token c, the password; nothing was revoked"
        );
        assert_eq!(
            refusal("b", Some(login(Proof::Password(Vec::new())))).unwrap(),
            "token b has created token c; nothing was revoked"
        );
        assert_eq!(
            [
                refusal("a", Some(by_token("b"))),
                refusal("a", Some(by_token("s"))),
                refusal("d", None)
            ],
            [None, None, None]
        );
    }

    #[test]
    fn cascade_reaches_what_an_earlier_revocation_has_kept() {
        let mut user = user();
        assert!(settle(&mut user, "b", None, (Created::Keep, 5)).unwrap().is_empty());
        user.tokens.remove("b");
        assert_eq!(
            settle(&mut user, "a", None, (Created::Revoke, 5)).unwrap(),
            ["token c", PASSWORD]
        );
        assert_eq!(Vec::from_iter(user.tokens.keys()), ["a", "d", "s"]);
        assert_eq!(user.password, None);
    }
}
