//! Warns that the token or the certificate of a command expires soon.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Mutex, PoisonError},
};

use chrono::{DateTime, SecondsFormat};
use prkdb_client::Client;

use crate::support::stderr::Stderr;

/// The IDs of the tokens that were reported, because a command may connect several times.
static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints a warning if the node has reported that the token of a new client expires soon.
pub(crate) fn warn(stderr: Stderr, client: &Client) {
    let Some(token) = client.expiring_token() else { return };
    if !REPORTED.lock().unwrap_or_else(PoisonError::into_inner).insert(token.id.clone()) {
        return;
    }
    let (id, user, time) = (token.id, token.user, time_text(token.expires_ms));
    stderr.warning(&format!(
        "token {id} of '{user}' expires at {time}; an admin can run: prkdb token create --user {user}"
    ));
}

/// Prints a warning if the certificate in a file expires soon. A pipe cannot be read again, so it is not checked.
pub(crate) fn warn_of_certificate(stderr: Stderr, file: &Path, now_ms: i64) {
    let near_expiry = || {
        let pem = file.is_file().then(|| prkdb_tls::read_file(file))?.ok()?;
        let chain = prkdb_tls::certificates(&pem).ok()?;
        let (lifetime_ms, end_ms) =
            (prkdb_tls::lifetime_ms(&chain)?, prkdb_tls::expiry_ms(&chain)?);
        prkdb_tls::expires_soon(lifetime_ms, end_ms.saturating_sub(now_ms)).then_some(end_ms)
    };
    if let Some(end_ms) = near_expiry() {
        stderr.warning(&format!(
            "the certificate {} expires at {}; an admin can create a new one with prkdb user certificate",
            file.display(),
            time_text(end_ms)
        ));
    }
}

fn time_text(ms: i64) -> String {
    DateTime::from_timestamp_millis(ms)
        .unwrap_or_default()
        .to_rfc3339_opts(SecondsFormat::Secs, true)
}
