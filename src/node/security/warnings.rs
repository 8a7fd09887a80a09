//! The security problems that `status` reports.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use super::{Security, audit::shortened, date, keys::RefusedFile, lock};
use crate::Node;

/// `status` warns this long before a certificate expires: 14 days.
const EXPIRY_WARNING_MS: i64 = 14 * 24 * 60 * 60 * 1000;
/// Callers without credentials that are remembered.
const INSECURE_CALLERS_MAX: usize = 64;
/// How long a client is named after its last call. Other nodes call all the time, so seconds are enough for them.
const CLIENT_NAMED_FOR: Duration = Duration::from_mins(10);
const NODE_NAMED_FOR: Duration = Duration::from_secs(3);

/// By address and whether the caller is a node: the last call, and when the caller was last connected.
pub(super) type InsecureCallers = BTreeMap<(IpAddr, bool), (String, Duration)>;

/// A problem that leaves the node serving.
#[derive(Debug)]
pub struct Warning {
    /// Its name in `status`.
    pub code: &'static str,
    /// The problem.
    pub message: String,
    /// The remedy.
    pub hint: &'static str,
}

impl Security {
    /// Notes a call without credentials to a node that has a key.
    pub(super) fn note_insecure(&self, address: IpAddr, call: &str) {
        self.update_insecure(address, call, |last| *last = shortened(call));
    }

    /// Notes that a connection without credentials is still open.
    pub(super) fn note_still_insecure(&self, address: IpAddr, first_call: &str) {
        self.update_insecure(address, first_call, |_| {});
    }

    fn update_insecure(&self, address: IpAddr, call: &str, update: impl FnOnce(&mut String)) {
        if !self.is_in_transition() {
            return;
        }
        let (mut callers, now) = (lock(&self.insecure_callers), self.clock.monotonic());
        forget_old(&mut callers, now);
        let key = (address, call.starts_with("Peer/"));
        if callers.len() < INSECURE_CALLERS_MAX || callers.contains_key(&key) {
            let (last, seen) = callers.entry(key).or_insert_with(|| (shortened(call), now));
            update(last);
            *seen = now;
        }
    }

    /// Returns the present problems.
    pub fn warnings(&self) -> Vec<Warning> {
        let Some(keys) = self.keys() else { return Vec::new() };
        let (mut warnings, now_ms) = (Vec::new(), self.now_ms());
        for (name, at) in keys.expiries.iter().filter(|(_, at)| at - now_ms < EXPIRY_WARNING_MS) {
            let verb = if *at < now_ms { "expired" } else { "expires" };
            let (what, hint) = match *name {
                "file" => ("--tls-cert", "replace the file: the node reads it within a minute"),
                "node" => ("the node", "check the machine's clock, and reload the node"),
                _ => ("the cluster key", "prkdb auth init --renew, then copy the key to each node"),
            };
            let subject = keys.validity.as_ref().filter(|_| *name == "file");
            let subject = subject.map_or_default(|it| format!(" '{}'", it.ends.1));
            let message = format!("the certificate{subject} of {what} {verb} on {}", date(*at));
            warnings.push(Warning { code: "certificate_expiring", message, hint });
        }
        let begins = keys.validity.iter().map(|it| &it.begins).filter(|(at, _)| *at > now_ms);
        let early =
            begins.map(|(at, subject)| format!("'{subject}' is not valid before {}", date(*at)));
        warnings.extend(early.chain(keys.flaws.iter().cloned()).map(|flaw| Warning {
            code: "certificate_refused",
            message: format!("clients refuse the certificate of --tls-cert: {flaw}"),
            hint: "replace the file: the node reads it within a minute",
        }));
        let refused = lock(&self.refused_files).clone();
        warnings
            .extend(refused.into_iter().map(|RefusedFile { content, option, reason }| Warning {
            code: "certificate_refused",
            message: format!(
                "the node keeps its previous {content}, and would not start with {option}: {reason}"
            ),
            hint: "fix or replace the file: the node reads it within a minute",
        }));
        let (mut callers, now) = (lock(&self.insecure_callers), self.clock.monotonic());
        forget_old(&mut callers, now);
        if keys.config.allow_insecure && !callers.is_empty() {
            let named = callers.iter().map(|((address, _), (call, seen))| {
                format!("{address} ({call}, {} s ago)", now.saturating_sub(*seen).as_secs())
            });
            warnings.push(Warning {
                code: "insecure_callers",
                message: format!("callers without credentials: {}", named.collect::<Vec<_>>().join(", ")),
                hint: "give clients a token and nodes the key, then remove allow_insecure and reload",
            });
        }
        if let lost @ 1.. = self.audit_log.lost() {
            warnings.push(Warning {
                code: "audit_lines_lost",
                message: format!("{lost} lines of the audit log were lost since the node started"),
                hint: "check the file of --audit-log, its disk and ReadWritePaths, or find the caller who floods it; the report stays until the node restarts",
            });
        }
        warnings
    }
}

/// Returns a warning if the node admits callers without credentials, although it has a cluster key.
///
/// That can be intended, so this warning does not change the health of the node.
pub fn open_access(node: &Node) -> Option<Warning> {
    node.security().is_in_transition().then(|| Warning {
        code: "insecure_allowed",
        message: "the node has a cluster key, but allow_insecure gives full access to callers without credentials".to_owned(),
        hint: "when all clients have credentials, remove allow_insecure and reload the node, or restart it without --allow-insecure and PRKDB_ALLOW_INSECURE",
    })
}

fn forget_old(callers: &mut InsecureCallers, now: Duration) {
    callers.retain(|(_, is_node), (_, seen)| {
        now.saturating_sub(*seen) < if *is_node { NODE_NAMED_FOR } else { CLIENT_NAMED_FOR }
    });
}
