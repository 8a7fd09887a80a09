//! Sending records: the caller makes one call per record, and the producer builds, sends and tracks the batches.
//!
//! A [`Producer`] keeps a queue of batches for each partition. A record is encoded into the last of them at once; a
//! task takes batches out as the windows of their partitions have room, and another sets each batch's outcome, which
//! the [`Delivery`] of each record refers to.

mod options;
mod record;

mod delivery;
mod handle;

mod outbox;
mod queue;
mod settings;

pub use delivery::{Delivered, Delivery};
pub use handle::{Producer, ProducerCounts};
pub use options::ProducerOptions;
pub use record::Record;
