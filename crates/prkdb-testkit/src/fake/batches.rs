//! The streams of batches of the fake server.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prkdb_proto::v1::{
    self, ErrorDetail, Outcome,
    produce_reply::{Ack, Failed, Message, Opened},
    produce_request as request,
};
use prkdb_types::{Batch, DecompressLimit, ErrorCode, PartitionTable, Partitioner};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Fake, Replies, State, Step, refusal};

/// A batch as it arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Its partition.
    pub partition: u32,
    /// The sequence of its first record.
    pub base_sequence: i32,
    /// Its producer.
    pub producer_id: i64,
    /// The whole batch.
    pub bytes: Bytes,
}

/// What the server does after a batch.
enum Reaction {
    Reply(Box<Message>),
    Silence,
    Cut,
}

/// The sequence with which each partition of a stream must continue after a refusal.
type Halted = BTreeMap<u32, i32>;

impl State {
    /// Records a batch, and runs the script's next action for it.
    fn receive(&mut self, batch: &request::Batch, halted: &mut Halted) -> Reaction {
        let (id, partition) = (batch.id, batch.partition);
        let parsed = Batch::parse(batch.batch.clone()).unwrap();
        parsed.verify_crc().unwrap();
        let (base_sequence, producer_id) =
            (parsed.header().base_sequence, parsed.header().producer_id);
        let seen = Seen { partition, base_sequence, producer_id, bytes: batch.batch.clone() };
        self.batches.push(seen);
        self.waiting_bytes += batch.batch.len();
        self.waiting_bytes_max = self.waiting_bytes_max.max(self.waiting_bytes);

        let step = self.script.pop_front().unwrap_or(Step::Serve);
        let applied = match &step {
            _ if self.fails_after == Some(0) => return Reaction::Cut,
            Step::Cut => return Reaction::Cut,
            Step::Hold => return Reaction::Silence,
            Step::Refuse(detail) => {
                halted.insert(partition, base_sequence);
                Err(Box::new(detail.clone()))
            }
            _ if halted.get(&partition).is_some_and(|next| *next != base_sequence) => {
                Err(Box::new(refusal(ErrorCode::OutOfOrder, Outcome::NotApplied)))
            }
            Step::Serve | Step::ApplyAndCut | Step::ApplyAndHold => {
                halted.remove(&partition);
                self.apply(partition, &parsed)
            }
        };
        let message = match (step, applied) {
            (Step::ApplyAndCut, _) => return Reaction::Cut,
            (Step::ApplyAndHold, _) => return Reaction::Silence,
            _ if self.fails_after == Some(0) && self.loses_last_answer => return Reaction::Silence,
            (_, Ok(ack)) => Message::Ack(Ack { id, partition, ..ack }),
            (_, Err(detail)) => Message::Failed(Failed { id, partition, detail: Some(*detail) }),
        };
        Reaction::Reply(Box::new(message))
    }

    /// Appends a batch and sets its keys, unless it is a repeat.
    fn apply(&mut self, partition: u32, batch: &Batch) -> Result<Ack, Box<ErrorDetail>> {
        let records = batch.records(DecompressLimit::new(8 << 20)).unwrap();
        let records: Vec<_> = (&records).into_iter().map(Result::unwrap).collect();
        let keyed = || records.iter().filter_map(|record| Some((record.key?, record.value)));
        if keyed().any(|(key, value)| value.is_none() && self.kept.as_deref() == Some(key)) {
            return Err(Box::new(refusal(ErrorCode::DiskFull, Outcome::NotApplied)));
        }
        let out_of_order = || refusal(ErrorCode::OutOfOrder, Outcome::NotApplied);
        let (base_offset, duplicate) =
            self.stream.append(partition, batch).ok_or_else(out_of_order)?;
        if duplicate {
            self.duplicates += 1;
        } else {
            self.applied += 1;
            self.changes += 1;
            self.fails_after = self.fails_after.map(|left| left - 1);
            for (key, value) in keyed() {
                let table = PartitionTable::shared(Partitioner::Ring, super::PARTITIONS);
                assert!(self.has_every_collection || table.partition(key) == partition);
                self.put(key, value);
            }
        }
        Ok(Ack { base_offset, duplicate, revision: 1, append_time_ms: 1_000, ..Ack::default() })
    }
}

impl Fake {
    pub(super) fn serve_batches(
        &self,
        requests: Request<Streaming<v1::ProduceRequest>>,
    ) -> Response<Replies<v1::ProduceReply>> {
        let (replies, receiver) = mpsc::channel(512);
        tokio::spawn(self.clone().answer_batches(requests.into_inner(), replies));
        Response::new(Box::pin(ReceiverStream::new(receiver)))
    }

    async fn answer_batches(
        self,
        mut requests: Streaming<v1::ProduceRequest>,
        replies: mpsc::Sender<Result<v1::ProduceReply, Status>>,
    ) {
        let send =
            async |message| replies.send(Ok(v1::ProduceReply { message: Some(message) })).await;
        let mut unanswered: VecDeque<(Message, usize)> = VecDeque::new();
        let mut acks = self.acks.subscribe();
        let mut halted = Halted::new();
        self.state().waiting_bytes = 0;
        loop {
            let is_released = *acks.borrow_and_update();
            while let Some((message, bytes)) = unanswered.pop_front_if(|_| is_released) {
                let waiting = self.state().waiting_bytes.saturating_sub(bytes);
                self.state().waiting_bytes = waiting;
                if send(message).await.is_err() {
                    return;
                }
            }
            let message = tokio::select! {
                message = requests.message() => message,
                _ = acks.changed() => continue,
            };
            match message.ok().flatten().and_then(|message| message.message) {
                Some(request::Message::Open(open)) => {
                    let opened = {
                        let mut state = self.state();
                        state.opened.push(open.collection_id);
                        let (limits, credit_bytes) = (Some(state.limits), state.credit_bytes);
                        Opened { limits, credit_bytes, collection_id: 9 }
                    };
                    let _gone = send(Message::Opened(opened)).await;
                }
                Some(request::Message::Batch(batch)) => {
                    let reaction = self.state().receive(&batch, &mut halted);
                    self.received.send_modify(|count| *count += 1);
                    match reaction {
                        Reaction::Reply(reply) => unanswered.push_back((*reply, batch.batch.len())),
                        Reaction::Silence => {}
                        Reaction::Cut => {
                            let _gone = replies.send(Err(Status::unavailable("cut"))).await;
                            return;
                        }
                    }
                }
                None => return,
            }
        }
    }
}
