//! Explains why a command got no answer, by asking the nodes.

use std::{path::Path, time::Duration};

use prkdb_client::{ClientOptions, Endpoint, ErrorCode, wire};
use prkdb_documents::failure::Failure;
use prkdb_types::shell::quoted;
use tokio::time::timeout;

use super::runtime::runtime;
use crate::{serve, status};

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
    if is(ErrorCode::Unreachable)
        && let file = serve::named_config_file().unwrap_or_else(|| serve::DEFAULT_FILE.into())
        && let Some(hint) = configured_node(options, &file)
    {
        return failure.hint(hint);
    }
    if !failure.may_ask_nodes() || (!is_unreachable && !UNEXPLAINED.into_iter().any(is)) {
        return failure;
    }
    let why = runtime().ok().and_then(|runtime| runtime.block_on(why(options)));
    match why.filter(|why| !failure.message().contains(why.as_str())) {
        Some(why) => failure.after(why),
        None => failure,
    }
}

/// Returns a hint if this machine has the configuration of a node that is not at the default address, which was asked.
fn configured_node(options: &ClientOptions, file: &Path) -> Option<String> {
    if options.servers != ClientOptions::default().servers {
        return None;
    }
    let keys = serve::Args::file_keys(file).ok()?;
    let address = keys.get("advertise").or(keys.get("listen"))?.as_str()?;
    let is_other = Endpoint::parse(address).is_ok_and(|named| !options.servers.contains(&named));
    let (file, word) = (file.display(), quoted(address.as_ref()));
    is_other.then(|| {
        format!("the node of {file} is at {address}: pass --server {word}, or set PRKDB_SERVER")
    })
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
        Ok((asked, reasons)) => {
            let critical = status::summary(&asked, &reasons)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_not_contacted_about_an_error_that_has_its_reason() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let options = ClientOptions::at(&listener.local_addr().unwrap().to_string()).unwrap();
        for code in [ErrorCode::KeyNotFound, ErrorCode::Unauthenticated, ErrorCode::Unreachable] {
            assert_eq!(explain(&options, Failure::of(code, "reason")).message(), "reason");
            assert!(listener.accept().is_err(), "{code:?}");
        }
    }

    #[test]
    fn the_hint_names_the_address_in_the_file_of_the_node() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let hint = |text: &str, options: &ClientOptions| {
            std::fs::write(file.path(), text).unwrap();
            configured_node(options, file.path())
        };
        let (default, named) = (ClientOptions::default(), ClientOptions::at("db7").unwrap());
        assert!(
            hint("listen = '10.0.0.1:9090'", &default).unwrap().contains("--server 10.0.0.1:9090")
        );
        let advertised = hint("listen = '0.0.0.0:7000'\nadvertise = 'db1:7000'", &default);
        assert!(advertised.unwrap().contains("--server db1:7000"));
        assert_eq!(hint("listen = '127.0.0.1:9090'", &default), None);
        assert_eq!(hint("listen = '10.0.0.1:9090'", &named), None);
    }
}
