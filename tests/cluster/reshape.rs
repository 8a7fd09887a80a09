//! A partition moves while `batch-put` writes, a watch and a group read, and leaders are killed between the steps.
//!
//! `PRKDB_MOVE_KILLS=all` kills each of the three leaders after each of the four steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write as _,
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use prkdb_testkit::{Process, wait_until};
use serde_json::Value;

use crate::nodes::Cluster;

const STEPS: [&str; 4] = [
    "the copy is near the end",
    "the seal is stored",
    "the copy is complete",
    "the new shard is stored",
];

/// What a reader has got wrong of the values from 0 on: lost, doubled, and out of order for a key.
fn faults(text: &str, count: u64) -> [u64; 3] {
    let (mut seen, mut last, mut doubled, mut unordered) = (BTreeSet::new(), BTreeMap::new(), 0, 0);
    for line in text.split_inclusive('\n').filter(|line| line.ends_with("}\n")) {
        let row: Value = serde_json::from_str(line).unwrap();
        let text = |name| row.get(name).unwrap().as_str().unwrap().to_owned();
        let value: u64 = text("value").parse().unwrap();
        if !seen.insert(value) {
            doubled += 1;
        } else if last.insert(text("key"), value) > Some(value) {
            unordered += 1;
        }
    }
    [count - seen.len() as u64, doubled, unordered]
}

impl Cluster {
    /// Returns a number of each row that a line prints.
    pub(crate) fn numbers(&self, line: &str, name: &str) -> Vec<u64> {
        let rows = self.must(0, &format!("{line} -o ndjson"));
        let number = |row| {
            serde_json::from_str::<Value>(row).unwrap().get(name).unwrap().as_u64().unwrap_or(0)
        };
        rows.lines().map(number).collect()
    }

    /// Returns the command of a line that knows every node, and does not give up.
    fn patient(&self, line: &str) -> std::process::Command {
        let all: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let mut command = self.line(0, line);
        command.args(["--retries", "100"]).env("PRKDB_SERVER", all.join(","));
        command
    }

    fn steps_logged(&self, step: &str) -> usize {
        (0..3).map(|node| self.count_logged(node, step)).sum()
    }

    /// Moves the partition, and after a step kills the leader of the source (0), of the target (1) or of shard 0 (2).
    fn move_and_kill(&mut self, step: &str, victim: usize) {
        wait_until("the leaders are spread", || {
            self.patient("rebalance --wait").output().unwrap().status.success()
        });
        let mut leaders = Vec::new();
        wait_until("every shard has a leader", || {
            leaders = self.numbers("shard list", "leader");
            !leaders.contains(&0)
        });
        let leader = |shard: u64| *leaders.get(usize::try_from(shard).unwrap()).unwrap();
        let source = *self.numbers("collection describe moving", "shard").first().unwrap();
        let target = (1..=3)
            .filter(|shard| *shard != source)
            .min_by_key(|shard| leader(*shard) == leader(0))
            .unwrap();
        let node = usize::try_from(leader(*[source, target, 0].get(victim).unwrap())).unwrap() - 1;
        let (before, line) =
            (self.steps_logged(step), format!("partition move moving:0 --to-shard {target}"));
        wait_until("the move is stored", || self.patient(&line).output().unwrap().status.success());
        // A new leader repeats a step that the last one has not logged, but for the last step.
        wait_until(step, || {
            self.steps_logged(step) > before
                || self.numbers("collection describe moving", "shard") == [target]
        });
        self.kill(&[node]);
        let waited = self.patient(&format!("{line} --wait 100s")).output().unwrap();
        assert!(waited.status.success(), "{waited:?}");
        self.start_again(&[node]);
    }
}

/// Sets a flag when a test ends, also by a panic.
struct Raise<'a>(&'a AtomicBool);

impl Drop for Raise<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_move_outlives_its_leaders() {
    let mut cluster =
        Cluster::new(3).with_short_timeouts().with(&["--segment-bytes", "1MiB", "--shards", "3"]);
    cluster.planted_bug = Some("MovePauses");
    cluster.start_again(&[0, 1, 2]);
    cluster.must(0, "collection create moving --partitions 1 --movable");
    let (watched, consumed) = (cluster.home().join("watched"), cluster.home().join("consumed"));
    cluster.must(0, "put -c moving k0 0");
    let read = |line: &str, to| {
        Process::spawn(
            cluster.patient(line).stdout(File::create(to).unwrap()).stderr(Stdio::inherit()),
        )
    };
    let _readers = [
        read("watch -c moving --initial -o ndjson", &watched),
        read("consume moving --group g --commit-on-write -o ndjson", &consumed),
    ];
    let watched_bytes = || fs::metadata(&watched).unwrap().len();
    wait_until("the watch has begun", || watched_bytes() > 0);
    let mut load = cluster
        .patient("batch-put -c moving --format delimited --batch-size 5")
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut input, is_over) = (load.stdin.take().unwrap(), AtomicBool::new(false));
    let all = (0..4).flat_map(|step| (0..3).map(move |victim| (step, victim)));
    let is_all = std::env::var("PRKDB_MOVE_KILLS").is_ok_and(|which| which == "all");
    let kills: Vec<(usize, usize)> =
        if is_all { all.collect() } else { vec![(1, 1), (2, 2), (3, 0)] };
    let count = thread::scope(|scope| {
        let stop = Raise(&is_over);
        let writer = scope.spawn(|| {
            let mut count = 1;
            while !is_over.load(Ordering::Relaxed) {
                let before = watched_bytes();
                (count..count + 20).for_each(|it| writeln!(input, "k{},{it}", it % 7).unwrap());
                count += 20;
                wait_until("the watch goes on", || watched_bytes() > before);
            }
            count
        });
        kills.iter().for_each(|(step, victim)| cluster.move_and_kill(STEPS[*step], *victim));
        drop(stop);
        writer.join().unwrap()
    });
    drop(input);
    let loaded = load.wait_with_output().unwrap();
    assert!(loaded.status.success(), "{loaded:?}");
    let of = |path| faults(&fs::read_to_string(path).unwrap(), count);
    wait_until("the readers have every write", || of(&watched)[0] == 0 && of(&consumed)[0] == 0);
    let stored = faults(&(cluster.must(0, "consume moving --exit-at-end -o ndjson") + "\n"), count);
    let (watch, group) = (of(&watched), of(&consumed));
    eprintln!(
        "{} kills, {count} writes; lost, doubled, out of order: stored {stored:?}, watch {watch:?}, group {group:?}",
        kills.len()
    );
    // A member that loses its session reads again from its last commit.
    assert_eq!((stored, watch, group[2]), ([0; 3], [0; 3], 0));
}
