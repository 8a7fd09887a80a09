//! `prkdb get --history`: prints every record of a key that the log still has.

use prkdb_documents::failure::{Failure, Result};
use prkdb_types::{ErrorCode, headers::Operation};

use crate::support::{
    conditional::{Remote, state_to_read},
    log::{Holes, Reader, State},
    output::{Cell, Column, Kind, Listing, escape_bytes},
    session::Session,
};

const HISTORY: Listing = Listing {
    schema: "prkdb.history/1",
    columns: &[
        Column::new("VERSION", "version", Kind::Number),
        Column::new("WRITER", "writer", Kind::Text),
        Column::new("TIMESTAMP", "timestamp", Kind::Time),
        Column::new("VALUE", "value", Kind::Bytes),
        Column::new("OP", "op", Kind::Text),
        Column::new("PARTITION", "partition", Kind::Number),
    ],
    empty: "(no records)",
};
/// The number of columns that formats other than JSON print by default.
const SHOWN: usize = 5;

/// Prints the records of a key, oldest first.
///
/// # Errors
/// 3 if the log has none; 5 if an open transaction hides records until the timeout.
pub(crate) async fn run(session: &mut Session, collection: &str, key: &[u8]) -> Result {
    let shown = if session.output.options.format.is_json() { HISTORY.columns.len() } else { SHOWN };
    let mut rows = session.output.begin_first(HISTORY, shown)?;
    let client = session.client().await?;
    let first = State::of(session, &client, collection).await?;
    let own = client.partitions(collection).await?.of(key);
    // Otherwise, producers may have sent the key to any partition.
    let is_placed = first.has_key_index() && !first.collection.client_partitioner;
    let client = client.with_deadline(None);
    let remote = Remote { session, client: client.clone(), name: collection };
    let lineage: Vec<u32> = Holes::new(&first).lineage(own).collect();
    let is_needed = |number| !is_placed || lineage.contains(&number);
    let state = state_to_read(&remote, &first, is_needed).await?;
    let mut holes = Holes::new(&state);
    let mut spans = state.spans();
    spans.retain(|(number, _)| is_needed(*number));
    let mut reader = Reader::open(session, &client, collection, &spans, Some("reading")).await?;
    let mut is_found = false;
    while reader
        .next(|entry| {
            holes.add_record(entry.partition, entry.offset);
            if entry.key != key {
                return Ok(());
            }
            is_found = true;
            let written = if entry.value.is_some() { "put" } else { "delete" };
            let row = [
                Cell::Number(entry.offset),
                entry.writer_cell(),
                Cell::Time(entry.timestamp_ms),
                entry.value_cell(),
                entry.operation.map_or(written, Operation::name).into(),
                Cell::Number(entry.partition.into()),
            ];
            rows.row(&mut session.output, &row)
        })
        .await?
    {}
    drop(reader);
    spans.iter().for_each(|(number, offsets)| holes.skip_to(*number, offsets.end));
    if is_found {
        rows.end(&mut session.output, &session.stderr)?;
    }
    let end = if is_placed {
        Some(holes.end(own))
    } else {
        spans.iter().map(|(it, _)| holes.end(*it)).max()
    };
    if let Some(end @ 1..) = end {
        session.stderr.warning(&format!(
            "versions before {end} may be missing, because the log has offsets without records, as after a retention, a \
             truncation, compaction, an aborted transaction or the gap of a restore"
        ));
    }
    if is_found {
        return Ok(());
    }
    Err(Failure::of(
        ErrorCode::KeyNotFound,
        format!("the log has no record of key {}", escape_bytes(key)),
    )
    .into())
}
