//! The fields of every JSON document, in order, with their types: `golden/schemas.txt`.

use std::{fmt::Write as _, fs};

use serde_json::Value;

use crate::{
    directory::used,
    generated::{check, root},
    serve::Node,
    support::Home,
};

/// Lists the fields of a value; of a list, those of its first item.
fn shape(value: &Value, path: &str, text: &mut String) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    };
    if !path.is_empty() {
        writeln!(text, "  {path}: {kind}").unwrap();
    }
    match value {
        Value::Array(items) => {
            if let Some(first) = items.first() {
                shape(first, &format!("{path}[]"), text);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let dot = if path.is_empty() { "" } else { "." };
                shape(field, &format!("{path}{dot}{name}"), text);
            }
        }
        _ => {}
    }
}

/// Adds the documents of a node with an archive.
fn add_archive(text: &mut String) {
    let vault = tempfile::tempdir().unwrap();
    let url = format!("file://{}", vault.path().display());
    let node = Node::start_with(Home::new(), &["--archive", &url]);
    assert_eq!(node.run("collection create c").code, 0);
    for line in [
        "archive sync --timeout 60s",
        "archive list URL",
        "archive verify URL",
        "archive restore URL --data-dir r",
        "archive restore URL --collection c --as copy",
        "collection truncate c --before 0 --yes",
        "collection drop c --confirm c",
    ] {
        let said = node.run(&format!("{} -o json", line.replace("URL", &url)));
        assert_eq!(said.code, 0, "{line}\n{}", said.stderr);
        writeln!(text, "\nprkdb {line} -o json, with an archive").unwrap();
        shape(&serde_json::from_str(&said.text()).unwrap(), "", text);
    }
}

/// Adds the documents of a mirror of a collection of a node.
fn add_mirror(source: &Node, text: &mut String) {
    let node = Node::start();
    source.done("collection create m");
    for line in
        ["mirror run m FROM --exit-at-end", "mirror list", "mirror promote --source-lost --yes"]
    {
        let from = format!("--source-server {}", source.address);
        let printed = node.done(&format!("{} -o json", line.replace("FROM", &from)));
        writeln!(text, "\nprkdb {line} -o json").unwrap();
        shape(&serde_json::from_str(&printed).unwrap(), "", text);
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "a line for each document")]
#[ignore = "slow"]
fn documents_have_the_fields_they_always_had() {
    let node = Node::start();
    let dir = node.home.dir.path();
    fs::write(dir.join("d.txt"), "a,1\nb,2\n").unwrap();
    fs::write(dir.join("a.txt"), "a,1\n").unwrap();
    fs::write(dir.join("bad.txt"), "a,1\nbad\n").unwrap();
    fs::write(dir.join("e.jsonl"), "{\"key\":\"k\",\"value\":1,\"headers\":[[\"h\",\"v\"]]}\n")
        .unwrap();
    fs::write(dir.join("c.toml"), "[collections.default]\nttl = \"1h\"\n").unwrap();
    fs::write(dir.join("bad.jsonl"), "{}\n").unwrap();
    fs::rename(used().dir.path().join("d"), dir.join("s")).unwrap();
    let mut text =
        "The fields of the JSON that each command prints, in the order of their names,\n\
        with their types. What stands here stays: a field is added, never renamed or removed.\n"
            .to_owned();
    for (line, code) in [
        ("put k v", 0),
        ("get k", 0),
        ("get k --with-meta", 0),
        ("get k nope", 3),
        ("put t v --ttl 1h", 0),
        ("get t --with-meta", 0),
        ("ttl t", 0),
        ("expire t --in 1h", 0),
        ("persist t", 0),
        ("scan", 0),
        ("scan --keys-only", 0),
        ("scan --count", 0),
        ("watch --initial --exit-at-end", 0),
        ("delete k", 0),
        ("batch-put d.txt", 0),
        ("batch-put bad.txt", 8),
        ("batch-put d.txt --sync --dry-run", 7),
        ("batch-put a.txt --sync --prefix a", 0),
        ("get a --history", 0),
        ("revert --list", 0),
        ("revert --between 2020-01-01 -0s --prefix b --dry-run", 0),
        ("revert --between 2020-01-01 -0s --prefix b --yes", 7),
        ("produce c e.jsonl --create", 0),
        ("produce c bad.jsonl", 1),
        ("produce c e.jsonl --print-offsets", 0),
        ("consume c --exit-at-end", 0),
        ("diff default c --keys", 7),
        ("diff default c --records", 7),
        ("consumer list", 0),
        ("consume c --group g --commit-on-write --exit-at-end", 0),
        ("consumer describe g", 0),
        ("consumer wait g --state empty", 0),
        ("consumer delete-offsets g --topic c --yes", 0),
        ("consumer delete g --yes --if-exists", 0),
        ("delete --prefix a --dry-run", 0),
        ("delete --prefix a --yes", 0),
        ("collection create c", 0),
        ("collection create c", 0),
        ("collection list", 0),
        ("collection describe c", 0),
        ("collection alter c --partitions 3", 0),
        ("collection rename c C", 0),
        ("collection truncate c --before 0 --yes", 0),
        ("collection drop c --confirm c --if-exists", 0),
        ("apply c.toml --dry-run", 0),
        ("export", 0),
        ("client list", 0),
        ("backup create b.backup", 7),
        ("backup rotate kept", 0),
        ("backup verify b.backup", 0),
        ("backup inspect b.backup", 0),
        ("backup restore b.backup --data-dir q", 9),
        ("clean --removable", 0),
        ("snapshot create", 0),
        ("snapshot list", 0),
        ("snapshot inspect d/shard-0000000001", 0),
        ("status", 0),
        ("leader show", 0),
        ("drain 1 --undo", 0),
        ("rebalance --dry-run", 0),
        ("health", 0),
        ("metrics --match ^prkdb_keys", 0),
        ("metrics names", 0),
        ("version", 0),
        ("doctor --data-dir none", 0),
        ("debug log-level info", 0),
        ("recover --dry-run", 0),
        ("wal info --data-dir s --shard 1", 0),
        ("wal dump --data-dir s --shard 1 --kind entry", 0),
        ("wal verify --data-dir s", 0),
        ("wal repair --data-dir s --to r", 0),
        ("wal truncate --data-dir s --shard 1 --after 99 --in-place", 0),
    ] {
        for format in ["json", "ndjson"] {
            let said = node.run(&format!("{line} -o {format}"));
            // What `doctor` finds is the machine's, and so is a disk that `status` finds full.
            let is_found =
                (line.starts_with("doctor") || line == "status") && [10, 11].contains(&said.code);
            assert!(
                is_found || [0, code].contains(&said.code),
                "{line} -o {format}\n{}",
                said.stderr
            );
            let printed = said.text();
            let document = match format {
                "json" => printed.as_str(),
                _ => printed.lines().next().unwrap_or("null"),
            };
            let mut document: Value = serde_json::from_str(document).unwrap();
            for name in ["reasons", "summary"] {
                if let Some(Value::Array(reasons)) = document.get_mut(name) {
                    reasons.clear();
                }
            }
            writeln!(text, "\nprkdb {line} -o {format}").unwrap();
            shape(&document, "", &mut text);
        }
    }
    add_archive(&mut text);
    add_mirror(&node, &mut text);
    let missing = node.run("get nope -o json");
    let error: Value = serde_json::from_str(missing.stderr.lines().last().unwrap()).unwrap();
    text.push_str("\nan error, on stderr\n");
    shape(&error, "", &mut text);
    check(&root().join("tests/cli/golden/schemas.txt"), text.as_bytes());
}
