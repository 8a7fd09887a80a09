//! `prkdb transaction`: lists and aborts the open transactions of Kafka clients.

use prkdb_client::{ErrorCode, latest::wire::OpenTransaction};
use prkdb_documents::failure::{Failure, Result};

use crate::support::{
    output::{Cell, Column, Kind, Listing, Object},
    session::{self, Session},
    stderr::Stderr,
};

const EXAMPLES: &str = "\
Examples:
  prkdb transaction list
  prkdb transaction abort billing";

const TRANSACTIONS: Listing = Listing {
    schema: "prkdb.transaction-list/1",
    columns: &[
        Column::new("ID", "id", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
        Column::new("AGE", "age", Kind::Duration),
        Column::new("TIMEOUT", "timeout", Kind::Duration),
        Column::new("OWNER", "owner", Kind::Text),
        Column::new("PARTITIONS", "partitions", Kind::Text),
    ],
    empty: "(no open transactions)",
};

/// Arguments of `transaction`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the transactions that readers may be waiting for
    List(ListArgs),
    /// Abort an open transaction, and fence its producer
    Abort(AbortArgs),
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

/// Runs `transaction`.
///
/// # Errors
/// 3 if the id has no open transaction, 7 if it commits first.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    if matches!(args.command, Command::List(_)) {
        session.output.begin(TRANSACTIONS)?;
    }
    let client = session.client().await?;
    let open =
        client.latest().list_transactions().await.map_err(|error| session::failure(&error))?;
    let Command::Abort(AbortArgs { id }) = args.command else {
        return session.output.list(TRANSACTIONS, open.iter().map(row).collect(), &session.stderr);
    };
    let listed = open.iter().find(|transaction| transaction.id == id).ok_or_else(|| {
        Failure::of(ErrorCode::KeyNotFound, format!("'{id}' has no open transaction"))
            .hint("prkdb transaction list")
    })?;
    let aborted = session.writing(client.latest().abort_transaction(listed)).await;
    aborted.map_err(|error| session::failure(&error))?;
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.transaction-abort/1");
        document.add("id", id.as_str());
        return session.output.document(&document);
    }
    session.output.confirmation(&format!("aborted the transaction of {}", id.escape_debug()))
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

fn row(transaction: &OpenTransaction) -> Vec<Cell> {
    let partitions =
        transaction.partitions.iter().map(|it| format!("{}/{}", it.collection, it.number));
    vec![
        Cell::from(transaction.id.as_str()),
        Cell::from(transaction.state.as_str()),
        Cell::Duration(transaction.age_ms),
        Cell::Duration(transaction.timeout_ms.into()),
        if transaction.owner.is_empty() {
            Cell::Absent
        } else {
            Cell::from(transaction.owner.as_str())
        },
        Cell::from(partitions.collect::<Vec<_>>().join(", ").as_str()),
    ]
}
