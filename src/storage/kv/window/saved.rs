//! The producers' windows in a checkpoint, the longest idle first, which preserves the order of eviction.

use prkdb_types::limits::PRODUCER_WINDOW_BATCHES;

use super::{ProducerKey, Remembered, Window, Windows};
use crate::checkpoint::codec::{Malformed, Put as _, Take};

impl Windows {
    /// Adds all windows to sections of about `bytes` bytes each.
    pub(crate) fn save(&self, bytes: usize) -> Vec<Vec<u8>> {
        let mut sections = Vec::new();
        let mut section = Vec::new();
        for (key, window) in self.table.oldest_first() {
            window.save(key, &mut section);
            if section.len() >= bytes {
                sections.push(std::mem::take(&mut section));
            }
        }
        if !section.is_empty() {
            sections.push(section);
        }
        sections
    }

    /// Adds the windows of a section after those that are there.
    pub(crate) fn load(&mut self, mut from: Take<'_>) -> Result<(), Malformed> {
        while !from.is_empty() {
            let (key, window) = Window::load(&mut from)?;
            if self.get(key).is_some() {
                return Err(Malformed);
            }
            self.change(key, |own| *own = window);
        }
        Ok(())
    }

    /// Encodes about `bytes` bytes of the windows of a partition, from a producer on. Also returns the next producer.
    pub(crate) fn save_of(
        &self,
        partition: u32,
        producer: i64,
        bytes: usize,
    ) -> (Vec<u8>, Option<i64>) {
        let mut section = Vec::new();
        for (key, window) in self.table.of_partition(partition, producer) {
            if section.len() >= bytes {
                return (section, Some(key.producer));
            }
            window.save(key, &mut section);
        }
        (section, None)
    }

    /// Gives a partition the windows that [`Windows::save_of`] has encoded in another shard.
    pub(crate) fn adopt(
        &mut self,
        partition: u32,
        mut from: Take<'_>,
        now_ms: i64,
    ) -> Result<(), Malformed> {
        while !from.is_empty() {
            let (key, window) = Window::load(&mut from)?;
            self.change(ProducerKey { partition, ..key }, |own| *own = window);
            self.forget(now_ms);
        }
        Ok(())
    }
}

impl Window {
    fn save(&self, key: ProducerKey, to: &mut Vec<u8>) {
        to.put_number(key.partition.into());
        to.put_signed(key.producer);
        to.put_signed(self.epoch.into());
        to.put_signed(self.at_ms());
        to.put_number(self.batches.len() as u64);
        for batch in &self.batches {
            to.put_signed(batch.sequence.into());
            to.put_number(batch.count.into());
            to.extend_from_slice(&batch.crc.to_le_bytes());
            to.put_number(batch.base_offset);
            to.put_number(batch.entry);
            to.put_signed(batch.append_time_ms);
        }
    }

    fn load(from: &mut Take<'_>) -> Result<(ProducerKey, Self), Malformed> {
        let key = ProducerKey { partition: from.narrow()?, producer: from.signed()? };
        let epoch = i16::try_from(from.signed()?).map_err(|_| Malformed)?;
        // The time of the last batch, once more.
        from.signed()?;
        let mut batches = Vec::new();
        for _ in 0..from.count()? {
            batches.push(Remembered {
                sequence: i32::try_from(from.signed()?).map_err(|_| Malformed)?,
                count: from.narrow()?,
                crc: u32::from_le_bytes(from.array()?),
                base_offset: from.number()?,
                entry: from.number()?,
                append_time_ms: from.signed()?,
            });
        }
        if batches.len() > PRODUCER_WINDOW_BATCHES {
            return Err(Malformed);
        }
        Ok((key, Self { epoch, batches: batches.as_slice().into() }))
    }
}
