//! One write: its lane, its partition, its attempts.
//!
//! Every attempt of a write carries the same producer, sequence, partition and time, so that the server makes the same
//! bytes of it and applies it once. The sequence advances only when the write was applied.

use std::{pin::pin, sync::Arc};

use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation};
use prkdb_types::{
    ErrorCode, ErrorKind, Retry,
    batch::{check_key, check_value},
};
use prost::Message as _;
use tokio::time::Instant;

use crate::{
    attempts::{Attempts, Effect, Fault, Next},
    error::{ClientError, Outcome},
    kv::{Delete, Get},
    lanes::LaneGuard,
    link::Link,
    options::Transport,
    routes::Partitions,
    shared::Shared,
};

/// A put, a delete or a run of them, with its time.
#[derive(Debug)]
pub(crate) enum Write {
    Put(v1::PutRequest),
    Delete(v1::DeleteRequest),
    /// It goes to the partition of its first key. The node refuses it if another key belongs elsewhere.
    Run(v1::ChangeRunRequest),
}

impl Write {
    pub(crate) fn delete(delete: Delete, now_ms: impl FnOnce() -> i64) -> Self {
        let mut request = delete.request;
        request.timestamp_ms = delete.timestamp_ms.unwrap_or_else(now_ms);
        Self::Delete(request)
    }

    fn collection(&self) -> &str {
        match self {
            Self::Put(request) => &request.collection,
            Self::Delete(request) => &request.collection,
            Self::Run(request) => &request.collection,
        }
    }

    fn key(&self) -> &[u8] {
        match self {
            Self::Put(request) => &request.key,
            Self::Delete(request) => &request.key,
            Self::Run(request) => request.changes.first().map_or(&[], |change| &change.key),
        }
    }

    /// Sets the fields that depend on the partition and the lane.
    fn address_to(&mut self, partition: u32, producer: v1::Producer) {
        match self {
            Self::Put(request) => {
                request.partition = Some(partition);
                request.producer = Some(producer);
            }
            Self::Delete(request) => {
                request.partition = Some(partition);
                request.producer = Some(producer);
            }
            Self::Run(request) => {
                request.partition = partition;
                request.producer = Some(producer);
            }
        }
    }

    /// Makes the message of one attempt; its bytes are shared, not copied.
    fn operation(&self) -> Operation {
        match self {
            Self::Put(request) => Operation::Put(request.clone()),
            Self::Delete(request) => Operation::Delete(request.clone()),
            Self::Run(request) => Operation::ChangeRun(request.clone()),
        }
    }

    /// Returns whether the write appended a record: a delete that found nothing appends none.
    fn wrote(&self, reply: &v1::WriteReply) -> bool {
        match self {
            Self::Put(_) | Self::Run(_) => true,
            Self::Delete(_) => reply.existed || reply.duplicate,
        }
    }

    /// Returns how many records it appends.
    fn records(&self) -> u32 {
        let Self::Run(request) = self else { return 1 };
        u32::try_from(request.changes.len()).unwrap_or(u32::MAX)
    }
}

/// A write between its attempts.
#[derive(Debug)]
struct Course {
    write: Write,
    lane: Option<LaneGuard>,
    /// Where the last attempt went.
    place: Option<(Arc<Partitions>, u32)>,
    /// The leader that the last answer named.
    leader: Option<String>,
    /// The cache of the collection was already refreshed once without a pause.
    asked_again: bool,
    /// The cluster had forgotten the lane's producer.
    renewed: bool,
    /// An earlier attempt may still arrive. Its sequence is used for no other write: if the answer wrote no record, the
    /// server remembers the sequence as used up.
    may_arrive_late: bool,
}

impl Shared {
    /// Writes, and returns once the write is durable and applied.
    ///
    /// Cancel safety: dropping the future retires the lane if the write was in flight.
    pub(crate) async fn write(
        &self,
        write: Write,
        mut attempts: Attempts,
    ) -> Result<v1::WriteReply, ClientError> {
        let mut course = Course {
            write,
            lane: None,
            place: None,
            leader: None,
            asked_again: false,
            renewed: false,
            may_arrive_late: false,
        };
        loop {
            let fault = match self.try_write(&mut course, &attempts).await {
                Ok(reply) => return Ok(course.applied(reply)),
                Err(fault) => fault,
            };
            if fault.refused_with() == Some(ErrorCode::WrongPartition)
                && let Some((partitions, _)) = course.place.take_if(|(known, _)| known.has_ranges())
            {
                self.routes.forget(&partitions);
                course.lane.iter_mut().for_each(|lane| lane.set_in_flight(false));
                course.leader = None;
                if let Write::Run(_) = course.write {
                    let message = "a split has separated the keys of a run".to_owned();
                    return Err(ClientError::Request { code: ErrorCode::WrongPartition, message });
                }
                if Box::pin(attempts.follow_split()).await {
                    continue;
                }
            }
            if !attempts.is_in_doubt() && self.mend(&mut course, &fault)? {
                continue;
            }
            // The collection was created again or altered, and the node that was asked may still describe it as it was.
            if !attempts.is_in_doubt()
                && let Some(ErrorCode::CollectionNotFound | ErrorCode::WrongPartition) =
                    fault.refused_with()
                && let Some((partitions, _)) = &course.place
            {
                self.routes.forget(partitions);
                course.lane.iter_mut().for_each(|lane| lane.set_in_flight(false));
                if Box::pin(attempts.wait_for_route()).await {
                    course.place = None;
                    continue;
                }
            }
            Box::pin(self.step(&mut course, &mut attempts, fault)).await?;
        }
    }

    /// Makes one attempt.
    async fn try_write(
        &self,
        course: &mut Course,
        attempts: &Attempts,
    ) -> Result<v1::WriteReply, Fault> {
        if course.lane.is_none() {
            course.lane = Some(self.take_lane(attempts).await?);
        }
        let (partitions, partition) = self.place(course, attempts).await?;
        self.lanes.check_pin(partitions.key(partition)).map_err(Fault::Final)?;
        let address = match &course.leader {
            Some(leader) => leader.as_str(),
            None => partitions.leader(partition),
        };
        let link = self.link_for_operations(address, attempts).await?;
        let Some(lane) = &mut course.lane else { return Err(Fault::Final(ClientError::Closed)) };
        course.may_arrive_late |= attempts.is_in_doubt();
        let is_first_attempt = !course.may_arrive_late;
        let producer = lane.producer(partitions.key(partition));
        course.write.address_to(partition, v1::Producer { is_first_attempt, ..producer });
        let operation = course.write.operation();
        check_size(&link, &operation)?;
        match self.options.transport {
            Transport::Stream if link.direct().is_none() => {
                let ticket = link.submit(operation, attempts, || lane.set_in_flight(true)).await?;
                match link.answer(ticket, attempts).await? {
                    exchange_reply::Result::Write(reply) => Ok(reply),
                    _ => Err(link.wrong_answer("about a write")),
                }
            }
            Transport::Stream | Transport::Unary => {
                lane.set_in_flight(true);
                Box::pin(unary(&link, operation, attempts)).await
            }
        }
    }

    /// Finds the partition and its leader. If an earlier attempt may be applied, the partition stays the same.
    async fn place(
        &self,
        course: &mut Course,
        attempts: &Attempts,
    ) -> Result<(Arc<Partitions>, u32), Fault> {
        let collection = course.write.collection();
        let asked = match self.routes.unexpired(collection) {
            Some(known) => Ok(known),
            None => {
                attempts.within(false, self.partitions_for(collection, Effect::Sequenced)).await
            }
        };
        let in_doubt = attempts.is_in_doubt();
        let partitions = match asked {
            Ok(partitions) => partitions,
            // Only the lookup was refused, which says nothing about the write.
            Err(Fault::Refused(refusal))
                if in_doubt && refusal.code.retry() != Retry::Automatic =>
            {
                return Err(Fault::Final(attempts.unknown(refusal.message)));
            }
            Err(fault) => return Err(fault),
        };
        let partition = match &course.place {
            Some((before, partition)) if in_doubt => {
                if before.key(*partition) != partitions.key(*partition) {
                    let reason = "the collection was replaced by another of its name".to_owned();
                    return Err(Fault::Final(attempts.unknown(reason)));
                }
                *partition
            }
            _ if partitions.has_client_partitioner() && !in_doubt => {
                let current = Box::pin(self.current_partition(course, attempts))
                    .await
                    .map_err(Fault::Final)?;
                current.unwrap_or_else(|| partitions.of(course.write.key()))
            }
            _ => partitions.of(course.write.key()),
        };
        course.place = Some((Arc::clone(&partitions), partition));
        Ok((partitions, partition))
    }

    /// Asks which partition has the key, in a collection where producers choose that.
    async fn current_partition(
        &self,
        course: &Course,
        attempts: &Attempts,
    ) -> Result<Option<u32>, ClientError> {
        let get = Get::new(course.write.collection(), course.write.key().to_vec());
        let deadline = attempts.remaining().map(|left| Instant::now() + left);
        let attempts = self.attempts("find the key's partition", Effect::None, deadline);
        let call = |link: Arc<Link>, request| async move { link.kv().get(request).await };
        Ok(self.call(attempts, get.request, call).await?.found.map(|found| found.partition))
    }

    /// Fixes the cause of a refused write that was not applied: an outdated cache of the collection, or a producer that
    /// the cluster has forgotten. Returns whether to try again.
    fn mend(&self, course: &mut Course, fault: &Fault) -> Result<bool, ClientError> {
        match fault.refused_with() {
            Some(
                ErrorCode::CollectionNotFound
                | ErrorCode::PartitionNotFound
                | ErrorCode::WrongPartition,
            ) if !course.asked_again => {
                let Some((partitions, _)) = course.place.take() else { return Ok(false) };
                self.routes.forget(&partitions);
                course.asked_again = true;
            }
            Some(ErrorCode::UnknownProducer) if !course.renewed => {
                let Some(lane) = &mut course.lane else { return Ok(false) };
                lane.renew()?;
                course.renewed = true;
            }
            _ => return Ok(false),
        }
        if let Some(lane) = &mut course.lane {
            lane.set_in_flight(false);
        }
        Ok(true)
    }

    /// Prepares the next attempt, or ends the write with its error.
    async fn step(
        &self,
        course: &mut Course,
        attempts: &mut Attempts,
        fault: Fault,
    ) -> Result<(), ClientError> {
        if let Some((partitions, _)) = &course.place
            && !is_about_the_write(&fault)
        {
            self.routes.forget(partitions);
        }
        let next = attempts.next(fault).await.map_err(|error| course.doubted(error, attempts));
        if let Err(error) = &next {
            course.failed(error, attempts.is_in_doubt());
        } else if let Some(lane) = &mut course.lane {
            lane.set_in_flight(attempts.is_in_doubt());
        }
        course.leader = match next? {
            Next::Again => None,
            Next::Follow(leader) => Some(leader),
        };
        Ok(())
    }
}

impl Course {
    fn applied(&mut self, reply: v1::WriteReply) -> v1::WriteReply {
        let wrote = self.write.wrote(&reply);
        self.settle(wrote);
        reply
    }

    /// Returns the error with which the write ends. The log notes the refusal of a run only if it lists changes. After any other
    /// refusal, an earlier attempt may still be applied, so the caller must not send the changes again.
    fn doubted(&self, error: ClientError, attempts: &Attempts) -> ClientError {
        let is_open = matches!(self.write, Write::Run(_))
            && self.may_arrive_late
            && error.outcome() == Some(Outcome::NotApplied)
            && error.code() != ErrorCode::VersionMismatch;
        if is_open { attempts.unknown(error.to_string()) } else { error }
    }

    /// Updates the lane according to the last answer; after an unknown outcome the lane is retired.
    fn failed(&mut self, error: &ClientError, in_doubt: bool) {
        match error.outcome() {
            Some(Outcome::Applied) => self.settle(true),
            Some(Outcome::NotApplied) if !in_doubt && !error.has_lost_count() => self.settle(false),
            _ => {
                if let Some(lane) = &mut self.lane {
                    lane.set_in_flight(true);
                }
            }
        }
    }

    fn settle(&mut self, wrote: bool) {
        let (Some(lane), Some((partitions, partition))) = (&mut self.lane, &self.place) else {
            return;
        };
        // A lane that is dropped with a write in flight is never used again.
        lane.set_in_flight(!wrote && self.may_arrive_late);
        if wrote {
            lane.advance_by(partitions.key(*partition), self.write.records());
        }
    }
}

/// Returns whether a fault is a verdict on the write, and so no sign of a wrong route.
fn is_about_the_write(fault: &Fault) -> bool {
    match fault.refused_with() {
        Some(code) => matches!(code.kind(), ErrorKind::Invalid | ErrorKind::Conflict),
        None => false,
    }
}

async fn unary(
    link: &Link,
    operation: Operation,
    attempts: &Attempts,
) -> Result<v1::WriteReply, Fault> {
    let call = pin!(async {
        let answer = match (operation, link.direct()) {
            (Operation::Put(put), Some(direct)) => direct.put(attempts.request(put)).await,
            (Operation::Put(put), None) => link.kv().put(attempts.request(put)).await,
            (Operation::Delete(it), Some(direct)) => direct.delete(attempts.request(it)).await,
            (Operation::Delete(it), None) => link.kv().delete(attempts.request(it)).await,
            _ => return Err(link.wrong_answer("about a write")),
        };
        answer.map(tonic::Response::into_inner).map_err(|status| link.fault(status))
    });
    attempts.within(true, link.watch(call)).await
}

/// Refuses a write that the server would refuse, since a message above its limit ends the stream for all callers.
fn check_size(link: &Link, operation: &Operation) -> Result<(), Fault> {
    match operation {
        Operation::Put(put) => check_record(link, &put.key, put.value.len())?,
        Operation::Delete(delete) => check_key(&delete.key, prkdb_types::limits::MAX_KEY_CEILING)
            .map_err(|error| Fault::Final(error.into()))?,
        _ => {}
    }
    check_message(link, operation)
}

/// Checks a key and the size of a value against the server's limits.
pub(crate) fn check_record(link: &Link, key: &[u8], value_bytes: usize) -> Result<(), Fault> {
    if let Some(limits) = link.greeting().and_then(|greeting| greeting.limits) {
        let limit = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        check_key(key, limit(limits.max_key_bytes))
            .and_then(|()| check_value(value_bytes, limit(limits.max_value_bytes)))
            .map_err(|error| Fault::Final(error.into()))?;
    }
    Ok(())
}

/// Refuses a message that the server would not take.
pub(crate) fn check_message(link: &Link, operation: &Operation) -> Result<(), Fault> {
    let bytes = match operation {
        Operation::Put(request) => request.encoded_len(),
        Operation::PutRun(request) => request.encoded_len(),
        Operation::ChangeRun(request) => request.encoded_len(),
        Operation::Get(request) => request.encoded_len(),
        Operation::GetRun(request) => request.encoded_len(),
        Operation::Delete(request) => request.encoded_len(),
        Operation::MultiGet(request) => request.encoded_len(),
    };
    // Id, timeout and the operation's own frame come on top.
    let bytes = bytes.saturating_add(ENVELOPE_BYTES);
    let limit = link.message_bytes_max();
    if u64::try_from(bytes).is_ok_and(|bytes| bytes <= limit) {
        return Ok(());
    }
    let message = format!("a message of {bytes} bytes exceeds the server's limit of {limit}");
    Err(Fault::Final(ClientError::Request { code: ErrorCode::MessageTooLarge, message }))
}

/// The largest overhead of a request around its operation: three tags, two numbers and a length.
const ENVELOPE_BYTES: usize = 32;
