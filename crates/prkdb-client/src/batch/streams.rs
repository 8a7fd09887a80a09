//! One stream for each node that leads partitions of the collection.
//!
//! A partition changes streams only while all its batches are answered: a later batch could otherwise arrive first.
//! Until then its node forwards its batches to the new leader.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    batch::{
        BatchAnswer,
        driver::Driver,
        window::{History, Turn, Windows},
        writer::Core,
    },
    client::Client,
    error::ClientError,
};

/// The shortest interval between two requests for the leaders.
const ASKED_EVERY: Duration = Duration::from_secs(1);

/// The streams of one writer.
#[derive(Debug)]
pub(super) struct Streams {
    client: Client,
    state: Mutex<State>,
    /// Ends the streams with [`crate::BatchAnswers`].
    stop: CancellationToken,
}

#[derive(Debug)]
struct State {
    /// With the address of the leader that each was opened for. There is one at least.
    cores: Vec<(String, Arc<Core>)>,
    /// The stream of each partition, by its place.
    of_partition: BTreeMap<u32, usize>,
    /// `None`: nothing more will be sent.
    answers: Option<mpsc::Sender<BatchAnswer>>,
    /// The error that ended the writer.
    error: Option<ClientError>,
}

impl Streams {
    /// Runs the first stream, which was opened for the leader at an address.
    pub(super) fn run(
        client: Client,
        (address, first): (String, Driver),
        answers: mpsc::Sender<BatchAnswer>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let state = State {
            cores: vec![(address, first.core())],
            of_partition: BTreeMap::new(),
            answers: Some(answers.clone()),
            error: None,
        };
        let streams = Arc::new(Self { client, state: Mutex::new(state), stop });
        streams.spawn(first, answers);
        streams
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(self: &Arc<Self>, driver: Driver, answers: mpsc::Sender<BatchAnswer>) {
        let (streams, stop) = (Arc::downgrade(self), self.stop.clone());
        tokio::spawn(async move {
            let ended = stop.run_until_cancelled_owned(driver.run(answers)).await;
            if let (Some(Err(error)), Some(streams)) = (ended, streams.upgrade()) {
                streams.state().error.get_or_insert(error);
                streams.finish();
            }
        });
    }

    /// Returns a slot of a partition in its stream, if the slot is free and the window has room.
    pub(super) fn try_turn(
        self: &Arc<Self>,
        partition: u32,
    ) -> Result<Option<(Arc<Core>, Turn)>, ClientError> {
        let mut state = self.state();
        if let Some(error) = &state.error {
            return Err(error.clone());
        }
        let core = state.core(partition)?;
        let known = self.client.shared().routes.known(&core.collection);
        let leader = known.as_ref().map_or("", |partitions| partitions.leader(partition));
        let core = state.follow(partition, core, leader, |core, answers| {
            self.spawn(Driver::at(&self.client, core, leader.to_owned()), answers);
        });
        let turn = core.with(|windows| windows.try_turn(partition))?;
        Ok(turn.map(|turn| (core, turn)))
    }

    /// Resumes a halted partition.
    pub(super) fn resume(&self, partition: u32) -> Result<(), ClientError> {
        let state = self.state();
        if let Some(error) = &state.error {
            return Err(error.clone());
        }
        state.core(partition)?.with(|windows| windows.resume(partition))
    }

    pub(super) fn set_history(&self, partition: u32, history: History) -> Result<(), ClientError> {
        self.state().core(partition)?.with(|windows| windows.set_history(partition, history));
        Ok(())
    }

    /// Signals that no more slots are needed.
    pub(super) fn finish(&self) {
        let mut state = self.state();
        state.answers = None;
        for (_, core) in &state.cores {
            core.with(Windows::finish);
            core.work.notify_one();
            core.room.notify_waiters();
        }
    }
}

impl State {
    /// Returns the stream that a partition has used last, else the first one.
    fn core(&self, partition: u32) -> Result<Arc<Core>, ClientError> {
        let place = self.of_partition.get(&partition).copied().unwrap_or_default();
        self.cores.get(place).map(|(_, core)| Arc::clone(core)).ok_or(ClientError::Closed)
    }

    /// Returns the stream to the leader of a partition, and opens it if there is none. A partition with batches in
    /// flight keeps its stream.
    fn follow(
        &mut self,
        partition: u32,
        core: Arc<Core>,
        leader: &str,
        open: impl FnOnce(Arc<Core>, mpsc::Sender<BatchAnswer>),
    ) -> Arc<Core> {
        let place = self.of_partition.get(&partition).copied().unwrap_or_default();
        let is_there = self.cores.get(place).is_none_or(|(address, _)| address == leader);
        let Some(answers) = self.answers.clone() else { return core };
        if is_there || leader.is_empty() {
            return core;
        }
        let Some(window) = core.with(|windows| windows.take_idle(partition)) else { return core };
        let known = self.cores.iter().position(|(address, _)| address == leader);
        let next = match known.and_then(|place| Some((place, self.cores.get(place)?))) {
            Some((place, (_, next))) => {
                self.of_partition.insert(partition, place);
                Arc::clone(next)
            }
            None => {
                let next = Arc::new(core.beside());
                open(Arc::clone(&next), answers);
                self.of_partition.insert(partition, self.cores.len());
                self.cores.push((leader.to_owned(), Arc::clone(&next)));
                next
            }
        };
        next.with(|windows| windows.adopt(partition, window));
        next
    }
}

/// Refreshes the leaders, unless that was done a moment ago.
pub(super) fn ask_for_leaders(client: &Client, collection: &str, is_asked: &Arc<AtomicBool>) {
    if is_asked.swap(true, Ordering::Relaxed) {
        return;
    }
    let (client, name, is_asked) = (client.clone(), collection.to_owned(), Arc::clone(is_asked));
    tokio::spawn(async move {
        if let Some(known) = client.shared().routes.known(&name) {
            client.shared().routes.forget(&known);
        }
        // If no server answers, the streams stay unchanged.
        let _learned = client.shared().partitions(&name).await;
        sleep(ASKED_EVERY).await;
        is_asked.store(false, Ordering::Relaxed);
    });
}
