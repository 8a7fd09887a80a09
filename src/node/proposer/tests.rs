//! A proposer's answers to retries, and how it judges its load.

use std::sync::mpsc;

use prkdb_storage::kv::state::Applied;

use super::{progress::Waiters, *};
use crate::raft::ProposalEnd;

const LIMITS: SequencerLimits = SequencerLimits {
    entry_bytes_max: 1 << 20,
    in_flight_bytes_max: 1 << 20,
    in_flight_entries_max: 8,
    index_bytes_max: 1 << 20,
};

fn applied(sequence: u64, revision: u64) -> ProposalEnd {
    ProposalEnd::Applied(Applied {
        is_void: false,
        sequencer_term: 1,
        sequence,
        revision,
        append_time_ms: 0,
        frames: Vec::new(),
        released: Vec::new(),
        has_commands: false,
    })
}

#[test]
fn a_repeat_has_the_revision_of_its_own_entry_whatever_was_asked_before_it() {
    let mut term = Term::new(1, Sequencer::open(1, LIMITS), 0);
    let (answers, answered) = mpsc::channel();
    let repeat =
        Answer::Duplicate { partition: 1, base_offset: 0, revision: None, append_time_ms: 0 };
    for entry in [2, 1] {
        let answers = answers.clone();
        let to: Reply = Box::new(move |result| answers.send((entry, result)).unwrap());
        term.waiting_answers.entry(entry).or_default().push((to, repeat.clone()));
    }
    for (sequence, revision) in [(1, 10), (2, 20)] {
        let ticket = Ticket::new(Arc::clone(&term.progress), sequence, Waiters::default());
        ticket.end(applied(sequence, revision));
    }
    term.resolve();
    let answers: Vec<_> =
        answered.try_iter().map(|(entry, result)| (entry, result.unwrap().revision)).collect();
    assert_eq!(answers, [(1, 10), (2, 20)]);
}

#[test]
fn the_load_is_light_only_while_small_writes_arrive_one_at_a_time() {
    let mut term = Term::new(1, Sequencer::open(1, LIMITS), 0);
    let becomes_light = |term: &mut Term| {
        assert_eq!([(); 4].map(|()| term.note_entry(1, 200)), [false, false, true, true]);
    };
    becomes_light(&mut term);
    assert!(!term.note_entry(2, 400));
    becomes_light(&mut term);
    assert!(!term.note_entry(1, 1 << 20));
    becomes_light(&mut term);
    let in_flight = Ticket::new(Arc::clone(&term.progress), 1, Waiters::default());
    assert!(!term.note_entry(1, 200));
    in_flight.end(applied(1, 10));
    becomes_light(&mut term);
}

fn gather(waiters: &mut Waiters, writes: usize) {
    (0..writes).for_each(|frame| waiters.push(frame, 1, Box::new(|_| {})));
}

/// Returns a term that has gathered some writes, and has just answered some.
fn after_an_entry(gathered: usize, answered: usize) -> Term {
    let (mut term, mut waiters) = (Term::new(1, Sequencer::open(1, LIMITS), 0), Waiters::default());
    gather(&mut term.gathering, gathered);
    gather(&mut waiters, answered);
    Ticket::new(Arc::clone(&term.progress), 1, waiters).end(applied(1, 10));
    term.resolve();
    term
}

#[tokio::test(start_paused = true)]
async fn a_small_entry_waits_briefly_for_the_writers_that_were_answered() {
    // A single writer never waits, and neither does an entry that is large enough.
    for (gathered, answered, awaited) in [(0, 1, 1), (3, 5, 5), (30, 20, 2)] {
        let mut term = after_an_entry(gathered, answered);
        gather(&mut term.gathering, awaited - 1);
        assert!(term.waits_until().is_some());
        assert_eq!((term.entries_max(true), term.entries_max(false)), (1, 2));
        gather(&mut term.gathering, 1);
        assert_eq!(term.waits_until(), None);
        assert_eq!(term.entries_max(true), if gathered == 30 { 2 } else { 1 });
    }
    let term = after_an_entry(3, 5);
    sleep_until(term.waits_until().unwrap()).await;
    assert_eq!(term.waits_until(), None);
}
