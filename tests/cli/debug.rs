//! `debug bundle` and `debug log-level` on one node. `tests/cluster/security/debug.rs` has an outage.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use prkdb_testkit::wait_until;
use serde_json::Value;

use crate::{
    fake::Fake,
    serve::Node,
    support::{Home, Said},
};

/// Runs a line until the node answers all its questions: a busy machine may miss their five seconds.
fn answered(node: &Node, line: &str) -> Said {
    let mut said = node.admin(line);
    wait_until(line, || {
        if [4, 5, 8].contains(&said.code) {
            said = node.admin(line);
        }
        ![4, 5, 8].contains(&said.code)
    });
    said
}

fn set_level(node: &Node, options: &str) {
    let said = answered(node, &format!("debug log-level {options}"));
    assert_eq!(said.code, 0, "{options}: {}", said.stderr);
}

fn make_bundle(node: &Node) {
    let said = answered(node, "debug bundle -");
    assert_eq!(said.code, 0, "{}", said.stderr);
    node.write("bundle", said.stdout);
}

/// Returns a file of the bundle; for the empty name all files.
fn part(home: &Home, name: &str) -> String {
    let mut tar = Command::new("tar");
    tar.args(["-xzOf", "bundle"]).args(name.split_whitespace()).current_dir(home.dir.path());
    let output = tar.output().unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_bundle_needs_an_admin_and_has_names_but_no_keys_values_or_tokens() {
    let node = Node::secured();
    let token = node.must("user create shop --role owner:shop.*,monitor");
    node.write("shop", &token);
    let code_as_shop = |line| {
        let mut code = 0;
        wait_until("the node answers", || {
            code = node.run(&format!("--token-file shop {line}")).code;
            ![4, 5].contains(&code)
        });
        code
    };
    for line in ["debug bundle refused", "debug log-level debug"] {
        assert_eq!(code_as_shop(line), 6, "{line}");
    }
    assert!(!node.home.dir.path().join("refused").exists());
    set_level(&node, "trace");
    node.must("collection create shop.users --partitioner range --split-keys private-split");
    node.must("put -c shop.users private-key private-value");
    node.must("partition split shop.users:0 --at private-bound --wait --yes");
    node.must("consume shop.users --group shop.readers --commit-on-write --exit-at-end");
    // A refusal that names a key, and a token where a name belongs.
    assert_ne!(node.admin("partition split shop.users:0 --at private-zz --yes").code, 0);
    node.must(&format!(
        "consume shop.users --group shop.{} --commit-on-write --exit-at-end",
        token.trim()
    ));
    make_bundle(&node);
    let all = part(&node.home, "");
    for secret in ["private-", &token.trim()[token.len() - 20..], "PRIVATE KEY"] {
        assert!(!all.contains(secret), "{secret}");
    }
    for (name, content) in [
        ("status.json", "prkdb.status/1"),
        ("shards.json", "prkdb.shard-list/1"),
        ("collections.json", "shop.users"),
        ("groups.json", "shop.readers"),
        ("transactions.json", "prkdb.transaction-list/1"),
        ("clients.json", "prkdb.client-list/1"),
        ("node-1/metrics.txt", "prkdb_rpc_requests_total"),
        ("node-1/files.txt", "\tshard-0000000001/"),
    ] {
        assert!(part(&node.home, name).contains(content), "{name}");
    }
    assert_eq!(part(&node.home, "errors.txt"), "");
    let log = part(&node.home, "node-1/log.ndjson");
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.iter().any(|line| line["level"] == "TRACE"), "{log}");

    let exists = || node.home.dir.path().join("file").exists();
    wait_until("the file is written", || node.admin("debug bundle file").code == 0 || exists());
    assert_eq!(answered(&node, "debug bundle file").code, 7);
    let mode = fs::metadata(node.home.dir.path().join("file")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn a_log_level_ends_by_itself_and_a_later_one_replaces_its_time() {
    let node = Node::start();
    let returns = || node.log().matches(r#""level":"default""#).count();
    let traces_a_put = || {
        let before = node.log().matches("synced").count();
        node.must("put k v");
        node.must("put k v");
        node.log().matches("synced").count() > before
    };
    assert!(!traces_a_put());
    set_level(&node, "trace --for 1h");
    assert!(traces_a_put());
    set_level(&node, "trace --for 1ms");
    wait_until("the level ends", || returns() > 0);
    assert!(!traces_a_put());
    set_level(&node, "trace --node 1");
    set_level(&node, "default");
    assert!(!traces_a_put());
    for (options, code) in [("--for 25h", 2), ("--for 0", 2), ("--node 2", 3)] {
        assert_eq!(
            answered(&node, &format!("debug log-level debug {options}")).code,
            code,
            "{options}"
        );
    }
}

#[test]
fn the_options_in_effect_are_a_configuration_file_with_every_key() {
    let home = Home::new();
    fs::write(home.dir.path().join("server.toml"), "max_value = '2MiB'\nrack = 'a'\n").unwrap();
    let node = Node::start_with(home, &["--config", "server.toml", "--rack", "b"]);
    node.write("server.toml", "max_value = '3MiB'\nlog_level = 'debug'\n");
    node.signal("HUP");
    wait_until("the file is reloaded", || node.log().contains("configuration reloaded"));
    make_bundle(&node);
    let config = part(&node.home, "node-1/config.toml");
    for line in
        ["max_value = 2097152", "rack = \"b\"", "log_level = \"debug\"", "heartbeat = \"100ms\""]
    {
        assert!(config.lines().any(|found| found == line), "{line}\n{config}");
    }
    let cli = prkdb::cli();
    let options =
        cli.find_subcommand("serve").unwrap().get_arguments().filter(|it| !it.is_hide_set());
    for key in options.filter_map(clap::Arg::get_long).filter(|name| *name != "check") {
        let key = key.replace('-', "_") + " ";
        let has_key = |line: &str| line.trim_start_matches("# ").starts_with(&key);
        assert!(config.lines().any(has_key), "add {key}to src/serve/command/in_effect.rs");
    }
    node.write("copy.toml", config);
    node.must("serve --config copy.toml --check");
}

#[test]
fn bundle_lists_the_parts_that_a_node_does_not_provide() {
    let node = Fake::new();
    wait_until("the node answers in time", || {
        let said = node.run("debug bundle -");
        node.write("bundle", &said.stdout);
        said.code == 8 && said.stderr.contains("node-1: ")
    });
    assert!(part(&node.home, "status.json").contains(env!("CARGO_PKG_VERSION")));
    let errors = part(&node.home, "errors.txt");
    assert!(errors.contains("node-1: ") && errors.contains("clients.json: "), "{errors}");
    let mut printed = Vec::new();
    wait_until("the file is written", || {
        printed = node.run("debug bundle file -o json").stdout;
        !printed.is_empty()
    });
    let document: Value = serde_json::from_slice(&printed).unwrap();
    assert_eq!([&document["schema"], &document["file"]], ["prkdb.debug-bundle/1", "file"]);
    assert_ne!(document["errors"].as_array().unwrap().len(), 0);
}
