//! `prkdb token`: creates, lists and revokes tokens.

use std::{collections::HashSet, time::Duration};

use clap::builder::NonEmptyStringValueParser;
use prkdb_client::wire::{self, revoke_token_request::Created};
use prkdb_documents::{
    access::{self, LISTED_TOKENS, TOKENS},
    failure::{Failure, Result},
    values,
};

use crate::support::{moment::time_text, session::Session};

/// Arguments of `token`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb token create --user shop\n  prkdb token list")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a token, and print it once
    #[command(
        after_help = "Examples:\n  prkdb token create --user shop --expires 90d --note laptop"
    )]
    Create {
        /// User that the token authenticates [default: the current user]
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        user: Option<String>,
        /// Lifetime of the token [default: unlimited]
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        expires: Option<Duration>,
        /// Purpose of the token, shown in the list
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
    },
    /// List tokens, without their secrets
    #[command(after_help = "Examples:\n  prkdb token list --user shop")]
    List {
        /// List only this user's tokens [default: all tokens for an admin, otherwise your own]
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        user: Option<String>,
    },
    /// Revoke a token, and close the streams that use it
    #[command(after_help = "Examples:\n  prkdb token revoke k7f3a2qd")]
    Revoke {
        /// ID of the token, as shown by token list
        id: String,
        /// Also revoke the tokens and the password that it has created for its user; use this if it has leaked
        #[arg(long, conflicts_with = "keep_created")]
        cascade: bool,
        /// Keep the tokens and the password that it has created
        #[arg(long)]
        keep_created: bool,
    },
}

/// Runs `token`.
///
/// # Errors
/// 3 if the user or the token does not exist, 6 if the caller lacks the right, 7 if a token has created credentials.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::Create { user, expires, note } => {
            let request = wire::CreateTokenRequest {
                user: user.unwrap_or_default(),
                note: note.unwrap_or_default(),
                lifetime_ms: expires.map(millis),
            };
            let client = session.client().await?;
            let created = session.writing(client.create_token(request)).await?;
            if let Some(end_ms) = created.info.as_ref().and_then(|info| early_end_ms(info, expires))
            {
                session.stderr.warning(&format!(
                    "the token expires at {}, together with your credential; an admin can create a longer-lived token",
                    time_text(session, end_ms)
                ));
            }
            print(session, access::TOKEN_CREATED, created)
        }
        Command::List { user } => {
            session.output.begin(LISTED_TOKENS)?;
            let client = session.client().await?;
            let request = wire::ListTokensRequest { user: user.unwrap_or_default() };
            let listed = client.list_tokens(request).await?;
            let ended = HashSet::<String>::from_iter(listed.of_other_key);
            let shown = if ended.is_empty() { TOKENS } else { LISTED_TOKENS };
            let row = |token: wire::TokenInfo| {
                let has_ended = ended.contains(&token.id);
                access::listed_token_row(token, has_ended)
            };
            let rows = listed.tokens.into_iter().map(row).collect();
            session.output.list_first(LISTED_TOKENS, shown.columns.len(), rows, &session.stderr)
        }
        Command::Revoke { id, cascade, keep_created } => {
            // People paste the whole token, or the beginning that a log shows.
            let id = id.trim_start_matches("prk_").split('_').next().unwrap_or_default().to_owned();
            let client = session.client().await?;
            let created = match (cascade, keep_created) {
                (true, _) => Created::Revoke,
                (_, true) => Created::Keep,
                _ => Created::Unspecified,
            };
            let request = wire::RevokeTokenRequest { id, created: created.into() };
            let revoked = session.writing(client.revoke_token(request)).await?;
            if !revoked.also_revoked.is_empty() {
                session.stderr.notice(&format!("also revoked {}", revoked.also_revoked.join(", ")));
            }
            let info = revoked.info.unwrap_or_default();
            if created == Created::Revoke && !revoked.has_settled_created {
                return Err(without_cascade(&info).into());
            }
            if revoked.has_password {
                session.stderr.notice(&format!(
                    "the password of {0} stays valid; to change it: prkdb user password {0}",
                    info.user
                ));
            }
            let done = format!("revoked token {} of {}", info.id, info.user);
            session.output.done(&access::revoked(info), &done)
        }
    }
}

fn without_cascade(token: &wire::TokenInfo) -> Failure {
    let message = format!(
        "token {} is revoked, but the credentials that it has created are not, because the node runs version 0.1.9",
        token.id
    );
    Failure::partial(message).hint(format!(
        "revoke the other tokens of {} that prkdb token list shows, and change the password",
        token.user
    ))
}

/// Returns the expiry of a token whose lifetime is shorter than requested.
fn early_end_ms(token: &wire::TokenInfo, requested: Option<Duration>) -> Option<i64> {
    let requested_ms = token.created_ms.saturating_add_unsigned(requested.map_or(u64::MAX, millis));
    token.expires_ms.filter(|end_ms| *end_ms < requested_ms)
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Prints a new token. Unless JSON is asked for, stdout has nothing else.
pub(super) fn print(
    session: &mut Session,
    schema: &'static str,
    created: wire::CreateTokenReply,
) -> Result {
    let info = created.info.clone().unwrap_or_default();
    session.stderr.notice(&format!("the token of {} is shown only once: store it now", info.user));
    if !session.output.options.format.is_json() {
        return session.output.line(&created.token);
    }
    session.output.document(&access::new_token(schema, created, session.output.options.time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortened_lifetime_is_reported() {
        for (expires_ms, seconds, expected) in [
            (None, None, None),
            (Some(1005), Some(1), None),
            (Some(1005), Some(2), Some(1005)),
            (Some(1005), None, Some(1005)),
        ] {
            let token = wire::TokenInfo { created_ms: 5, expires_ms, ..Default::default() };
            assert_eq!(early_end_ms(&token, seconds.map(Duration::from_secs)), expected);
        }
    }
}
