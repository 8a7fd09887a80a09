//! The store of a simulated archive. It delays requests, repeats them, loses them or their answers, and is down at times.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prkdb_archive::{Archive, Error, Result, store::Store};
use tokio::time::sleep;

use crate::{chance, log, scheduler};

pub(crate) type Objects = BTreeMap<String, Bytes>;

#[derive(Clone, Debug)]
enum Change {
    Create(String, Bytes),
    Delete(Vec<String>),
}

#[derive(Debug, Default)]
struct State {
    objects: Objects,
    /// One of so many requests meets a fault; 0: none does, and none takes time.
    odds: u64,
    down_until: Duration,
    /// Requests that are still on their way, whatever has become of their senders.
    late: Vec<(Duration, Change)>,
    /// The objects after each deletion.
    swept: Vec<Objects>,
}

impl State {
    /// Returns whether an object is new.
    fn apply(&mut self, change: Change) -> bool {
        match change {
            Change::Create(name, _) if self.objects.contains_key(&name) => false,
            Change::Create(name, bytes) => self.objects.insert(name, bytes).is_none(),
            Change::Delete(names) => {
                names.iter().for_each(|name| drop(self.objects.remove(name)));
                self.swept.push(self.objects.clone());
                false
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Bucket(Arc<Mutex<State>>);

impl Bucket {
    /// Returns a bucket with these objects and without faults.
    pub(crate) fn of(objects: Objects) -> Self {
        Self(Arc::new(Mutex::new(State { objects, ..State::default() })))
    }

    pub(crate) fn archive(&self) -> Archive {
        Archive::of_store("simulated://bucket".to_owned(), Box::new(self.clone()))
    }

    pub(crate) fn set_odds(&self, odds: u64) {
        self.state().odds = odds;
    }

    pub(crate) fn objects(&self) -> Objects {
        self.state().objects.clone()
    }

    pub(crate) fn take_swept(&self) -> Vec<Objects> {
        std::mem::take(&mut self.state().swept)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let (mut state, now) = (self.0.lock().unwrap(), scheduler::now());
        let due: Vec<_> = state.late.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, change) in due {
            state.apply(change);
        }
        state
    }

    /// Carries a request there and its answer back. `answer` gets whether the change has created an object.
    async fn request<T>(
        &self,
        change: Option<Change>,
        answer: impl FnOnce(&Objects, bool) -> T,
    ) -> Result<T> {
        let odds = self.state().odds;
        let way = || sleep(chance::millis(if chance::one_in(odds) { 0..1500 } else { 0..8 }));
        if odds > 0 {
            way().await;
        }
        let fault = (odds > 0 && chance::one_in(odds)).then(|| chance::below(9));
        let answer = {
            let (mut state, now) = (self.state(), scheduler::now());
            if fault == Some(0) && chance::one_in(2) {
                state.down_until = now + chance::millis(500..5000);
                log::note(&format!("the bucket is down until {:?}", state.down_until));
            }
            if matches!(fault, Some(1..=4)) {
                state.late.extend(change.clone().map(|it| (now + chance::millis(0..6000), it)));
            }
            if now < state.down_until || matches!(fault, Some(0..=2)) {
                return Err(Error::unavailable("the request is lost"));
            }
            // The client repeats a request whose answer is lost.
            let attempts = if matches!(fault, Some(5 | 6)) { 2 } else { 1 };
            let results: Vec<_> =
                (0..attempts).filter_map(|_| Some(state.apply(change.clone()?))).collect();
            answer(&state.objects, results.last() == Some(&true))
        };
        if odds > 0 {
            way().await;
        }
        if matches!(fault, Some(7 | 8)) {
            Err(Error::unavailable("the answer is lost"))
        } else {
            Ok(answer)
        }
    }
}

impl Store for Bucket {
    fn create(&self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<bool>> {
        Box::pin(self.request(Some(Change::Create(name, bytes)), |_, is_new| is_new))
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Option<Bytes>>> {
        Box::pin(self.request(None, move |objects, _| objects.get(&name).cloned()))
    }

    fn list(
        &self,
        folder: String,
        after: Option<String>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(self.request(None, move |objects, _| {
            let below = objects.range(format!("{folder}/")..format!("{folder}0"));
            let later = below.map(|(name, _)| name).filter(|name| Some(*name) > after.as_ref());
            later.take(count_max).cloned().collect()
        }))
    }

    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(self.request(None, |objects, _| {
            let mut tops: Vec<_> =
                objects.keys().filter_map(|it| Some(it.split_once('/')?.0.to_owned())).collect();
            tops.dedup();
            tops
        }))
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.request(Some(Change::Delete(names)), |_, _| ()))
    }
}
