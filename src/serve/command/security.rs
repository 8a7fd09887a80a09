//! Turns the options for encryption and authentication into the settings of a node.

use std::{io, path::Path};

use prkdb_commands::serve::SecurityArgs;
use prkdb_documents::failure::{Failure, Result, reason};
use prkdb_node::{
    Config,
    security::{LocalUsers, SecurityConfig},
};
use rustix::fs::{Access, access};

/// The keys of the configuration file that SIGHUP applies, besides the log level.
pub(super) const KEYS: [&str; 7] = [
    "cluster_key",
    "tls_cert",
    "tls_key",
    "tls_client_ca",
    "audit_log",
    "allow_insecure",
    "local_users",
];

/// Logs an error if the node could not write its audit log. It would otherwise notice only when it loses a line.
pub(super) fn check_audit_log(node: &Config) {
    let SecurityConfig { cluster_key: Some(_), audit_log: Some(path), .. } = &node.security else {
        return;
    };
    let dir = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The node creates its data directory, and fails if it cannot write there.
    if dir != node.data_dir
        && let Err(error) = access(if path.exists() { path } else { dir }, Access::WRITE_OK)
    {
        tracing::error!(
            path = %path.display(),
            error = reason(&io::Error::from(error)),
            hint = "create its directory for the node's user; under systemd, add it to ReadWritePaths=",
            "the audit log cannot be written, so its lines will be lost"
        );
    }
}

/// Returns the node's settings. Refuses options that would have no effect.
pub(super) fn config(
    args: &SecurityArgs,
    data_dir: &Path,
    allow_insecure: bool,
) -> Result<SecurityConfig> {
    let SecurityArgs { cluster_key, tls_cert, tls_key, tls_client_ca, audit_log, .. } =
        args.clone();
    let is_audited = audit_log.as_deref() != Some(Path::new("none"));
    let audit_log = audit_log.filter(|_| is_audited);
    for (name, given, needs, needed) in [
        ("tls-key", &tls_key, "tls-cert", &tls_cert),
        ("tls-cert", &tls_cert, "cluster-key", &cluster_key),
        ("tls-client-ca", &tls_client_ca, "cluster-key", &cluster_key),
        ("audit-log", &audit_log, "cluster-key", &cluster_key),
    ] {
        if given.is_some() && needed.is_none() {
            return Err(Failure::usage(format!("--{name} needs --{needs}")).into());
        }
    }
    Ok(SecurityConfig {
        cluster_key,
        certificate: tls_cert.map(|file| (file.clone(), tls_key.unwrap_or(file))),
        client_authorities: tls_client_ca,
        audit_log: is_audited.then(|| audit_log.unwrap_or_else(|| data_dir.join("audit.log"))),
        allow_insecure,
        local_users: local_users(args),
    })
}

fn local_users(args: &SecurityArgs) -> LocalUsers {
    let names: Vec<String> =
        args.local_users.iter().flatten().map(|it| it.trim().to_owned()).collect();
    if names.iter().any(|name| name == "all") {
        LocalUsers::All
    } else if args.all_users_if_unknown {
        LocalUsers::AllIfUnknown
    } else {
        LocalUsers::Listed(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_all_admits_every_account() {
        let of = |names: &[&str]| {
            let names = names.iter().map(|it| (*it).to_owned()).collect();
            local_users(&SecurityArgs { local_users: Some(names), ..SecurityArgs::default() })
        };
        assert_eq!(local_users(&SecurityArgs::default()), LocalUsers::Listed(Vec::new()));
        assert_eq!(of(&[" ann"]), LocalUsers::Listed(vec!["ann".to_owned()]));
        assert_eq!(of(&["ann", "all"]), LocalUsers::All);
    }
}
