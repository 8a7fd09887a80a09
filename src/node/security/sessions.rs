//! Sessions: tokens that end with the password, token or certificate that opened them.

use std::collections::BTreeSet;

use super::{Login, Proof, TokenRow, UserRow, unauthenticated};
use crate::outcome::Failure;

/// The longest lifetime of a session: 12 hours.
pub const LIFETIME_MS: u64 = 12 * 60 * 60 * 1000;
/// The note that lists show for a session. It does not identify a session, because any token can have it.
pub const NOTE: &str = "session";
/// A further session of a user replaces the oldest.
const SESSIONS_MAX: usize = 256;

/// The credential with which a session ends.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Parent {
    /// The password with this salt.
    #[prost(bytes = "vec", tag = "6")]
    Password(Vec<u8>),
    /// The token with this ID, which is not a session.
    #[prost(string, tag = "7")]
    Token(String),
    /// A certificate that expires at this time, in milliseconds since 1970.
    #[prost(int64, tag = "8")]
    Certificate(i64),
}

impl Parent {
    /// Returns the parent of a new session. A session passes on its own parent, so that it can sign out independently.
    fn of(login: &Login, user: &UserRow) -> Option<Self> {
        Some(match &login.proof {
            Proof::Password(salt) => Self::Password(salt.clone()),
            Proof::Token(id) => {
                user.tokens.get(id)?.parent.clone().unwrap_or_else(|| Self::Token(id.clone()))
            }
            Proof::Certificate => Self::Certificate(login.expires_ms.unwrap_or(i64::MAX)),
        })
    }

    /// Returns when the credential expires, or `None` if the user no longer has it.
    fn end_ms(&self, user: &UserRow) -> Option<i64> {
        match self {
            Self::Password(salt) => (user.password.as_ref()?.salt == *salt).then_some(i64::MAX),
            Self::Token(id) => Some(user.tokens.get(id)?.expires_ms.unwrap_or(i64::MAX)),
            Self::Certificate(expires_ms) => Some(*expires_ms),
        }
    }
}

/// Stores a new token as a session of `login`, and returns its row.
///
/// # Errors
/// `Unauthenticated` if the credential has ended since it was verified.
pub fn open(
    user: Option<&mut UserRow>,
    login: &Login,
    id: &str,
    token: TokenRow,
) -> Result<TokenRow, Failure> {
    let ended = || {
        unauthenticated(format!(
            "the credential of {} was changed, revoked or has expired",
            login.name
        ))
    };
    let now_ms = token.created_ms;
    let user = user.ok_or_else(ended)?;
    let parent = Parent::of(login, user).ok_or_else(ended)?;
    let end_ms = parent.end_ms(user).filter(|at| *at > now_ms).ok_or_else(ended)?;
    user.tokens.retain(|_, it| it.parent.is_none() || it.expires_ms > Some(now_ms));
    let sessions = || user.tokens.iter().filter(|(_, it)| it.parent.is_some());
    if sessions().count() >= SESSIONS_MAX
        && let Some(oldest) =
            sessions().min_by_key(|(_, it)| it.created_ms).map(|(id, _)| id.clone())
    {
        user.tokens.remove(&oldest);
    }
    let session = TokenRow {
        expires_ms: Some(end_ms.min(now_ms.saturating_add_unsigned(LIFETIME_MS))),
        note: NOTE.to_owned(),
        parent: Some(parent),
        ..token
    };
    user.tokens.insert(id.to_owned(), session.clone());
    Ok(session)
}

/// Removes the sessions whose password or token the user no longer has.
pub(super) fn remove_orphans(user: &mut UserRow) {
    let is_orphan =
        |token: &TokenRow| token.parent.as_ref().is_some_and(|it| it.end_ms(user).is_none());
    let orphans: BTreeSet<String> = user
        .tokens
        .iter()
        .filter(|(_, token)| is_orphan(token))
        .map(|(id, _)| id.clone())
        .collect();
    user.tokens.retain(|id, _| !orphans.contains(id));
}

#[cfg(test)]
mod tests {
    use prkdb_types::ErrorCode;

    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Opens a session whose ID is its time, and returns its expiry.
    fn sign_in(user: &mut UserRow, proof: Proof, now_ms: i64) -> Result<i64, ErrorCode> {
        let login =
            Login { name: "ann".to_owned(), proof, expires_ms: Some(20 * HOUR), issued_ms: None };
        let token = TokenRow { created_ms: now_ms, ..TokenRow::default() };
        let opened = open(Some(user), &login, &now_ms.to_string(), token);
        opened.map(|session| session.expires_ms.unwrap()).map_err(|failure| failure.code)
    }

    fn user_with_token() -> UserRow {
        let token =
            TokenRow { expires_ms: Some(20 * HOUR), note: NOTE.to_owned(), ..TokenRow::default() };
        UserRow { tokens: [("token".to_owned(), token)].into(), ..UserRow::default() }
    }

    #[test]
    fn renewed_session_expires_with_the_first_credential() {
        for proof in [Proof::Certificate, Proof::Token("token".to_owned())] {
            let mut user = user_with_token();
            assert_eq!(sign_in(&mut user, proof, 0), Ok(12 * HOUR));
            assert_eq!(sign_in(&mut user, Proof::Token("0".to_owned()), HOUR), Ok(13 * HOUR));
            assert_eq!(
                sign_in(&mut user, Proof::Token(HOUR.to_string()), 11 * HOUR),
                Ok(20 * HOUR)
            );
        }
    }

    #[test]
    fn sign_in_fails_if_its_credential_has_ended_since_it_was_verified() {
        for (proof, now_ms) in [
            (Proof::Password(vec![1]), 0),
            (Proof::Token("revoked".to_owned()), 0),
            (Proof::Certificate, 20 * HOUR),
        ] {
            assert_eq!(
                sign_in(&mut user_with_token(), proof, now_ms),
                Err(ErrorCode::Unauthenticated)
            );
        }
    }

    #[test]
    fn further_session_replaces_the_oldest_session_and_never_a_token() {
        let mut user = user_with_token();
        for now_ms in 1..=258 {
            sign_in(&mut user, Proof::Certificate, now_ms).unwrap();
        }
        assert_eq!(user.tokens.len(), SESSIONS_MAX + 1);
        assert_eq!(["token", "2", "3"].map(|id| user.tokens.contains_key(id)), [true, false, true]);
    }
}
