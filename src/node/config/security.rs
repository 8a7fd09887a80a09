//! The security settings of a node.

use std::path::PathBuf;

/// The security settings of a node. SIGHUP changes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// The file of the cluster key; without it the node is open.
    pub cluster_key: Option<PathBuf>,
    /// The files of a certificate and its private key, for clients other than PrkDB's own.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The file of other authorities whose client certificates are accepted.
    pub client_authorities: Option<PathBuf>,
    /// The file of the audit log. Only a node with a cluster key writes it.
    pub audit_log: Option<PathBuf>,
    /// Callers without credentials may do everything, from other machines too.
    pub allow_insecure: bool,
}
