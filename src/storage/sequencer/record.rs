//! The batch that a write of one key becomes, alone or in a run.

use bytes::Bytes;
use prkdb_types::{
    Batch, BatchBuilder, Compression, ProducerStamp,
    headers::{self, Ttl, TtlText},
};

use super::{Verdict, frames::invalid, refused, transaction::RECORD_BYTES};

/// The fields of a single-key write, besides its value.
pub(super) struct Record<'a> {
    pub(super) timestamp_ms: i64,
    pub(super) key: &'a [u8],
    pub(super) ttl: Option<Ttl>,
    pub(super) headers: &'a [(String, Bytes)],
}

impl Record<'_> {
    pub(super) fn batch(
        &self,
        producer: Option<ProducerStamp>,
        value: Option<&[u8]>,
    ) -> Result<Batch, Verdict> {
        let stamp = producer.unwrap_or(ProducerStamp::NONE);
        let text = self.ttl.map(TtlText::new);
        let ttl = text.as_ref().map(|text| (headers::TTL_MS, text.as_bytes()));
        let others = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref()));
        // Allocates nothing if there are none.
        let headers: Vec<(&str, &[u8])> = others.chain(ttl).collect();
        Batch::single(stamp, self.timestamp_ms, Some(self.key), value, &headers)
            .map_err(|error| refused(error.code(), error.to_string()))
    }
}

/// Returns the batch of a run, given each record with its value. These records have no other header than their time to live.
pub(super) fn shared_batch<'a>(
    stamp: ProducerStamp,
    records: impl Iterator<Item = (Record<'a>, Option<&'a [u8]>)> + Clone,
) -> Result<Batch, Verdict> {
    let sizes = records.clone().map(|(it, value)| it.key.len() + value.map_or(0, <[u8]>::len));
    let bytes = sizes.map(|bytes| RECORD_BYTES + bytes).sum();
    let mut builder = BatchBuilder::with_capacity(stamp, Compression::None, bytes);
    for (record, value) in records {
        let text = record.ttl.map(TtlText::new);
        let ttl = text.as_ref().map(|text| (headers::TTL_MS, text.as_bytes()));
        builder
            .push(record.timestamp_ms, Some(record.key), value, ttl.as_slice())
            .map_err(invalid)?;
    }
    builder.finish().map_err(invalid)
}
