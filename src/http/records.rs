//! Reads the records of a collection, as a page or as events. The node keeps nothing between two requests.

use std::{collections::BTreeMap, fmt, time::Duration};

use hyper::header::HeaderName;
use memchr::memmem::Finder;
use prkdb_client::{
    Consumer, ConsumerOptions, ErrorCode, FetchedBatch, RecordView, StartAt,
    wire::list_offsets_reply::Item,
    wire::{self, position::Place},
};
use prkdb_documents::{
    failure::Failure,
    moment::{Moment, Zone, advice},
    records::{AsObject, RECORDS},
    values,
};
use prkdb_node::{
    groups::{
        continues,
        start::{Start, first_offset},
    },
    read::is_in_range,
};
use tokio::time::{Instant, timeout};

use super::{
    Call, Result,
    continues::Continues,
    events::{self, Events},
    identity::{CollectionId, MARK},
    limits::ANSWER_BYTES_MAX,
    page::Page,
    paging::{self, Pages},
    reply::{self, invalid},
    rotation,
};

/// A position of more partitions would not fit into the head of a request.
const PARTITIONS_MAX: usize = 1024;
/// A longer wait is cut, so that the call ends within its limit.
const WAIT_MAX: Duration = Duration::from_secs(55);
/// A read with a filter answers after this time with what it has found, so that its caller sees progress and can stop.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

/// The guessed size of a record, by which a page limits its first fetch. If that is too little, it fetches more.
const RECORD_BYTES: u64 = 256;

/// Interval at which an idle event stream checks whether it has passed offsets without records.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Which records a page has, and how much of their values.
struct Selection {
    key: Option<Vec<u8>>,
    text: Option<Finder<'static>>,
    preview: usize,
}

impl Selection {
    fn of(call: &Call) -> Result<Self> {
        let text = call.query.bytes("contains").map(|text| Finder::new(&text).into_owned());
        Ok(Self { key: call.query.bytes("key"), text, preview: call.query.preview()? })
    }

    fn is_filter(&self) -> bool {
        self.key.is_some() || self.text.is_some()
    }

    fn has(&self, record: &RecordView<'_>) -> bool {
        let contains = |text: &Finder<'_>| {
            let parts =
                [record.key, record.value].into_iter().chain(record.headers().map(|it| it.1));
            parts.flatten().any(|part| text.find(part).is_some())
        };
        self.key.as_deref().is_none_or(|key| record.key == Some(key))
            && self.text.as_ref().is_none_or(contains)
    }
}

/// The next offset in each partition: `0:120,1:88`.
#[derive(Clone, Default)]
pub(super) struct Position(pub(super) BTreeMap<u32, u64>);

impl Position {
    /// Reads a position, or the id of an event, which also names its collection.
    pub(super) fn parse(text: &str) -> Result<(Self, Option<CollectionId>)> {
        let (text, id) = text.split_once(MARK).map_or((text, None), |(text, id)| (text, Some(id)));
        let mut position = Self::default();
        for pair in text.split(',') {
            let pair = pair
                .split_once(':')
                .and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
            if pair.is_none_or(|(partition, offset)| position.0.insert(partition, offset).is_some())
            {
                return Err(invalid(
                    "after, until and continues take partitions and their next offsets, such as 0:120,1:88",
                )
                .into());
            }
        }
        Ok((position, id.map(CollectionId::parse).transpose()?))
    }

    /// Opens a consumer that stops at `ends`, for a reader that needs about `bytes`.
    async fn open(&self, call: &Call, ends: &BTreeMap<u32, u64>, bytes: u64) -> Result<Consumer> {
        let offsets = self.0.iter().map(|(partition, next)| {
            (*partition, *next..ends.get(partition).copied().unwrap_or(*next))
        });
        Ok(Consumer::open_page(call.client(), &call.name, offsets, bytes).await?)
    }

    /// Moves to the offsets that a consumer has reached, after all of its batches were used.
    fn follow_cursors(&mut self, consumer: &Consumer) {
        for (partition, next) in &mut self.0 {
            *next = consumer.position(*partition).unwrap_or(*next);
        }
    }

    /// Opens a consumer without an end, which also reads new partitions unless the request selects one.
    async fn follow(&self, call: &Call) -> Result<Consumer> {
        let partitions =
            self.0.iter().map(|(partition, offset)| (*partition, StartAt::Offset(*offset)));
        let options = ConsumerOptions {
            partitions: partitions.collect(),
            reads_added_partitions: call.query.bytes("partition").is_none(),
            ..Default::default()
        };
        Ok(Consumer::open(call.client(), &call.name, options).await?)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(index, (partition, offset))| {
            write!(f, "{}{partition}:{offset}", if index == 0 { "" } else { "," })
        })
    }
}

/// Reads `earliest`, `latest` or a time. A time without a zone is UTC.
pub(super) fn place(call: &Call, text: &str) -> std::result::Result<Place, String> {
    match text {
        "earliest" => Ok(Place::Earliest(true)),
        "latest" => Ok(Place::Latest(true)),
        // The `+` of a zone that was not percent-encoded has become a space.
        time => Moment::parse(time)
            .or_else(|| {
                Moment::parse(&time.rsplit_once(' ').map(|(at, zone)| format!("{at}+{zone}"))?)
            })
            .and_then(|moment| moment.ms(call.api.node.clock().wall_ms(), Zone::Utc))
            .map(Place::TimestampMs)
            .ok_or_else(|| match Position::parse(time) {
                Ok(_) => {
                    "a position is not a time: pass the 'next' of a page as 'after'".to_owned()
                }
                Err(_) => format!("neither earliest, latest nor a time: {}", advice(time)),
            }),
    }
}

/// Refuses a time of day, such as `0:10`, that is also a position in a collection.
pub(super) async fn refuse_position(call: &Call, collection: &str, time: &str) -> Result<()> {
    // The API never writes a position with a leading zero.
    let position = Position::parse(time).ok().filter(|(it, _)| it.to_string() == time);
    let position = position.filter(|_| Moment::parse(time).is_some());
    let Some((partition, offset)) = position.and_then(|(mut it, _)| it.0.pop_first()) else {
        return Ok(());
    };
    let items = call.client().list_offsets(collection, Vec::new()).await?;
    if items.iter().any(|item| item.partition == partition && offset <= item.log_end) {
        let hint = format!(
            "pass the 'next' of a page as 'after', or write the time as {partition:02}:{offset:02}:00"
        );
        return Err(invalid(format!("'{time}' can be a time of day or a position"))
            .hint(hint)
            .into());
    }
    Ok(())
}

/// Returns the offsets of a reader, and the number from which a partition without one was added after the reader began.
async fn known_offsets(
    call: &Call,
    after: Option<String>,
) -> Result<(BTreeMap<u32, u64>, Option<u32>)> {
    let (client, only) = (call.client(), call.query.bytes("partition"));
    Ok(match (after, call.query.get::<String>("group")?) {
        (Some(after), _) => {
            let (position, id) = Position::parse(&after)?;
            if let Some(id) = id {
                id.expect(CollectionId::current(client, &call.name).await?, &call.name)?;
            }
            // The ID of an event has every partition that existed when its stream began.
            let after_last = position
                .0
                .keys()
                .next_back()
                .filter(|_| id.is_none())
                .map_or(0, |last| last.saturating_add(1));
            (position.0, only.is_none().then_some(after_last))
        }
        (None, Some(group)) => {
            let committed = client.fetch_offsets(&group, &call.name).await?;
            let only = call.query.get::<u32>("partition")?;
            if let Some(partition) =
                committed.missed_deletions.iter().find(|it| only.is_none_or(|only| only == **it))
            {
                let message = format!(
                    "compaction has removed a deletion from partition {partition} that group '{group}' had not read"
                );
                let hint = "reset the group to earliest, and discard your copy of the keys; or continue with ?after";
                return Err(Failure::of(ErrorCode::OffsetOutOfRange, message).hint(hint).into());
            }
            let offsets = committed.offsets.iter().map(|commit| (commit.partition, commit.offset));
            let has_begun = committed.partitions_at_start > 0 && !committed.offsets.is_empty();
            (offsets.collect(), has_begun.then_some(committed.partitions_at_start))
        }
        (None, None) => (BTreeMap::new(), None),
    })
}

/// Returns the offsets of `until`, which must have each partition that is read.
fn requested_ends(call: &Call, items: &[Item]) -> Result<BTreeMap<u32, u64>> {
    let until =
        call.query.get::<String>("until")?.map(|text| Position::parse(&text)).transpose()?;
    let until = until.map(|(until, _)| until.0);
    let is_unbounded =
        |it: &&Item| until.as_ref().is_some_and(|ends| !ends.contains_key(&it.partition));
    if let Some(Item { partition, .. }) = items.iter().find(is_unbounded) {
        let hint = "'until' is a position such as 0:100,1:80, not a time; add the partition to it, or pass ?partition=N";
        return Err(invalid(format!("'until' has no offset for partition {partition}"))
            .hint(hint)
            .into());
    }
    Ok(until.unwrap_or_default())
}

/// The offsets that a request reads.
struct Bounds {
    position: Position,
    ends: BTreeMap<u32, u64>,
    /// The offsets of `after` or of the group.
    known: BTreeMap<u32, u64>,
}

/// Returns where a read begins, and where it ends.
async fn bounds(call: &Call, after: Option<String>) -> Result<Bounds> {
    let (client, only) = (call.client(), call.query.get::<u32>("partition")?);
    let from = call.query.read("from", |text| place(call, text))?;
    let has_position = after.is_some();
    let (known, first_added) = known_offsets(call, after).await?;
    let mut items = client.list_offsets(&call.name, Vec::new()).await?;
    if let Some(missing) = known.keys().chain(&only).find(|number| **number as usize >= items.len())
    {
        let message = format!("collection '{}' has no partition {missing}", call.name);
        let hint = "if a recovery has lost the partition, remove it from the position";
        return Err(Failure::of(ErrorCode::PartitionNotFound, message).hint(hint).into());
    }
    items.retain(|item| only.is_none_or(|only| only == item.partition));
    if items.len() > PARTITIONS_MAX {
        let failure = invalid(format!(
            "a request reads at most {PARTITIONS_MAX} partitions (http-partitions)"
        ));
        return Err(failure.hint("add ?partition=N").into());
    }
    // A partition that was added after a reader began is read from its first record. For a reader of all partitions,
    // that is any partition without an offset. A group with a reader for each partition knows which ones existed then.
    let initial_partitions = match first_added {
        _ if known.is_empty() => u32::MAX,
        Some(first) if !has_position && only.is_some() => first,
        _ => 0,
    };
    let from = |partition| {
        from.filter(|_| partition < initial_partitions && !known.contains_key(&partition))
    };
    if items.iter().any(|item| from(item.partition).is_some()) {
        let asked = items.iter().map(|&Item { partition, .. }| {
            let place = from(partition).or(Some(Place::Latest(true)));
            wire::list_offsets_request::Item { partition, position: Some(wire::Position { place }) }
        });
        items = client.list_offsets(&call.name, asked.collect()).await?;
    }
    let until = requested_ends(call, &items)?;
    let (mut position, mut ends) = (Position::default(), BTreeMap::new());
    // If records of a new partition were removed before its reader saw it, that is reported as for any other partition.
    let route = call.api.node.route(&call.name).ok();
    for Item { partition, log_start, log_end, offset, held, .. } in items {
        let committed = known.get(&partition).copied();
        let is_added = first_added.is_some_and(|first| partition >= first);
        let start = match &route {
            Some(route) => Start::of(&route.collection, partition, committed, is_added),
            None => committed.map(Start::Offset),
        };
        let next = match start {
            Some(Start::Offset(next)) => next,
            None if from(partition).is_some() => offset,
            Some(Start::Earliest) | None => log_start,
        };
        if !is_in_range(next, log_start, log_end.saturating_add(held)) {
            let message = format!(
                "partition {partition} has the offsets {log_start} to {log_end}, not {next}"
            );
            let hint =
                "reset the group, or replace ?after and ?group with ?from=earliest or ?from=latest";
            return Err(Failure::of(ErrorCode::OffsetOutOfRange, message).hint(hint).into());
        }
        let log_end = log_end.max(next);
        position.0.insert(partition, next);
        ends.insert(
            partition,
            until.get(&partition).map_or(log_end, |end| *end.clamp(&next, &log_end)),
        );
    }
    Ok(Bounds { position, ends, known })
}

pub(super) async fn read(call: Call) -> Result {
    let (selection, mut page) = (Selection::of(&call)?, call.page(RECORDS)?);
    let (wait, preview) = (call.query.read("wait", values::duration)?, selection.preview);
    if wait.is_some() {
        call.query
            .only(&["from", "after", "group", "partition", "limit", "preview", "wait"], "wait")?;
    }
    if let Some(text) = call.query.get::<String>("from")? {
        refuse_position(&call, &call.name, &text).await?;
    }
    if call.prefers_events() {
        call.query.only(&["from", "after", "group", "partition", "preview"], "an event stream")?;
        let id = CollectionId::current(call.client(), &call.name).await?;
        let position = bounds(&call, call.after()?).await?.position;
        let consumer = position.follow(&call).await?;
        id.expect(CollectionId::current(call.client(), &call.name).await?, &call.name)?;
        return events::stream(&call, |events| follow(consumer, (position, id), preview, events));
    }
    let Bounds { mut position, ends, known } = bounds(&call, call.after()?).await?;
    if paging::is_unlimited(&call) && wait.is_none() && call.query.bytes("group").is_none() {
        drop(page);
        let next = Position(ends.clone()).to_string();
        let response = paging::answer(call, RECORDS, Rest { position, ends, selection }).await?;
        return Ok(reply::with_header(response, HeaderName::from_static("prkdb-next"), &next));
    }
    let mut began = position.clone();
    if call.query.bytes("until").is_none()
        && (call.after()?.is_some() || call.query.bytes("group").is_some())
        && let Ok(route) = call.api.node.route(&call.name)
        // This node may not know the latest split yet.
        && route.collection.partitions.len() == ends.len()
    {
        let preferred = rotation::preferred_ends(&position.0, &ends, |partition| {
            let split = first_offset(&route.collection, partition).unwrap_or(u64::MAX);
            route.collection.layout.ancestors(partition).map(|parent| (parent, split)).collect()
        });
        fill(&call, &mut position, preferred, &selection, &mut page).await?;
    }
    fill(&call, &mut position, ends, &selection, &mut page).await?;
    if let Some(wait) = wait.filter(|_| page.is_empty()) {
        page.release();
        if let Some((batch, consumer)) = long_poll(&call, &position, wait).await? {
            if !position.0.contains_key(&batch.partition) {
                // Several partitions may have been added, and the next position must have them all.
                drop((batch, consumer));
                let Bounds { position: all, ends, .. } =
                    bounds(&call, Some(position.to_string())).await?;
                began.0 = all.0.clone().into_iter().chain(began.0).collect();
                position = all;
                fill(&call, &mut position, ends, &selection, &mut page).await?;
            } else if page.try_reserve() {
                add_batch(&batch, &mut position, &selection, &mut page)?;
            } else {
                // One batch wakes all readers. Those that must queue do so without it, and read it again.
                let mut ends = position.0.clone();
                ends.extend(consumer.position(batch.partition).map(|end| (batch.partition, end)));
                drop((batch, consumer));
                fill(&call, &mut position, ends, &selection, &mut page).await?;
            }
        }
    }
    let is_fenced = call.query.bytes("group").is_some();
    let is_exact = continues::is_exact(&call.api.node);
    let stored = |(partition, offset)| {
        (partition, (known.contains_key(&partition) || !is_exact).then_some(offset))
    };
    page.continues =
        is_fenced.then(|| Continues(began.0.into_iter().map(stored).collect()).to_string());
    page.finish(Some(position.to_string()))
}

/// The records of a read that are not sent yet.
struct Rest {
    position: Position,
    ends: BTreeMap<u32, u64>,
    selection: Selection,
}

impl Pages for Rest {
    async fn fill(&mut self, call: &Call, page: &mut Page<'_>) -> Result<Option<String>> {
        page.lift_row_limit();
        let before = self.position.0.clone();
        fill(call, &mut self.position, self.ends.clone(), &self.selection, page).await?;
        let has_more = self.position.0 != self.ends && self.position.0 != before;
        Ok(has_more.then(|| self.position.to_string()))
    }
}

/// Waits for the first batch after a position. Returns `None` after `wait`, if the node stops, or if the request is ended.
async fn long_poll(
    call: &Call,
    position: &Position,
    wait: Duration,
) -> Result<Option<(FetchedBatch, Consumer)>> {
    let limits = &call.api.limits;
    let _poll = limits.take(&limits.polls, &call.ticket)?;
    let _waiting = limits.take(&limits.waiting_calls, &call.ticket)?;
    let first = Box::pin(async {
        let mut consumer = position.follow(call).await?;
        let batch = timeout(wait.min(WAIT_MAX), consumer.next_batch()).await.unwrap_or(Ok(None))?;
        Ok(batch.map(|batch| (batch, consumer)))
    });
    let waited = limits.wait(&call.ticket, call.api.stop.run_until_cancelled(first)).await;
    waited.ok().flatten().unwrap_or(Ok(None))
}

/// Adds the records before some offsets to a page, until it is full.
async fn fill(
    call: &Call,
    position: &mut Position,
    ends: BTreeMap<u32, u64>,
    selection: &Selection,
    page: &mut Page<'_>,
) -> Result<()> {
    if position.0 == ends || page.is_full() {
        return Ok(());
    }
    page.reserve().await?;
    let rows = if selection.is_filter() { usize::MAX } else { page.rows_left() };
    let bytes = (rows as u64).saturating_mul(RECORD_BYTES).min(ANSWER_BYTES_MAX as u64);
    let (began, mut consumer) = (Instant::now(), position.open(call, &ends, bytes).await?);
    while let Some(batch) = consumer.next_batch().await? {
        let before = position.0.get(&batch.partition).copied();
        add_batch(&batch, position, selection, page)?;
        // An answer with the same position would mean the end.
        let has_moved = position.0.get(&batch.partition).copied() != before;
        if page.is_full()
            || (has_moved && selection.is_filter() && began.elapsed() > SEARCH_TIME_MAX)
        {
            return Ok(());
        }
    }
    // Compaction may have removed the last records.
    position.follow_cursors(&consumer);
    Ok(())
}

/// Adds the records of a batch to a page, until it is full.
fn add_batch(
    batch: &FetchedBatch,
    position: &mut Position,
    selection: &Selection,
    page: &mut Page<'_>,
) -> Result<()> {
    let next = position.0.entry(batch.partition).or_default();
    for record in batch.records() {
        let record = record?;
        if selection.has(&record) {
            let item = AsObject::new(None, batch, &record, selection.preview);
            if page.takes_lines() && record.value.is_none_or(|it| it.len() <= selection.preview) {
                page.add_line(|line| item.shown.add_to_line(line, item.fields));
            } else {
                page.add(&item);
            }
        }
        *next = record.offset + 1;
        if page.is_full() {
            break;
        }
    }
    Ok(())
}

async fn follow(
    mut consumer: Consumer,
    (mut position, id): (Position, CollectionId),
    preview: usize,
    mut events: Events,
) -> Result<()> {
    let suffix = format!("{MARK}{id}");
    events.progress(format_args!("{position}{suffix}"));
    events.flush().await;
    loop {
        let Ok(batch) = timeout(PROGRESS_INTERVAL, consumer.next_batch()).await else {
            // The last ID must pass offsets without records, or it is out of range once a retention removes them.
            let before = position.0.clone();
            position.follow_cursors(&consumer);
            if position.0 != before {
                events.progress(format_args!("{position}{suffix}"));
                events.flush().await;
            }
            continue;
        };
        let Some(batch) = batch? else { break };
        for record in batch.records() {
            let record = record?;
            position.0.insert(batch.partition, record.offset + 1);
            events.add(
                None,
                format_args!("{position}{suffix}"),
                &AsObject::new(Some(RECORDS.schema), &batch, &record, preview),
            );
            events.flush_if_full().await;
        }
        events.flush().await;
    }
    Ok(())
}
