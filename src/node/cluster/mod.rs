//! How nodes become one cluster, and stay one.
//!
//! A node that has no data directory yet asks its peers for their identity (`introduction`) and then either creates the
//! cluster or joins it (`bootstrap`). It asks to be a member (`joining`), and the leader makes it one (`admission`).
//! Operators change the membership (`changes`). One node leads all shards, until an operator spreads them (`balance`,
//! `leaders`). Each node finds out where the others are (`addresses`).
//!
//! Does not know: the requests of clients.

mod addresses;
mod admission;
mod balance;
mod bootstrap;
mod brokers;
mod changes;
mod ends;
mod introduction;
mod joining;
mod leaders;
mod levels;

pub(super) use addresses::keep_addresses;
pub(super) use admission::{Candidates, VOTERS_MAX, admit_candidates};
pub use balance::LeaderMove;
pub(super) use balance::let_lead;
pub(super) use bootstrap::{Role, check_peers, meet};
pub(super) use brokers::Brokers;
pub use changes::{Removal, Voters};
pub(super) use joining::{Adoption, check_directory, stay_member};
pub(super) use leaders::{keep_leaderships, lead_as_last_resort, leave};
pub(super) use levels::Levels;
