//! What clients did to single keys, and whether one copy of each key could have answered so.
//!
//! A history is linearizable where every call can be given one moment between its beginning and its end, so that all
//! answers are those of a single copy that served the calls at these moments, one after the other.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Most calls of one key: each has a bit.
const CALLS_MAX: usize = 128;

/// What a call did. Every value is written once at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Did {
    /// It wrote a value.
    Put(u64),
    /// It found a value, or none.
    Got(Option<u64>),
    /// It wrote a value where there was none.
    Created(u64),
    /// It wanted to write where there is no value, and there was one.
    FoundTaken,
    /// It removed the value, and was told whether there was one; `None`: it was not told.
    Deleted(Option<bool>),
}

impl Did {
    /// Returns the value that is left, if a single copy that has `value` can give this answer.
    fn on(self, value: Option<u64>) -> Option<Option<u64>> {
        match self {
            Self::Put(new) => Some(Some(new)),
            Self::Got(found) => (found == value).then_some(value),
            Self::Created(new) => value.is_none().then_some(Some(new)),
            Self::FoundTaken => value.is_some().then_some(value),
            Self::Deleted(existed) => {
                existed.is_none_or(|existed| existed == value.is_some()).then_some(None)
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Call {
    begun: u64,
    /// `None`: nobody knows whether it was done, or it may still be.
    ended: Option<u64>,
    did: Did,
}

#[derive(Debug, Default)]
struct State {
    /// Counts beginnings and ends: what ended before another began has the smaller number.
    moment: u64,
    calls: BTreeMap<String, Vec<Call>>,
}

/// The calls of a test.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<State>);

impl History {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the moment at which a call begins.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = self.state();
        state.moment += 1;
        state.moment
    }

    /// Notes a call that was answered.
    pub(crate) fn answered(&self, key: &str, begun: u64, did: Did) {
        let mut state = self.state();
        state.moment += 1;
        let ended = Some(state.moment);
        state.calls.entry(key.to_owned()).or_default().push(Call { begun, ended, did });
    }

    /// Notes a write of which nobody knows whether it was done, or will be.
    pub(crate) fn unknown(&self, key: &str, begun: u64, did: Did) {
        let call = Call { begun, ended: None, did };
        self.state().calls.entry(key.to_owned()).or_default().push(call);
    }

    /// Checks the calls of each key.
    ///
    /// # Errors
    /// For a key whose calls no single copy could have answered so.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (key, calls) in &self.state().calls {
            if !is_linearizable(calls) {
                let mut calls = calls.clone();
                calls.sort_by_key(|call| call.begun);
                let calls: Vec<String> = calls
                    .iter()
                    .map(|Call { begun, ended, did }| format!("{begun}..{ended:?} {did:?}"))
                    .collect();
                return Err(format!("no single copy of {key} answers so:\n{}", calls.join("\n")));
            }
        }
        Ok(())
    }
}

/// Looks for an order of the calls that explains every answer.
fn is_linearizable(calls: &[Call]) -> bool {
    let shows = |did, value| {
        [Did::Got(Some(value)), Did::FoundTaken, Did::Deleted(Some(true))].contains(&did)
    };
    let is_found = |value| calls.iter().any(|call| shows(call.did, value));
    // A write without an answer that nobody has seen explains nothing.
    let mut calls: Vec<Call> = calls
        .iter()
        .filter(|call| match call.did {
            Did::Put(value) | Did::Created(value) => call.ended.is_some() || is_found(value),
            Did::Got(_) | Did::FoundTaken | Did::Deleted(_) => true,
        })
        .copied()
        .collect();
    calls.sort_by_key(|call| call.begun);
    assert!(calls.len() <= CALLS_MAX, "{} calls of one key", calls.len());
    let answered = bits(&calls, |call| call.ended.is_some());
    // What was done already, and the value that it left.
    let mut open: Vec<(u128, Option<u64>)> = vec![(0, None)];
    let mut seen = HashSet::new();
    while let Some((done, value)) = open.pop() {
        if done & answered == answered {
            return true;
        }
        if !seen.insert((done, value)) {
            continue;
        }
        let is_left = |place: usize| done & (1 << place) == 0;
        let left = || calls.iter().enumerate().filter(|(place, _)| is_left(*place));
        // A call that began behind the end of another one comes after it.
        let first_end = left().filter_map(|(_, call)| call.ended).min().unwrap_or(u64::MAX);
        for (place, call) in left().take_while(|(_, call)| call.begun < first_end) {
            if let Some(left) = call.did.on(value) {
                open.push((done | 1 << place, left));
            }
        }
    }
    false
}

fn bits(calls: &[Call], is_in: impl Fn(&Call) -> bool) -> u128 {
    let set = calls.iter().enumerate().filter(|(_, call)| is_in(call));
    set.fold(0, |bits, (place, _)| bits | 1 << place)
}

/// Runs calls that overlap as their numbers say.
fn check(calls: &[(u64, Option<u64>, Did)]) -> bool {
    let calls: Vec<Call> = calls
        .iter()
        .map(|(begun, ended, did)| Call { begun: *begun, ended: *ended, did: *did })
        .collect();
    is_linearizable(&calls)
}

#[test]
fn an_answer_that_one_copy_could_give_is_right() {
    let put = |begun, ended, value| (begun, Some(ended), Did::Put(value));
    let got = |begun, ended, value| (begun, Some(ended), Did::Got(value));
    assert!(check(&[put(1, 2, 7), got(3, 4, Some(7))]));
    assert!(check(&[put(1, 4, 7), got(2, 3, None)]));
    assert!(check(&[put(1, 4, 7), got(2, 3, Some(7))]));
    // Two writes at once may come in either order, but in one.
    let both = [put(1, 4, 7), put(2, 3, 8)];
    assert!(check(&[both[0], both[1], got(5, 6, Some(7))]));
    assert!(check(&[both[0], both[1], got(5, 6, Some(8))]));
    // A write without an answer may be done late.
    let unknown = (1, None, Did::Put(7));
    assert!(check(&[unknown, got(2, 3, None), got(4, 5, Some(7))]));
}

#[test]
fn a_read_from_the_past_is_caught() {
    let put = |begun, ended, value| (begun, Some(ended), Did::Put(value));
    let got = |begun, ended, value| (begun, Some(ended), Did::Got(value));
    assert!(!check(&[put(1, 2, 7), got(3, 4, None)]));
    assert!(!check(&[put(1, 2, 7), put(3, 4, 8), got(5, 6, Some(7))]));
    assert!(!check(&[put(1, 9, 7), got(2, 3, Some(7)), got(4, 5, None)]), "seen, then not");
    let both = [put(1, 4, 7), put(2, 3, 8)];
    assert!(!check(&[both[0], both[1], got(5, 6, Some(7)), got(7, 8, Some(8))]));
    assert!(!check(&[got(1, 2, Some(7))]), "never written");
    let unknown = (1, None, Did::Put(7));
    assert!(!check(&[unknown, got(2, 3, Some(7)), got(4, 5, None)]));
}

#[test]
fn an_answer_about_a_value_that_was_there_is_checked() {
    let call = |begun, did| (begun, Some(begun + 1), did);
    let put = call(1, Did::Put(7));
    assert!(check(&[put, call(3, Did::Deleted(Some(true))), call(5, Did::Created(8))]));
    assert!(check(&[put, call(3, Did::FoundTaken), call(5, Did::Deleted(None))]));
    assert!(!check(&[put, call(3, Did::Deleted(Some(false)))]), "there was a value");
    assert!(!check(&[put, call(3, Did::Created(8))]), "there was a value");
    assert!(!check(&[call(1, Did::FoundTaken)]), "there was none");
    assert!(!check(&[call(1, Did::Deleted(Some(true)))]), "there was none");
}
