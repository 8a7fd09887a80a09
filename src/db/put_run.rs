//! Collects consecutive puts into one batch, and gives each of them its own result.

use std::sync::Arc;

use prkdb_types::limits::RUN_PUT_BYTES_MAX;

use super::{
    engine::{Done, OnDone},
    renewal::Renewal,
};
use crate::storage::sequencer::{Condition, PutRun, RunPut, WriteRequest};

/// Maximum number of puts in a run. A longer run would delay its first put, and would not save much more.
const RUN_PUTS_MAX: usize = 64;

/// A write and its callbacks.
pub(super) struct Submission {
    pub(super) request: Request,
    pub(super) callbacks: Callbacks,
}

/// What a submission does when it is first in the queue.
pub(super) enum Request {
    Write(WriteRequest),
    /// Becomes a write when no unapplied entry has its key.
    Renewal(Box<Renewal>),
    /// Writes nothing, and is answered when all earlier entries are applied.
    Barrier,
}

impl From<WriteRequest> for Request {
    fn from(request: WriteRequest) -> Self {
        Self::Write(request)
    }
}

/// The receivers of a write's result.
pub(super) enum Callbacks {
    One(OnDone),
    /// A callback for each put of a run, in order.
    Run(Vec<OnDone>),
}

impl Callbacks {
    /// Returns one callback for the result of the whole write.
    pub(super) fn joined(self) -> OnDone {
        match self {
            Self::One(callback) => callback,
            Self::Run(callbacks) => Box::new(move |result| {
                for (position, callback) in callbacks.into_iter().enumerate() {
                    callback(result.clone().map(|done| Done { position, ..done }));
                }
            }),
        }
    }
}

/// Unconditional puts to one partition that have not been decided yet.
pub(super) struct OpenRun {
    run: PutRun,
    callbacks: Vec<OnDone>,
}

/// Returns the partition and the collection of a write that can be part of a run.
fn target_of(request: &WriteRequest) -> Option<(u32, u32)> {
    match request {
        WriteRequest::Put {
            partition,
            collection,
            key,
            value,
            producer: None,
            condition: Condition::None,
            headers,
            ..
        } if headers.is_empty() && key.len() + value.len() <= RUN_PUT_BYTES_MAX => {
            Some((*partition, *collection))
        }
        _ => None,
    }
}

impl OpenRun {
    /// Returns an empty run that accepts this write, or `None` if the write needs its own batch.
    pub(super) fn for_request(request: &WriteRequest) -> Option<Self> {
        let (partition, collection) = target_of(request)?;
        let run = PutRun { partition, collection, producer: None, puts: Vec::new() };
        Some(Self { run, callbacks: Vec::new() })
    }

    pub(super) fn accepts(&self, request: &WriteRequest) -> bool {
        target_of(request) == Some((self.run.partition, self.run.collection))
    }

    /// Adds a write that the run [accepts](Self::accepts).
    pub(super) fn push(&mut self, request: WriteRequest, callback: OnDone) {
        let WriteRequest::Put { key, value, timestamp_ms, ttl, .. } = request else {
            unreachable!("a run accepts only puts");
        };
        self.run.puts.push(RunPut { key, value, timestamp_ms, ttl });
        self.callbacks.push(callback);
    }

    pub(super) fn is_full(&self) -> bool {
        self.callbacks.len() >= RUN_PUTS_MAX
    }

    pub(super) fn finish(self) -> Submission {
        let request = WriteRequest::Puts(Arc::new(self.run)).into();
        Submission { request, callbacks: Callbacks::Run(self.callbacks) }
    }
}

/// Returns a separate write for each put of a run, so that the refusal of one put does not affect the others.
pub(super) fn split(run: &PutRun, callbacks: Vec<OnDone>) -> Vec<Submission> {
    let single = |(put, callback): (&RunPut, OnDone)| {
        let run = PutRun { puts: vec![put.clone()], ..*run };
        OpenRun { run, callbacks: vec![callback] }.finish()
    };
    run.puts.iter().zip(callbacks).map(single).collect()
}
