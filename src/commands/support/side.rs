//! One of the two collections of a command that may use two clusters. Every error says which side has failed.

use std::{cell::Cell, fmt};

use prkdb_client::{Client, ClientError, ClientOptions, ErrorCode};
use prkdb_documents::{
    exit,
    failure::{Result, Stop},
};
use tokio::sync::OnceCell;

use super::{
    log::State,
    session::{Session, failure},
};

pub(crate) struct Side<'a> {
    role: &'static str,
    pub(crate) name: &'a str,
    options: ClientOptions,
    /// It is not in the cluster that the usual settings select.
    is_remote: bool,
    client: OnceCell<Client>,
    has_failed: Cell<bool>,
}

impl<'a> Side<'a> {
    pub(crate) fn new(
        role: &'static str,
        name: &'a str,
        options: ClientOptions,
        is_remote: bool,
    ) -> Self {
        Self {
            role,
            name,
            options,
            is_remote,
            client: OnceCell::new(),
            has_failed: Cell::new(false),
        }
    }

    /// Connects at the first call. The caller passes an error to [`Self::blame`].
    pub(crate) async fn client(&self, session: &Session) -> Result<&Client> {
        self.client.get_or_try_init(|| Box::pin(session.client_of(&self.options))).await
    }

    pub(crate) async fn state(&self, session: &Session) -> Result<State> {
        let state =
            async { Box::pin(State::of(session, self.client(session).await?, self.name)).await };
        state.await.map_err(|stop| self.blame(stop))
    }

    pub(crate) fn failure(&self, error: &ClientError) -> Stop {
        self.blame(failure(error).into())
    }

    /// Adds this side to an error.
    pub(crate) fn blame(&self, stop: Stop) -> Stop {
        let Stop::Failed(failure) = stop else { return stop };
        self.has_failed.set(true);
        let mut failure = failure.context(self);
        // The usual hints of these errors have commands and options that would select the cluster of the source.
        let of_access =
            [exit::NOT_FOUND, exit::UNAVAILABLE, ErrorCode::Unauthenticated.exit_code()];
        if self.is_remote && of_access.contains(&failure.exit()) {
            failure = failure.hint(
                "check the target's name, and its cluster and credentials: --target-profile, or --target-server with \
                 --target-token-file",
            );
        }
        failure.into()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    pub(crate) fn into_options(self) -> ClientOptions {
        self.options
    }

    pub(crate) fn address(&self) -> String {
        self.options.servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for Side<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}' at {}", self.role, self.name, self.address())
    }
}
