//! Stores the records that the command of `--exec` could not handle.

use std::sync::Arc;

use prkdb_client::{
    BatchAnswer, BatchAnswers, BatchWriter, ClientError, ConsumedRecord, ErrorCode, Partitions,
    Purpose, WriterOptions, wire,
};
use prkdb_documents::failure::{Failure, Outcome, Result};
use prkdb_types::{BatchBuilder, Compression, shell::quoted};

use super::{args::Args, retries::Fault};
use crate::{
    load::open_writer,
    support::session::{self, Session},
};

/// The collection of `--dead-letters`.
pub(super) struct DeadLetters<'a> {
    pub(super) name: &'a str,
    session: &'a Session,
    args: &'a Args,
    stream: Stream,
    written: u64,
}

/// A stream of batches. A `Producer` could not write the headers without a value that Kafka clients may have set.
struct Stream {
    writer: BatchWriter,
    answers: BatchAnswers,
    partitions: Arc<Partitions>,
}

impl<'a> DeadLetters<'a> {
    /// Checks and opens the collection, if the option is given.
    ///
    /// # Errors
    /// 3 if it does not exist, 6 if the user may not write to it, 7 if it is not suitable.
    pub(super) async fn open(session: &'a Session, args: &'a Args) -> Result<Option<Self>> {
        let Some(name) = &args.dead_letters else { return Ok(None) };
        let stream = Stream::open(session, name, &args.collection).await?;
        Ok(Some(Self { name, session, args, stream, written: 0 }))
    }

    /// Stores a record with the headers of Kafka's dead letters, and waits for the acknowledgement.
    ///
    /// If the future is dropped, the record may or may not be stored.
    pub(super) async fn write(
        &mut self,
        record: &ConsumedRecord,
        fault: Fault,
        deliveries: u32,
    ) -> Result {
        let added = [
            ("__dlq.errors.topic", Some(record.collection().to_owned())),
            ("__dlq.errors.partition", Some(record.partition.to_string())),
            ("__dlq.errors.offset", Some(record.offset.to_string())),
            ("__dlq.errors.group", self.args.group.clone()),
            ("__dlq.errors.delivery.count", Some(deliveries.to_string())),
            ("__dlq.errors.message", Some(fault.to_string())),
        ];
        let added = added
            .iter()
            .filter_map(|(name, value)| Some((*name, Some(value.as_ref()?.as_bytes()))));
        let headers: Vec<_> = record.headers().chain(added).collect();
        let limit = self.session.timeout;
        let sending = self.send(record, &headers);
        let sent = match limit {
            Some(limit) => tokio::time::timeout(limit, sending).await.ok(),
            None => Some(sending.await),
        };
        sent.ok_or_else(|| self.session.deadline_passed("produce").outcome(Outcome::Unknown))??;
        self.written += 1;
        Ok(())
    }

    async fn send(&mut self, record: &ConsumedRecord, headers: &[(&str, Option<&[u8]>)]) -> Result {
        let name = self.name;
        let failed = |error: ClientError| failure(&error, name);
        let slot = if let Ok(slot) = self.stream.writer.slot(self.stream.partition(record)).await {
            slot
        } else {
            // The stream has ended while it was idle, for example during an outage.
            self.stream = Stream::open(self.session, self.name, &self.args.collection).await?;
            self.stream.writer.slot(self.stream.partition(record)).await.map_err(failed)?
        };
        let mut builder = BatchBuilder::with_capacity(slot.stamp(), Compression::None, 0);
        let now_ms = self.session.options.clock.now_ms();
        let unencodable = |error: prkdb_types::BatchError| {
            Failure::of(error.code(), format!("encode a batch: {error}"))
        };
        builder
            .push_with(now_ms, record.key.as_deref(), record.value.as_deref(), headers)
            .map_err(unencodable)?;
        slot.send(builder.finish_bytes().map_err(unencodable)?, 1, 0).map_err(failed)?;
        match self.stream.answers.next_ack().await {
            Some(BatchAnswer::Acked(_)) => Ok(()),
            Some(BatchAnswer::Failed(batch)) => Err(failed(batch.error).into()),
            Some(BatchAnswer::NotApplied(_)) | None => Err(failed(ClientError::Closed).into()),
        }
    }

    /// Returns the result of a run that has reached its end.
    ///
    /// # Errors
    /// 8 if it has written dead letters.
    pub(super) fn conclude(&self) -> Result {
        let records = match self.written {
            0 => return Ok(()),
            1 => "1 record has failed, and is".to_owned(),
            count => format!("{count} records have failed, and are"),
        };
        Err(Failure::partial(format!("--exec: {records} now in {}", self.name)).into())
    }
}

/// The usual hint for a missing collection would create one with a key index.
fn failure(error: &ClientError, name: &str) -> Failure {
    let failure = session::failure(error);
    match error.code() {
        ErrorCode::CollectionNotFound => {
            failure.hint(format!("prkdb collection create {} --no-index", quoted(name.as_ref())))
        }
        ErrorCode::MessageTooLarge => failure
            .hint("raise prkdb serve --max-message, or skip the record with prkdb reset-offset"),
        _ => failure,
    }
}

impl Stream {
    async fn open(session: &Session, name: &str, source: &str) -> Result<Self> {
        let client = session.client().await?;
        let partitions = client.partitions_to_write(name).await;
        let partitions =
            partitions.map_err(|error| failure(&error, name).context("--dead-letters"))?;
        let settings = partitions.collection().settings.unwrap_or_default();
        let obstacle = if name.eq_ignore_ascii_case(source) {
            Some("is the collection that is read")
        } else if settings.key_index() != wire::KeyIndex::Off {
            Some("has a key index, so dead letters with the same key would replace each other")
        } else if settings.cleanup() == wire::Cleanup::Compact {
            Some("is compacted, so dead letters with the same key would replace each other")
        } else {
            None
        };
        if let Some(obstacle) = obstacle {
            let message = format!("--dead-letters: collection '{name}' {obstacle}");
            let hint = "create a collection for them: prkdb collection create NAME --no-index";
            return Err(Failure::unsuitable(message).hint(hint).into());
        }
        let options = WriterOptions { purpose: Purpose::Events, ..WriterOptions::default() };
        let (writer, answers) = open_writer(session, &client, name, options).await?;
        Ok(Self { writer, answers, partitions })
    }

    /// Returns the partition of a dead letter, which keeps the records of a key, or of a partition without keys, in order.
    fn partition(&self, record: &ConsumedRecord) -> u32 {
        match record.key.as_ref().filter(|key| !key.is_empty()) {
            Some(key) => self.partitions.of(key),
            None => record.partition % self.partitions.count().max(1),
        }
    }
}
