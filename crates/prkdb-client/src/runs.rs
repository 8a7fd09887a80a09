//! Runs: concurrent puts to one partition that share a request, a lane and a batch.
//!
//! The first put queues the run on the exchange stream, and others join it until the transport takes it. So no put waits for
//! others, and the writes of a key are sent in the order of their calls. One task waits for the response.
//!
//! If the run is certainly not applied, each put continues alone and gets its own result. If its outcome is unknown, the task
//! retries the whole run, which the node then recognises.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation, put_run_request};
use prkdb_types::{
    ErrorCode,
    limits::{RUN_BYTES_MAX, RUN_PUT_BYTES_MAX, RUN_PUTS_MAX},
};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    attempts::{Attempts, Effect, Fault, Next, outcome_of},
    error::{ClientError, Outcome},
    exchange::Ticket,
    lanes::{LaneGuard, PartitionKey},
    link::Link,
    options::Transport,
    routes::Partitions,
    shared::Shared,
    write::check_record,
};

/// A run has the deadline of its first put, so only puts with nearly the same deadline may join it.
pub(crate) const DEADLINE_TOLERANCE: Duration = Duration::from_millis(5);
/// An upper bound of the bytes that a put needs in a request besides its key and its value.
const PUT_OVERHEAD_BYTES: usize = 32;

/// What a put learns about its run.
#[derive(Debug)]
enum Ending {
    Applied(v1::WriteReply),
    /// The run is not applied, and never will be.
    Returned(put_run_request::Put),
    Unknown(Box<ClientError>),
}

/// The puts of a run, shared by their callers, the transport and the run's task.
#[derive(Debug)]
pub(crate) struct Run {
    partitions: Arc<Partitions>,
    partition: u32,
    producer: v1::Producer,
    deadline: Option<Instant>,
    members: Mutex<Members>,
}

#[derive(Debug, Default)]
struct Members {
    puts: Vec<put_run_request::Put>,
    callers: Vec<oneshot::Sender<Ending>>,
    /// The bytes that may still be added; 0 once the run is closed.
    room: usize,
}

/// The last run of each partition that was queued on a stream, since its last other write.
pub(crate) type OpenRuns = BTreeMap<PartitionKey, Weak<Run>>;

fn size_of(put: &v1::PutRequest) -> usize {
    put.key.len() + put.value.len() + PUT_OVERHEAD_BYTES
}

impl Run {
    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the run, and returns the message of an attempt.
    pub(crate) fn operation(&self, is_first_attempt: bool) -> Operation {
        let mut members = self.members();
        members.room = 0;
        Operation::PutRun(v1::PutRunRequest {
            collection: self.partitions.collection().name.clone(),
            partition: self.partition,
            producer: Some(v1::Producer { is_first_attempt, ..self.producer }),
            puts: members.puts.clone(),
        })
    }

    /// Takes the key and the value of a put, if it fits into this run.
    fn join(&self, joining: &mut Joining<'_>) -> Option<oneshot::Receiver<Ending>> {
        let has_same_deadline = match (self.deadline, joining.deadline) {
            (Some(one), Some(other)) => one.max(other) <= one.min(other) + DEADLINE_TOLERANCE,
            (one, other) => one == other,
        };
        // After a rename, two names may have the same collection ID in the cache.
        let has_same_route = Arc::ptr_eq(&self.partitions, &joining.partitions);
        let mut members = self.members();
        if !has_same_deadline || !has_same_route || members.puts.len() >= RUN_PUTS_MAX {
            return None;
        }
        let put = &mut *joining.put;
        members.room = members.room.checked_sub(size_of(put))?;
        members.puts.push(put_run_request::Put {
            key: std::mem::take(&mut put.key),
            value: std::mem::take(&mut put.value),
            timestamp_ms: put.timestamp_ms,
            ttl_ms: put.ttl_ms,
        });
        let (caller, ending) = oneshot::channel();
        members.callers.push(caller);
        Some(ending)
    }
}

/// A put that looks for a run.
struct Joining<'a> {
    put: &'a mut v1::PutRequest,
    deadline: Option<Instant>,
    partitions: Arc<Partitions>,
    partition: u32,
    link: Arc<Link>,
}

impl Joining<'_> {
    fn join_open_run(&mut self) -> Option<oneshot::Receiver<Ending>> {
        let run = self.link.open_exchange()?.open_run(self.partitions.key(self.partition))?;
        run.join(self)
    }

    fn start_run(
        &mut self,
        shared: &Arc<Shared>,
        mut lane: LaneGuard,
        attempts: Attempts,
    ) -> Option<oneshot::Receiver<Ending>> {
        let link = Arc::clone(&self.link);
        let exchange = link.open_exchange()?;
        let place = exchange.try_reserve()?;
        let key = self.partitions.key(self.partition);
        let message_max = usize::try_from(link.message_bytes_max()).unwrap_or(usize::MAX);
        let room = RUN_BYTES_MAX.min(message_max / 2);
        let run = Arc::new(Run {
            partitions: Arc::clone(&self.partitions),
            partition: self.partition,
            producer: lane.producer(key),
            deadline: self.deadline,
            members: Mutex::new(Members { room, ..Members::default() }),
        });
        let ending = run.join(self)?;
        let ticket = exchange.send_run(place, (key, &run), attempts.remaining()).ok();
        lane.set_in_flight(ticket.is_some());
        let task = RunTask { shared: Arc::clone(shared), run, lane, attempts };
        // On the stream's runtime, because the other puts must not depend on this caller's.
        exchange.runtime().spawn(task.finish(Arc::clone(&link), ticket));
        Some(ending)
    }
}

impl Shared {
    /// Writes a put as part of a run. Returns `None`, with the put unchanged and not applied, if it must be sent alone.
    ///
    /// Cancel safety: if the future is dropped, the put may be applied until its deadline.
    pub(crate) async fn put_in_run(
        self: &Arc<Self>,
        put: &mut v1::PutRequest,
        deadline: Option<Instant>,
    ) -> Option<Result<v1::WriteReply, ClientError>> {
        let mut joining = self.joining(put, deadline)?;
        // A put must not overtake the writes that wait for a lane.
        let joined = self.lanes.has_free().then(|| joining.join_open_run()).flatten();
        let ending = match joined {
            Some(ending) => ending,
            None => match Box::pin(self.join_with_lane(&mut joining)).await {
                Ok(ending) => ending?,
                Err(error) => return Some(Err(error)),
            },
        };
        match ending.await {
            Ok(Ending::Applied(reply)) => Some(Ok(reply)),
            Ok(Ending::Returned(returned)) => {
                joining.put.key = returned.key;
                joining.put.value = returned.value;
                None
            }
            Ok(Ending::Unknown(error)) => Some(Err(*error)),
            Err(_) => {
                let reason = "the runtime of the connection was shut down".to_owned();
                Some(Err(ClientError::UnknownOutcome { operation: "put", reason }))
            }
        }
    }

    /// Returns the destination of a put, if it may join a run and other operations are in flight there.
    fn joining<'a>(
        &self,
        put: &'a mut v1::PutRequest,
        deadline: Option<Instant>,
    ) -> Option<Joining<'a>> {
        let is_plain =
            put.condition.is_none() && !put.want_previous && size_of(put) <= RUN_PUT_BYTES_MAX;
        if !is_plain || self.options.transport != Transport::Stream || self.lanes.is_idle() {
            return None;
        }
        let partitions = self.routes.unexpired(&put.collection)?;
        if !partitions.accepts_put_runs || partitions.has_client_partitioner() {
            return None;
        }
        let partition = partitions.of(&put.key);
        let link = self.pool.ready(partitions.leader(partition), Link::is_busy)?;
        check_record(&link, &put.key, put.value.len()).ok()?;
        Some(Joining { put, deadline, partitions, partition, link })
    }

    async fn join_with_lane(
        self: &Arc<Self>,
        joining: &mut Joining<'_>,
    ) -> Result<Option<oneshot::Receiver<Ending>>, ClientError> {
        let attempts = self.attempts("put", Effect::Sequenced, joining.deadline);
        let lane = match self.take_lane(&attempts).await {
            Ok(lane) => lane,
            Err(Fault::Final(error)) => return Err(error),
            Err(_) => return Err(attempts.expired()),
        };
        Ok(joining.join_open_run().or_else(|| joining.start_run(self, lane, attempts)))
    }
}

/// Waits for the response to a run, retries it if needed, and informs the callers.
struct RunTask {
    shared: Arc<Shared>,
    run: Arc<Run>,
    lane: LaneGuard,
    attempts: Attempts,
}

impl RunTask {
    /// Without a ticket, the run was not sent.
    async fn finish(mut self, link: Arc<Link>, ticket: Option<Ticket>) {
        let first = match ticket {
            Some(ticket) => self.response(&link, ticket).await.map(Some),
            None => Ok(None),
        };
        let outcome = match first {
            Ok(reply) => Ok(reply),
            Err(Fault::Refused(refusal)) if outcome_of(&refusal) == Outcome::NotApplied => {
                self.lane.set_in_flight(ClientError::Refused(refusal).has_lost_count());
                Ok(None)
            }
            Err(fault) => Box::pin(self.retry(fault)).await,
        };
        let Self { run, mut lane, .. } = self;
        let Members { puts, callers, .. } = std::mem::take(&mut *run.members());
        if let Ok(Some(_)) = outcome {
            let count = u32::try_from(puts.len()).unwrap_or(u32::MAX);
            lane.advance_by(run.partitions.key(run.partition), count);
            lane.set_in_flight(false);
        }
        drop(lane);
        for (position, (caller, put)) in callers.into_iter().zip(puts).enumerate() {
            let _gone = caller.send(match &outcome {
                Ok(Some((first, existed))) => Ending::Applied(v1::WriteReply {
                    offset: first.offset.saturating_add(position as u64),
                    existed: existed.get(position) == Some(&true),
                    previous: None,
                    ..*first
                }),
                Ok(None) => Ending::Returned(put),
                Err(error) => Ending::Unknown(Box::new(error.clone())),
            });
        }
    }

    /// Returns the result of the first put, and whether each key existed.
    async fn response(
        &self,
        link: &Link,
        ticket: Ticket,
    ) -> Result<(v1::WriteReply, Vec<bool>), Fault> {
        match link.answer(ticket, &self.attempts).await? {
            exchange_reply::Result::PutRun(v1::PutRunReply { first: Some(first), existed })
                if existed.len() == self.run.members().puts.len() =>
            {
                Ok((first, existed))
            }
            _ => Err(link.wrong_answer("about a run of puts")),
        }
    }

    /// Retries a run whose first attempt may be applied, now or later. Returns `None` if no attempt can be applied.
    async fn retry(
        &mut self,
        mut fault: Fault,
    ) -> Result<Option<(v1::WriteReply, Vec<bool>)>, ClientError> {
        let mut partitions = Arc::clone(&self.run.partitions);
        self.run.members().room = 0;
        loop {
            self.shared.routes.forget(&partitions);
            // A range recognises a retry before it checks the keys, and it never grows again.
            if fault.refused_with() == Some(ErrorCode::WrongPartition) && partitions.has_ranges() {
                return Ok(None);
            }
            let next = match self.attempts.next(fault).await {
                // After any other refusal, the first attempt may still arrive and be accepted.
                Err(error) if error.outcome() == Some(Outcome::NotApplied) => {
                    return Err(self.attempts.unknown(error.to_string()));
                }
                next => next?,
            };
            if self.run.members().callers.iter().all(oneshot::Sender::is_closed) {
                return Err(self.attempts.unknown("the call was cancelled".to_owned()));
            }
            match self.send_again(&mut partitions, &next).await {
                Ok(reply) => return Ok(Some(reply)),
                Err(next_fault) => fault = next_fault,
            }
        }
    }

    async fn send_again(
        &self,
        partitions: &mut Arc<Partitions>,
        next: &Next,
    ) -> Result<(v1::WriteReply, Vec<bool>), Fault> {
        let Self { shared, run, attempts, .. } = self;
        let name = &run.partitions.collection().name;
        *partitions =
            attempts.within(false, shared.partitions_for(name, Effect::Sequenced)).await?;
        let address = match next {
            Next::Follow(leader) => leader.as_str(),
            Next::Again => partitions.leader(run.partition),
        };
        let link = shared.link_for_operations(address, attempts).await?;
        let ticket = link.submit(run.operation(false), attempts, || {}).await?;
        self.response(&link, ticket).await
    }
}
