//! Checkpoints: the state of a shard at one entry, so that a start reads the tail of the log and not its
//! history.
//!
//! A checkpoint is written concurrently with the log: small parts are encoded under the state's
//! lock, and key indexes from their roots. It is synced before the `MANIFEST` names it, and the
//! older one is removed after that. A cleaned log cannot be opened without its checkpoint. Any
//! other shard is rebuilt from its whole log if the manifest or checkpoint is damaged or missing.
//! The manifest's synced LSN is always trusted.
//!
//! The bytes are described in `docs/internals/checkpoints.md`.
//!
//! - `codec`: numbers and byte strings.
//! - `file`: sections with checksums.
//! - `keys`: a key index as sections. `sums`: the checksums of its records.
//! - `manifest`: the current files, and where reading begins.
//! - `job`: writes both. `load`: reads them. `version`: which snapshot a manifest is.
//! - `memory`: encodes both without a disk.
//! - `scan`: checks the files of a copy while they pass by.
//! - `renumber`: gives the segments of another log numbers of this one.

pub(crate) mod codec;
mod file;
mod job;
mod keys;
mod load;
mod manifest;
mod memory;
mod renumber;
mod scan;
mod sums;
mod version;

pub(crate) use job::{Capture, checkpoint_room, write_checkpoint};
pub use job::{CheckpointDone, CheckpointJob, CheckpointResult, Finished as CheckpointFinished};
pub(crate) use load::{Loaded, Opened, find, load_copy, refuse_history};
pub(crate) use manifest::{
    MANIFEST, Manifest, adopt, checkpoint_name, commit, current, is_checkpoint, stage,
};
pub(crate) use memory::InMemory;
pub(crate) use renumber::Renumber;
pub use scan::CopyScan;
pub(crate) use version::Verifier;
pub use version::{SnapshotFile, SnapshotReport, SnapshotVersion, inspect_snapshot};
