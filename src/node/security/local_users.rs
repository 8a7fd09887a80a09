//! Decides which accounts of the machine a node without a cluster key serves.

use std::{
    io,
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
};

use prkdb_types::{ErrorCode, shell::quoted};
use rustix::process::geteuid;
use tokio::task::spawn_blocking;

use super::{LocalUsers, Origin, Security, socket_owner::Ends};
use crate::{NodeError, outcome::Failure};

/// The group whose members every node serves.
const GROUP: &str = "prkdb";

impl Security {
    fn serves_all_accounts(&self) -> bool {
        self.keys.load().is_some() || **self.local_users.load() == LocalUsers::All
    }

    /// Checks at the start that the node can tell its clients' accounts, with a connection of its own.
    ///
    /// # Errors
    /// [`NodeError::Config`].
    pub(crate) fn check_local_users(&self, listen: SocketAddr) -> Result<(), NodeError> {
        if self.serves_all_accounts() || finds_own_account(listen).unwrap_or(false) {
            return Ok(());
        }
        if **self.local_users.load() == LocalUsers::AllIfUnknown {
            tracing::warn!(
                "serving every account of this machine: the system does not report who owns a connection"
            );
            self.local_users.store(Arc::new(LocalUsers::All));
            return Ok(());
        }
        Err(NodeError::Config {
            problems: vec![
                "cannot keep other accounts of this machine out: the system does not report who owns a connection".to_owned(),
            ],
            hint: "allow AF_NETLINK or /proc for the node; or pass --cluster-key FILE; or serve every account with --local-users all",
        })
    }

    /// Returns the refusal for the account of a new connection, if the node does not serve it.
    pub(super) async fn refusal_of_account(
        &self,
        tcp: &tokio::net::TcpStream,
    ) -> io::Result<Option<Failure>> {
        if self.serves_all_accounts() {
            return Ok(None);
        }
        let ends = Ends::new(tcp.peer_addr()?, tcp.local_addr()?);
        let owner = ends.owner_by_netlink();
        if owner.is_some_and(is_own_or_root) {
            return Ok(None);
        }
        // The database of accounts may be on another machine.
        let further = self.local_users.load_full();
        let decide = move || refusal(owner.or_else(|| ends.owner_by_proc()), &further);
        spawn_blocking(decide).await.map_err(io::Error::other)
    }

    /// Refuses a request from an account that the node does not serve.
    pub(super) fn check_account(&self, origin: &Origin) -> Result<(), Failure> {
        let Some(failure) = origin.refused_account.get() else { return Ok(()) };
        if self.is_new_refusal(origin.address, failure.message.to_string()) {
            tracing::warn!(hint = %failure.hint, "{}", failure.message);
        }
        Err(failure.clone())
    }
}

fn finds_own_account(listen: SocketAddr) -> io::Result<bool> {
    let listener = TcpListener::bind((listen.ip(), 0))?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let ends = Ends::new(client.local_addr()?, client.peer_addr()?);
    Ok(ends.owner_by_netlink().or_else(|| ends.owner_by_proc()) == Some(geteuid().as_raw()))
}

fn is_own_or_root(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
}

/// Returns the refusal for the owner of a connection. It reads the database each time, so a new member needs no restart.
fn refusal(owner: Option<u32>, further: &LocalUsers) -> Option<Failure> {
    let refused = |message: String, hint: String| {
        Some(Failure::new(ErrorCode::PermissionDenied, message).with_hint(hint))
    };
    let Some(uid) = owner else {
        return refused(
            "this node has no cluster key, and cannot tell which account of its machine has opened the connection".to_owned(),
            "keep the connection open until the response arrives. For clients outside the node's network or user namespace, start it with --cluster-key FILE, or with --local-users all".to_owned(),
        );
    };
    if is_own_or_root(uid) {
        return None;
    }
    let (id, user) = (uid.to_string(), uzers::get_user_by_uid(uid));
    let name =
        user.as_ref().map_or_else(|| id.clone(), |it| it.name().to_string_lossy().into_owned());
    let is_listed =
        matches!(further, LocalUsers::Listed(all) if all.contains(&id) || all.contains(&name));
    let group = uzers::get_group_by_name(GROUP).zip(user);
    let is_member = group.as_ref().is_some_and(|(group, user)| {
        user.groups().is_some_and(|all| all.iter().any(|it| it.gid() == group.gid()))
    });
    if is_listed || is_member {
        return None;
    }
    let word = quoted(name.as_ref());
    let join = group.map_or_default(|_| format!("run: sudo usermod -aG {GROUP} {word}; or "));
    refused(
        format!(
            "account {name} may not use this node, which has no cluster key and serves only some accounts of its machine"
        ),
        format!("to allow it, {join}start the node with --local-users {word}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_account_root_and_listed_accounts_are_served() {
        let (own, other) = (geteuid().as_raw(), 54_321);
        let is_served = |owner, listed: &[&str]| {
            refusal(owner, &LocalUsers::Listed(listed.iter().map(|it| (*it).to_owned()).collect()))
                .is_none()
        };
        assert!(is_served(Some(own), &[]) && is_served(Some(0), &[]));
        assert!(is_served(Some(other), &["1", "54321"]));
        assert!(!is_served(Some(other), &["5432", "root"]) && !is_served(None, &["54321"]));
        let daemon = uzers::get_user_by_name("daemon").unwrap().uid();
        assert!(is_served(Some(daemon), &["daemon"]) && !is_served(Some(daemon), &[]));
    }
}
