//! The content of a log object: committed entries of one shard, without anything that differs between replicas.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use prkdb_storage::log::entry::{Entry, Frame, LogId, Payload, Write};
use prkdb_types::{Batch, Crc32c};

use crate::{Error, Folder, LogObject, Result, names, object::take};

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

fn short(len: usize) -> u32 {
    u32::try_from(len).expect("an entry is far below 4 GiB: the sequencer bounds it")
}

/// Appends an entry to the content of an object. The log that takes it finds out itself whether it is void.
pub fn encode(entry: &Entry, to: &mut Vec<u8>) {
    to.put_u64_le(entry.id.term);
    to.put_u64_le(entry.id.index);
    match &entry.payload {
        Payload::Blank => to.put_u8(BLANK),
        Payload::Membership(bytes) => {
            to.put_u8(MEMBERSHIP);
            to.put_u32_le(short(bytes.len()));
            to.put_slice(bytes);
        }
        Payload::Normal(write) => {
            to.put_u8(NORMAL);
            to.put_u64_le(write.sequencer_term);
            to.put_u64_le(write.sequence);
            to.put_i64_le(write.append_time_ms);
            to.put_u32_le(short(write.frames.len()));
            for frame in &write.frames {
                to.put_u32_le(frame.partition);
                to.put_u32_le(frame.record_count);
                to.put_u64_le(frame.base_offset);
                to.put_u32_le(short(frame.batch.len()));
                to.put_slice(frame.batch.head());
                to.put_slice(frame.batch.tail());
            }
        }
    }
}

/// Returns a checksum that all replicas agree on; `None` for an entry without records.
pub fn checksum(entry: &Entry) -> Option<u32> {
    let Payload::Normal(write) = &entry.payload else { return None };
    let mut crc = Crc32c::new();
    crc.update(&entry.id.term.to_le_bytes());
    crc.update(&write.append_time_ms.to_le_bytes());
    for frame in &write.frames {
        crc.update(&frame.partition.to_le_bytes());
        // The head has the checksum of the rest.
        crc.update(frame.batch.head());
    }
    Some(crc.finish())
}

fn sized(from: &mut Bytes) -> Option<Bytes> {
    let len = from.try_get_u32_le().ok()?;
    take(from, len as usize)
}

fn decode_frame(from: &mut Bytes) -> Option<Frame> {
    let (partition, record_count) = (from.try_get_u32_le().ok()?, from.try_get_u32_le().ok()?);
    let base_offset = from.try_get_u64_le().ok()?;
    let batch = Batch::parse(sized(from)?).ok()?;
    batch.verify_crc().ok()?;
    Some(Frame { partition, record_count, base_offset, batch })
}

fn decode_entry(from: &mut Bytes) -> Option<Entry> {
    let id = LogId { term: from.try_get_u64_le().ok()?, index: from.try_get_u64_le().ok()? };
    let payload = match from.try_get_u8().ok()? {
        BLANK => Payload::Blank,
        MEMBERSHIP => Payload::Membership(sized(from)?),
        NORMAL => {
            let sequencer_term = from.try_get_u64_le().ok()?;
            let sequence = from.try_get_u64_le().ok()?;
            let append_time_ms = from.try_get_i64_le().ok()?;
            let count = from.try_get_u32_le().ok()?;
            let frames = (0..count).map(|_| decode_frame(from)).collect::<Option<_>>()?;
            Payload::Normal(Arc::new(Write { sequencer_term, sequence, append_time_ms, frames }))
        }
        _ => return None,
    };
    Some(Entry { id, is_void: false, payload })
}

/// Returns the entries of an object; `None` unless they are those that its page names.
pub(crate) fn decode(object: &LogObject, mut content: Bytes) -> Option<Vec<Entry>> {
    let entries = (object.first..=object.last)
        .map(|index| decode_entry(&mut content).filter(|entry| entry.id.index == index))
        .collect();
    if content.is_empty() { entries } else { None }
}

impl Folder {
    /// Stores encoded entries, for the page with this number.
    pub async fn put_log(
        &self,
        (shard, page): (u32, u64),
        (first, last): (u64, u64),
        content: Vec<u8>,
    ) -> Result<LogObject> {
        let (name, bytes) = (names::of_shard(names::LOG, shard, last, page)?, content.len() as u64);
        self.put(&name, content).await?;
        Ok(LogObject { name, first, last, bytes })
    }

    pub(crate) async fn read_log(&self, object: LogObject) -> Result<Vec<Entry>> {
        let (content, name) = (self.read(&object.name).await?, self.path(&object.name));
        let entries = crate::blocking(move || decode(&object, content)).await?;
        entries.ok_or_else(|| {
            Error::damaged(&name, "does not contain the entries that its journal page lists")
        })
    }
}
