//! The outcome of a record.
//!
//! A batch has one outcome, which all its records share: a delivery is a reference to it, plus the record's index in
//! the batch.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    task::{Context, Poll, Waker},
};

use crate::error::ClientError;

/// A record that is durable and applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivered {
    /// The number of the partition in its collection.
    pub partition: u32,
    /// Its offset in the partition.
    pub offset: u64,
    /// The shard's time when its batch was appended, in milliseconds since 1970.
    pub append_time_ms: i64,
}

/// The outcome of a record: a future that completes when its batch is answered.
///
/// Dropping it costs nothing and changes nothing for the record.
///
/// Cancel safety: it may be dropped and polled at will; once the batch is answered, every poll returns the same result.
#[derive(Debug)]
#[must_use = "the record is not stored yet: await its delivery, or `flush` or `close` the producer"]
pub struct Delivery {
    fate: Arc<Fate>,
    ordinal: u32,
    /// Its index among the wakers.
    place: Option<usize>,
}

/// The outcome of a batch.
#[derive(Debug, Default)]
pub(super) struct Fate {
    outcome: OnceLock<Result<Delivered, ClientError>>,
    /// In place of an outcome: the batch and the place that each record has got after a split.
    moved: OnceLock<Vec<(Arc<Fate>, u32)>>,
    /// The wakers of the waiting deliveries. A dropped delivery leaves its waker until the batch is answered.
    wakers: Mutex<Vec<Waker>>,
}

impl Fate {
    /// Sets the batch's outcome, unless it has one. `outcome` is that of its first record.
    pub(super) fn settle(&self, outcome: Result<Delivered, ClientError>) {
        if self.outcome.set(outcome).is_err() {
            return;
        }
        self.wake();
    }

    /// Lets each record have the outcome of another delivery.
    pub(super) fn pass_on(&self, deliveries: Vec<Delivery>) {
        let _once =
            self.moved.set(deliveries.into_iter().map(|it| (it.fate, it.ordinal)).collect());
        self.wake();
    }

    fn wake(&self) {
        let wakers = std::mem::take(&mut *self.lock());
        for waker in wakers {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Delivery {
    pub(super) fn new(fate: Arc<Fate>, ordinal: u32) -> Self {
        Self { fate, ordinal, place: None }
    }

    /// Returns the record's delivery in the batch that it has got after a split.
    fn moved(&self) -> Option<Self> {
        let (fate, ordinal) = self.fate.moved.get()?.get(self.ordinal as usize)?;
        Some(Self::new(Arc::clone(fate), *ordinal))
    }

    /// Waits for all records of the batch, wherever splits have put them. Returns the first failure.
    pub(super) async fn of_whole_batch(self) -> Result<(), ClientError> {
        let (mut fates, mut first) = (vec![self.fate], Ok(()));
        while let Some(fate) = fates.pop() {
            let outcome = Self::new(Arc::clone(&fate), 0).await;
            first = first.and(outcome.map(drop));
            let known = fates.len();
            for (next, _) in fate.moved.get().into_iter().flatten() {
                if !fates.iter().skip(known).any(|other| Arc::ptr_eq(other, next)) {
                    fates.push(Arc::clone(next));
                }
            }
        }
        first
    }

    /// Returns the outcome of the record, if its batch is answered.
    pub fn outcome(&self) -> Option<Result<Delivered, ClientError>> {
        if let Some(moved) = self.moved() {
            return moved.outcome();
        }
        let outcome = self.fate.outcome.get()?;
        Some(match outcome {
            Ok(first) => {
                let offset = first.offset.saturating_add(u64::from(self.ordinal));
                Ok(Delivered { offset, ..*first })
            }
            Err(error) => Err(error.clone()),
        })
    }
}

impl Future for Delivery {
    type Output = Result<Delivered, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(outcome) = self.outcome() {
            return Poll::Ready(outcome);
        }
        // The reference is counted once per wait, not per record.
        let fate = Arc::clone(&self.fate);
        let mut wakers = fate.lock();
        // Check again: the outcome is set before the wakers are taken.
        if let Some(outcome) = self.outcome() {
            return Poll::Ready(outcome);
        }
        if let Some(moved) = self.moved() {
            drop(wakers);
            *self = moved;
            return self.poll(context);
        }
        if let Some(waker) = self.place.and_then(|place| wakers.get_mut(place)) {
            waker.clone_from(context.waker());
        } else {
            self.place = Some(wakers.len());
            wakers.push(context.waker().clone());
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Delivered = Delivered { partition: 2, offset: 40, append_time_ms: 9 };

    #[tokio::test]
    async fn every_record_of_a_batch_learns_its_own_offset() {
        let fate = Arc::new(Fate::default());
        let waiting: Vec<_> =
            (0..3).map(|ordinal| tokio::spawn(Delivery::new(Arc::clone(&fate), ordinal))).collect();
        tokio::task::yield_now().await;
        assert!(Delivery::new(Arc::clone(&fate), 0).outcome().is_none());
        fate.settle(Ok(FIRST));
        fate.settle(Err(ClientError::Closed));
        for (offset, waiting) in (40..).zip(waiting) {
            assert_eq!(waiting.await.unwrap().unwrap(), Delivered { offset, ..FIRST });
        }
        let late = Delivery::new(fate, 5);
        assert_eq!(late.await.unwrap().offset, 45);
    }

    #[tokio::test]
    async fn a_delivery_polled_often_waits_once() {
        let fate = Arc::new(Fate::default());
        let mut delivery = Delivery::new(Arc::clone(&fate), 0);
        for _ in 0..10 {
            let soon = std::time::Duration::ZERO;
            assert!(tokio::time::timeout(soon, &mut delivery).await.is_err());
        }
        assert_eq!(fate.lock().len(), 1);
        fate.settle(Err(ClientError::Closed));
        assert!(delivery.await.is_err());
    }
}
