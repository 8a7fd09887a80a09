//! The process of `prkdb mirror`: it reads a [`Source`], and writes through the service `Mirrors` of a [`Target`].
//!
//! A mirror has only its source's committed records, each at the source's offset, and stops if the source no longer continues
//! the copy. The process stores nothing: its position is the end of each partition at the target. It never changes the source.
//!
//! Does not know: the node, terminals.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "only other crates of PrkDB use this one"
)]

mod copier;
mod errors;
mod groups;
pub mod kafka;
mod native;
pub mod plan;
pub mod promotion;
mod selection;
pub mod source;
mod streams;
pub mod target;

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use prkdb_documents::failure::Failure;

pub use self::{
    copier::{Copier, Summary},
    native::NativeSource,
    selection::Patterns,
    source::Source,
    target::Target,
};

pub type Result<T> = std::result::Result<T, Failure>;
/// A request to a source or a target.
pub type Call<'a, T> = LocalBoxFuture<'a, Result<T>>;
/// A request for several items, each of which succeeds or fails separately. The results are in the order of the items.
pub type Calls<'a, T> = LocalBoxFuture<'a, Vec<Result<T>>>;

/// The most requests that are sent at once for different collections or groups.
const REQUESTS_AT_ONCE: usize = 16;

/// What is copied, and for how long.
#[derive(Clone, Debug)]
pub struct Options {
    pub topics: Patterns,
    pub skipped_groups: Patterns,
    /// New mirrors of compacted Kafka topics get no key index.
    pub no_index: bool,
    /// Stop after the records that were committed at the start.
    pub exits_at_end: bool,
    /// How long a copy that ends waits for an unavailable cluster; `None` is no limit.
    pub timeout: Option<Duration>,
}

/// Receives what the operator should know while a mirror runs.
pub trait Observer {
    /// Something was not copied, or the copy is waiting.
    fn warning(&self, message: &str);
    /// A collection has stopped with an error.
    fn failed(&self, failure: &Failure);
    fn notice(&self, message: &str);
    /// The first copy has got this many of the offsets that were missing at its start.
    fn progress(&self, copied: u64, total: u64);
}
