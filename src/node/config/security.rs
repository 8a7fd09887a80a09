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
    /// The further accounts of this machine that a node without a cluster key serves.
    pub local_users: LocalUsers,
}

/// The accounts that a node without a cluster key serves, besides its own, root and the members of the group `prkdb`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalUsers {
    /// The accounts with these names or IDs.
    Listed(Vec<String>),
    /// Every account.
    All,
    /// No further account; but every account if the system does not report who owns a connection.
    AllIfUnknown,
}

impl Default for LocalUsers {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}
