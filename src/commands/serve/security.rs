//! The options of `serve` for encryption and authentication.

use std::path::PathBuf;

use crate::access::credentials::CLUSTER_KEY;

/// The files that secure a node.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SecurityArgs {
    /// Key from 'prkdb auth init': the node encrypts, and asks callers for credentials
    #[arg(long, value_name = "FILE", env = CLUSTER_KEY, hide_env_values = true)]
    pub cluster_key: Option<PathBuf>,
    /// Your own certificate, for browsers and other clients [default: one from the cluster key]
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert [default: in that file]
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Other authorities whose client certificates are accepted; the common name is the user
    #[arg(long, value_name = "FILE")]
    pub tls_client_ca: Option<PathBuf>,
    /// Log of refusals and of changes, or 'none' [default: with a key, audit.log in the data directory]
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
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
}
