//! Puts that share a batch, and their retries.

use prkdb_client::ClientError;
use prkdb_proto::v1::{
    ExchangeRequest, Producer, PutRunReply, PutRunRequest, exchange_reply,
    exchange_request::Operation, kv_client::KvClient, put_run_request::Put,
};
use prkdb_testkit::{
    model::{Record, key_bytes},
    wait_until_async,
};

use crate::{
    paths::Path,
    plan::{Keys, Step},
    run::{Run, hold},
    writes::size_of,
};

impl Run {
    /// Writes keys with one run for each partition. After `meanwhile`, retries the runs as if their responses were lost.
    pub(crate) async fn put_runs(&mut self, keys: Keys, meanwhile: Option<Step>) {
        let mut records = Vec::new();
        for number in (keys.first..).take(keys.count) {
            let key = self.draw_key(number);
            let ttl = keys.ttl.filter(|_| number % 3 != 1);
            records.push(self.record(
                Keys { deletions: 0, ttl, ..keys },
                self.node.stamps.next(),
                key,
            ));
        }
        let mut sent = Vec::new();
        for (partition, records) in self.by_partition(&records) {
            let put = |record: &Record| Put {
                key: key_bytes(&record.id.1).into(),
                value: record.value.as_deref().unwrap().to_vec().into(),
                timestamp_ms: record.id.0,
                ttl_ms: record.ttl,
            };
            // Timestamps are unique, so each run has a new producer.
            let id = records.first().unwrap().id.0.unsigned_abs();
            let request = PutRunRequest {
                collection: self.expected.name.clone(),
                partition,
                producer: Some(Producer { id, ..Producer::default() }),
                puts: records.iter().map(put).collect(),
            };
            let reply = self.send_run(&request).await;
            for (record, _) in records.iter().zip(&reply.existed).filter(|(_, existed)| !**existed)
            {
                hold("a run of puts", self.expected.model.check_key(&record.id.1, None));
            }
            let first = reply.first.unwrap().offset;
            self.expected.model.append(partition, size_of(&records), records.clone());
            for (record, offset) in records.iter().zip(first..) {
                self.expected.model.acknowledge(&record.id, offset);
            }
            sent.push((request, first));
        }
        if let Some(step) = meanwhile {
            self.step(step).await;
        }
        for (request, first) in sent {
            let again = self.send_run(&request).await.first.unwrap().offset;
            assert_eq!(again, first, "a run is applied twice");
        }
        Path::PutRun.enter();
    }

    async fn send_run(&self, run: &PutRunRequest) -> PutRunReply {
        let node = tonic::transport::Endpoint::new(format!("http://{}", self.node.grpc)).unwrap();
        let mut client = KvClient::new(node.connect_lazy());
        let mut acknowledged = None;
        wait_until_async("a run is acknowledged", async || {
            let operation = Some(Operation::PutRun(run.clone()));
            let request = tokio_stream::once(ExchangeRequest { id: 0, timeout_ms: 0, operation });
            let response = async { client.exchange(request).await?.into_inner().message().await };
            let error = match response.await.map(|reply| reply.unwrap().result.unwrap()) {
                Ok(exchange_reply::Result::PutRun(reply)) => {
                    acknowledged = Some(reply);
                    return true;
                }
                Ok(exchange_reply::Result::Error(detail)) => ClientError::from_detail(detail),
                Ok(other) => panic!("{other:?}"),
                Err(status) => ClientError::from_status(&status),
            };
            assert!(error.is_retryable(), "{error}");
            false
        })
        .await;
        acknowledged.unwrap()
    }
}
