//! A damaged log that is cut where it breaks opens again, and none of its bytes are lost.

use std::{collections::BTreeMap, ops::ControlFlow, path::Path, sync::Arc};

use prkdb_storage::{
    disk::{Disk, sim::SimDisk},
    log::inspect::{self, CutPlan, Depth, LogReport, SegmentState, Visited},
};

use super::{
    damage::files_of,
    inspecting::{entries, look, opened, owner, stopped},
    model::LogModel,
    power::share,
    rig::{DIR, open},
};

/// What is kept of a directory whatever is done to a log: contents by name, quarantined ones by the
/// name they had.
fn kept(disk: &SimDisk) -> BTreeMap<String, Vec<Vec<u8>>> {
    let mut all: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    // What an interrupted cut leaves are copies.
    let is_copy = |name: &str| [".cut", ".whole"].iter().any(|ending| name.ends_with(ending));
    for (name, bytes) in files_of(disk).into_iter().filter(|(name, _)| !is_copy(name)) {
        let original = name.split(".quarantine-").next().unwrap().to_owned();
        all.entry(original).or_default().push(bytes);
    }
    all
}

fn cut_in_place(disk: &SimDisk, report: &LogReport, plan: &CutPlan, now_ms: i64) {
    inspect::cut_in_place(disk, Path::new(DIR), report, plan, now_ms).unwrap();
}

/// Checks that a log that is cut where it breaks can be opened, holds what was read before the break,
/// and that every byte of what it was is still there.
fn check_repair(damaged: &SimDisk) {
    let report = look(damaged).unwrap();
    let plan = CutPlan::at_end(&report);
    let before = kept(damaged);
    let repaired = damaged.clone_image();
    cut_in_place(&repaired, &report, &plan, 78);
    let after = kept(&repaired);
    for (name, contents) in &before {
        assert!(contents.iter().all(|bytes| after[name].contains(bytes)), "{name} is kept");
    }
    let again = look(&repaired).unwrap();
    assert!(again.damage.is_none() && again.torn.is_empty(), "{:?}", again.damage);
    assert_eq!((again.entries, again.last), (report.entries, report.last));
    let (log, recovery) = open(&repaired).unwrap();
    assert_eq!((recovery.entries, recovery.cut_bytes), (report.entries, 0));
    LogModel::of(&log).unwrap();
    drop(log);
    // The copy says the same, in a directory of its own.
    let to = Path::new("/copy");
    let copied = damaged.clone_image();
    copied.create_dir(to).unwrap();
    inspect::copy_log(&copied, (Path::new(DIR), to), &report, Some(&plan), 77).unwrap();
    let mut visit = |_: &Visited<'_>| ControlFlow::Continue(());
    let on: Arc<dyn Disk> = Arc::new(copied.clone());
    let copy = inspect::inspect(&on, to, owner(), Depth::Records, &mut visit).unwrap();
    assert!(copy.damage.is_none() && copy.torn.is_empty(), "{:?}", copy.damage);
    assert_eq!((copy.entries, copy.last), (report.entries, report.last));
    let largest = |report: &LogReport| {
        let taken = report.segments.iter().filter(|s| s.state != SegmentState::Prepared);
        taken.map(|segment| segment.number).max()
    };
    assert_eq!(largest(&copy), largest(&report), "no number is given out again");
    assert_eq!(kept(&copied), before, "the original is left as it is");
}

#[test]
fn a_log_that_is_cut_where_it_breaks_opens_with_all_before_it() {
    let (disk, files) = stopped();
    let mut repaired = 0;
    for (name, bytes) in &files {
        let path = Path::new(DIR).join(name);
        for position in (0..bytes.len()).step_by(613 * share(3)) {
            let damaged = disk.clone_image();
            damaged.flip_bit(&path, position as u64, 3).unwrap();
            if look(&damaged).is_ok_and(|report| report.damage.is_some()) {
                check_repair(&damaged);
                repaired += 1;
            }
        }
        let gone = disk.clone_image();
        gone.lose_file(&path).unwrap();
        if look(&gone).unwrap().damage.is_some() {
            check_repair(&gone);
            repaired += 1;
        }
    }
    assert!(repaired > 12, "{repaired}");
}

#[test]
fn an_interrupted_cut_leaves_a_log_that_is_refused_or_cut() {
    let (disk, _) = stopped();
    let all = entries(&disk);
    let (segment, position, _) = all[all.len() / 3];
    let whole = look(&disk).unwrap();
    let path = whole.segments.iter().find(|s| s.number == segment).unwrap().path.clone();
    disk.flip_bit(&path, position + 70, 0).unwrap();
    let report = look(&disk).unwrap();
    let plan = CutPlan::at_end(&report);
    assert!(plan.changes(&report).count() > 2, "{plan:?}");
    disk.record();
    cut_in_place(&disk, &report, &plan, 77);
    for image in disk.take_recording() {
        for loss in [prkdb_storage::disk::sim::Loss::All, prkdb_storage::disk::sim::Loss::None] {
            let crashed = image.crash(loss);
            let now = look(&crashed).unwrap();
            assert_eq!(now.entries, report.entries, "what can be read stays");
            if now.damage.is_some() {
                assert!(opened(&crashed).is_err());
                check_repair(&crashed);
            }
        }
    }
}

#[test]
fn a_cut_sets_the_manifest_aside_and_a_copy_has_none() {
    let (disk, _) = stopped();
    let all = entries(&disk);
    let (segment, position, _) = all[all.len() / 2];
    let whole = look(&disk).unwrap();
    let path = whole.segments.iter().find(|s| s.number == segment).unwrap().path.clone();
    disk.flip_bit(&path, position + 70, 0).unwrap();
    let manifest = disk.create(&Path::new(DIR).join("MANIFEST")).unwrap();
    manifest.write_at(0, &[std::io::IoSlice::new(b"what it was")]).unwrap();
    check_repair(&disk);
    let report = look(&disk).unwrap();
    cut_in_place(&disk, &report, &CutPlan::at_end(&report), 78);
    let files: BTreeMap<String, Vec<u8>> = files_of(&disk).into_iter().collect();
    assert!(!files.contains_key("MANIFEST"));
    assert_eq!(files["MANIFEST.quarantine-78"], b"what it was");
}
