//! Finds the tokens that expire soon.

use prkdb_proto::v1;

use super::{Principal, Proof, Security, TokenRow};

/// Returns when a token expires, if it is in the last quarter of its lifetime. A session is meant to end.
fn near_expiry(token: &TokenRow, now_ms: i64) -> Option<i64> {
    let expires_ms = token.expires_ms.filter(|_| token.parent.is_none())?;
    let lifetime_ms = expires_ms.saturating_sub(token.created_ms);
    prkdb_tls::expires_soon(lifetime_ms, expires_ms.saturating_sub(now_ms)).then_some(expires_ms)
}

impl Security {
    /// Returns the token of a caller, if it expires soon.
    pub fn expiring_token(&self, principal: &Principal) -> Option<v1::ExpiringToken> {
        let login = principal.login()?;
        let Proof::Token(id) = &login.proof else { return None };
        let users = self.users();
        let token = users.by_name.get(&login.name)?.row.tokens.get(id)?;
        let expires_ms = near_expiry(token, self.now_ms())?;
        Some(v1::ExpiringToken { id: id.clone(), user: login.name.clone(), expires_ms })
    }

    /// Returns the users that have expiring tokens, each with the time at which the first one expires.
    pub(crate) fn token_expiries(&self) -> Vec<(String, i64)> {
        let (users, now_ms) = (self.users(), self.now_ms());
        let expiries = users.by_name.entries().filter_map(|(name, user)| {
            let first = user.row.tokens.values().filter_map(|it| near_expiry(it, now_ms)).min()?;
            Some((name.clone(), first))
        });
        expiries.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::sessions::Parent;

    const DAY: i64 = 24 * 60 * 60 * 1000;

    #[test]
    fn a_token_is_expiring_in_its_last_quarter_for_at_most_14_days() {
        for (lifetime, warning) in [(4 * DAY, DAY), (56 * DAY, 14 * DAY), (365 * DAY, 14 * DAY)] {
            let end = 1000 * DAY + lifetime;
            let token =
                TokenRow { created_ms: 1000 * DAY, expires_ms: Some(end), ..TokenRow::default() };
            let found = [warning + 1, warning, 1, 0].map(|left| near_expiry(&token, end - left));
            assert_eq!(found, [None, Some(end), Some(end), None]);
            let session = TokenRow { parent: Some(Parent::Certificate(end)), ..token };
            assert_eq!(near_expiry(&session, end - 1), None);
        }
        assert_eq!(near_expiry(&TokenRow::default(), DAY), None);
    }
}
