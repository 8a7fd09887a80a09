//! The step of the model that sends a run of conditional puts and deletions, as a client does.

use std::collections::BTreeSet;

use prkdb_types::{ErrorCode, ProducerStamp, headers::Ttl, limits::RUN_CHANGES_MAX};
use proptest::prelude::*;

use super::{
    Kept, Model,
    engine::{COLLECTION, Engine, delete, partition_of},
};
use crate::sequencer::{Answer, ChangeRun, Condition, Refusal, RunChange, Verdict, WriteRequest};

/// The condition of a change, relative to the last version of its key.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    Anything,
    Absent,
    LastVersion,
    OtherVersion,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Drawn {
    key: u8,
    value: Option<u8>,
    ttl_ms: Option<u8>,
    wanted: Wanted,
}

pub(super) fn drawn() -> impl Strategy<Value = Drawn> {
    use Wanted::{Absent, Anything, LastVersion, OtherVersion};
    let wanted =
        prop::sample::select(&[Anything, Absent, LastVersion, LastVersion, OtherVersion][..]);
    let value = prop::option::weighted(0.7, any::<u8>());
    let ttl_ms = prop::option::weighted(0.3, any::<u8>());
    (0..12u8, value, ttl_ms, wanted).prop_map(|(key, value, ttl_ms, wanted)| Drawn {
        key,
        value,
        ttl_ms: value.and(ttl_ms),
        wanted,
    })
}

fn change_of(drawn: Drawn, model: &Model) -> RunChange {
    let last = model.get(&vec![drawn.key]).map_or(0, |kept| kept.version);
    RunChange {
        key: vec![drawn.key].into(),
        value: drawn.value.map(|value| vec![value].into()),
        timestamp_ms: 3,
        ttl: drawn.ttl_ms.map(|ttl_ms| Ttl::Ms(ttl_ms.into())),
        condition: match drawn.wanted {
            Wanted::Absent if drawn.value.is_some() => Condition::IfAbsent,
            Wanted::Anything | Wanted::Absent => Condition::None,
            Wanted::LastVersion => Condition::IfVersion(last),
            Wanted::OtherVersion => Condition::IfVersion(last + 1),
        },
    }
}

/// Returns why a change cannot be applied to a key with this version, if it cannot: `Some(None)` for a deletion of nothing, and
/// otherwise the version that its refusal reports.
fn obstacle(change: &RunChange, version: Option<u64>) -> Option<Option<Option<u64>>> {
    match change.condition {
        Condition::IfAbsent if version.is_some() => Some(Some(version)),
        Condition::IfVersion(wanted) if version != Some(wanted) => Some(Some(version)),
        _ => (change.value.is_none() && version.is_none()).then_some(None),
    }
}

/// Sends a run, and after each refusal its other changes. Each verdict must be the one that the model predicts.
pub(super) fn run(engine: &mut Engine, model: &mut Model, mut drawn: Vec<Drawn>) {
    let (partition, mut keys) = (partition_of(&[drawn[0].key]), BTreeSet::new());
    drawn.retain(|it| partition_of(&[it.key]) == partition && keys.insert(it.key));
    while !drawn.is_empty() {
        let changes: Vec<_> = drawn.iter().map(|it| change_of(*it, model)).collect();
        engine.last_producer += 1;
        let producer = ProducerStamp { id: engine.last_producer, epoch: 0, base_sequence: 0 };
        let run =
            ChangeRun { partition, collection: COLLECTION, producer, changes: changes.clone() };
        let request = WriteRequest::Changes(run.into());
        let verdict = engine.decide(&request);
        let expected = (0..).zip(&changes).filter_map(|(position, change)| {
            let version = engine.live(model, &change.key).map(|kept| kept.version);
            Some((position, obstacle(change, version)?))
        });
        let expected: Vec<(u32, _)> = expected.collect();
        match verdict {
            Verdict::Accepted { base_offset, .. } => {
                assert_eq!(expected, []);
                apply(model, &drawn, (base_offset, engine.commits.len()));
                let retry = engine.decide(&request);
                let Verdict::Answered {
                    answer: Answer::Duplicate { base_offset: again, .. }, ..
                } = retry
                else {
                    panic!("{retry:?}")
                };
                return assert_eq!(again, base_offset);
            }
            Verdict::Answered {
                answer: Answer::Refused(Refusal { code, changes: Some(refused), .. }),
                ..
            } => {
                let listed = refused.0.iter().map(|(position, refusal)| {
                    (*position, refusal.as_ref().map(|refusal| refusal.current_version))
                });
                assert_eq!(
                    (code, listed.collect()),
                    (ErrorCode::VersionMismatch, expected.clone())
                );
                assert_ne!(expected, []);
            }
            other => panic!("{other:?}"),
        }
        for (position, _) in expected.into_iter().rev() {
            drawn.remove(position as usize);
        }
    }
}

fn apply(model: &mut Model, drawn: &[Drawn], (base_offset, commit): (u64, usize)) {
    for (&Drawn { key, value, ttl_ms, .. }, version) in drawn.iter().zip(base_offset..) {
        match value {
            Some(value) => {
                model.insert(vec![key], Kept { value: vec![value], version, ttl_ms, commit })
            }
            None => model.remove(&vec![key]),
        };
    }
}

/// The first byte selects the partition.
fn key(number: usize) -> Vec<u8> {
    [&[0], &number.to_be_bytes()[6..]].concat()
}

fn insertion(number: usize) -> RunChange {
    let (key, value) = (key(number).into(), Some("v".into()));
    RunChange { key, value, timestamp_ms: 3, ttl: None, condition: Condition::IfAbsent }
}

fn run_of(producer: i64, changes: impl IntoIterator<Item = RunChange>) -> ChangeRun {
    ChangeRun {
        partition: partition_of(&[0]),
        collection: COLLECTION,
        producer: ProducerStamp { id: producer, epoch: 0, base_sequence: 0 },
        changes: changes.into_iter().collect(),
    }
}

fn insertions(producer: i64, numbers: impl IntoIterator<Item = usize>) -> WriteRequest {
    WriteRequest::Changes(run_of(producer, numbers.into_iter().map(insertion)).into())
}

/// Returns the code of a refusal, and the entry for which it waits.
fn refusal_in(verdict: Verdict) -> (ErrorCode, Option<u64>) {
    match verdict {
        Verdict::Answered { answer: Answer::Refused(it), rests_on } => (it.code, rests_on),
        other => panic!("{other:?}"),
    }
}

#[test]
fn run_has_different_keys_and_a_limited_length() {
    let mut engine = Engine::new();
    for numbers in [vec![], vec![1, 2, 1], (0..=RUN_CHANGES_MAX).collect()] {
        let refusal = refusal_in(engine.decide(&insertions(1, numbers)));
        assert_eq!(refusal, (ErrorCode::InvalidArgument, None));
    }
    assert_eq!(engine.accept(&insertions(1, 0..RUN_CHANGES_MAX)), 0);
}

/// A full space quota accepts such a run.
#[test]
fn run_only_deletes_if_no_change_has_a_value() {
    let deletion = |number| RunChange { value: None, ..insertion(number) };
    assert!(run_of(1, [deletion(1), deletion(2)]).only_deletes());
    assert!(!run_of(1, [deletion(1), insertion(2)]).only_deletes());
}

/// That write may never be committed.
#[test]
fn refusal_of_a_run_waits_for_the_pending_write_that_causes_it() {
    let mut engine = Engine::new();
    engine.accept(&insertions(1, [1]));
    engine.commit();
    let Verdict::Accepted { sequence, .. } = engine.decide(&insertions(2, [2])) else { panic!() };
    for (numbers, rests_on) in [([2, 1], Some(sequence)), ([1, 2], Some(sequence)), ([1, 3], None)]
    {
        let refusal = refusal_in(engine.decide(&insertions(3, numbers)));
        assert_eq!(refusal, (ErrorCode::VersionMismatch, rests_on));
    }
}

#[test]
fn condition_waits_for_a_pending_change_that_may_expire() {
    let mut engine = Engine::new();
    let expiring = RunChange { ttl: Some(Ttl::Ms(1)), ..insertion(1) };
    engine.accept(&WriteRequest::Changes(run_of(1, [expiring]).into()));
    let verdict = engine.shard.decide(&mut engine.sequencer, &insertions(2, [1]), engine.now_ms);
    assert!(matches!(verdict, Verdict::WaitFor(_)), "{verdict:?}");
}

#[test]
fn late_attempt_of_a_refused_run_is_refused_too() {
    let mut engine = Engine::new();
    engine.accept(&insertions(1, [1]));
    engine.commit();
    let late = insertions(2, [1]);
    refusal_in(engine.shard.decide_repeatable(&mut engine.sequencer, &late, engine.now_ms));
    engine.accept(&delete(&key(1)));
    engine.commit();
    assert_eq!(refusal_in(engine.decide(&late)).0, ErrorCode::VersionMismatch);
    engine.accept(&insertions(3, [1]));
}
