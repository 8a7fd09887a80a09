//! A log with damage in its history: the node serves the rest, and every way to look at it names each damaged record.

use std::{collections::BTreeSet, fs, path::Path};

use prkdb_testkit::wait_until;

use crate::{
    serve::Node,
    support::{Home, NOBODY, lines},
};

/// How many records are damaged.
const COUNT: u32 = 200;

fn text(number: u32) -> String {
    format!("needle {number:03}")
}

/// A node that was killed after a checkpoint, with a bit turned over in each record of a collection. Each record is a
/// batch of its own, but for the last ones, which are sound.
fn damaged() -> Home {
    let node = Node::start();
    node.write("lines.log", lines(COUNT, text));
    node.done("produce events lines.log --create=1 --batch-size 1");
    node.write("sound.log", lines(10, |number| format!("sound {number}")));
    node.done("produce events sound.log");
    node.done("snapshot create");
    node.done("backup create sound.backup");
    node.done("backup verify sound.backup");
    let home = node.killed();
    let mut turned = 0;
    for entry in fs::read_dir(home.dir.path().join("d/shard-0000000001")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "log") {
            turned += turn_bits(&path, COUNT);
        }
    }
    assert_eq!(turned, COUNT);
    home
}

fn turn_bits(path: &Path, count: u32) -> u32 {
    let mut bytes = fs::read(path).unwrap();
    let mut turned = 0;
    for number in 0..count {
        let text = text(number).into_bytes();
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[at] ^= 1;
            turned += 1;
        }
    }
    fs::write(path, bytes).unwrap();
    turned
}

/// Returns the offsets that a text names.
fn offsets(said: &str) -> BTreeSet<u32> {
    let named = said.split("offset ").skip(1);
    let digits = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>();
    named.filter_map(|text| digits(text).parse().ok()).collect()
}

#[test]
#[ignore = "slow"]
fn every_damaged_record_is_named_and_none_is_served() {
    let all: BTreeSet<u32> = (0..COUNT).collect();
    let home = damaged();
    let checked = home.run("serve --check --data-dir d");
    assert_eq!(checked.code, 12, "{}", checked.stderr);
    assert_eq!(offsets(&checked.text()), all);
    assert!(checked.text().starts_with("shard 0: sound, "), "{}", checked.text());
    let checked = home.run("serve --check --data-dir d -o json");
    let document: serde_json::Value = serde_json::from_str(&checked.text()).unwrap();
    assert_eq!((checked.code, document["state"].as_str()), (12, Some("checked")));
    assert_eq!(document["logs"][0]["damaged"], serde_json::json!([]));
    assert_eq!(offsets(&document["logs"][1]["damaged"].to_string()), all);
    let looked = home.run(&format!("doctor -s {NOBODY} --data-dir d --columns check,status"));
    assert_eq!(
        (looked.code, looked.text().contains("logs\tFAIL")),
        (12, true),
        "{}",
        looked.text()
    );
    let node = Node::start_with(home, &["--scrub-every", "10ms", "--log-format", "text"]);
    // The first reading begins with the node.
    wait_until("the log names every damaged record", || offsets(&node.log()) == all);
    let status = node.run("status -o json");
    assert_eq!(status.code, 10, "{}", status.text());
    assert!(status.text().contains("\"damaged\""), "{}", status.text());
    let metrics = node.done("metrics -o prometheus");
    let figure = format!("prkdb_damaged_places{{shard=\"1\"}} {COUNT}\n");
    assert!(metrics.contains(&figure), "{metrics}");
    let refused = node.run("consume events --exit-at-end");
    assert_eq!((refused.code, refused.text().contains("needle")), (12, false));
    assert!(refused.stderr.contains("damaged at offset 0"), "{}", refused.stderr);
    assert!(refused.stderr.contains("--from 1 continues"), "{}", refused.stderr);
    let sound = node.done(&format!("consume events --from {COUNT} --exit-at-end --no-headers"));
    assert_eq!(sound.lines().count(), 10, "{sound}");
    let refused = node.run("backup create damaged.backup");
    assert_eq!((refused.code, offsets(&refused.stderr).len()), (12, 1), "{}", refused.stderr);
    assert!(!node.home.dir.path().join("damaged.backup").exists());
    let skipped = node.run("backup create damaged.backup --skip-damaged --compress zstd");
    assert_eq!((skipped.code, offsets(&skipped.stderr)), (0, all.clone()));
    let verified = node.run("backup verify damaged.backup");
    assert_eq!((verified.code, offsets(&verified.stderr)), (12, all));
}

/// A backup does not have the indexes of its segments, and the restored node exited when it rebuilt that of a damaged segment.
#[test]
#[ignore = "slow"]
fn backup_with_a_damaged_older_segment_is_restored_and_serves_the_other_records() {
    let node = Node::start_with(Home::new(), &["--segment-bytes", "64KiB"]);
    node.write("only.log", "the only record\n");
    node.done("produce single only.log --format lines --create=1");
    node.write("lines.log", lines(COUNT, |number| format!("{} {:1000}", text(number), "")));
    node.done("produce events lines.log --format lines --create=1 --batch-size 1 --in-flight 1");
    node.done("put intact v");
    node.done("snapshot create");
    let home = crate::archive::stopped(node);
    let path = crate::directory::segments(&home).remove(0);
    let intact = fs::read(&path).unwrap();
    let find = |number| intact.windows(10).position(|it| it == text(number).as_bytes());
    let last = (0..COUNT).take_while(|number| find(*number).is_some()).last().unwrap();
    let mut bytes = intact.clone();
    // The only batch of a partition, the first and the last batch of another one, and a stretch with the headers of two entries.
    bytes[intact.windows(8).position(|it| it == b"the only").unwrap()] ^= 1;
    bytes[find(0).unwrap()] ^= 1;
    bytes[find(last).unwrap()] ^= 1;
    bytes[find(5).unwrap()..find(7).unwrap()].fill(0);
    fs::write(&path, bytes).unwrap();
    let node = Node::start_in(home);
    node.done("backup create b --skip-damaged");
    node.done("backup restore b --collection default --as copy");
    let partial = node.run("backup restore b --collection events --as partial");
    assert!(partial.code == 12 && partial.stderr.contains("--data-dir"), "{}", partial.stderr);
    let home = node.killed();
    fs::remove_dir_all(home.dir.path().join("d")).unwrap();
    assert_eq!(home.run("backup restore b --data-dir d").code, 0);

    let node = Node::start_in(home);
    let read = |node: &Node, from: u32| {
        let said = node.run(&format!("consume events --from {from} --exit-at-end --no-headers"));
        (u32::try_from(said.text().lines().count()).unwrap(), said.stderr)
    };
    for (from, count, next) in [(0, 0, 1), (1, 4, 8), (8, last - 8, last + 1)] {
        let (found, error) = read(&node, from);
        assert!(
            found == count && error.contains(&format!("--from {next} continues")),
            "{found}: {error}"
        );
    }
    assert_eq!(node.run("consume single --from @2020-01-01 --exit-at-end").code, 12);
    assert_eq!(read(&node, last + 1).0, COUNT - last - 1);
    wait_until("the status is critical", || node.run("status").code == 10);

    // The records return with the intact bytes. The first page has the ID of the new cluster.
    let home = crate::archive::stopped(node);
    let restored = fs::read(&path).unwrap();
    fs::write(&path, [&restored[..4096], &intact[4096..]].concat()).unwrap();
    assert_eq!(read(&Node::start_in(home), 0).0, COUNT);
}

/// The cleaner skipped a damaged segment even if the damaged records were deleted, so backups failed for ever.
#[test]
#[ignore = "slow"]
fn backups_succeed_again_after_the_damaged_records_are_deleted() {
    let node = Node::start();
    node.write("rows.csv", lines(COUNT, |number| format!("k{number},{number:0100}")));
    node.done("batch-put rows.csv --format delimited");
    for (number, name) in [(0, "dropped"), (1, "trimmed")] {
        node.write("line", text(number));
        node.done(&format!("produce {name} line --format lines --create=1"));
    }
    node.done("put -c trimmed kept v");
    node.done("snapshot create");
    let keys = node.done("scan");
    let home = crate::archive::stopped(node);
    let path = crate::directory::segments(&home).remove(0);
    assert_eq!(turn_bits(&path, 2), 2);
    let node = Node::start_in(home);
    node.done("collection drop dropped --confirm dropped");
    assert_eq!(node.run("backup create b").code, 12);
    node.done("collection truncate trimmed --before 1 --yes");
    wait_until("the segment is cleaned", || {
        node.done("snapshot create");
        !path.exists()
    });
    let node = node.restart("-TERM", Some(0));
    node.done("backup create b");
    node.done("status --fail-on critical");
    assert_eq!((node.done("scan"), node.done("get -c trimmed kept")), (keys, "v\n".to_owned()));
}

#[test]
#[ignore = "slow"]
fn a_reader_that_meets_damage_has_the_logs_read() {
    let node = Node::start_with(damaged(), &["--scrub-every", "0", "--log-format", "text"]);
    assert_eq!(node.run("status --fail-on critical").code, 0);
    assert_eq!(node.run("consume events --exit-at-end").code, 12);
    wait_until("the status is critical", || node.run("status").code == 10);
    wait_until("the damage is logged", || node.log().contains("a read found damage"));
}

#[test]
#[ignore = "slow"]
fn a_newest_segment_that_was_cut_is_refused() {
    let node = Node::start();
    node.write("lines.log", lines(1000, text));
    node.done("produce events lines.log --create=1 --batch-size 1");
    let home = node.killed();
    let dir = home.dir.path().join("d/shard-0000000001");
    let logs = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let written = |path: &Path| fs::read(path).unwrap().iter().rposition(|byte| *byte != 0);
    let (newest, end) = logs
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .filter_map(|path| written(&path).map(|end| (path, end)))
        .max()
        .unwrap();
    let whole = fs::read(&newest).unwrap();
    // src/storage/tests/crash cuts such files at many more lengths.
    for cut in 1..=40 {
        let len = end * cut / 40;
        fs::write(&newest, &whole[..len]).unwrap();
        let refused = home.run("serve --check --data-dir d");
        assert_eq!(refused.code, 12, "cut to {len} of {end}: {}", refused.text());
    }
    fs::write(&newest, whole).unwrap();
    assert_eq!(home.run("serve --check --data-dir d").code, 0);
}
