//! Clients that measure how long they go without a success.

use std::{cell::Cell, time::Duration};

use kafka_protocol::messages::{
    ListOffsetsRequest, MetadataRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    metadata_request::MetadataRequestTopic,
};
use prkdb_client::{Client, ClientOptions, Get, Put};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{
    hosts,
    kafka::{connect, exchange, text},
    run::{Run, refuse_internal},
    scheduler,
};

pub(super) const COLLECTION: &str = "half";
/// How long the Kafka client waits for a response.
pub(super) const KAFKA_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);

/// When a client last succeeded.
#[derive(Default)]
pub(super) struct Progress(Cell<Duration>);

impl Progress {
    pub(super) fn note(&self) {
        self.0.set(scheduler::now());
    }

    pub(super) fn silence(&self) -> Duration {
        scheduler::now().saturating_sub(self.0.get())
    }
}

/// A client that writes values larger than a packet, and reads each back.
pub(super) struct Writer {
    client: Client,
    value_bytes: usize,
    acknowledged: Cell<u64>,
}

impl Writer {
    /// Connects to one node, from which the client learns of the others.
    pub(super) async fn connect(host: u8, value_bytes: usize, timeout: Duration) -> Self {
        let options = ClientOptions::at(&hosts::address(host)).unwrap();
        let options = ClientOptions { timeout: Some(timeout), ..options };
        let client = Client::connect(options).await.unwrap();
        Self { client, value_bytes, acknowledged: Cell::new(0) }
    }

    fn get(number: u64) -> Get {
        Get::new(COLLECTION, format!("key-{number}"))
    }

    pub(super) async fn work(&self, run: &Run, progress: &Progress) {
        while !run.is_ending() {
            let number = self.acknowledged.get();
            let put = Put::new(COLLECTION, format!("key-{number}"), vec![b'x'; self.value_bytes]);
            let round = async {
                self.client.put(put).await?;
                self.acknowledged.set(number + 1);
                progress.note();
                self.client.get(Self::get(number)).await
            };
            match round.await {
                Ok(read) => assert!(read.value.is_some(), "write {number} is not read"),
                Err(error) => refuse_internal(&error),
            }
            sleep(PAUSE).await;
        }
    }

    pub(super) async fn check(&self, client: &Client) {
        for number in 0..self.acknowledged.get() {
            let read = client.get(Self::get(number)).await.unwrap();
            assert!(read.value.is_some(), "the acknowledged write {number} is lost");
        }
    }
}

/// Requests the leader of a partition, and then its end. Like librdkafka, it requests metadata from one node for as long as
/// that connection responds, whatever the responses say.
pub(super) async fn read_with_kafka(run: &Run, first: u8, progress: &Progress) {
    let mut hosts = run.hosts.all().into_iter().cycle().skip(usize::from(first) - 1);
    let topic = MetadataRequestTopic::default().with_name(Some(text(COLLECTION)));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    while !run.is_ending() {
        let Ok(Some(mut socket)) = timeout(PAUSE * 2, connect(hosts.next().unwrap())).await else {
            sleep(PAUSE / 5).await;
            continue;
        };
        while let Ok(Some(found)) = timeout(KAFKA_TIMEOUT, exchange(&mut socket, 9, &request)).await
            && !run.is_ending()
        {
            let leader = found.topics[0].partitions.first().map(|it| it.leader_id.0);
            if let Some(Ok(leader)) = leader.map(u8::try_from)
                && timeout(KAFKA_TIMEOUT, read_end(leader)).await == Ok(Some(0))
            {
                progress.note();
            }
            sleep(PAUSE).await;
        }
    }
}

/// Returns the error code of a request for the end of the first partition.
async fn read_end(host: u8) -> Option<i16> {
    let mut socket: TcpStream = timeout(PAUSE * 2, connect(host)).await.ok()??;
    let partitions = vec![ListOffsetsPartition::default().with_timestamp(-1)];
    let topic = ListOffsetsTopic::default().with_name(text(COLLECTION)).with_partitions(partitions);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    Some(exchange(&mut socket, 4, &request).await?.topics[0].partitions[0].error_code)
}
