//! Refuses a node that is too old for this client, because it would silently ignore the newer fields of requests.

use prkdb_proto::v1;
use prkdb_types::ErrorCode;

use crate::{
    channel::{NotOpened, Target},
    detail,
};

/// The oldest version of a node that this client uses.
const OLDEST: &str = "0.1.9";

/// Returns the major, minor and patch numbers of a version.
fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).take(3).map(|part| part.parse().unwrap_or(0)).collect()
}

/// Returns the refusal of a node that has reported this version, if it is too old.
pub(crate) fn refusal(Target { endpoint, options }: &Target, version: &str) -> Option<NotOpened> {
    if options.accepts_old_nodes || numbers(version) >= numbers(OLDEST) {
        return None;
    }
    let reason =
        format!("runs version {}, but this client needs at least {OLDEST}", version.escape_debug());
    let refusal = v1::ErrorDetail {
        code: ErrorCode::Unsupported.name().to_owned(),
        message: format!("the node at {endpoint} {reason}"),
        hint: format!(
            "upgrade every node to version {OLDEST} first, or use the client of the node's version"
        ),
        outcome: v1::Outcome::NotApplied.into(),
        ..Default::default()
    };
    let mut failed = NotOpened::new(endpoint, reason);
    failed.too_old = Some(Box::new(detail::refusal(refusal, None)));
    Some(failed)
}
