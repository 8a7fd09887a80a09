//! Groups with Kafka's classic protocol: members join in generations, and one of them assigns the partitions.
//!
//! - `state`: the content of the group's row. `machine`: the protocol; pure, with the time as an argument.
//! - `driver`: one task for each group, which stores each change before it answers.
//! - `offsets`: commits, which are checked against the row.
//!
//! The next coordinator continues from the row, so a change of leader causes no rebalance.

mod driver;
mod machine;
#[cfg(test)]
mod model;
mod offsets;
mod out_of_range;
mod state;

use bytes::Bytes;

pub(super) use driver::Drivers;
pub(super) use machine::{GROUP_BYTES_MAX, MEMBERS_MAX};
pub(crate) use offsets::pending_rows;
pub use offsets::{Offset, commit, delete_offsets, read};
pub(super) use state::read_by;
pub use state::{ClassicGroup, ClassicMember, Phase, Protocol};

use super::{COLLECTION, check_coordinates, commits::admit, settings};
use crate::{catalog, context::Context, outcome::Failure, security::Action};

/// How a member names itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// Member id; empty at the first join.
    pub member: String,
    /// Instance id of a static member; otherwise empty.
    pub instance: String,
    /// The generation that the member is in; negative for none.
    pub generation: i32,
}

/// A request of a member.
#[derive(Clone, Debug)]
pub enum Request {
    /// Joins the next generation.
    Join(Box<Join>),
    /// Asks for the assignment. The leader sends those of all members.
    Sync(Vec<(String, Bytes)>),
    /// Extends the session.
    Heartbeat,
    /// Leaves the group.
    Leave,
}

/// A request to join.
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// The member's settings.
    pub member: ClassicMember,
    /// Such as `consumer`; all members have the same.
    pub protocol_type: String,
    /// The id that the member gets if it has none.
    pub new_id: String,
    /// Whether a new member must repeat the request with its id.
    pub confirms_id: bool,
    /// Whether a static leader that returns can be instructed to keep the assignment.
    pub can_skip_assignment: bool,
    /// Set by the coordinator if a static member that returns cannot keep its assignment.
    pub needs_assignment: bool,
}

/// The answer to a request; each kind of request fills its own fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The current generation.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen protocol.
    pub protocol: String,
    /// Id of the leader.
    pub leader: String,
    /// Id of the caller.
    pub member: String,
    /// For the leader: id, instance id and metadata of all members.
    pub members: Vec<(String, String, Bytes)>,
    /// Whether the leader must not compute an assignment.
    pub skips_assignment: bool,
    /// The caller's assignment.
    pub assignment: Bytes,
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member must join again with this id.
    MemberIdRequired(String),
    /// The group has no such member.
    UnknownMember,
    /// The member is in another generation.
    IllegalGeneration,
    /// The member must join again.
    Rebalancing,
    /// Another member has the instance id now.
    Fenced,
    /// A running member has the instance id.
    InstanceInUse,
    /// The member must give up its partitions, and join again.
    FencedEpoch,
    /// The member must send the commit again, with the epoch of its next heartbeat.
    StaleEpoch,
    /// The member shares no protocol with the group.
    InconsistentProtocol,
    /// The group has as many members as it can have.
    Full,
    /// Members read the collection.
    Subscribed,
    /// The node cannot serve the request.
    Failed(Failure),
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Passes a request to a group, and waits for the answer: a join waits for the other members.
///
/// # Errors
/// A [`Refusal`].
pub async fn ask(
    context: &Context,
    group: &str,
    caller: Caller,
    request: Request,
) -> Result<Answer, Refusal> {
    admit_member(context, group).await?;
    context.node.coordinator().classic.ask(&context.node, group, caller, request).await
}

pub(super) async fn admit_member(context: &Context, group: &str) -> Result<(), Failure> {
    admit(context, Action::Commit, group)?;
    catalog::ensure_internal(&context.node, COLLECTION, settings()).await?;
    // The new collection may have put the group into a shard that another node leads.
    check_coordinates(&context.node, Some(group))
}
