//! The options of `serve` for encryption and authentication.

use std::path::PathBuf;

use crate::access::credentials::CLUSTER_KEY;

/// The files that secure a node.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct SecurityArgs {
    /// Key file from 'prkdb auth init'; enables TLS and requires clients to authenticate
    #[arg(long, value_name = "FILE", env = CLUSTER_KEY, hide_env_values = true)]
    pub cluster_key: Option<PathBuf>,
    /// Your own certificate, for browsers and other clients [default: a certificate issued with the cluster key]
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert [default: read from the certificate file]
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Additional CAs whose client certificates are accepted; the common name identifies the user
    #[arg(long, value_name = "FILE")]
    pub tls_client_ca: Option<PathBuf>,
    /// Audit log of denied requests and of changes, or 'none' [default: audit.log in the data directory, if there is a
    /// cluster key]
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
    /// Further accounts of this machine that a node without a cluster key serves, as names or IDs, or 'all' [default:
    /// only its own account, root and the members of the group prkdb]
    #[arg(
        long,
        value_name = "USER,...",
        env = "PRKDB_LOCAL_USERS",
        hide_env_values = true,
        value_delimiter = ','
    )]
    pub local_users: Option<Vec<String>>,
    /// Serve all accounts if the system does not report who owns a connection
    #[arg(long, hide = true)]
    pub all_users_if_unknown: bool,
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
            local_users: self.local_users.or(other.local_users),
            all_users_if_unknown: self.all_users_if_unknown || other.all_users_if_unknown,
        }
    }
}
