//! The client's configuration file, and its page in the reference.

use std::{collections::BTreeSet, fs};

use crate::{
    generated::root,
    serve::Node,
    support::{Home, said},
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
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'))
        .map(|(key, _)| key.to_owned())
        .collect();
    assert_eq!(keys(known), described, "{}", refused.stderr);
}

#[test]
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
fn options_are_not_silently_overridden_by_the_environment() {
    let node = Node::start();
    node.done("put k v");
    node.write("p.toml", "[profiles.p]\nservers = ['127.0.0.1:1']\n");
    for (variable, line, code, printed, warning) in [
        ("PRKDB_OUTPUT=json", "get --raw k", 0, "v", ""),
        ("PRKDB_OUTPUT=json", "consume default -n 1 -f %v", 0, "v", ""),
        ("COMPLETE=bash", "get --raw k", 0, "v", ""),
        ("PRKDB_COLLECTION=other", "lock k --wait 0 -- /bin/true", 7, "", "is not a lock"),
        ("PRKDB_YES=0\r", "delete --prefix k", 9, "", ""),
        ("PRKDB_YES=maybe", "get --raw k", 0, "v", "confirms all prompts"),
        ("PRKDB_CONFIG=p.toml", "--profile p get --raw k", 0, "v", "PRKDB_SERVER overrides"),
    ] {
        let run = said(node.prepare(line).envs(variable.split_once('=')));
        assert_eq!((run.code, run.text().as_str()), (code, printed), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(warning), "{line}: {}", run.stderr);
    }
}
