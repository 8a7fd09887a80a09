//! Asks every node for its status and metrics, at an interval.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{Client, ClientError, ClientOptions, Endpoint, wire};
use prkdb_documents::failure::Failure;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, timeout},
};

use super::{
    figures::Figures,
    reading::{Reading, Sample},
};
use crate::{status::Asked, support::session};

/// A silent node delays the screen by at most this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Poller {
    options: ClientOptions,
    cluster_id: String,
    nodes: BTreeMap<(u64, String), Contact>,
}

#[derive(Default)]
struct Contact {
    client: Option<Client>,
    reading: Reading,
}

impl Poller {
    pub(super) fn new(options: ClientOptions, first: &wire::StatusReply) -> Self {
        let mut poller =
            Self { options, cluster_id: hex::encode(&first.cluster_id), nodes: BTreeMap::new() };
        poller.set_members(first);
        poller
    }

    fn set_members(&mut self, status: &wire::StatusReply) {
        let mut known = std::mem::take(&mut self.nodes);
        for node in &status.nodes {
            let key = (node.id, node.address.clone());
            let contact = known.remove(&key).unwrap_or_default();
            self.nodes.insert(key, contact);
        }
    }

    pub(super) async fn run(
        mut self,
        interval: Duration,
        refresh: &Notify,
        updates: mpsc::Sender<Figures>,
    ) {
        loop {
            let begun = Instant::now();
            if updates.send(self.poll().await).await.is_err() {
                return;
            }
            let _elapsed =
                timeout(interval.saturating_sub(begun.elapsed()), refresh.notified()).await;
        }
    }

    async fn poll(&mut self) -> Figures {
        let (options, is_alone) = (&self.options, self.nodes.len() == 1);
        let asking = self.nodes.iter_mut().map(async |((id, address), contact)| {
            // A single node may be behind a tunnel or in a container, where its own address does not work.
            let asked = contact.ask(options, (!is_alone).then_some(address));
            let answer = match timeout(ANSWER_TIMEOUT, asked).await {
                Ok(answer) => answer.map_err(|error| session::failure(&error)),
                Err(_) => Err(Failure::unhealthy(format!("no response within {ANSWER_TIMEOUT:?}"))),
            };
            if answer.is_err() {
                *contact = Contact::default();
            }
            Asked::new(*id, address.clone(), answer)
        });
        let asked = futures_util::future::join_all(asking).await;
        let readings: Vec<_> = self.nodes.values().map(|contact| &contact.reading).collect();
        let figures = Figures::of(&self.cluster_id, &asked, &readings);
        // Only the leader surely knows the members.
        let mut replies = asked.iter().filter_map(|node| node.answer.as_ref().ok());
        if let Some(leader) =
            replies.find(|it| it.node.as_ref().is_some_and(|it| it.role() == wire::Role::Leader))
        {
            self.set_members(leader);
        }
        figures
    }
}

impl Contact {
    async fn ask(
        &mut self,
        options: &ClientOptions,
        address: Option<&str>,
    ) -> Result<wire::StatusReply, ClientError> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let server = address.map(Endpoint::parse).transpose()?;
                let options =
                    server.map_or_else(|| options.clone(), |server| options.for_server(&server));
                Client::connect(ClientOptions { retries: 0, ..options }).await?
            }
        };
        let (status, metrics) = tokio::try_join!(client.status(), client.metrics())?;
        self.reading.advance(Sample::parse(&metrics, Instant::now()));
        self.client = Some(client);
        Ok(status)
    }
}
