//! Sending record batches to the leaders of partitions, in order per partition, applied once.
//!
//! A [`BatchWriter`] hands out a [`Slot`] of a partition: the caller encodes its batch under the slot's producer and
//! sequence and sends it. Answers come from [`BatchAnswers`], in order per partition. A partition whose batch failed is
//! halted, and everything sent after that batch is answered as not applied, until the caller calls
//! [`BatchWriter::resume`].

mod answer;
mod driver;
mod splits;
mod streams;
mod window;
mod writer;

pub use answer::{Acked, BatchAnswer, BatchAnswers, BatchFailed, BatchNotApplied};
pub(crate) use splits::records_of;
pub(crate) use writer::OnTimeout;
pub use writer::{BatchWriter, Purpose, Slot, WriterOptions};

#[cfg(test)]
mod window_tests;
