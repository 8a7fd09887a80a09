//! Compares whole plans for short histories with a hole. The random histories accept a needless refusal, and do not check warnings.

use prkdb_testkit::Rng;

use super::{
    super::history::Action, Allowances, Bounds, Connection, Log, Plan, Record, Selection, Settings,
    WRONG_MS, World, Writer,
};

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Another client puts a key.
    Right(u8),
    /// The selected writer puts a key, outside the selected period.
    Unselected(u8),
    Wrong(u8),
    WrongDelete(u8),
    /// The keys from `SPLIT_KEY` on move to a new partition.
    Split,
    /// A partition loses its records before an offset.
    Trim(usize, u64),
}

/// Returns whether selected records may be missing, the action for each key, and the number of deletions with a warning.
fn plan(retention_ms: u64, steps: &[Step]) -> (bool, Vec<Action>, u64) {
    plan_for(Writer::of(1), retention_ms, steps)
}

/// As [`plan`], with another selected writer.
fn plan_for(writer: Writer, retention_ms: u64, steps: &[Step]) -> (bool, Vec<Action>, u64) {
    let settings = Settings { retention_ms, ..Settings::default() };
    let mut log = Log { bounds: vec![Bounds::default()], settings, ..Log::default() };
    let mut selection = Selection { writers: [writer].into(), ..Selection::default() };
    for (value, step) in (0_u8..).zip(steps) {
        let put = |key| Record { key: [key], value: Some([value]), ..Record::default() };
        let wrong = |key| Record { writer: Some(writer), lane: 1, is_wrong: true, ..put(key) };
        match *step {
            Step::Right(key) => log.append(put(key)),
            Step::Unselected(key) => {
                selection.between = Some(WRONG_MS..WRONG_MS + 1);
                log.append(Record { is_wrong: false, ..wrong(key) });
            }
            Step::Wrong(key) => log.append(wrong(key)),
            Step::WrongDelete(key) => log.append(Record { value: None, ..wrong(key) }),
            Step::Split => {
                let end = log.bounds[0].end;
                log.split = Some(end);
                log.bounds.push(Bounds { start: end, end, held: 0 });
            }
            Step::Trim(partition, start) => log.trim(partition, start, 0),
        }
    }
    let world = World { log: log.into(), rng: Rng::new(1).into(), is_busy: false.into() };
    let writer = Writer::of_revert(1 << 8);
    let store = Connection { world: &world, writer, requests_left: usize::MAX.into() };
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let made = runtime.block_on(Box::pin(Plan::make(&store, selection, Allowances::default())));
    let Ok(plan) = made else { panic!("no plan for {steps:?}") };
    let actions = plan.keys.iter().map(|key| plan.action(key)).collect();
    (plan.incomplete.is_some(), actions, plan.deleted_past_retention())
}

#[test]
fn plan_is_incomplete_if_a_partition_has_lost_all_its_records() {
    use Step::{Right, Split, Trim, Wrong, WrongDelete};
    let steps = [Wrong(0), Split, Right(4), WrongDelete(4), Trim(1, 3)];
    assert_eq!(plan(0, &steps), (true, vec![Action::Delete], 0));
}

#[test]
fn plan_is_incomplete_unless_the_writer_has_begun_after_the_last_trimmed_tombstone() {
    use Step::{Right, Trim, Wrong};
    let (load, revert) = (Writer::of(1), Writer::of_revert(2 << 8));
    let cases: [(Writer, &[Step], bool); 4] = [
        (load, &[Right(1), Trim(0, 1), Wrong(0)], false),
        (load, &[Right(1), Wrong(0), Trim(0, 1)], true),
        (revert, &[Right(1), Right(1), Trim(0, 1), Wrong(1)], false),
        // The trim removes the first record of a running revert, whose next record replaces a tombstone of that trim.
        (revert, &[Right(0), Right(1), Wrong(0), Trim(0, 3), Wrong(1)], true),
    ];
    for (writer, steps, is_incomplete) in cases {
        assert_eq!(plan_for(writer, 0, steps).0, is_incomplete, "{steps:?}");
    }
}

#[test]
fn key_is_deleted_past_a_retention_only_if_an_unselected_record_precedes_the_selection() {
    use Step::{Right, Split, Trim, Unselected, Wrong};
    let cases: [(&[Step], Action, u64); 5] = [
        (&[Right(1), Wrong(0)], Action::Delete, 0),
        (&[Right(1), Right(1), Wrong(0), Trim(0, 1)], Action::Delete, 1),
        (&[Unselected(1), Unselected(1), Wrong(0), Trim(0, 1)], Action::Delete, 1),
        (&[Right(0), Wrong(0), Trim(0, 1)], Action::Unknown, 0),
        (&[Right(4), Wrong(4), Split, Trim(0, 1)], Action::Unknown, 0),
    ];
    for (steps, action, warned) in cases {
        assert_eq!(plan(16, steps), (false, vec![action], warned), "{steps:?}");
    }
}

#[test]
fn hole_in_a_child_hides_only_the_earlier_values_of_its_own_keys() {
    use Step::{Right, Split, Trim, Wrong};
    let steps = [Right(0), Split, Right(4), Right(5), Wrong(0), Wrong(4), Trim(1, 2)];
    assert_eq!(plan(0, &steps).1, [Action::Restore, Action::Unknown]);
}
