//! How nodes become one cluster, and stay one.
//!
//! The membership of shard 0 is the only record of members, roles and addresses. Joining nodes (`join`) and operators
//! (`changes`, `switch`) change it, and each shard's leader makes its replicas match it (`reconciler`, by `next_change`). `place` decides
//! which nodes store a shard, and `lead` which node leads it.
//!
//! Each node finds out who and where the others are (`introduction`, `addresses`), and what they store (`reports`). A node with
//! a damaged or lost replica starts a new one (`repair`), which the shard's leader puts in the old one's place (`replacing`). One function
//! decides the faults of a voter (`voters`), and no command takes a node that a shard needs (`spare`).
//! After the loss of a majority, an operator lets the rest continue (`recovery`).
//!
//! Does not know: the requests of clients.

mod addresses;
mod brokers;
mod changes;
mod ends;
mod introduction;
mod join;
mod lead;
mod levels;
mod links;
mod next_change;
mod place;
mod quorum;
mod reconciler;
pub(crate) mod recovery;
mod repair;
mod replacing;
mod reports;
pub(crate) mod shard_list;
mod spare;
mod survey;
mod switch;
mod upgrade;
mod view;
pub(crate) mod voters;

pub(super) use addresses::{check_advertised, probe_members};
pub use changes::{Added, Removal, Voters};
pub(super) use ends::check_directory;
pub(super) use join::{
    admission::VOTERS_MAX,
    bootstrap::{Role, adopt_time_of_member, check_peers, meet},
    duplicates::removal_command,
    intake::admit_candidates,
    joining::stay_member,
    lone::{check_lone, warn_of_ignored_option},
    twins::check_logged_address,
};
pub(super) use lead::aside::step_aside;
pub(super) use lead::leaders::{hand_over, keep_leaderships, leave};
pub use levels::unfinished_upgrade;
pub(super) use levels::{check_stored_level, keep_level};
pub(super) use links::probe_links;
pub(super) use place::layout_upkeep::keep_layout;
pub use place::placing::Retirement;
pub use quorum::{Quorum, QuorumMember};
pub use recovery::recover;
pub(super) use repair::{NO_LEADER_FOR_REPAIR, Repair, keep_replicas_sound, watch_replicas};
pub(super) use reports::announce_changes;
pub use survey::{Best, Survey};
pub(super) use upgrade::reach_previous_level;

use self::{
    brokers::Brokers,
    join::{admission::Candidates, joining::Adoption},
};
use crate::Node;

/// The state of joins, changes and repairs. What other nodes have said is in [`crate::peers`].
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    candidates: Candidates,
    adoption: Adoption,
    member_changes: tokio::sync::Mutex<()>,
    brokers: Brokers,
    callers: join::callers::Callers,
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
    callers: &'a join::callers::Callers,
    pub(crate) repairs: &'a repair::Repairs,
}

impl ClusterState {
    pub(crate) fn of<'a>(&'a self, node: &'a Node) -> Cluster<'a> {
        let Self { candidates, adoption, member_changes, brokers, callers, repairs, .. } = self;
        Cluster { node, candidates, adoption, member_changes, brokers, callers, repairs }
    }
}
