//! The logs of the fake server, which batches append to and fetches read.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prkdb_proto::v1::{self, position::Place, stream_server};
use prkdb_types::{Batch, DecompressLimit, ErrorCode, sequence_after};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Fake, Replies, refusal};

/// The id of every collection.
pub const COLLECTION_ID: u32 = 7;

/// How the batches of a reply are cut into parts.
#[derive(Clone, Copy, Debug, Default)]
pub enum Layout {
    /// All in one part.
    #[default]
    Together,
    /// Each as its head and its tail.
    HeadAndTail,
    /// Into pieces of so many bytes.
    Shredded(usize),
}

/// The server's action for the next fetch.
#[derive(Clone, Debug)]
pub enum FetchStep {
    /// Ends the stream with an error after so many replies.
    CutAfter(usize),
    /// Says that nobody leads this partition, and serves the others.
    WithoutLeader(u32),
    /// Answers with this.
    Refuse(Status),
    /// Serves the request correctly.
    Serve,
}

/// A record of a log.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// Its value.
    pub value: Option<Vec<u8>>,
    /// Its timestamp.
    pub timestamp_ms: i64,
    /// Its headers.
    pub headers: Vec<(String, Vec<u8>)>,
}

/// The logs and how they are read.
#[derive(Debug)]
pub struct Logs {
    /// The number of partitions that replies announce; 0 for none.
    pub partitions: u32,
    /// The batches of each partition.
    pub log: BTreeMap<u32, Vec<Batch>>,
    /// The first offset of every partition.
    pub log_start: u64,
    /// The status with which requests for offsets fail.
    pub offsets_error: Option<tonic::Code>,
    /// The partitioner of collections that were not created.
    pub partitioner: v1::Partitioner,
    /// The key index of collections that were not created.
    pub key_index: v1::KeyIndex,
    /// The addresses of partitions that have a leader of their own.
    pub leaders: BTreeMap<u32, String>,
    /// The layout of replies.
    pub layout: Layout,
    /// The most batches in one reply.
    pub batches_per_reply: usize,
    /// The actions for the next fetches.
    pub fetch_script: VecDeque<FetchStep>,
    /// Every fetch, as it arrived.
    pub fetches: Vec<v1::FetchRequest>,
    appended: watch::Sender<()>,
    /// The next sequence of each partition and producer, and the offset and bytes of its batches by sequence.
    producers: BTreeMap<(u32, i64), (i32, BTreeMap<i32, (u64, Bytes)>)>,
}

impl Default for Logs {
    fn default() -> Self {
        Self {
            partitions: 0,
            log: BTreeMap::new(),
            log_start: 0,
            offsets_error: None,
            partitioner: v1::Partitioner::Ring,
            key_index: v1::KeyIndex::Off,
            leaders: BTreeMap::new(),
            layout: Layout::default(),
            batches_per_reply: 2,
            fetch_script: VecDeque::new(),
            fetches: Vec::new(),
            appended: watch::Sender::new(()),
            producers: BTreeMap::new(),
        }
    }
}

impl Logs {
    /// Returns the records of all partitions, one partition after the other.
    pub fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        for batch in self.log.values().flatten() {
            for record in &batch.records(DecompressLimit::new(8 << 20)).unwrap() {
                let record = record.unwrap();
                let header =
                    |(name, value): (&str, Option<&[u8]>)| (name.into(), value.unwrap().into());
                events.push(Event {
                    key: record.key.map(<[u8]>::to_vec),
                    value: record.value.map(<[u8]>::to_vec),
                    timestamp_ms: record.timestamp_ms,
                    headers: record.headers().map(header).collect(),
                });
            }
        }
        events
    }

    /// Appends a batch as its producer's next. Returns its offset and whether it is a repeat, or `None` after a gap.
    pub(super) fn append(&mut self, partition: u32, batch: &Batch) -> Option<(u64, bool)> {
        let (header, offset) = (batch.header(), self.end(partition));
        let (next, known) = self
            .producers
            .entry((partition, header.producer_id))
            .or_insert_with(|| (header.base_sequence, BTreeMap::new()));
        if let Some((offset, before)) = known.get(&header.base_sequence) {
            assert_eq!(before, batch.tail(), "a repeat has the same bytes");
            return Some((*offset, true));
        }
        if header.base_sequence != *next {
            return None;
        }
        *next = sequence_after(header.base_sequence, header.record_count());
        known.insert(header.base_sequence, (offset, batch.tail().clone()));
        let mut batch = batch.clone();
        batch.set_base_offset(offset);
        self.push(partition, batch);
        Some((offset, false))
    }

    /// Returns the next offset of a partition.
    pub fn end(&self, partition: u32) -> u64 {
        let last = self.log.get(&partition).and_then(|log| log.last());
        last.map_or(self.log_start, Batch::next_offset)
    }

    /// Puts a batch at the end of a log, at the offset it has.
    pub fn push(&mut self, partition: u32, batch: Batch) {
        self.log.entry(partition).or_default().push(batch);
        self.appended.send_replace(());
    }

    fn find(&self, partition: u32, place: Option<Place>) -> u64 {
        match place {
            Some(Place::Offset(offset)) => offset,
            Some(Place::Earliest(_)) | None => self.log_start,
            Some(Place::Latest(_)) => self.end(partition),
            Some(Place::TimestampMs(time)) => {
                let log = self.log.get(&partition).into_iter().flatten();
                let records = log.flat_map(|batch| {
                    batch.records(DecompressLimit::new(1 << 20)).unwrap().into_iter()
                });
                let mut later = records.map(Result::unwrap).filter(|r| r.timestamp_ms >= time);
                later.next().map_or(self.end(partition), |record| record.offset)
            }
        }
    }

    fn reply(&self, partition: u32, batches: &[Batch], next_offset: u64) -> v1::FetchReply {
        let whole = || Bytes::from(batches.iter().flat_map(Batch::to_bytes).collect::<Vec<_>>());
        let parts = match self.layout {
            _ if batches.is_empty() => Vec::new(),
            Layout::Together => vec![whole()],
            Layout::HeadAndTail => {
                let split =
                    |batch: &Batch| [Bytes::copy_from_slice(batch.head()), batch.tail().clone()];
                batches.iter().flat_map(split).collect()
            }
            Layout::Shredded(size) => whole().chunks(size).map(Bytes::copy_from_slice).collect(),
        };
        v1::FetchReply {
            partition,
            high_watermark: self.end(partition),
            log_start: self.log_start,
            batches: parts,
            next_offset,
            collection_id: COLLECTION_ID,
            partitions: self.partitions,
            error: None,
            cluster_id: Bytes::new(),
        }
    }

    /// Takes the batches after the positions, one reply for each partition that has any.
    fn next_replies(&self, places: &mut BTreeMap<u32, u64>) -> Vec<v1::FetchReply> {
        let mut replies = Vec::new();
        for (partition, place) in places {
            let log = self.log.get(partition).map_or(&[][..], Vec::as_slice);
            let behind = log.iter().filter(|batch| batch.next_offset() > *place);
            let found: Vec<Batch> = behind.take(self.batches_per_reply).cloned().collect();
            let Some(last) = found.last() else { continue };
            *place = last.next_offset();
            replies.push(self.reply(*partition, &found, *place));
        }
        replies
    }
}

impl Fake {
    async fn follow(
        self,
        request: v1::FetchRequest,
        cut_after: Option<usize>,
        leaderless: Option<u32>,
        replies: mpsc::Sender<Result<v1::FetchReply, Status>>,
    ) {
        let mut appended = self.state().stream.appended.subscribe();
        let (mut places, mut ready) = {
            let stream = &self.state().stream;
            let mut places = BTreeMap::new();
            let mut ready = Vec::new();
            for start in request.starts {
                let number = start.partition;
                let offset = stream.find(number, start.from.and_then(|from| from.place));
                let refused = |code| v1::FetchReply {
                    partition: number,
                    error: Some(refusal(code, v1::Outcome::Unspecified)),
                    ..Default::default()
                };
                ready.push(Ok(if leaderless == Some(number) {
                    refused(ErrorCode::NoLeader)
                } else if offset < stream.log_start || offset > stream.end(number) {
                    refused(ErrorCode::OffsetOutOfRange)
                } else {
                    places.insert(number, offset);
                    stream.reply(number, &[], offset)
                }));
            }
            (places, ready)
        };
        let mut sent = 0;
        loop {
            for reply in ready {
                if cut_after == Some(sent) {
                    let _gone = replies.send(Err(Status::unavailable("cut"))).await;
                    return;
                }
                sent += 1;
                if replies.send(reply).await.is_err() {
                    return;
                }
            }
            appended.mark_unchanged();
            ready = self.state().stream.next_replies(&mut places).into_iter().map(Ok).collect();
            if ready.is_empty() {
                tokio::select! {
                    changed = appended.changed() => changed.unwrap(),
                    () = replies.closed() => return,
                }
            }
        }
    }
}

#[tonic::async_trait]
impl stream_server::Stream for Fake {
    type ProduceStream = Replies<v1::ProduceReply>;

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        Ok(self.serve_batches(request))
    }

    type FetchStream = Replies<v1::FetchReply>;

    async fn fetch(
        &self,
        request: Request<v1::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let request = request.into_inner();
        assert!(request.follow, "a consumer follows");
        let step = {
            let stream = &mut self.state().stream;
            stream.fetches.push(request.clone());
            stream.fetch_script.pop_front().unwrap_or(FetchStep::Serve)
        };
        let (cut_after, leaderless) = match step {
            FetchStep::Refuse(status) => return Err(status),
            FetchStep::CutAfter(replies) => (Some(replies), None),
            FetchStep::WithoutLeader(partition) => (None, Some(partition)),
            FetchStep::Serve => (None, None),
        };
        let (replies, receiver) = mpsc::channel(1);
        tokio::spawn(self.clone().follow(request, cut_after, leaderless, replies));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsReply>, Status> {
        let state = self.state();
        let stream = &state.stream;
        if let Some(code) = stream.offsets_error {
            return Err(Status::new(code, "offsets are not available"));
        }
        let mut asked = request.into_inner().items;
        if asked.is_empty() {
            let every = |partition| v1::list_offsets_request::Item { partition, position: None };
            asked = (0..state.partitions).map(every).collect();
        }
        let items = asked.into_iter().map(|item| v1::list_offsets_reply::Item {
            partition: item.partition,
            log_start: stream.log_start,
            log_end: stream.end(item.partition),
            offset: stream.find(item.partition, item.position.and_then(|at| at.place)),
            ..Default::default()
        });
        Ok(Response::new(v1::ListOffsetsReply { items: items.collect(), gaps: Vec::new() }))
    }
}
