//! The archive: its objects, its journal, the stores that hold them, and the way from a point back to shards.
//!
//! `docs/internals/archive.md` describes the formats and the protocol.
//!
//! Does not know: the node, Raft, terminals.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]

pub mod base;
pub mod entries;
mod error;
mod folder;
mod journal;
mod location;
pub mod moment;
mod names;
mod object;
mod page;
pub mod plan;
pub mod restore;
pub mod store;
pub mod sweep;
#[cfg(test)]
mod tests;
pub mod verify;

pub use error::{Error, Result};
pub use folder::Folder;
pub use location::Location;
pub use object::OBJECT_BYTES;
pub use page::{Base, Gap, LogObject, Mark, Page, Point, Row};
pub use store::Archive;

/// Runs work that uses the disk or much processor time.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    Ok(tokio::task::spawn_blocking(work).await?)
}
