//! The client's configuration file, and its page in the reference.

use std::{collections::BTreeSet, fs};

use crate::{
    generated::root,
    serve::Node,
    support::{Home, NOBODY, said},
};

#[test]
fn the_page_of_the_client_file_has_every_key_and_a_right_example() {
    let page = fs::read_to_string(root().join("docs/reference/client-file.md")).unwrap();
    let (_, block) = page.split_once("```toml\n").unwrap();
    let (file, _) = block.split_once("```").unwrap();
    let home = Home::new();
    fs::write(home.dir.path().join("client.toml"), file).unwrap();
    for profile in ["staging", "production"] {
        let said = home.run(&format!("--config client.toml --profile {profile} completions bash"));
        assert_eq!(said.code, 0, "{}", said.stderr);
    }
    // The program names its keys where it refuses one.
    fs::write(home.dir.path().join("wrong.toml"), "[defaults]\nzzzzzz = 1\n").unwrap();
    let refused = home.run("--config wrong.toml completions bash");
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    let keys = |text: &str| -> BTreeSet<String> {
        text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    };
    let (_, known) = refused.stderr.split_once("expected one of").unwrap();
    let described: BTreeSet<String> = page
        .lines()
        .take_while(|line| !line.starts_with("## "))
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'))
        .map(|(key, _)| key.to_owned())
        .collect();
    assert_eq!(keys(known), described, "{}", refused.stderr);
}

#[test]
#[ignore = "slow"]
fn a_protected_profile_refuses_unconfirmed_changes_in_a_script() {
    let node = Node::start();
    node.write("protected.toml", "current = 'p'\n[profiles.p]\nprotected = true\n");
    node.write("always.toml", "[defaults]\nconfirm = 'always'\n");
    node.done("--config protected.toml put k v");
    node.done("reset-offset g --topic default --to-earliest --allow-new");
    let reset = "reset-offset g --topic default --to-latest";
    for file in ["protected.toml", "always.toml"] {
        for line in [
            reset,
            "replication remove 4",
            "drain 1",
            "leader transfer",
            "rebalance",
            "member promote 4",
        ] {
            let said = node.run(&format!("--config {file} {line}"));
            assert_eq!(said.code, 9, "{file}: {line}: {}", said.stderr);
        }
        node.done(&format!("--config {file} {reset} --dry-run"));
    }
    assert_eq!(node.done("consumer list --columns lag"), "1\n");
    node.done(&format!("--config protected.toml {reset} --yes"));
    assert_eq!(node.done("consumer list --columns lag"), "0\n");
}

#[test]
#[ignore = "slow"]
fn options_are_not_silently_overridden_by_the_environment() {
    let node = Node::start();
    node.done("put k v");
    node.write("p.toml", "[profiles.p]\nservers = ['127.0.0.1:1']\n");
    node.write("json.toml", "defaults.output = 'json'");
    for (variable, line, code, printed, warning) in [
        ("PRKDB_OUTPUT=json", "get --raw k", 0, "v", ""),
        ("PRKDB_OUTPUT=json", "consume default -n 1 -f %v", 0, "v", ""),
        ("COMPLETE=bash", "get --raw k", 0, "v", ""),
        ("PRKDB_COLLECTION=other", "lock k --wait 0 -- /bin/true", 7, "", "is not a lock"),
        ("PRKDB_YES=0\r", "delete --prefix k", 9, "", ""),
        ("PRKDB_YES=maybe", "get --raw k", 0, "v", ""),
        ("PRKDB_YES=maybe", "delete --prefix k", 2, "", "'maybe' for PRKDB_YES"),
        ("PRKDB_NO_INPUT=maybe", "delete --prefix k", 9, "", "--no-input"),
        (
            "PRKDB_ALLOW_INSECURE=1",
            "serve --check --listen 192.0.2.1:1 --data-dir e",
            0,
            "e: no data yet\n",
            "",
        ),
        ("PRKDB_CLUSTER_KEY=missing.key", "serve --check --data-dir e", 13, "", "missing.key"),
        ("PRKDB_TIMEOUT=1M", "get --raw k", 2, "", "1months"),
        ("PRKDB_TIMEOUT=9223372036854775807s", "get --raw k --connect-timeout 0", 0, "v", ""),
        ("PRKDB_COLLECTION=other", "get", 2, "", "usage: prkdb get <KEY>"),
        ("PRKDB_COLLECTION=not valid", "health", 0, "ready\n", ""),
        ("", "health --wait 9223372036854775807s", 0, "ready\n", ""),
        ("PRKDB_SERVER=,", "completions bash", 2, "", "PRKDB_SERVER has no address"),
        ("", "completions bash --server=", 2, "", "--server has no address"),
        ("", "put k other --tls-ca ca.pem", 2, "", "TLS requires"),
        ("PRKDB_CONFIG=/dev/zero", "get k", 2, "", "too large"),
        ("PRKDB_CONFIG=json.toml", "scan -c missing", 3, "", "prkdb.error/1"),
        (
            "PRKDB_CONFIG=p.toml",
            "--profile p get --raw k",
            2,
            "",
            "other servers than PRKDB_SERVER",
        ),
    ] {
        let run = said(node.prepare(line).envs(variable.split_once('=')));
        assert_eq!((run.code, run.text().as_str()), (code, printed), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(warning), "{line}: {}", run.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn child_command_keeps_the_profile_of_its_parent_or_fails() {
    let node = Node::with_data();
    let binary = env!("CARGO_BIN_EXE_prkdb");
    let run = |line: &str, script: &str| said(node.home.command(line.split(' ')).arg(script));
    node.done(&format!("profile create other -s {NOBODY}"));
    node.done("profile create own");
    for parent in ["lock l -- /bin/sh -c", "consume c -n 1 --exec"] {
        node.done("profile use own");
        let kept = run(parent, &format!("{binary} profile use other && {binary} put k v"));
        assert_eq!((kept.code, kept.stderr.lines().count()), (0, 1), "{}", kept.stderr);
        assert!(kept.stderr.contains("to use 'other' in this job"), "{}", kept.stderr);
        // An inherited variable counted as the child's own selection, and suppressed the warning.
        let mut exported = node.home.command(["-s", &node.address]);
        exported.env("PRKDB_SERVER", NOBODY).args(parent.split(' '));
        let warned = said(exported.arg(format!("{binary} put k v"))).stderr;
        assert!(warned.contains(&format!("this command would use {NOBODY}")), "{warned}");
        let warned = run(&format!("--profile own {parent}"), &format!("{binary} put k v")).stderr;
        let warning = warned.lines().next().unwrap();
        assert!(warning.contains(NOBODY) && warning.contains(&node.address), "{warned}");
    }
}

#[test]
fn profile_commands_store_every_accepted_change() {
    let home = Home::new();
    std::thread::scope(|scope| {
        for number in 0..8 {
            let line =
                format!("profile create p{number} -s http://{NOBODY} --timeout 90s --retries 2");
            let home = &home;
            scope.spawn(move || assert_eq!(home.run(&line).code, 0));
        }
    });
    assert_eq!(home.run(&format!("profile create tls -s https://{NOBODY}")).code, 2);
    let stored = fs::read_to_string(home.dir.path().join("config/prkdb/config.toml")).unwrap();
    let profile = format!("servers = [\"http://{NOBODY}\"]\ntimeout = \"1m 30s\"\nretries = 2\n");
    assert_eq!(stored.matches(&profile).count(), 8, "{stored}");

    home.run("profile use p0");
    let variables = [("PRKDB_PROFILE", "p1"), ("PRKDB_SERVER", "db9"), ("PRKDB_TOKEN", "hidden")];
    let shown = said(home.command(["profile", "show", "-o", "ndjson"]).envs(variables));
    assert!(shown.text().contains(r#""profile":"p1","current":true"#), "{}", shown.text());
    assert!(shown.stderr.contains("PRKDB_SERVER=db9 ") && shown.stderr.contains("PRKDB_TOKEN "));
}

#[test]
fn profile_delete_keeps_a_token_that_another_profile_uses() {
    let home = Home::new();
    let token = home.dir.path().join("a.token");
    fs::write(&token, "").unwrap();
    for (other, is_kept) in [("./a.token", true), ("b.token", false)] {
        let file =
            format!("[profiles.a]\ntoken_file = 'a.token'\n[profiles.b]\ntoken_file = '{other}'");
        fs::write(home.dir.path().join("f"), file).unwrap();
        assert_eq!(home.run("--config f profile delete a").code, 0);
        assert_eq!(token.exists(), is_kept);
    }
}

// Without the option, the pasted command changed the group of the default cluster.
#[test]
#[ignore = "slow"]
fn printed_commands_select_the_same_cluster() {
    let node = Node::with_data();
    let server = format!("--server={}", node.address);
    for line in ["consume c --group g --exec exit\t1", "reset-offset g --topic c --to-earliest"] {
        let printed = said(node.home.command(line.split(' ')).arg(&server)).stderr;
        assert!(printed.contains(&format!("prkdb {server} reset-offset g ")), "{printed}");
    }
    let hint = node.home.run(&format!("put k v -c missing {server}")).stderr;
    assert!(hint.contains(&format!("prkdb {server} collection create missing")), "{hint}");
    let create = format!("--config f profile create p {server}");
    node.done(&create);
    let hint = node.run(&create).stderr;
    assert!(hint.contains("--config=f profile delete p"), "{hint}");
}
