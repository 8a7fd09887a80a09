//! Finds a `--from` or an `--until` that does not have the effect that was probably meant.

use prkdb_client::Client;
use prkdb_documents::failure::Result;

use super::{args::Args, start_at::At};
use crate::support::{session::Session, unix_time};

/// Refuses a Unix time as an offset, and warns of a start that the group's offsets override.
///
/// # Errors
/// Exit 2, and the errors of looking up the offsets.
pub(super) async fn check_positions(
    session: &Session,
    client: &Client,
    args: &Args,
    (from, until): (At, Option<At>),
) -> Result {
    for (option, position) in [("--from", Some(from)), ("--until", until)] {
        let Some(At::Offset(offset)) = position else { continue };
        if unix_time::is_meant(client, &args.collection, &args.partitions, offset).await? {
            return Err(unix_time::refusal(option, offset, option).into());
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
    Ok(())
}
