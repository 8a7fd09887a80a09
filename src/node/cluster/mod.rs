//! How nodes become one cluster, and stay one.
//!
//! A node that has no data directory yet asks its peers for their identity (`introduction`) and then either creates the
//! cluster or joins it (`bootstrap`). It asks to be a member (`joining`), and the leader makes it one (`admission`, `intake`).
//! Operators change the membership (`changes`). One node leads all shards, until an operator spreads them (`balance`,
//! `leaders`). Each node finds out where the others are (`addresses`), and what they store (`reports`). A node with a damaged
//! or lost replica starts a new one (`repair`), which the shard's leader puts in the old one's place (`replacing`).
//!
//! Once an operator has stored a layout (`placing`, by `plan`), each data shard is on some nodes only. Nodes start and delete
//! their replicas (`moving`), each shard's leader changes its own members (`arranging`), and the leader of the metadata shard
//! replaces dead nodes (`layout_upkeep`), lets a new shard that has lost a node begin again (`founding`), and spreads its own votes
//! (`voting`). No command takes a node that a shard needs (`spare`). After the loss of a majority, an operator lets the
//! rest go on (`recovery`). Pure functions decide each change of a shard's members (`next_change`).
//!
//! Does not know: the requests of clients.

mod addresses;
mod admission;
mod balance;
mod bootstrap;
mod brokers;
mod callers;
mod changes;
mod duplicates;
mod eligibility;
mod ends;
mod former;
mod founding;
mod intake;
mod introduction;
mod joining;
mod layout_upkeep;
mod leaders;
mod levels;
mod links;
mod lone;
mod moving;
mod next_change;
mod placing;
mod plan;
mod quorum;
mod reconciler;
pub(crate) mod recovery;
mod repair;
mod replacing;
mod reports;
pub(crate) mod shard_list;
mod spare;
mod survey;
mod voting;

pub(super) use addresses::probe_members;
pub(super) use admission::VOTERS_MAX;
pub(super) use bootstrap::{Role, check_peers, meet};
pub use changes::{Added, Removal, Voters};
pub(super) use duplicates::removal_command;
pub(super) use ends::check_directory;
pub(super) use intake::admit_candidates;
pub(super) use joining::stay_member;
pub(super) use layout_upkeep::keep_layout;
pub(super) use leaders::{hand_over, keep_leaderships, leave};
pub(super) use levels::{check_stored_level, keep_level};
pub(super) use lone::check_lone;
pub use placing::Retirement;
pub use quorum::{Quorum, QuorumMember};
pub use recovery::recover;
pub(super) use repair::{Repair, keep_replicas_sound, watch_replicas};
pub(super) use reports::announce_changes;
pub use survey::{Best, Survey};

use self::{admission::Candidates, brokers::Brokers, joining::Adoption};
use crate::Node;

/// The state of joins, changes and repairs. What other nodes have said is in [`crate::peers`].
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    candidates: Candidates,
    adoption: Adoption,
    member_changes: tokio::sync::Mutex<()>,
    brokers: Brokers,
    callers: callers::Callers,
    repairs: repair::Repairs,
}

/// The cluster as one node sees it. Each file of this folder adds the operations of its subject.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    node: &'a Node,
    candidates: &'a Candidates,
    pub(crate) adoption: &'a Adoption,
    /// Held while an operator changes the membership.
    member_changes: &'a tokio::sync::Mutex<()>,
    brokers: &'a Brokers,
    callers: &'a callers::Callers,
    pub(crate) repairs: &'a repair::Repairs,
}

impl ClusterState {
    pub(crate) fn of<'a>(&'a self, node: &'a Node) -> Cluster<'a> {
        let Self { candidates, adoption, member_changes, brokers, callers, repairs } = self;
        Cluster { node, candidates, adoption, member_changes, brokers, callers, repairs }
    }
}
