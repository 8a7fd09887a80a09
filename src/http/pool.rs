//! Limits the number of concurrent requests, and shares that number fairly between their owners.
//!
//! One owner may use a whole pool. When another owner needs a place, a waiting request of the largest owner is ended.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::FutureExt as _;
use prkdb_node::{
    HttpAdmission,
    security::{Caller, Principal},
};
use tokio::sync::Notify;

/// The size of a pool, and how a refusal describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) size: usize,
    pub(super) unit: &'static str,
    pub(super) name: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    User(String),
    /// A caller without credentials.
    Address(Option<IpAddr>),
}

impl Owner {
    pub(super) fn of(caller: &Caller) -> Self {
        match &caller.principal {
            Principal::Anonymous => Self::Address(caller.address),
            principal => Self::User(principal.name().to_owned()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    Waiting,
    /// Another request needed a place in the pool with this limit. All places of the request are free.
    Ended(Limit),
}

/// One request, which can have a place in several pools.
pub(super) struct Ticket {
    pub(super) owner: Owner,
    connection: HttpAdmission,
    state: Mutex<State>,
    ending: Notify,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ticket {
    pub(super) fn new(owner: Owner, connection: HttpAdmission) -> Arc<Self> {
        Arc::new(Self {
            owner,
            connection,
            state: Mutex::new(State::Running),
            ending: Notify::new(),
        })
    }

    /// Waits for a future. The request can be ended only meanwhile, so the future must not change any data.
    ///
    /// Cancel safety: if this is dropped, the request counts as waiting until it is dropped too.
    pub(super) async fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, Limit> {
        let mut future = pin!(future);
        let output = match future.as_mut().now_or_never() {
            Some(output) => output,
            None => {
                self.begin_waiting();
                tokio::select! {
                    output = future => output,
                    limit = self.ended() => return Err(limit),
                }
            }
        };
        match self.change(State::Waiting, State::Running) {
            State::Ended(limit) => Err(limit),
            State::Running | State::Waiting => Ok(output),
        }
    }

    /// Allows the request to be ended from now on.
    pub(super) fn begin_waiting(&self) {
        self.change(State::Running, State::Waiting);
    }

    /// Completes when the request was ended.
    pub(super) async fn ended(&self) -> Limit {
        loop {
            if let State::Ended(limit) = self.state() {
                return limit;
            }
            self.ending.notified().await;
        }
    }

    fn state(&self) -> State {
        *lock(&self.state)
    }

    fn is_ended(&self) -> bool {
        matches!(self.state(), State::Ended(_))
    }

    /// Changes the state if it is `from`, and returns the previous state.
    fn change(&self, from: State, to: State) -> State {
        let mut state = lock(&self.state);
        if *state == from { std::mem::replace(&mut *state, to) } else { *state }
    }

    fn end_if_waiting(&self, limit: Limit) {
        if self.change(State::Waiting, State::Ended(limit)) == State::Waiting {
            self.connection.set(false);
            self.ending.notify_one();
        }
    }
}

pub(super) struct Pool {
    limit: Limit,
    /// The requests that have a place, the oldest first.
    tickets: Mutex<Vec<Arc<Ticket>>>,
}

/// A place in a pool, which is free again when this is dropped or its request is ended.
pub(super) struct Place {
    pool: Arc<Pool>,
    ticket: Arc<Ticket>,
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.pool.tickets).retain(|ticket| !Arc::ptr_eq(ticket, &self.ticket));
    }
}

impl Pool {
    pub(super) fn new(size: usize, unit: &'static str, name: &'static str) -> Arc<Self> {
        Arc::new(Self { limit: Limit { size, unit, name }, tickets: Mutex::default() })
    }

    /// Gives a request a free place, or the place of a waiting request whose owner has at least two more places.
    pub(super) fn take(self: &Arc<Self>, ticket: &Arc<Ticket>) -> Result<Place, Limit> {
        let mut tickets = lock(&self.tickets);
        // The chosen request may stop waiting before it is ended. Then the next round chooses again.
        while tickets.len() >= self.limit.size {
            tickets.retain(|ticket| !ticket.is_ended());
            if tickets.len() >= self.limit.size {
                request_to_end(&tickets, &ticket.owner)
                    .ok_or(self.limit)?
                    .end_if_waiting(self.limit);
            }
        }
        tickets.push(Arc::clone(ticket));
        ticket.connection.set(true);
        Ok(Place { pool: Arc::clone(self), ticket: Arc::clone(ticket) })
    }
}

/// Returns the newest waiting request of the largest owner. With a difference of one place, two owners would only swap.
fn request_to_end<'a>(tickets: &'a [Arc<Ticket>], caller: &Owner) -> Option<&'a Arc<Ticket>> {
    let mut counts = BTreeMap::<&Owner, usize>::new();
    for ticket in tickets {
        *counts.entry(&ticket.owner).or_default() += 1;
    }
    let places = |owner: &Owner| counts.get(owner).copied().unwrap_or(0);
    let waiting = tickets.iter().filter(|ticket| ticket.state() == State::Waiting);
    let newest = waiting.max_by_key(|ticket| places(&ticket.owner))?;
    (places(&newest.owner) >= places(caller) + 2).then_some(newest)
}

#[cfg(test)]
mod tests {
    use prkdb_testkit::Rng;
    use tokio::sync::oneshot;

    use super::*;

    fn ticket(user: usize) -> Arc<Ticket> {
        Ticket::new(Owner::User(user.to_string()), HttpAdmission::default())
    }

    struct Request {
        user: usize,
        is_waiting: bool,
        place: Place,
    }

    #[test]
    fn pool_keeps_its_size_and_is_fair_for_random_arrivals() {
        const SIZE: usize = 8;
        let mut rng = Rng::from_env();
        let pool = Pool::new(SIZE, "requests", "test");
        let mut open: Vec<Request> = Vec::new();
        // The clients of ended requests never read, so their places are not dropped.
        let mut ended = Vec::new();
        let mut refusals = 0;
        for _ in 0..5000 {
            if !open.is_empty() && rng.below(3) == 0 {
                open.remove(rng.below(open.len()));
                continue;
            }
            let user = rng.below(4).min(rng.below(4));
            let places = [0, 1, 2, 3].map(|user| open.iter().filter(|it| it.user == user).count());
            let largest = open.iter().filter(|it| it.is_waiting).map(|it| places[it.user]).max();
            let is_full = open.len() == SIZE;
            let taken = pool.take(&ticket(user));
            assert_eq!(taken.is_ok(), !is_full || largest >= Some(places[user] + 2));
            refusals += usize::from(taken.is_err());
            if let Ok(place) = taken {
                if is_full {
                    let index = open.iter().position(|it| it.place.ticket.is_ended()).unwrap();
                    let victim = open.remove(index);
                    assert!(victim.is_waiting && Some(places[victim.user]) == largest);
                    assert!(
                        !open[index..].iter().any(|it| it.is_waiting && it.user == victim.user)
                    );
                    ended.push(victim);
                }
                let is_waiting = rng.below(3) > 0;
                if is_waiting {
                    place.ticket.begin_waiting();
                }
                open.push(Request { user, is_waiting, place });
            }
            assert!(open.len() <= SIZE && !open.iter().any(|it| it.place.ticket.is_ended()));
        }
        assert!(refusals > 0 && !ended.is_empty());
    }

    #[test]
    fn request_either_continues_after_its_wait_or_loses_its_place_in_every_pool() {
        for continues_first in [true, false] {
            let pools = [0, 1].map(|_| Pool::new(2, "requests", "test"));
            let take = |ticket: &Arc<Ticket>| pools.each_ref().map(|pool| pool.take(ticket).ok());
            let upload = ticket(0);
            let _places = [take(&ticket(0)), take(&upload)];
            let (sender, body) = oneshot::channel();
            let mut waiting = pin!(upload.wait(body));
            assert!(waiting.as_mut().now_or_never().is_none());
            sender.send(()).unwrap();
            if continues_first {
                assert!(waiting.now_or_never().unwrap().is_ok());
                assert!(take(&ticket(1)).iter().all(Option::is_none));
            } else {
                assert!(take(&ticket(1)).iter().all(Option::is_some));
                assert!(waiting.now_or_never().unwrap().is_err());
            }
        }
    }
}
