//! Who may use a transactional id.
//!
//! A role that may write to a name also covers the id of that name. Kafka's applications often choose ids that no
//! role matches, so any writer may take an id that is free, and then owns it. An id is free while its owner is no
//! writer: it has none, or that user was dropped or has lost the roles.

use prkdb_proto::v1;
use prkdb_types::{ErrorCode, shell};
use tracing::warn;

use super::{Refusal, Row, coordinator::change};
use crate::{
    context::Context,
    outcome::Failure,
    security::{Action, Resource, Users},
};

/// Why a caller may use an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Right {
    /// The caller owns the id, or is an admin who acts for its owner.
    Use,
    /// The caller becomes the owner by starting a producer.
    Take,
}

fn right(context: &Context, id: &str, row: &Row) -> Result<Option<Right>, Failure> {
    let has_role = || context.may(Action::Write, Resource::TransactionalId(id));
    let Some(login) = context.principal().login() else {
        return Ok(has_role().then_some(Right::Use));
    };
    if login.name == row.owner {
        return Ok(Some(Right::Use));
    }
    // The users must be as new as the row, or a new owner would look like a dropped one.
    let users = Users::refresh(&context.node)?;
    if !users.is_writer(&row.owner) {
        return Ok(users.is_writer(&login.name).then_some(Right::Take));
    }
    if context.may(Action::Administer, Resource::Cluster) {
        return Ok(Some(Right::Use));
    }
    Ok(has_role().then_some(Right::Take))
}

/// Refuses a caller that may not use an id.
pub(super) fn check(context: &Context, id: &str, row: &Row) -> Result<(), Refusal> {
    right(context, id, row)?.map(drop).ok_or(Refusal::NotAllowed)
}

/// Returns the row of an id whose producer the caller starts, with its owner from then on.
pub(super) fn take(context: &Context, id: &str, row: Row) -> Result<Row, Refusal> {
    match right(context, id, &row)? {
        Some(Right::Use) => Ok(row),
        Some(Right::Take) => Ok(row.owned_by(context.principal().name())),
        None => {
            // This writes the audit log. Kafka's answer has no room for the hint.
            if let Err(failure) = context.permits(Action::Write, Resource::TransactionalId(id)) {
                let (user, hint) = (context.principal().name(), &*failure.hint);
                warn!(id, user, owner = row.owner, hint, "a transactional id is refused");
            }
            Err(Refusal::NotAllowed)
        }
    }
}

/// Returns whether the caller may see an id and its transaction.
pub(super) fn may_see(context: &Context, id: &str, row: &Row) -> bool {
    row.owner.is_empty()
        || context.may(Action::Monitor, Resource::Cluster)
        || check(context, id, row).is_ok()
}

/// Frees an id. Its producer goes on until another one starts.
pub(crate) async fn release(
    context: &Context,
    request: &v1::ReleaseTransactionalIdRequest,
) -> Result<v1::ReleaseTransactionalIdReply, Failure> {
    context.authorise(Action::Administer, Resource::Cluster)?;
    let id = request.id.as_str();
    context.changes(format_args!("transactional id {}", shell::name_with(id, "")));
    let step = |row: Option<Row>, _| Ok(row.ok_or(Refusal::UnknownProducer)?.owned_by(""));
    match change(&context.node, id, step).await {
        Ok(_) => Ok(v1::ReleaseTransactionalIdReply {}),
        Err(Refusal::Failed(failure)) => Err(failure),
        Err(_) => {
            let message = format!("the transactional id '{id}' is not known, so it has no owner");
            Err(Failure::new(ErrorCode::KeyNotFound, message)
                .with_hint("check the producer's transactional.id"))
        }
    }
}
