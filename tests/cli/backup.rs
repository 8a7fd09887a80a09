//! `backup`: a node in a file, and back, while others write; and every way it can be wrong.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, symlink},
    path::PathBuf,
    process::Stdio,
};

use serde_json::Value;

use crate::{
    fake::Fake,
    serve::Node,
    support::{Home, Said, lines},
};

fn path(home: &Home, name: &str) -> PathBuf {
    home.dir.path().join(name)
}

fn ok(said: &Said) -> String {
    assert_eq!(said.code, 0, "{}", said.stderr);
    said.text()
}

/// A node with keys and events in several collections.
fn used() -> Node {
    let node = Node::start();
    fs::write(path(&node.home, "k.csv"), lines(5000, |n| format!("key-{n},value-{n}"))).unwrap();
    fs::write(path(&node.home, "e.txt"), lines(300, |n| format!("event-{n}"))).unwrap();
    ok(&node.run("batch-put k.csv --key-column 1 --value-column 2"));
    ok(&node.run("produce events e.txt --create=3 --key k --compression lz4"));
    ok(&node.run("collection create gone"));
    ok(&node.run("collection drop gone --confirm gone"));
    ok(&node.run("delete key-7"));
    node
}

/// What can be read of a node by keys and by offsets.
fn content(node: &Node) -> (String, String, String) {
    let events = "consume events --exit-at-end -o plain --columns partition,offset,key,value";
    let mut events: Vec<String> = ok(&node.run(events)).lines().map(str::to_owned).collect();
    events.sort();
    let keys = ok(&node.run("scan -o plain --columns key,value,version"));
    let collections =
        ok(&node.run("collection list -o plain --columns name,partitions,keys,log-end"));
    (keys, events.join("\n"), collections)
}

/// Starts a node on the directory `restored` of a home.
fn serve_restored(home: Home) -> Node {
    fs::rename(path(&home, "d"), path(&home, "before")).unwrap();
    fs::rename(path(&home, "restored"), path(&home, "d")).unwrap();
    Node::start_in(home)
}

#[test]
fn a_node_is_restored_as_it_was_and_as_a_cluster_of_its_own() {
    let node = used();
    let before = content(&node);
    let cluster = |node: &Node| {
        let status: Value =
            serde_json::from_str(&ok(&node.run("status --fail-on critical -o json"))).unwrap();
        status["cluster"]["id"].as_str().unwrap().to_owned()
    };
    let old = cluster(&node);
    let said = ok(&node.run("backup create b.prkdb"));
    assert!(said.starts_with("backed up 2 shards to b.prkdb, "), "{said}");
    ok(&node.run("put later 1"));
    let said = ok(&node.run("backup create z.prkdb --compress zstd -o json"));
    let document: Value = serde_json::from_str(&said).unwrap();
    assert_eq!(document["cluster_id"], old.as_str());
    let home = node.killed();
    let sizes = ["b.prkdb", "z.prkdb"].map(|name| fs::metadata(path(&home, name)).unwrap().len());
    assert!(sizes[1] < sizes[0] / 2, "{sizes:?}");
    for name in ["b.prkdb", "z.prkdb"] {
        let verified = ok(&home.run(&format!("backup verify {name}")));
        assert!(verified.contains("sound"), "{verified}");
    }
    let inspected = ok(&home.run("backup inspect b.prkdb -o json"));
    let inspected: Value = serde_json::from_str(&inspected).unwrap();
    let files = inspected["items"].as_array().unwrap();
    let names: Vec<&str> = files.iter().map(|file| file["file"].as_str().unwrap()).collect();
    assert_eq!(names[0], "backup.json");
    assert!(names.contains(&"shard-0000000001/MANIFEST"), "{names:?}");

    let dry = ok(&home.run("backup restore b.prkdb --data-dir restored --dry-run"));
    assert!(dry.starts_with("would restore ") && !path(&home, "restored").exists(), "{dry}");
    let said = home.run("backup restore b.prkdb --data-dir restored --reuse-offsets");
    let said = ok(&said);
    assert!(said.contains(" as cluster ") && !said.contains(&old), "{said}");
    let restored = serve_restored(home);
    assert_eq!(content(&restored), before, "and without what came later");
    assert_ne!(cluster(&restored), old);
    // It goes on as a node does: writes, restarts, the next backup.
    ok(&restored.run("put new 1"));
    ok(&restored.run("collection create more"));
    let restored = restored.restart("-KILL", None);
    assert_eq!(ok(&restored.run("get new")), "1\n");
    assert_eq!(restored.run("get later").code, 3);
    ok(&restored.run("backup create again.prkdb"));
    ok(&restored.run("backup verify again.prkdb"));
}

#[test]
#[ignore = "slow"]
fn restores_with_a_gap_reuse_no_offset_or_version() {
    let mut node = Node::start();
    ok(&node.run("collection create c --partitions 1"));
    ok(&node.run("put -c c k kept"));
    ok(&node.run("backup create b.prkdb"));
    let write = |node: &Node, name: &str| -> u64 {
        ok(&node.run(&format!("put -c {name} k new")));
        ok(&node.run(&format!("scan -c {name} --no-headers --columns version")))
            .trim()
            .parse()
            .unwrap()
    };
    let mut lost = write(&node, "c");
    // The second restore does not know the offsets of the first.
    for _ in 0..2 {
        let home = node.killed();
        fs::remove_dir_all(path(&home, "d")).unwrap();
        let said = home.run("backup restore b.prkdb --data-dir d --offset-gap --node-id 1 --as x");
        ok(&said);
        assert!(said.stderr.contains("--as has no effect"));
        node = Node::start_in(home);
        assert_eq!(ok(&node.run("get -c c k")), "kept\n");
        let version = write(&node, "c");
        assert!(version > lost, "{version} after {lost}");
        let resumed = format!("consume c --from {} --exit-at-end -f %v,", lost + 1);
        assert_eq!(ok(&node.run(&resumed)), "new,");
        node = node.restart("-KILL", None);
        lost = write(&node, "c");
        assert_eq!(lost, version + 1, "only the first start writes a gap");
        ok(&node.run("collection create later --partitions 1"));
        assert!(write(&node, "later") >= version, "a new collection starts after the gap");
    }
}

/// The search for a previous value visited every offset of the gap, so the watch never delivered the change.
#[test]
#[ignore = "slow"]
fn resumed_watch_searches_for_previous_values_only_back_to_a_gap() {
    let node = Node::start();
    ok(&node.run("collection create c --partitions 1"));
    ok(&node.run("put -c c old before"));
    ok(&node.run("backup create b.prkdb"));
    let home = node.killed();
    fs::remove_dir_all(path(&home, "d")).unwrap();
    ok(&home.run("backup restore b.prkdb --data-dir d --offset-gap --node-id 1"));
    let node = Node::start_in(home);
    ok(&node.run("put -c c later after"));
    let token = ok(&node.run("watch -c c --events progress -n 1 --no-headers --columns token"));
    for key in ["old", "later", "new"] {
        ok(&node.run(&format!("put -c c {key} changed")));
    }
    let from = token.trim();
    let changes = ok(&node.run(&format!("watch -c c --from {from} --prev-value -n 3 -o ndjson")));
    let previous = changes.lines().map(|line| {
        let change: Value = serde_json::from_str(line).unwrap();
        change["prev_value"].as_str().map(str::to_owned)
    });
    assert!(previous.eq([None, Some("after".to_owned()), None]), "{changes}");
}

#[test]
#[ignore = "slow"]
fn a_backup_under_load_is_one_revision_of_each_shard() {
    let node = used();
    let mut load = std::process::Command::new(env!("CARGO_BIN_EXE_prkdb"))
        .args(["-s", &node.address, "bench", "put", "--clients", "8", "--duration", "60s"])
        .arg("--allow-busy")
        .env_clear()
        .env("HOME", node.home.dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    prkdb_testkit::wait_until("the load has created its collection", || {
        ok(&node.run("collection list --internal")).contains("__bench_")
    });
    // An order that a backup must keep: each put follows the one before.
    let (mut acknowledged, mut backups) = (0, 0);
    for round in 0..6 {
        for _ in 0..5 {
            acknowledged += 1;
            ok(&node.run(&format!("put --collection default order-{acknowledged} x")));
        }
        ok(&node.run(&format!("backup create {round}.prkdb")));
        backups += 1;
    }
    load.kill().unwrap();
    load.wait().unwrap();
    assert_eq!(backups, 6);
    let home = node.killed();
    ok(&home.run("backup restore 3.prkdb --data-dir restored"));
    let node = serve_restored(home);
    for number in 1..=20 {
        assert_eq!(node.run(&format!("get order-{number}")).code, 0, "order-{number}");
    }
    assert_eq!(node.run("get order-21").code, 3, "what came after the backup");
}

#[test]
#[ignore = "slow"]
fn damaged_backup_is_refused_and_leaves_no_files() {
    let node = used();
    ok(&node.run("backup create b.prkdb"));
    ok(&node.run("backup create z.prkdb --compress zstd"));
    let home = node.killed();
    let whole = fs::read(path(&home, "b.prkdb")).unwrap();
    let refused = |what: &str, bytes: &[u8], code: i32| {
        fs::write(path(&home, "x.prkdb"), bytes).unwrap();
        for line in [
            "backup verify x.prkdb",
            "backup restore x.prkdb --data-dir restored",
            "backup restore x.prkdb --data-dir empty",
        ] {
            let said = home.run(line);
            assert_eq!(said.code, code, "{what}: {line}: {}", said.stderr);
            assert!(said.stdout.is_empty() && said.stderr.contains("x.prkdb"), "{}", said.stderr);
        }
        assert!(!path(&home, "restored").exists());
        assert_eq!(fs::read_dir(path(&home, "empty")).unwrap().count(), 0, "{what}");
    };
    fs::create_dir(path(&home, "empty")).unwrap();
    // In the middle of each file's content.
    for place in [700, whole.len() / 4, whole.len() / 2, whole.len() * 3 / 4] {
        let mut flipped = whole.clone();
        flipped[place] ^= 1;
        refused(&format!("byte {place}"), &flipped, 12);
    }
    for len in [0, 100, 600, whole.len() / 2, whole.len() - 2000] {
        refused(&format!("cut to {len}"), &whole[..len], 12);
    }
    refused("two backups", &whole.repeat(2), 12);
    refused("two compressed backups", &fs::read(path(&home, "z.prkdb")).unwrap().repeat(2), 12);
    refused("appended text", &[&whole[..], b"done"].concat(), 12);
    refused("something else", &[b'x'; 5000], 12);
    // The first file that cannot be written comes before the damage.
    fs::write(path(&home, "x.prkdb"), &whole[..whole.len() - 2000]).unwrap();
    for (file, code) in [("b.prkdb", 13), ("x.prkdb", 12)] {
        let mut limited = std::process::Command::new("sh");
        let line =
            r#"trap '' XFSZ; ulimit -f 2; exec "$0" backup restore "$1" --data-dir restored"#;
        limited.args(["-c", line, env!("CARGO_BIN_EXE_prkdb"), file]).env_clear();
        let ended = limited.current_dir(home.dir.path()).output().unwrap();
        assert_eq!(ended.status.code(), Some(code), "{ended:?}");
    }
    let left: Vec<_> = fs::read_dir(home.dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.starts_with(".prkdb"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "slow"]
fn what_is_there_is_not_written_over() {
    let node = used();
    ok(&node.run("backup create b.prkdb"));
    let said = node.run("backup create b.prkdb");
    assert_eq!((said.code, said.stderr.contains("exists already")), (7, true), "{}", said.stderr);
    for inside in ["d/b.prkdb", "d/shard-0000000001/b.prkdb"] {
        let said = node.run(&format!("backup create {inside}"));
        let is_told = said.stderr.contains("data directory");
        assert_eq!((said.code, is_told), (2, true), "{inside}: {}", said.stderr);
    }
    let said = node.run("backup create nowhere/b.prkdb");
    assert_eq!(said.code, 13, "{}", said.stderr);
    let said = node.run("backup create - --compress zstd");
    assert_eq!(said.code, 0);
    assert_eq!(said.stdout[..4], [0x28, 0xb5, 0x2f, 0xfd]);
    let home = node.killed();
    fs::write(path(&home, "z.prkdb"), &said.stdout).unwrap();
    ok(&home.run("backup verify z.prkdb"));
    symlink("nowhere", path(&home, "dangling")).unwrap();
    for dir in ["no/parent", "dangling", "b.prkdb/below"] {
        for mode in ["", " --dry-run"] {
            let said = home.run(&format!("backup restore b.prkdb --data-dir {dir}{mode}"));
            assert_eq!(said.code, 13, "{dir}{mode}: {}", said.stderr);
        }
    }
    fs::create_dir(path(&home, "full")).unwrap();
    fs::write(path(&home, "full/mine"), "x").unwrap();
    let said = home.run("backup restore b.prkdb --data-dir full");
    assert_eq!((said.code, said.stderr.contains("not empty")), (9, true), "{}", said.stderr);
    let whole = fs::read(path(&home, "b.prkdb")).unwrap();
    for (bytes, code) in [(&whole[..whole.len() / 2], 12), (&whole[..], 0)] {
        let mut restore = home.command(["backup", "restore", "-", "--data-dir", "piped"]);
        assert_eq!(crate::support::said(restore.write_stdin(bytes)).code, code);
        assert_eq!(path(&home, "piped").exists(), code == 0);
    }
    fs::create_dir(path(&home, "empty")).unwrap();
    ok(&home.run("backup restore b.prkdb --data-dir empty --node-id 3"));
    // A node takes the id of its directory.
    assert!(fs::read_to_string(path(&home, "empty/IDENTITY")).unwrap().contains("\"node_id\":3"));
    let said = home.run("backup verify missing.prkdb");
    assert_eq!(said.code, 13, "{}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn an_empty_directory_that_is_there_stays_and_is_filled() {
    let node = used();
    let before = content(&node);
    ok(&node.run("backup create b.prkdb"));
    let home = node.killed();
    // As the root of a file system is, behind a link.
    let place = path(&home, "volume");
    fs::create_dir_all(place.join("lost+found")).unwrap();
    symlink(&place, path(&home, "restored")).unwrap();
    let inode = fs::metadata(&place).unwrap().ino();
    ok(&home.run("backup restore b.prkdb --data-dir restored --reuse-offsets"));
    assert_eq!(fs::metadata(&place).unwrap().ino(), inode, "it may be a mount, or somebody's");
    let names = fs::read_dir(&place).unwrap().map(|entry| entry.unwrap().file_name());
    let names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
    assert!(names.iter().all(|name| !name.starts_with('.')), "{names:?}");
    let restored = serve_restored(home);
    assert_eq!(content(&restored), before);
    let said = restored.run("backup restore b.prkdb --data-dir d");
    assert_eq!((said.code, said.stderr.contains("it contains ")), (9, true), "{}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn a_directory_that_another_process_has_is_not_filled() {
    let node = used();
    ok(&node.run("backup create b.prkdb"));
    let place = path(&node.home, "place");
    fs::create_dir(&place).unwrap();
    // As a node does that starts there meanwhile.
    let lock = fs::File::create(place.join("LOCK")).unwrap();
    lock.lock().unwrap();
    let said = node.run("backup restore b.prkdb --data-dir place");
    assert_eq!((said.code, said.stderr.contains("in use")), (15, true), "{}", said.stderr);
    let names = fs::read_dir(&place).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["LOCK"], "nothing is left there");
    drop(lock);
    ok(&node.run("backup restore b.prkdb --data-dir place"));
}

#[test]
fn a_backup_that_is_cut_short_leaves_no_file() {
    let fake = Fake::new();
    let said = fake.run("backup create b.prkdb --retries 0");
    assert_eq!(said.code, 4, "{}", said.stderr);
    assert!(said.stderr.contains("ended before it was complete"), "{}", said.stderr);
    let said = fake.run("backup verify b.prkdb");
    assert_eq!(said.code, 13, "there is no such file: {}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn one_collection_of_a_backup_is_copied_into_a_running_cluster() {
    let node = Node::start();
    node.write("a.csv", lines(500, |n| format!("k{n},{n}")));
    node.write(
        "e.jsonl",
        "{\"key_b64\":\"/w==\",\"value\":null,\"headers\":[[\"h\",\"1\"]],\"timestamp\":\"2013-06-01T00:00:00Z\"}\n",
    );
    node.done("collection create a --partitions 4 --partitioner kafka");
    node.done("batch-put a.csv -c a");
    node.done("produce a e.jsonl");
    node.done("backup create b.backup");
    let records = |name: &str| {
        let printed = node.done(&format!(
            "consume {name} --exit-at-end --columns partition,offset,timestamp,key,value,headers"
        ));
        let mut lines: Vec<String> = printed.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let before = records("a");
    assert_eq!(before.len(), 502);
    // This name leaves no space for the suffix of a temporary name.
    let long = "n".repeat(240);
    node.done(&format!("backup restore b.backup --collection a --as {long}"));
    assert_eq!(records(&long), before);
    for (line, code) in [
        ("backup restore b.backup --collection a", 7),
        ("backup restore b.backup --collection nope", 3),
        ("backup restore b.backup", 2),
        ("backup restore b.backup --collection a --as __prkdb_reserved", 1),
        ("backup restore b.backup --collection a --as copy", 0),
        ("collection drop a --confirm a --reuse-offsets", 0),
        ("backup restore b.backup --collection a", 0),
    ] {
        let said = node.run(line);
        assert_eq!(said.code, code, "{line}: {}", said.stderr);
    }
    assert_eq!(records("a"), before);
    assert_eq!(records("copy"), before);
    assert_eq!(node.done("get -c a k7"), "7\n");
    let about = node.done("collection describe a -o json");
    assert!(about.contains("\"partitioner\": \"kafka\""), "{about}");
}

#[test]
#[ignore = "slow"]
fn a_restored_collection_has_the_latest_value_of_keys_that_changed_partitions() {
    let node = Node::start();
    node.done("collection create a --partitions 2");
    node.done("collection alter a --partitioner client");
    // In whichever order the partitions are copied, one key of each pair ends with its older record.
    for (partition, text) in [
        (0, "up,old\nup-deleted,old\nup-again,-\n"),
        (1, "up,new\nup-deleted,-\nup-again,new\ndown,old\ndown-deleted,old\ndown-again,-\n"),
        (0, "down,new\ndown-deleted,-\ndown-again,new\n"),
    ] {
        node.write("keys", text);
        node.done(&format!(
            "produce a keys --format delimited --tombstone=- --partition {partition}"
        ));
    }
    node.done("backup create b.backup");
    // The temporary node must not take the settings of the node that runs on the same machine.
    let mut restore =
        node.home.command("backup restore b.backup --collection a --as copy".split(' '));
    restore.env("PRKDB_SERVER", &node.address).env("PRKDB_NODE_ID", "2");
    let restored = crate::support::said(&mut restore);
    assert_eq!(restored.code, 0, "{}", restored.stderr);
    assert_eq!(
        node.done("scan -c copy --no-headers --columns key,value"),
        "down\tnew\ndown-again\tnew\nup\tnew\nup-again\tnew\n"
    );
    assert!(node.done("collection describe copy -o json").contains("\"partitioner\": \"client\""));
}

/// A copy gave every key the last default time to live of its collection, counted from the restore.
#[test]
#[ignore = "slow"]
fn restored_collection_keeps_the_expiry_of_each_key() {
    let node = Node::start();
    for line in [
        "collection create a",
        "put -c a forever 1",
        "collection alter a --ttl 1h --yes",
        "put -c a hour 1",
        "put -c a day 1 --ttl 1d",
        "put -c a gone 1 --ttl 1ms",
        "collection alter a --ttl 30d --yes",
        "backup create b.backup",
        "backup restore b.backup --collection a --as copy",
        "put -c copy later 1",
    ] {
        node.done(line);
    }
    let expiry = |collection: &str, key: &str| {
        let text = node.done(&format!("ttl -c {collection} {key} -o json"));
        serde_json::from_str::<Value>(&text).unwrap()["ttl_ms"].as_u64()
    };
    assert_eq!(expiry("copy", "forever"), None);
    for key in ["hour", "day"] {
        let [original, copy] = ["a", "copy"].map(|collection| expiry(collection, key).unwrap());
        assert!(original.abs_diff(copy) < 60_000, "{key}: {original}, {copy}");
    }
    assert_eq!(node.run("get -c copy gone").code, 3);
    assert!(expiry("copy", "later") > expiry("copy", "day"), "the default is restored");
}

#[test]
#[ignore = "slow"]
fn a_rotation_that_fails_removes_nothing_and_one_runs_at_a_time() {
    let node = Node::start();
    let listed = || {
        let entries = fs::read_dir(path(&node.home, "kept")).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    ok(&node.run("backup rotate kept --keep 1"));
    let first = listed();
    let held = fs::File::open(path(&node.home, "kept")).unwrap();
    held.lock().unwrap();
    assert_eq!(node.run("backup rotate kept --keep 1").code, 15);
    held.unlock().unwrap();
    let broken = Fake::new();
    assert_ne!(
        node.home.run(&format!("backup rotate kept --keep 1 -s {}", broken.address)).code,
        0
    );
    assert_eq!(listed(), first);
    assert_eq!(node.run("backup rotate d/inside").code, 2);
    let refused = node.run("backup rotate absent/inside");
    assert!(refused.code == 13 && refused.stderr.contains("ReadWritePaths="), "{}", refused.stderr);

    fs::write(path(&node.home, "kept/.prkdb-unfinished"), "left by a kill").unwrap();
    ok(&node.run("backup rotate kept --keep 1"));
    let [second] = listed().try_into().unwrap();
    assert!(second > first[0], "{second}");
    ok(&node.run(&format!("backup verify kept/{second}")));
}
