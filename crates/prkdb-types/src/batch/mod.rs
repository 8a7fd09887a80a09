//! Record batches: the unit of compression, idempotence and transfer.
//!
//! One binary form on the wire, in the log and on disk: Kafka's RecordBatch, version 2, a public
//! format (big-endian inside). Its checksum covers everything from the attributes on; base offset
//! and leader epoch lie before that, so a server stamps them without touching the payload. That is
//! why a [`Batch`] keeps its first 21 bytes apart from the rest.
//!
//! A batch is encoded once, by its producer, and from then on only checked, stamped and copied. No length is trusted
//! before it has been checked against the bytes that are there.

mod error;
mod simple;
mod varint;

mod header;

mod record;

mod cursor;

mod batches;
mod builder;
mod check;
mod compress;
#[doc(hidden)]
pub mod mirrored;
mod retain;

pub use batches::Batches;
pub use builder::{BatchBuilder, ProducerStamp, sequence_after};
pub use check::{
    CheckedBatch, InputError, KeyRules, Keyless, check_key, check_partition, check_value,
};
pub use compress::{Compression, DecompressLimit};
pub use cursor::{RecordCursor, SharedHeaders, SharedRecord};
pub use error::{BatchError, RecordProblem};
pub use header::{Batch, BatchHeader, HEAD_LEN, HEADER_LEN};
pub use record::{HeaderIter, RecordIter, RecordView, Records};
pub use retain::Retained;
