//! How a node becomes a member.
//!
//! An empty node bootstraps a cluster or finds one (`bootstrap`), and asks to join (`joining`). The leader of shard 0 decides
//! (`admission`, `duplicates`, `former`), and records the member (`intake`). `init`, `callers` and `lone` stop a node that would
//! serve a cluster of its own by mistake, and `twins` stops a second process of one member.

pub(super) mod admission;
pub(super) mod bootstrap;
pub(super) mod callers;
pub(super) mod duplicates;
pub(super) mod former;
mod init;
pub(super) mod intake;
pub(super) mod joining;
pub(super) mod lone;
pub(super) mod twins;
