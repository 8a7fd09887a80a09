//! Warns that the token of a command expires soon.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use chrono::{DateTime, SecondsFormat};
use prkdb_client::Client;

use crate::support::stderr::Stderr;

/// The IDs of the tokens that were reported, because a command may connect several times.
static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints a warning if the node has reported that the token of a new client expires soon.
pub(crate) fn warn(stderr: Stderr, client: &Client) {
    let Some(token) = client.latest().expiring_token() else { return };
    if !REPORTED.lock().unwrap_or_else(PoisonError::into_inner).insert(token.id.clone()) {
        return;
    }
    let time = DateTime::from_timestamp_millis(token.expires_ms).unwrap_or_default();
    let (id, user, time) = (token.id, token.user, time.to_rfc3339_opts(SecondsFormat::Secs, true));
    stderr.warning(&format!(
        "token {id} of '{user}' expires at {time}; an admin can run: prkdb token create --user {user}"
    ));
}
