//! Every example of the help, and so of the manual pages, is run against a node.

use std::{
    fs,
    os::unix::fs::symlink,
    process::{Command, Stdio},
    thread,
};

use crate::{directory::used, help::examples, serve::Node};

/// Puts there what the examples speak of.
fn prepare(node: &Node) {
    for (name, content) in [
        ("data.txt", "k,v\n"),
        ("data.csv", "id,name\n1,a\n2,b\n"),
        ("planes.csv", "id,name\n1,a\n2,b\n"),
        ("events.jsonl", "{\"key\":\"k\",\"value\":1}\n"),
        ("readings.jsonl", "{\"sensor\":7,\"at\":\"2013-06-01T10:00:00Z\"}\n"),
        ("lines.log", "1\n2\n3\n4\n5\n6\n7\n8\n9\n10\n"),
        ("blob.bin", "\0\u{1}"),
        ("server.toml", "node_id = 1\n"),
        ("shop.toml", "[collections.\"shop.orders\"]\npartitions = 6\n"),
        ("prior.csv", "flights,0,0\n"),
    ] {
        fs::write(node.home.dir.path().join(name), content).unwrap();
    }
    let _absent = fs::remove_file(node.home.dir.path().join("new.prkdb"));
    let _absent = fs::remove_file(node.home.dir.path().join("new.csv"));
    let _absent = fs::remove_dir_all(node.home.dir.path().join("restored"));
    for line in [
        "snapshot create",
        "collection create flights --if-not-exists",
        "collection create planes --if-not-exists",
        "collection create customers --cleanup compact --if-not-exists",
        "collection create copy --if-not-exists",
        "collection create events --no-index --if-not-exists",
        "collection create failed --no-index --if-not-exists",
        "produce events lines.log",
        "put user:101 a",
        "put user:102 b",
        "put session:1 c",
        "put session:123 c --ttl 1h",
        "collection create sessions --if-not-exists",
        "collection create prices --if-not-exists",
        "collection create prices-restored --if-not-exists",
        "put blob d",
        "delete lock",
        "consume flights --group my-group --commit-on-write --exit-at-end",
        "reset-offset auditor --topic flights --to-earliest --allow-new",
    ] {
        let said = node.run(line);
        assert_eq!(said.code, 0, "{line}\n{}", said.stderr);
    }
    if !node.home.dir.path().join("nightly.backup").exists() {
        assert_eq!(node.run("backup create nightly.backup").code, 0);
    }
}

/// The example as it can be run here: on the test's node, in its directory, and not for long.
fn here(example: &str, node: &Node) -> String {
    let mut line = example
        .replace("127.0.0.1:9090 -o", &format!("{} -o", node.address))
        .replace("/etc/prkdb/", "./")
        .replace("file:///var/lib/prkdb-archive", "file://$PWD/archive")
        .replace("/var/lib/prkdb", "./data")
        .replace("| man -l -", "| cat")
        .replace("create nightly.backup", "create new.prkdb")
        .replace("| ssh vault 'cat > nightly.backup'", "| cat > new.prkdb")
        .replace("--save-prior prior.csv", "--save-prior new.csv")
        .replace("inspect ./data/shard", "inspect ./d/shard")
        .replace("--duration 10s", "")
        .replace("--duration 5s", "")
        // It would never end; it is a test of its own.
        .replace(" --watch 5s", "")
        .replace(" --watch", "");
    if line.starts_with("prkdb serve") && !line.ends_with("--check") {
        line.push_str(" --check");
    }
    let follows = line.starts_with("prkdb consume ") || line.starts_with("prkdb watch ");
    if follows && !line.contains("--exit-at-end") {
        // It would follow.
        line.push_str(" --exit-at-end");
    }
    if line.starts_with("prkdb bench ") {
        line.push_str(" --duration 50ms");
    }
    line
}

/// Whether an example starts nodes of its own, or needs a secured one or a second cluster: there are tests for those.
fn is_tested_elsewhere(example: &str) -> bool {
    [
        "prkdb demo",
        "prkdb dev",
        "prkdb auth ca",
        "prkdb user",
        "prkdb token",
        "prkdb quota set",
        "prkdb profile",
        "prkdb diff prices --target-profile",
        "prkdb mirror run",
        "prkdb mirror promote",
    ]
    .iter()
    .any(|command| example.starts_with(command))
}

/// The code that an example ends with here.
fn expected(example: &str) -> i32 {
    match example {
        // It asks for a name, and nobody can type it.
        "prkdb collection drop flights" => 9,
        // It has no keys, and so no middle.
        "prkdb partition split users:1 --auto --wait --yes" => 7,
        // There are no such nodes.
        "prkdb status --safe-to-stop 2,3" => 3,
        // There is no terminal.
        "prkdb top" | "prkdb top --interval 5s" => 2,
        // One node has none beside it.
        "prkdb leader transfer" | "prkdb rebalance --replicas 3 --wait" => 7,
        "prkdb leader transfer --to 2"
        | "prkdb member replace 3 --yes"
        | "prkdb member replace 3 --yes --wait 10m"
        | "prkdb consumer remove-member my-group pod-3"
        | "prkdb transaction abort billing"
        | "prkdb transaction release billing"
        | "prkdb shard move 1 --from 2 --to 5 --wait"
        | "prkdb recover --lost 2,3 --dry-run"
        | "prkdb recover --lost 2,3 --confirm CLUSTER_ID"
        | "prkdb drain 2"
        | "prkdb partition move users:3 --to-shard 2 --wait"
        | "prkdb drain 2 --undo" => 3,
        // There is no fourth node either, and nobody listens where it would be.
        example
            if ["prkdb member add", "prkdb replication add"]
                .iter()
                .any(|command| example.starts_with(command)) =>
        {
            4
        }
        example
            if [
                "prkdb member promote 4",
                "prkdb member remove 4",
                "prkdb replication remove",
                "prkdb replication wait",
            ]
            .iter()
            .any(|command| example.starts_with(command)) =>
        {
            3
        }
        // The collection is empty.
        example if example.starts_with("prkdb revert") && !example.ends_with("--list") => 3,
        // Nothing was left half done.
        example if example.ends_with("--resume") => 13,
        // The node has no archive.
        example if example.starts_with("prkdb archive sync") => 7,
        example if example.starts_with("prkdb archive accept") => 7,
        example if example.starts_with("prkdb archive") => 3,
        _ => 0,
    }
}

/// Runs an example. Returns what is wrong with it.
fn run(example: &str, node: &Node) -> Result<(), String> {
    let dir = node.home.dir.path();
    let output = Command::new("bash")
        .args(["-o", "pipefail", "-c", &here(example, node)])
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", dir.join("bin").display()))
        .env("HOME", dir)
        .env("PRKDB_SERVER", &node.address)
        .current_dir(dir)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let code = output.status.code();
    // Refusing to measure on a busy machine, or missing a rate, is an answer. So is what is wrong with the machine.
    let is_answer = (example.starts_with("prkdb bench ") && code == Some(1))
        || (example.starts_with("prkdb doctor") && matches!(code, Some(10 | 11)))
        || (example.starts_with("prkdb status") && code == Some(11));
    if is_answer || code == Some(expected(example)) {
        return Ok(());
    }
    Err(format!("{example}: {code:?}\n{}", String::from_utf8_lossy(&output.stderr)))
}

#[test]
#[ignore = "slow"]
fn every_example_runs() {
    let node = Node::start();
    let dir = node.home.dir.path();
    fs::create_dir_all(dir.join("bin")).unwrap();
    // What the examples say of a stopped node's directory.
    fs::rename(used().dir.path().join("d"), dir.join("data")).unwrap();
    fs::create_dir_all(dir.join(".config/fish/completions")).unwrap();
    symlink(env!("CARGO_BIN_EXE_prkdb"), dir.join("bin/prkdb")).unwrap();
    let mut failed = Vec::new();
    let mut all = examples();
    all.sort();
    all.dedup();
    prepare(&node);
    let here = all.iter().filter(|example| !is_tested_elsewhere(example));
    let (benches, others): (Vec<_>, Vec<_>) =
        here.partition(|example| example.starts_with("prkdb bench "));
    // Each waits for a quiet machine, and so they wait together.
    thread::scope(|scope| {
        let runs = benches.into_iter().map(|example| scope.spawn(|| run(example, &node).err()));
        let runs: Vec<_> = runs.collect();
        failed.extend(runs.into_iter().filter_map(|run| run.join().unwrap()));
    });
    for example in others {
        if run(example, &node).is_err() {
            // Others may have taken away what it speaks of.
            prepare(&node);
            failed.extend(run(example, &node).err());
        }
    }
    assert!(all.len() > 40, "{}", all.len());
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
