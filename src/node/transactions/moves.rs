//! Lets the transactions of a partition end before it is sealed for a move.
//!
//! A sealed partition is handed over only without open transactions, and these cannot finish while it refuses their
//! batches. So the coordinator first keeps new transactions out of it, and waits for the others. One partition is
//! closed at a time: two transactions could otherwise wait for each other's partition.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{Partition, Phase, Refusal, Row, store};
use crate::{Node, outcome::Failure};

/// How long a partition is closed at first. Each attempt that fails doubles it, so that a move cannot starve.
const CLOSED_TIME_FIRST: Duration = Duration::from_secs(2);

/// Interval of the checks for the last transaction's end.
const INTERVAL: Duration = Duration::from_millis(20);

/// The partition that no transaction may add at present.
#[derive(Debug, Default)]
pub(super) struct Closed {
    partition: Mutex<Option<Partition>>,
    turn: tokio::sync::Mutex<()>,
}

impl Closed {
    fn partition(&self) -> MutexGuard<'_, Option<Partition>> {
        self.partition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Refuses to add the closed partition to a transaction that does not have it yet.
    pub(super) fn check(&self, row: &Row, added: &[Partition]) -> Result<(), Refusal> {
        let is_new = |closed| {
            added.contains(&closed)
                && !(row.phase() == Phase::Open && row.partitions.contains(&closed))
        };
        if self.partition().is_some_and(is_new) { Err(Refusal::Moving) } else { Ok(()) }
    }
}

/// Keeps a partition closed to new transactions until it is dropped.
#[derive(Debug)]
pub(crate) struct Drained<'a> {
    closed: &'a Closed,
    _turn: tokio::sync::MutexGuard<'a, ()>,
}

impl Drop for Drained<'_> {
    fn drop(&mut self) {
        *self.closed.partition() = None;
    }
}

/// The attempts of one move to find its partition without transactions.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    failures: u32,
    /// The id and the number of the transactions that outlasted the last attempt.
    outlasting: BTreeSet<(String, u64)>,
}

/// Returns the id and the number of the transactions that may have pending records in a partition.
fn users(node: &Node, partition: Partition) -> Result<BTreeSet<(String, u64)>, Failure> {
    let rows = store::all(node, true)?.into_iter();
    let using = rows.filter(|(id, row)| {
        node.transactions.shown(id, row.clone()).partitions.contains(&partition)
    });
    Ok(using.map(|(id, row)| (id, row.number)).collect())
}

impl Drain {
    /// Closes a partition, and waits until it has no transaction. `None`: try again later.
    pub(crate) async fn attempt<'a>(
        &mut self,
        node: &'a Node,
        collection: u32,
        number: u32,
    ) -> Result<Option<Drained<'a>>, Failure> {
        let (partition, closed) = (Partition { collection, number }, &node.transactions.closed);
        // Other transactions go on while a long one ends.
        if !self.outlasting.is_disjoint(&users(node, partition)?) {
            return Ok(None);
        }
        let drained = Drained { closed, _turn: closed.turn.lock().await };
        *closed.partition() = Some(partition);
        let until = Instant::now() + CLOSED_TIME_FIRST * (1 << self.failures.min(11));
        loop {
            self.outlasting = users(node, partition)?;
            if self.outlasting.is_empty() {
                return Ok(Some(drained));
            }
            if Instant::now() >= until {
                self.failures += 1;
                return Ok(None);
            }
            sleep(INTERVAL).await;
        }
    }
}
