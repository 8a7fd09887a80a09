//! Sends the complete batches of a pipeline.

use prkdb_client::{ClientError, Slot};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::limits::PRODUCER_WINDOW_BATCHES;

use super::{
    link::{Link, next_answer},
    pipeline::Pipeline,
};
use crate::support::{session, writer::Writer};

impl Pipeline<'_> {
    /// Sends the batches of a lane, as far as the window and the end position allow.
    pub(super) async fn send_waiting(&mut self, partition: usize) -> Result {
        if let Link::Puts(_) = self.link {
            return self.send_puts(partition).await;
        }
        while self.has_next(partition) {
            if !self.lane(partition).returned.is_empty() {
                // The partition has halted: process its remaining answers first.
                self.answer().await?;
                continue;
            }
            let lane = self.lane(partition);
            let under_way = lane.in_flight.len();
            if self.save.is_some()
                && under_way + self.lane(partition).unsaved >= PRODUCER_WINDOW_BATCHES
            {
                self.checkpoint()?;
            }
            if under_way >= self.options.window {
                self.answer().await?;
                continue;
            }
            if let Some(slot) = self.slot(partition).await? {
                self.send(partition, slot)?;
            }
        }
        Ok(())
    }

    fn has_next(&mut self, partition: usize) -> bool {
        let stop_at = self.stop_at;
        self.lane(partition).has_next(stop_at)
    }

    /// Sends the batches of conditional puts, each after the results of the previous one.
    async fn send_puts(&mut self, lane: usize) -> Result {
        while self.has_next(lane) {
            if !self.lane(lane).in_flight.is_empty() {
                self.answer().await?;
            } else if let Some(batch) = self.lane(lane).waiting.pop_front()
                && let Link::Puts(puts) = &mut self.link
            {
                puts.start(&batch);
                self.tally.writer = Some(puts.writer);
                self.lane(lane).in_flight.push_back(batch);
            }
        }
        Ok(())
    }

    /// Waits for room in the window, and processes answers meanwhile; `None` if the partition has halted, or if
    /// sending has stopped before its next batch.
    async fn slot(&mut self, partition: usize) -> Result<Option<Slot>> {
        let Link::Batches { writer, .. } = &self.link else { return Ok(None) };
        let writer = writer.clone();
        let number = u32::try_from(partition).unwrap_or(u32::MAX);
        let slot = writer.slot(number);
        tokio::pin!(slot);
        loop {
            tokio::select! {
                slot = &mut slot => match slot {
                    Ok(slot) => return Ok(Some(slot)),
                    Err(ClientError::Halted { .. }) => {
                        self.answer().await?;
                        return Ok(None);
                    }
                    Err(error) => return Err(session::failure(&error).into()),
                },
                answer = next_answer(&mut self.link) => {
                    self.take(answer)?;
                    if !self.lane(partition).returned.is_empty() || !self.has_next(partition) {
                        return Ok(None);
                    }
                }
            }
        }
    }

    fn send(&mut self, partition: usize, slot: Slot) -> Result {
        let stamp = slot.stamp();
        let compression = self.options.compression;
        let Some(batch) = self.lane(partition).waiting.pop_front() else { return Ok(()) };
        let records = u32::try_from(batch.entries.len()).unwrap_or(u32::MAX);
        let encoded = batch
            .encode(stamp, compression)
            .map_err(|error| Failure::of(error.code(), format!("encode a batch: {error}")))?;
        match slot.send(encoded, records, 0) {
            Ok(()) => {
                self.tally.writer = Some(Writer::of(self.producer_id()));
                self.lane(partition).in_flight.push_back(batch);
            }
            // The partition has halted meanwhile: keep the batch until all answers have arrived.
            Err(ClientError::Halted { .. }) => self.lane(partition).waiting.push_front(batch),
            Err(error) => return Err(session::failure(&error).into()),
        }
        Ok(())
    }
}
