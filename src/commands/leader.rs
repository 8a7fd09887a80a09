//! `prkdb leader`: shows or transfers the leadership.

use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

use crate::support::{output::Object, session::Session};

const EXAMPLES: &str = "\
Examples:
  prkdb leader show
  prkdb leader transfer --to 2";

/// Arguments of `leader`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the leader
    Show(ShowArgs),
    /// Transfer the leadership to another node
    Transfer(TransferArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb leader show")]
struct ShowArgs {}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb leader transfer\n  prkdb leader transfer --to 2")]
struct TransferArgs {
    /// ID of the new leader [default: the most up-to-date follower]
    #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
}

/// Runs `leader`.
///
/// # Errors
/// 3 if the node is no member, 7 if it cannot lead.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    if matches!(args.command, Command::Transfer(_)) {
        session.confirmation.routine("transfer the leadership")?;
    }
    let client = session.client().await?;
    match args.command {
        Command::Show(ShowArgs {}) => {
            let members = client.list_members().await?;
            let leader = members.into_iter().find(|member| member.is_leader);
            let leader = leader
                .ok_or_else(|| Failure::of(ErrorCode::NoLeader, "the cluster has no leader"))?;
            if session.output.options.format.is_json() {
                let mut document = Object::document("prkdb.leader-show/1");
                document.add("node", leader.node).add("address", leader.address);
                return session.output.document(&document);
            }
            session.output.line(&format!("node {} ({})", leader.node, leader.address))
        }
        Command::Transfer(TransferArgs { to }) => {
            let leader = client.transfer_leader(to).await?;
            let mut document = Object::document("prkdb.leader-transfer/1");
            document.add("node", leader);
            session.output.done(&document, &format!("node {leader} leads"))
        }
    }
}
