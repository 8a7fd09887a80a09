//! Warns of `--from` and `--until` that do not have the effect that was probably meant.

use prkdb_client::Client;

use super::{args::Args, start_at::At};
use crate::support::{session::Session, unix_time};

/// Prints the warnings. A failed lookup causes none, because the read that follows reports its error.
pub(super) async fn warn_of_positions(
    session: &Session,
    client: &Client,
    args: &Args,
    (from, until): (At, Option<At>),
) {
    for (option, position) in [("--from", Some(from)), ("--until", until)] {
        let Some(At::Offset(offset)) = position else { continue };
        let is_time = unix_time::is_meant(client, &args.collection, &args.partitions, offset);
        if is_time.await.unwrap_or(false) {
            session.stderr.warning(&format!(
                "{option} {offset}: no record has this offset, which looks like a Unix time"
            ));
            session.stderr.hint(&format!("write @{offset} for a time"));
        }
    }
    if let (Some(group), At::Time(_) | At::Offset(_)) = (&args.group, from)
        && let Ok(reply) = client.fetch_offsets(group, &args.collection).await
        && !reply.offsets.is_empty()
    {
        session.stderr.warning(&format!(
            "group '{group}' continues at its committed offsets, so --from applies only to partitions without one"
        ));
        session.stderr.hint("to change the group's position, use prkdb reset-offset");
    }
}
