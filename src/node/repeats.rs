//! Refuses an attempt of a request that arrives after its repeat.
//!
//! A client that has no answer sends its request again, and the network may still deliver the first attempt, even after
//! later changes. Records are safe from that by their producer's sequence. Other requests that change something name
//! themselves and their attempt in a header. A repeat is noted in the metadata shard before it runs, and every attempt
//! looks there first. So a request that is answered at its first attempt writes nothing here.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_proto::v1;
use prkdb_storage::{ShardSnapshot, bug::bug};
use prkdb_types::{Cleanup, CollectionSettings, ErrorCode};
use tokio::time::Instant;

use crate::{
    Node, catalog,
    context::Context,
    forward,
    outcome::Failure,
    rows::{self, Attempts, RowChanges},
    security::{Action, Resource},
};

/// The internal collection with the last attempt of each repeated request, by the request's id.
pub(crate) const COLLECTION: &str = rows::REPEATS;
/// How long a repeat is remembered (`repeats-kept`). TCP gives up on a connection long before.
const KEPT_MS: u64 = 3_600_000;

/// One attempt of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The random id that all attempts of the request have.
    request: [u8; 16],
    /// How many earlier attempts have no certain answer.
    number: u32,
}

impl Attempt {
    /// Reads the value of [`prkdb_proto::ATTEMPT_HEADER`].
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let (request, number) = header.split_once('-')?;
        Some(Self {
            request: u128::from_str_radix(request, 16).ok()?.to_be_bytes(),
            number: number.parse().ok()?,
        })
    }

    pub(crate) fn from_message(message: &v1::NoteRepeatRequest) -> Option<Self> {
        Some(Self { request: message.request.as_ref().try_into().ok()?, number: message.attempt })
    }

    /// Returns the last attempt that is noted for this request, with the version of its row.
    fn noted(self, node: &Node, snapshot: &ShardSnapshot) -> Result<Option<(u32, u64)>, Failure> {
        let route = rows::route(node, COLLECTION)?;
        let Some(leaf) = route.and_then(|route| snapshot.leaf(route.collection.id, &self.request))
        else {
            return Ok(None);
        };
        let value = snapshot.value(leaf).map_err(|error| Failure::from(&error))?.value;
        Ok(Some((value.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes)), leaf.version)))
    }
}

/// Notes an attempt that is a repeat, and refuses one that has been repeated.
pub(crate) async fn admit(context: &Context, attempt: Attempt) -> Result<(), Failure> {
    context.authorise(Action::Observe, Resource::Cluster)?;
    let node = &context.node;
    if attempt.number > 0 {
        let noted = match node.leader_elsewhere(0) {
            None => note(node, attempt, context.deadline).await,
            Some(leader) => {
                let request = Bytes::copy_from_slice(&attempt.request);
                forward::catalog::repeat(
                    node,
                    &leader,
                    v1::NoteRepeatRequest { request, attempt: attempt.number },
                )
                .await
            }
        };
        // The request itself has not begun.
        noted.map_err(|failure| Failure::new(ErrorCode::NoLeader, failure.message))?;
    }
    let noted = attempt.noted(node, &rows::read(node, 0).await?)?;
    if noted.is_some_and(|(last, _)| last > attempt.number) && !bug!(LateAttemptApplied) {
        return Err(Failure::new(
            ErrorCode::Deadline,
            "the request arrived after its client had retried it or given up",
        ));
    }
    Ok(())
}

/// Notes a repeat, at the leader of the metadata shard.
pub(crate) async fn note(
    node: &Arc<Node>,
    attempt: Attempt,
    deadline: Instant,
) -> Result<(), Failure> {
    if node.shard(0)?.shard.disk_is_full() {
        // An operator must be able to free the disk.
        return Ok(());
    }
    let settings = CollectionSettings {
        cleanup: Cleanup::Compact,
        ttl_ms: Some(KEPT_MS),
        ..CollectionSettings::with_partitions(1)
    };
    catalog::ensure_internal(node, COLLECTION, settings).await?;
    let (key, mut attempts) = (Bytes::copy_from_slice(&attempt.request), Attempts::default());
    loop {
        let noted = attempt.noted(node, &rows::read(node, 0).await?)?;
        if noted.is_some_and(|(last, _)| last >= attempt.number) {
            return Ok(());
        }
        let changes = RowChanges {
            expected: vec![(key.clone(), noted.map(|(_, version)| version))],
            values: vec![(
                key.clone(),
                Some(Bytes::copy_from_slice(&attempt.number.to_be_bytes())),
            )],
            is_revocation: false,
        };
        if attempts.is_applied(changes.write(node, COLLECTION, "", deadline).await)? {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_that_cannot_be_read_names_no_attempt() {
        assert_eq!(
            Attempt::parse("ff-2"),
            Some(Attempt { request: 255_u128.to_be_bytes(), number: 2 })
        );
        for header in ["", "ff", "ff-", "-1", "xy-1", "ff--1", &format!("{}-1", "f".repeat(33))] {
            assert_eq!(Attempt::parse(header), None, "{header}");
        }
    }
}
