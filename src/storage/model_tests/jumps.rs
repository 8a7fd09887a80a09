//! When a gap is written as a jump, and what it costs. The models of transactions and of splits draw jumps among their other steps.

use prkdb_types::ErrorCode;

use super::engine::{Engine, put, skip};
use crate::{
    log::entry::{JUMP_OFFSET_MAX, Payload},
    sequencer::{Answer, Condition, JUMP_OFFSET_MIN, RECOVERY_GAP, Verdict},
};

#[test]
fn gap_is_a_jump_only_if_it_is_long_and_ends_at_a_large_offset() {
    let mut engine = Engine::new();
    let note_max = u64::from(u32::MAX);
    for (to, is_jump) in [
        (2 * RECOVERY_GAP, false),
        (JUMP_OFFSET_MIN, true),
        (JUMP_OFFSET_MIN + note_max, false),
        (JUMP_OFFSET_MIN + 2 * note_max + 1, true),
        (JUMP_OFFSET_MAX, true),
    ] {
        engine.accept(&skip(1, to));
        let write = engine.sequencer.take_entry().unwrap();
        assert_eq!(write.has_jump(), is_jump, "to {to}");
        engine.append(Payload::Normal(write));
        engine = engine.crash();
        assert_eq!((engine.shard.log_end(1), engine.shard.records_from(1, 0)), (to, 0));
    }
    assert_eq!(engine.accept(&put(&[0], b"value", None, Condition::None)), JUMP_OFFSET_MAX);
}

#[test]
fn jump_beyond_the_limit_is_refused() {
    let mut engine = Engine::new();
    for to in [JUMP_OFFSET_MAX + 1, u64::MAX] {
        let Verdict::Answered { answer: Answer::Refused(refusal), .. } =
            engine.decide(&skip(1, to))
        else {
            panic!("a jump to {to} is accepted")
        };
        assert_eq!(refusal.code, ErrorCode::InvalidArgument);
    }
    assert!(engine.commit().is_none());
}

#[test]
fn thousand_jumps_add_less_than_a_mebibyte_even_in_separate_entries() {
    let mut engine = Engine::new();
    for number in 1..=1000 {
        engine.accept(&skip(1 + number % 3, u64::from(number) * JUMP_OFFSET_MIN));
        engine.commit();
    }
    let bytes = engine.shard.written_bytes();
    assert!(bytes < 1 << 20, "{bytes} bytes");
}
