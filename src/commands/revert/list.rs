//! `prkdb revert --list`: prints the newest writers that have several records.

use std::{cmp::Reverse, collections::HashMap};

use prkdb_documents::failure::Result;

use crate::support::{
    conditional::{Remote, state_to_read},
    log::{Entry, Reader, State},
    output::{Cell, Column, Kind, Listing},
    session::Session,
    writer::Writer,
};

const WRITERS: Listing = Listing {
    schema: "prkdb.revert-list/1",
    columns: &[
        Column::new("WRITER", "writer", Kind::Text),
        Column::new("FIRST", "first", Kind::Time),
        Column::new("LAST", "last", Kind::Time).minor(),
        Column::new("PUTS", "puts", Kind::Number),
        Column::new("DELETES", "deletes", Kind::Number),
        Column::new("KEY", "key", Kind::Bytes),
    ],
    empty: "(no writer has several records; prkdb get KEY --history shows the writers of a key)",
};
/// The number of writers without `--limit`.
const DEFAULT_LIMIT: u64 = 20;

struct Records {
    first_ms: i64,
    last_ms: i64,
    puts: u64,
    deletes: u64,
    /// Kept only from the second record on, because each `put` command is a writer of its own.
    key: Option<Box<[u8]>>,
    /// The highest timestamp so far in the partition, and the offset, of its newest record. A record may have any timestamp, so
    /// this orders the writers better than `last_ms`.
    recency: (i64, u64),
}

impl Records {
    fn add(&mut self, entry: &Entry<'_>, recency: (i64, u64)) {
        if self.key.is_none() && self.puts + self.deletes > 0 {
            self.key = Some(entry.key.into());
        }
        self.first_ms = self.first_ms.min(entry.timestamp_ms);
        self.last_ms = self.last_ms.max(entry.timestamp_ms);
        self.puts += u64::from(entry.value.is_some());
        self.deletes += u64::from(entry.value.is_none());
        self.recency = self.recency.max(recency);
    }
}

pub(super) async fn run(session: &mut Session, collection: &str) -> Result {
    // Refuse unknown columns before the log is read.
    session.output.begin(WRITERS)?;
    let client = session.streaming_client().await?;
    let first = State::of(session, &client, collection).await?;
    let remote = Remote { session, client: client.clone(), name: collection };
    let state = state_to_read(&remote, &first, |_| true).await?;
    let spans = state.spans();
    let now_ms = session.options.clock.now_ms();
    let mut times: HashMap<u32, i64> = HashMap::new();
    let mut writers: HashMap<Writer, Records> = HashMap::new();
    let mut without_writer = 0_u64;
    let mut visit = |entry: &Entry<'_>| {
        let ms = entry.timestamp_ms;
        let time = times.entry(entry.partition).or_insert(i64::MIN);
        *time = ms.min(now_ms).max(*time);
        let recency = (*time, entry.offset);
        without_writer += u64::from(entry.writer.is_none() && entry.operation.is_none());
        if let Some(writer) = entry.writer {
            let new =
                Records { first_ms: ms, last_ms: ms, puts: 0, deletes: 0, key: None, recency };
            writers.entry(writer).or_insert(new).add(entry, recency);
        }
        Ok(())
    };
    let mut reader = Reader::open(session, &client, collection, &spans, Some("reading")).await?;
    while reader.next(&mut visit).await? {}
    drop(reader);
    if without_writer > 0 {
        session.stderr.notice(&format!(
            "records without a writer, which are not listed: {without_writer}; a Kafka producer without idempotence writes such \
             records, and --between selects them"
        ));
    }
    let mut writers: Vec<_> = writers.into_iter().filter(|(_, it)| it.key.is_some()).collect();
    writers.sort_unstable_by_key(|(writer, it)| (Reverse(it.recency), *writer));
    let limit = session.output.options.limit.unwrap_or(DEFAULT_LIMIT);
    let older = (writers.len() as u64).saturating_sub(limit);
    if older > 0 && session.output.options.limit.is_none() {
        session.stderr.notice(&format!(
            "older writers that are not listed: {older}; raise --limit to see them"
        ));
    }
    writers.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    let rows = writers.into_iter().map(|(writer, it)| {
        vec![
            Cell::Text(writer.to_string()),
            Cell::Time(it.first_ms),
            Cell::Time(it.last_ms),
            Cell::Number(it.puts),
            Cell::Number(it.deletes),
            it.key
                .filter(|key| !key.is_empty())
                .map_or(Cell::Absent, |key| Cell::Bytes(key.into())),
        ]
    });
    session.output.list(WRITERS, rows.collect(), &session.stderr)
}
