//! After a split, gives the records that a partition has refused or not got to the partitions of their keys.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::{ErrorCode, RecordView};

use super::Outbox;
use crate::{
    batch::records_of,
    error::ClientError,
    producer::{Delivery, Record, delivery::Fate},
    routes::Partitions,
};

impl Outbox {
    /// Keeps a batch that is being sent, in case its partition is split.
    pub(in crate::producer) fn keep(&mut self, token: u64, encoded: &Bytes) {
        if let Some(batch) = self.under_way.get_mut(&token) {
            batch.encoded = Some(encoded.clone());
        }
    }

    /// Takes back a batch that was not applied because its partition has halted. The batch of a range waits for the
    /// reason, which may be a split.
    pub(in crate::producer) fn take_back(&mut self, partition: u32, token: u64) {
        let queue = self.queues.entry(partition).or_default();
        if !self.partitions.has_ranges() || queue.failed.is_some() {
            return self.refuse(token, ClientError::Halted { partition });
        }
        let Some(batch) = self.under_way.remove(&token) else { return };
        queue.returned.insert(token, batch);
        queue.under_way -= 1;
        if queue.under_way == 0 && queue.split.is_some() {
            self.split.push(partition);
        }
    }

    /// Adds the records of a split partition again, in their order. Returns whether the partition goes on; without newer
    /// ranges it fails.
    pub(in crate::producer) fn regroup(
        &mut self,
        partition: u32,
        newer: Option<&Partitions>,
    ) -> bool {
        let queue = self.queues.entry(partition).or_default();
        let Some(refusal) = queue.split.take() else { return false };
        let Some(partitions) =
            newer.and_then(|newer| self.partitions.with_splits_of(partition, newer))
        else {
            queue
                .returned
                .values()
                .take(1)
                .for_each(|refused| refused.fate.settle(Err(refusal.clone())));
            self.fail(partition, refusal);
            return false;
        };
        self.partitions = Arc::new(partitions);
        let returned = std::mem::take(&mut queue.returned).into_values();
        let returned = returned.map(|batch| (batch.bytes, batch.encoded, batch.fate));
        let unsent = queue.full.drain(..).chain(queue.filling.take());
        let unsent = unsent.map(|batch| {
            (batch.builder.len_bytes(), batch.builder.finish_bytes().ok(), batch.fate)
        });
        for (bytes, encoded, fate) in returned.chain(unsent).collect::<Vec<_>>() {
            self.buffered_bytes = self.buffered_bytes.saturating_sub(bytes);
            match encoded.and_then(records_of) {
                Some(records) => {
                    let again = records
                        .iter()
                        .filter_map(Result::ok)
                        .map(|record| self.add_again(partition, &record));
                    fate.pass_on(again.collect());
                }
                None => {
                    let message = "a batch cannot be encoded again after a split".to_owned();
                    fate.settle(Err(ClientError::Request {
                        code: ErrorCode::BatchInvalid,
                        message,
                    }));
                }
            }
        }
        // A flush may be waiting for them.
        self.urge();
        true
    }

    fn add_again(&mut self, parent: u32, sent: &RecordView<'_>) -> Delivery {
        let headers: Vec<_> =
            sent.headers().map(|(name, value)| (name, value.unwrap_or_default())).collect();
        let record = Record {
            key: sent.key,
            value: sent.value,
            headers: &headers,
            timestamp_ms: None,
            partition: None,
        };
        let partition =
            sent.key.filter(|key| !key.is_empty()).map_or(parent, |key| self.partitions.of(key));
        match self.encode(partition, &record, record.bytes_max(), sent.timestamp_ms) {
            Ok((delivery, _)) => delivery,
            Err(error) => {
                let fate = Arc::<Fate>::default();
                fate.settle(Err(error));
                Delivery::new(fate, 0)
            }
        }
    }
}
