//! `diff` exits with code 0 only for two different, unchanged and equal collections, and with code 7 only for a difference.

use std::{
    collections::BTreeMap,
    io::{self, Read as _},
    process::Stdio,
};

use prkdb_proto::v1;
use prkdb_testkit::{Process, Rng, sweep};
use serde_json::{Value, json};

use crate::{
    fake::Fake,
    serve::Node,
    support::{NOBODY, lines, said},
};

#[derive(Clone, Debug, PartialEq)]
struct Record {
    partition: usize,
    key: Option<String>,
    value: Option<String>,
    timestamp: usize,
    headers: Vec<[String; 2]>,
    ttl_hours: Option<usize>,
}

/// With a key index, it has one partition, so that the test knows the partition of each key.
#[derive(Clone, Debug)]
struct Collection {
    is_indexed: bool,
    partitions: usize,
    records: Vec<Record>,
}

impl Record {
    fn draw(rng: &mut Rng, is_indexed: bool, partitions: usize) -> Self {
        let value = rng.pick(&[None, Some(""), Some("a"), Some("b"), Some("long value")]);
        let key = (is_indexed || rng.below(3) > 0).then(|| format!("k{}", rng.below(8)));
        let header_count = if is_indexed { rng.below(20) / 19 } else { rng.below(3) };
        Self {
            partition: rng.below(partitions),
            value: value.or(key.is_none().then_some("event")).map(String::from),
            key,
            timestamp: rng.below(3),
            headers: (0..header_count)
                .map(|at| [format!("h{at}"), rng.pick(&["", "x"]).into()])
                .collect(),
            ttl_hours: rng.pick(&[None, None, Some(1)]).filter(|_| is_indexed && value.is_some()),
        }
    }

    fn line(&self) -> String {
        let ttl =
            self.ttl_hours.map(|hours| ["prkdb.ttl-ms".into(), (hours * 3_600_000).to_string()]);
        let headers: Vec<_> = self.headers.iter().cloned().chain(ttl).collect();
        let timestamp = format!("2026-01-01T00:00:0{}Z", self.timestamp);
        let Self { key, value, partition, .. } = self;
        json!({"key": key, "value": value, "partition": partition, "timestamp": timestamp, "headers": headers}).to_string() + "\n"
    }
}

/// The number of cases of [`Collection::change`]. The seeds take them in turn, so that a short run has each.
const CHANGES: u64 = 13;

impl Collection {
    /// Draws a collection to which a change applies. With a key index, its last record is a value that expires.
    fn draw(rng: &mut Rng, change: u64) -> Self {
        let is_indexed = match change {
            7..=9 => true,
            10 | 11 => false,
            _ => rng.below(2) == 0,
        };
        let partitions = if is_indexed { 1 } else { 1 + rng.below(3) };
        let mut records: Vec<_> =
            (0..2 + rng.below(12)).map(|_| Record::draw(rng, is_indexed, partitions)).collect();
        if let Some(last) = records.last_mut().filter(|_| is_indexed) {
            (last.value, last.ttl_hours) = (Some("last".into()), Some(1));
        }
        Self { is_indexed, partitions, records }
    }

    /// Changes at most one thing.
    fn change(&mut self, rng: &mut Rng, change: u64) {
        let last = self.records.len() - 1;
        let at = if (7..=9).contains(&change) { last } else { rng.below(last) };
        let record = &mut self.records[at];
        match change {
            0 => record.key.iter_mut().for_each(|key| key.push('x')),
            1 => {
                record.value =
                    if record.value.is_none() { Some(String::new()) } else { Some("c".into()) }
            }
            2 => record.timestamp += 1,
            3 if record.headers.len() > 1 => record.headers.reverse(),
            3 => record.headers.push(["added".into(), String::new()]),
            4 => self.records.swap(at, at + 1),
            5 => drop(self.records.pop()),
            6 => {
                let last = Record::draw(rng, self.is_indexed, self.partitions);
                self.records.push(Record { key: Some("z".into()), ..last });
            }
            7 => record.ttl_hours = None,
            8 => record.ttl_hours = Some(2),
            9 => record.headers.extend(["prkdb.own", "added"].map(|it| [it.into(), String::new()])),
            10 => {
                record.partition = rng.pick(&[record.partition, self.partitions]);
                self.partitions += 1;
            }
            11 => {
                let added = Record { partition: self.partitions, ..record.clone() };
                self.records.push(added);
                self.partitions += 1;
            }
            _ => {}
        }
    }

    /// Stores the records in batches of a random size. Some truncated records before them shift the offsets of a stream.
    fn create(&self, node: &Node, name: &str, rng: &mut Rng) {
        let index = if self.is_indexed { "" } else { "--no-index" };
        node.done(&format!("collection create {name} --partitions {} {index}", self.partitions));
        if !self.is_indexed && rng.below(3) == 0 {
            node.write("input", "removed\n");
            node.done(&format!("produce {name} input --partition 0"));
            node.done(&format!("collection truncate {name} --before latest --yes"));
        }
        node.write("input", self.records.iter().map(Record::line).collect::<String>());
        let codec = rng.pick(&["none", "lz4"]);
        node.done(&format!(
            "produce {name} input --format jsonl --batch-size {} --compression {codec}",
            1 + rng.below(5)
        ));
    }

    fn keys(&self) -> BTreeMap<&String, (&String, Option<usize>)> {
        let newest: BTreeMap<_, _> =
            self.records.iter().filter_map(|it| Some((it.key.as_ref()?, it))).collect();
        newest
            .into_iter()
            .filter_map(|(key, it)| Some((key, (it.value.as_ref()?, it.ttl_hours))))
            .collect()
    }

    fn by_partition(&self) -> Vec<Record> {
        let mut records: Vec<_> =
            self.records.iter().map(|it| Record { ttl_hours: None, ..it.clone() }).collect();
        records.sort_by_key(|it| it.partition);
        records
    }
}

/// Compares random collections with changed copies. Returns the first wrong exit code.
fn run_model(seeds: u64, bug: &str) -> Result<(), String> {
    let node = Node::start();
    let mut rng = Rng::from_env();
    for seed in 0..seeds {
        let source = Collection::draw(&mut rng, seed % CHANGES);
        let mut target = source.clone();
        target.change(&mut rng, seed % CHANGES);
        let mut names = [format!("s{seed}"), format!("t{seed}")];
        source.create(&node, &names[0], &mut rng);
        target.create(&node, &names[1], &mut rng);
        // The next round of changes has the other direction.
        names.rotate_left(usize::from(seed / CHANGES % 2 == 1));
        let code = |is_equal| if is_equal { 0 } else { 7 };
        let has_same_keys = !source.is_indexed || source.keys() == target.keys();
        let of_records = code(has_same_keys && source.by_partition() == target.by_partition());
        let has_headers =
            source.records.iter().chain(&target.records).any(|it| !it.headers.is_empty());
        let (of_keys, of_default) = match (source.is_indexed, has_headers) {
            (false, _) => (2, of_records),
            (true, true) => (code(has_same_keys), 2),
            (true, false) if has_same_keys && source.records.len() != target.records.len() => {
                (0, 2)
            }
            (true, false) => (code(has_same_keys), code(has_same_keys)),
        };
        for (mode, expected) in [("--records", of_records), ("--keys", of_keys), ("", of_default)] {
            let line = format!("diff {} {mode}", names.join(" "));
            let run = said(node.prepare(&line).env("PRKDB_PLANTED_BUG", bug));
            if run.code != expected {
                return Err(format!(
                    "{line}: {}, not {expected}: {}\n{source:?}\n{target:?}",
                    run.code, run.stderr
                ));
            }
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn diff_reports_a_difference_exactly_if_its_mode_covers_the_change() {
    let seeds = std::env::var("PRKDB_SEEDS").map_or_else(|_| sweep(200), |it| it.parse().unwrap());
    run_model(seeds, "").unwrap_or_else(|why| panic!("{why}"));
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn planted_merge_that_ends_with_the_shorter_side_is_detected() {
    assert!(run_model(200, "DiffEndsWithShorterSide").unwrap_err().contains(": 0, not 7"));
}

#[test]
#[ignore = "slow"]
fn verdict_depends_on_changes_but_not_on_the_output() {
    let node = Node::start();
    node.write("pairs", lines(400, |n| format!("{n:01000},v")));
    node.done("collection create c --partitions 1");
    node.done("put -c c overwritten first");
    node.done("put -c c overwritten second");
    node.done("batch-put -c c pairs");
    node.done("collection create empty");
    // The differences do not fit into the pipe, so the comparison waits for this test.
    let exit_code = |bug: &str, change: Option<&str>| {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
        command.args(["diff", "c", "empty", "-s", &node.address]).env("PRKDB_PLANTED_BUG", bug);
        let mut diff = Process::spawn(command.stdout(writer).stderr(Stdio::null()));
        drop(command);
        reader.read_exact(&mut [0]).unwrap();
        change.map(|line| node.done(line));
        drop(reader);
        diff.wait()
    };
    assert_eq!(exit_code("", None), Some(7));
    // Each changes one of the end, the start and the definition.
    for change in [
        "put -c c late v",
        "collection truncate c --before 1 --yes",
        "collection alter empty --retention 9d",
    ] {
        assert_eq!(exit_code("", Some(change)), Some(8), "{change}");
    }
    if cfg!(debug_assertions) {
        assert_eq!(exit_code("DiffReadsBoundsOnce", Some("put -c c late v")), Some(7));
    }
    let limited = node.run("diff c empty --limit 1 -o json");
    let document: Value = serde_json::from_slice(&limited.stdout).unwrap();
    assert_eq!((limited.code, document["items"].as_array().unwrap().len()), (7, 1));
    assert_eq!((&document["keys"]["missing"], &document["equal"]), (&402.into(), &false.into()));
}

#[test]
fn target_is_another_collection_and_has_only_its_own_settings() {
    let (source, target) = (Node::start(), Node::start());
    source.done("put k v");
    target.done("put k w");
    let (own, other) = (&source.address, &target.address);
    source.write("client.toml", format!("defaults.servers = ['{other}']\nprofiles.bare.retries = 1\nprofiles.dr.servers = ['{other}']"));
    for (arguments, code, message) in [
        (
            "--target-profile dr".to_owned(),
            7,
            format!("1 value, 0 ttl, of 1 keys (source 'default' at {own}"),
        ),
        (format!("--target-server {other}"), 7, format!("target 'default' at {other}")),
        (format!("absent --target-server {other}"), 3, format!("target 'absent' at {other}")),
        (format!("--target-server {NOBODY}"), 4, format!("target 'default' at {NOBODY}")),
        (format!("--target-server http://{own}"), 2, "the same collection".to_owned()),
        ("DEFAULT".to_owned(), 2, "the same collection".to_owned()),
        ("--target-profile bare".to_owned(), 2, "no server address".to_owned()),
        ("--target-server=".to_owned(), 2, "no server address".to_owned()),
        (String::new(), 2, "the target is missing".to_owned()),
    ] {
        let run = source.run(&format!("--config client.toml diff default {arguments}"));
        assert!(run.code == code && run.stderr.contains(&message), "{arguments}: {}", run.stderr);
        let has_own_hint = run.stderr.contains("hint: check the target's name");
        assert_eq!(has_own_hint, [3, 4].contains(&code), "{arguments}: {}", run.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn target_does_not_get_the_credentials_of_the_source() {
    let (open, secured) = (Node::start(), Node::secured());
    secured.must(&format!("diff default --target-server {}", open.address));
}

#[test]
fn cause_of_a_timeout_of_the_target_is_not_requested_from_the_source() {
    let (source, target) = (Fake::new(), Fake::new());
    let mut reason = v1::Reason {
        code: "disk_full".to_owned(),
        message: "a problem of the source".to_owned(),
        ..v1::Reason::default()
    };
    reason.set_severity(v1::Severity::Critical);
    source.state().reasons.push(reason);
    target.state().stream.offsets_error = Some(tonic::Code::DeadlineExceeded);
    let run = source.run(&format!("diff default --target-server {}", target.address));
    assert!(run.stderr.contains(&target.address), "{}", run.stderr);
    assert!(!run.stderr.contains("a problem of the source"), "{}", run.stderr);
}
