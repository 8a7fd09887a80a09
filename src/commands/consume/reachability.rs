//! Detects that no node has been reachable for `--reconnect-timeout`.
//!
//! Each request of a group member waits for a restarting node until its own timeout, and reports nothing meanwhile. So this
//! watches the cluster with separate requests.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ErrorCode};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// The time limit of a probe, and the pause after a successful one.
const INTERVAL: Duration = Duration::from_secs(1);

/// The error of the current outage, once that has lasted too long.
#[derive(Clone)]
pub(super) struct Reachability(watch::Receiver<Option<ClientError>>);

impl Reachability {
    /// Starts to watch; without `patience`, no outage is ever reported.
    pub(super) fn watch(client: &Client, collection: &str, patience: Option<Duration>) -> Self {
        let (sender, receiver) = watch::channel(None);
        if let Some(patience) = patience {
            tokio::spawn(probe(client.clone(), collection.to_owned(), patience, sender));
        }
        Self(receiver)
    }

    /// Waits until an outage has lasted too long, and returns its error.
    pub(super) async fn lost(mut self) -> ClientError {
        let error = self.0.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        match error {
            Some(error) => error,
            None => std::future::pending().await,
        }
    }

    /// Runs a request, unless an outage lasts too long first.
    pub(super) async fn bound<T>(
        &self,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            result = request => result,
            error = self.clone().lost() => Err(error),
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.0.borrow().is_some()
    }
}

async fn probe(
    client: Client,
    collection: String,
    patience: Duration,
    sender: watch::Sender<Option<ClientError>>,
) {
    let mut since = None;
    while !sender.is_closed() {
        let started = Instant::now();
        let hasty = client.with_deadline(Some(started + INTERVAL));
        let answer = Box::pin(hasty.metadata(&[&collection])).await;
        let error = answer.err().filter(|error| error.code() == ErrorCode::Unreachable);
        since = error.as_ref().and(since.or(Some(started)));
        let pause = if error.is_some() { super::source::PAUSE } else { INTERVAL };
        sender
            .send_replace(error.filter(|_| since.is_some_and(|since| since.elapsed() >= patience)));
        sleep(pause).await;
    }
}
