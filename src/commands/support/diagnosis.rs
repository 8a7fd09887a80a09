//! Explains why a command got no answer, by asking the nodes.

use std::time::Duration;

use prkdb_client::{ClientOptions, ErrorCode, wire};
use prkdb_documents::failure::Failure;
use tokio::time::timeout;

use super::runtime::runtime;
use crate::status;

/// Time limit for an explanation, and for each node.
const LIMIT: Duration = Duration::from_secs(2);
const NODE_LIMIT: Duration = Duration::from_millis(500);
/// Errors that do not explain why no node answers.
const UNEXPLAINED: [ErrorCode; 3] =
    [ErrorCode::Deadline, ErrorCode::NoLeader, ErrorCode::UnknownOutcome];

/// Adds the reason that the nodes give to an error.
pub(crate) fn explain(options: &ClientOptions, failure: Failure) -> Failure {
    let is = |code: ErrorCode| code.name() == failure.code();
    // If only one server is named, there is no other node to ask.
    let is_unreachable = is(ErrorCode::Unreachable) && options.servers.len() > 1;
    if !is_unreachable && !UNEXPLAINED.into_iter().any(is) {
        return failure;
    }
    let why = runtime().ok().and_then(|runtime| runtime.block_on(why(options)));
    match why.filter(|why| !failure.message().contains(why.as_str())) {
        Some(why) => failure.after(why),
        None => failure,
    }
}

/// Asks the nodes why they do not serve; `None` without an answer.
pub(crate) async fn why(options: &ClientOptions) -> Option<String> {
    let options = ClientOptions {
        retries: 0,
        timeout: Some(NODE_LIMIT),
        connect_timeout: options.connect_timeout.min(NODE_LIMIT),
        ..options.clone()
    };
    match timeout(LIMIT, status::examine(&options)).await.ok()? {
        Ok((_, reasons)) => {
            let critical = reasons
                .into_iter()
                .filter(|reason| reason.severity() == wire::Severity::Critical)
                .map(|reason| reason.message);
            let critical: Vec<String> = critical.collect();
            (!critical.is_empty()).then(|| critical.join("; "))
        }
        // A node that is starting says what it waits for.
        Err(error) if error.code() == ErrorCode::Replaying => Some(error.to_string()),
        Err(_) => None,
    }
}
