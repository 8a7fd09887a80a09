//! `prkdb transaction`: lists and aborts the open transactions of Kafka clients, and releases their ids.

use prkdb_client::ErrorCode;
use prkdb_documents::{
    failure::{Failure, Result},
    transactions::{TRANSACTIONS, row},
};

use crate::support::{
    output::Object,
    session::{self, Session},
    stderr::Stderr,
};

const EXAMPLES: &str = "\
Examples:
  prkdb transaction list
  prkdb transaction abort billing
  prkdb transaction release billing";

/// Arguments of `transaction`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the transactions that may be blocking consumers
    List(ListArgs),
    /// Abort an open transaction, and fence its producer
    Abort(AbortArgs),
    /// Release a transactional ID from its owner, so that another user can use it
    Release(ReleaseArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb transaction list")]
struct ListArgs {}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb transaction abort billing")]
struct AbortArgs {
    /// The producer's transactional.id
    id: String,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb transaction release billing")]
struct ReleaseArgs {
    /// The producer's transactional.id
    id: String,
}

/// Runs `transaction`.
///
/// # Errors
/// 3 if the id is not known or has no open transaction to abort, 7 if that commits first.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let (schema, done, id) = match args.command {
        Command::List(_) => return list(session).await,
        Command::Abort(AbortArgs { id }) => {
            abort(session, &id).await?;
            ("prkdb.transaction-abort/1", "aborted the transaction of", id)
        }
        Command::Release(ReleaseArgs { id }) => {
            let client = session.client().await?;
            session.writing(client.release_transactional_id(&id)).await?;
            ("prkdb.transaction-release/1", "released the transactional id", id)
        }
    };
    if session.output.options.format.is_json() {
        let mut document = Object::document(schema);
        document.add("id", id.as_str());
        return session.output.document(&document);
    }
    session.output.confirmation(&format!("{done} {}", id.escape_debug()))
}

async fn list(session: &mut Session) -> Result {
    session.output.begin(TRANSACTIONS)?;
    let client = session.client().await?;
    let open = client.list_transactions().await?;
    session.output.list(TRANSACTIONS, open.iter().map(row).collect(), &session.stderr)
}

async fn abort(session: &mut Session, id: &str) -> Result {
    let client = session.client().await?;
    let open = client.list_transactions().await.map_err(|error| match error.code() {
        ErrorCode::PermissionDenied => {
            session::failure(&error).hint("an abort needs the role admin")
        }
        _ => session::failure(&error),
    })?;
    let listed = open.iter().find(|transaction| transaction.id == id).ok_or_else(|| {
        Failure::of(ErrorCode::KeyNotFound, format!("'{id}' has no open transaction"))
            .hint("prkdb transaction list")
    })?;
    Ok(session.writing(client.abort_transaction(listed)).await?)
}

/// Warns that a partition ends at an offset for its readers. An `id` that is not known is empty.
pub(crate) fn warn_open(
    stderr: Stderr,
    (collection, partition): (&str, u32),
    offset: u64,
    id: &str,
) {
    let named = if id.is_empty() {
        "an open transaction".to_owned()
    } else {
        format!("the open transaction '{id}'")
    };
    stderr.warning(&format!(
        "{collection}/{partition} stops at offset {offset}: later records wait for {named} (prkdb transaction list)"
    ));
}
