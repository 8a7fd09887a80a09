//! A replica that has written more entries than it has applied.

use super::engine::{Engine, SEGMENT_BYTES, put};
use crate::sequencer::Condition;

/// Writes several segments of distinct keys without applying them. Returns the last index.
fn write_backlog(engine: &mut Engine) -> u64 {
    for key in 0..70 {
        engine.accept(&put(&[key], &[key; 900], None, Condition::None));
        engine.write_uncommitted();
    }
    engine.shard.log_state().last.unwrap().index
}

/// A new replica took checkpoints to free segments whose records it had not counted yet.
#[test]
fn unapplied_segments_do_not_cause_a_checkpoint() {
    let mut engine = Engine::with_checkpoints(10 * SEGMENT_BYTES).with_partitions();
    write_backlog(&mut engine);
    assert!(engine.shard.next_checkpoint().is_none());
}

#[test]
fn backlog_has_only_committed_entries_that_are_not_applied() {
    let mut engine = Engine::new();
    let applied = engine.shard.revision();
    let last = write_backlog(&mut engine);
    let backlog = |applied, committed| engine.shard.backlog_bytes(applied, committed).0;
    let entry_bytes = backlog(applied, applied + 1);
    assert!(entry_bytes > 900);
    assert_eq!(backlog(applied, applied), 0);
    assert_eq!(backlog(last, applied), 0);
    assert_eq!(backlog(applied + 2, applied + 7), 5 * entry_bytes);
    assert_eq!(backlog(applied, last + 9), (last - applied) * entry_bytes);
}
