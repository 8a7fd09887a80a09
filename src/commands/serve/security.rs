//! The options of `serve` for encryption and authentication.

use std::path::{Path, PathBuf};

use crate::{
    commands::{
        access::credentials::CLUSTER_KEY,
        failure::{Failure, Result},
    },
    node::security::SecurityConfig,
};

/// The keys of the configuration file that SIGHUP applies, besides the log level.
pub(super) const KEYS: [&str; 6] =
    ["cluster_key", "tls_cert", "tls_key", "tls_client_ca", "audit_log", "allow_insecure"];

/// The files that secure a node.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SecurityArgs {
    /// Key from 'prkdb auth init': the node encrypts, and asks callers for credentials
    #[arg(long, value_name = "FILE", env = CLUSTER_KEY, hide_env_values = true)]
    cluster_key: Option<PathBuf>,
    /// Your own certificate, for browsers and other clients [default: one from the cluster key]
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert [default: in that file]
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Other authorities whose client certificates are accepted; the common name is the user
    #[arg(long, value_name = "FILE")]
    tls_client_ca: Option<PathBuf>,
    /// Log of refusals and of changes, or 'none' [default: with a key, audit.log in the data directory]
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
}

impl SecurityArgs {
    /// Adds options from `other` that are not set.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            cluster_key: self.cluster_key.or(other.cluster_key),
            tls_cert: self.tls_cert.or(other.tls_cert),
            tls_key: self.tls_key.or(other.tls_key),
            tls_client_ca: self.tls_client_ca.or(other.tls_client_ca),
            audit_log: self.audit_log.or(other.audit_log),
        }
    }

    /// Returns the node's settings. Refuses options that would have no effect.
    pub(super) fn config(&self, data_dir: &Path, allow_insecure: bool) -> Result<SecurityConfig> {
        let Self { cluster_key, tls_cert, tls_key, tls_client_ca, audit_log } = self.clone();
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
        })
    }
}
