//! Options of `consumer`.

use prkdb_client::wire::plan_offset_reset_request::Scope;

use crate::{reset_offset::scope, support::complete};

const EXAMPLES: &str = "\
Examples:
  prkdb consumer list
  prkdb consumer describe my-group
  prkdb consumer lag my-group -o json";

/// Arguments of `consumer`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List consumer groups
    List(ListArgs),
    /// Show the committed offset and the lag of each partition
    Describe(DescribeArgs),
    /// Show the lag of each group, which is its number of unread records
    Lag(LagArgs),
    /// List the members of groups, and their partitions
    Members(MembersArgs),
    /// Wait until a group is stable or empty
    Wait(WaitArgs),
    /// Remove a member from a group, and reassign its partitions
    RemoveMember(RemoveMemberArgs),
    /// Delete empty groups and their committed offsets
    Delete(DeleteArgs),
    /// Delete a group's offsets in collections that none of its members reads
    DeleteOffsets(DeleteOffsetsArgs),
    /// List the recent offset resets of a group
    History(HistoryArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb consumer list\n  prkdb consumer list --state stable --sort lag:desc --limit 5"
)]
pub(super) struct ListArgs {
    /// Only groups in one of these states
    #[arg(long, value_name = "empty|balancing|stable", value_delimiter = ',')]
    pub(super) state: Vec<GroupState>,
    /// Only groups that have committed to this collection
    #[arg(long, value_name = "NAME", add = complete::collections())]
    pub(super) topic: Option<String>,
}

/// States of a group, as `consumer list` shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum GroupState {
    /// The group has no members.
    Empty,
    /// Partitions are being reassigned.
    Balancing,
    /// All partitions are assigned.
    Stable,
}

impl GroupState {
    /// Returns the name of the state in requests.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Balancing => "balancing",
            Self::Stable => "stable",
        }
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb consumer describe my-group")]
pub(super) struct DescribeArgs {
    /// Names of the groups
    #[arg(value_name = "GROUP", required = true, add = complete::groups())]
    pub(super) groups: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb consumer lag\n  prkdb consumer lag my-group --fail-above 1000"
)]
pub(super) struct LagArgs {
    /// Names of the groups [default: all]
    #[arg(value_name = "GROUP", add = complete::groups())]
    pub(super) groups: Vec<String>,
    /// Exit with code 10 if the lag of a partition exceeds this number, or if a group is out of range, misses an offset,
    /// or has offsets that you may not see
    #[arg(long, value_name = "N")]
    pub(super) fail_above: Option<u64>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb consumer members my-group")]
pub(super) struct MembersArgs {
    /// Names of the groups [default: all]
    #[arg(value_name = "GROUP", add = complete::groups())]
    pub(super) groups: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb consumer wait my-group --state empty --timeout 60s")]
pub(super) struct WaitArgs {
    /// Name of the group
    #[arg(add = complete::groups())]
    pub(super) group: String,
    /// State to wait for
    #[arg(long, value_name = "empty|stable", value_parser = settled)]
    pub(super) state: GroupState,
    /// Also wait for a group that does not exist yet
    #[arg(long)]
    pub(super) allow_new: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb consumer remove-member my-group pod-3\n\nUse this for a member that has crashed or hangs, instead of waiting for its session timeout. A member that is still running rejoins the group."
)]
pub(super) struct RemoveMemberArgs {
    /// Name of the group
    #[arg(add = complete::groups())]
    pub(super) group: String,
    /// Member ID or instance ID, as shown by `prkdb consumer members`
    pub(super) member: String,
}

/// Parses a state that `wait` can wait for.
fn settled(text: &str) -> Result<GroupState, String> {
    match text {
        "empty" => Ok(GroupState::Empty),
        "stable" => Ok(GroupState::Stable),
        _ => Err("expected empty or stable".to_owned()),
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb consumer delete my-group --yes")]
pub(super) struct DeleteArgs {
    /// Names of the groups
    #[arg(value_name = "GROUP", required = true, add = complete::groups())]
    pub(super) groups: Vec<String>,
    /// Succeed if a group does not exist
    #[arg(long)]
    pub(super) if_exists: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb consumer history my-group")]
pub(super) struct HistoryArgs {
    /// Name of the group
    #[arg(add = complete::groups())]
    pub(super) group: String,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb consumer delete-offsets my-group --topic flights:0,2 --yes"
)]
pub(super) struct DeleteOffsetsArgs {
    /// Name of the group
    #[arg(add = complete::groups())]
    pub(super) group: String,
    /// Collection, or some of its partitions; may be repeated
    #[arg(long = "topic", value_name = "NAME[:P,P-P...]", value_parser = scope, required = true,
        add = complete::collections())]
    pub(super) topics: Vec<Scope>,
}
