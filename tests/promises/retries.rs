//! Writes over gRPC whose responses are lost, and producers that the node forgets.

use std::time::Duration;

use prkdb_client::Compression;
use prkdb_proto::v1::{Producer, PutRequest, kv_client::KvClient};
use prkdb_testkit::{model::key_bytes, wait_until_async};

use crate::{
    paths::Path,
    plan::{Keys, Step},
    run::Run,
    writes::{Writer, size_of},
};

impl Run {
    /// Sends the same batches twice, as a resumed load does.
    pub(crate) async fn batch_retry(&mut self, keys: Keys, meanwhile: Step) {
        let batches = self.draw_batches(keys, 25, true).await;
        let producer = Some(self.rng.next_u64() >> 1);
        let sent = self.writer(producer).await.send(&batches, Compression::None).await.unwrap();
        self.acknowledge(batches.clone(), &sent);
        self.step(meanwhile).await;
        let again = self.writer(producer).await.send(&batches, Compression::None).await.unwrap();
        assert_eq!(again, sent, "a retry gets its first response");
        Path::Retry.enter();
    }

    pub(crate) async fn put_retry(&mut self, keys: Keys, meanwhile: Step) {
        let key = self.draw_key(keys.first);
        let record = self.record(Keys { deletions: 0, ..keys }, self.node.stamps.next(), key);
        let request = PutRequest {
            collection: self.expected.name.clone(),
            key: key_bytes(&record.id.1).into(),
            value: record.value.as_deref().unwrap().to_vec().into(),
            timestamp_ms: record.id.0,
            ttl_ms: record.ttl,
            producer: Some(Producer { id: self.rng.next_u64() >> 1, ..Producer::default() }),
            ..PutRequest::default()
        };
        let (partition, offset) = self.put_once(&request).await;
        let id = record.id.clone();
        let records = vec![record];
        self.expected.model.append(partition, size_of(&records), records);
        self.expected.model.acknowledge(&id, offset);
        self.step(meanwhile).await;
        assert_eq!(
            self.put_once(&request).await,
            (partition, offset),
            "a retry gets its first response"
        );
        Path::Retry.enter();
    }

    /// Returns the partition and the offset of a put.
    async fn put_once(&self, request: &PutRequest) -> (u32, u64) {
        let node = tonic::transport::Endpoint::new(format!("http://{}", self.node.grpc)).unwrap();
        let mut client = KvClient::new(node.connect_lazy());
        let mut place = None;
        wait_until_async("a put is acknowledged", async || {
            match client.put(request.clone()).await {
                Ok(reply) => place = Some((reply.get_ref().partition, reply.get_ref().offset)),
                Err(status) => assert!(
                    prkdb_client::ClientError::from_status(&status).is_retryable(),
                    "{status}"
                ),
            }
            place.is_some()
        })
        .await;
        place.unwrap()
    }

    /// One writer stays open while more time passes than the node remembers a producer.
    pub(crate) async fn idle_producer(&mut self, keys: Keys, kills: bool, pause: u64) {
        let mut writer = self.writer(None).await;
        self.write_with(&mut writer, keys).await;
        self.restart(kills, pause).await;
        self.wait_for_retention(2, 0).await;
        self.write_with(&mut writer, keys).await;
        Path::IdleProducer.enter();
    }

    async fn write_with(&mut self, writer: &mut Writer, keys: Keys) {
        let batches = self.draw_batches(keys, 25, true).await;
        let sent = writer.send(&batches, Compression::None).await.unwrap();
        self.acknowledge(batches, &sent);
    }

    /// Kills the node under a writer, which retries the batch whose response is lost.
    pub(crate) async fn kill_during_write(&mut self, keys: Keys) {
        let batches = self.draw_batches(keys, 2, true).await;
        let mut writer = self.writer(None).await;
        let delay = Duration::from_millis(self.rng.pick(&[0, 3, 10]));
        let sent = {
            let mut sending = Box::pin(writer.send(&batches, Compression::None));
            match tokio::time::timeout(delay, &mut sending).await {
                Ok(sent) => sent,
                Err(_) => {
                    self.restart(true, 0).await;
                    Path::KillDuringWrite.enter();
                    sending.await
                }
            }
        };
        self.acknowledge(batches, &sent.unwrap());
    }
}
