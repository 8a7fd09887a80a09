//! Files as other programs export them: packed, with titles, other separators, and fields of their own.

use std::process::Command;

use crate::{
    serve::Node,
    support::{lines, said},
};

pub(crate) fn shell(node: &Node, line: &str) {
    let done = Command::new("sh").args(["-c", line]).current_dir(node.home.dir.path()).status();
    assert!(done.unwrap().success(), "{line}");
}

#[test]
fn without_a_header_the_first_row_sets_the_number_of_columns() {
    let node = Node::start();
    node.write("wide.csv", "1,\"Lake, North\",A,12.5\n2,Hill,B,3\n3,Dale, South,C,4\n");
    let loaded = node.run("batch-put wide.csv --key-column 1 --value-column 2");
    assert!(loaded.stderr.contains("wide.csv:3: 5 columns, expected 4"), "{}", loaded.stderr);
    assert_eq!(node.done("get 1") + &node.done("get 2"), "Lake, North\nHill\n");
    // Without an option, further columns would be dropped without a word.
    assert!(node.run("batch-put wide.csv").stderr.contains("4 columns, expected 2"));
}

#[test]
#[ignore = "slow"]
fn a_title_stores_nothing_and_names_the_option_that_skips_it() {
    let node = Node::start();
    let file = b"Made by;us;\n\nLand;Code;2023;\nAland;AAA;10;\nBeland;BBB;20;\n";
    node.refuses("title.csv", file, (2, "line 3 looks like the header"));
    node.refuses("title.csv", file, (2, "--skip-lines 2"));
    let flags = ["--skip-lines", "2", "--value-column", "Code"];
    node.stores("title.csv", file, &flags, "AAA\nBBB\n");
    let first = "{\"Land\":\"Aland\",\"Code\":\"AAA\",\"2023\":\"10\"}\n";
    assert!(node.produced("title.csv", file, &flags[..2]).1.starts_with(first));
    let (refused, _) = node.produced("short.csv", b"Title\nid,name\n1\n", &["--skip-lines", "1"]);
    assert!(refused.stderr.contains("short.csv:3: "), "{}", refused.stderr);
}

#[test]
fn the_only_separator_that_fits_is_taken_and_named() {
    let node = Node::start();
    node.write("jobs.csv", "\"ID\";\"job\"\n1;\"baker, retired\"\n  \n2;\"driver\"\n");
    let loaded = node.run("batch-put jobs.csv --key-column id --value-column job");
    assert!(loaded.code == 0 && loaded.stderr.contains("split at ';'"), "{}", loaded.stderr);
    assert_eq!(node.done("get 1"), "baker, retired\n");
}

#[test]
#[ignore = "slow"]
fn a_packed_file_is_read_by_its_inner_name_and_resumed() {
    let node = Node::start();
    let rows = lines(3000, |n| if n == 2500 { "broken".to_owned() } else { format!("{n};v{n}") });
    node.write("rows.csv", format!("id;value\n{rows}"));
    shell(&node, "gzip rows.csv");
    let load =
        "produce in rows.csv.gz --create=1 --key-column id --batch-size 100 --checkpoint c.json";
    assert_eq!(node.run(load).code, 8);
    assert_eq!(node.run(&format!("{load} --resume --on-error continue")).code, 8);
    let keys = node.done("consume in --exit-at-end -f %k\\n");
    assert_eq!(keys, lines(3000, |n| n.to_string()).replace("2500\n", ""));

    let packed = zstd::encode_all(&b"{\"key\":\"a\",\"value\":\"1\"}\n"[..], 1).unwrap();
    node.write("export.zst", packed.clone());
    node.done("batch-put export.zst");
    assert_eq!(node.done("get a"), "1\n");
    assert_eq!(said(node.prepare("batch-put --format jsonl").write_stdin(packed.clone())).code, 0);
    node.write("cut.jsonl.zst", &packed[..packed.len() - 9]);
    let cut = node.run("batch-put cut.jsonl.zst");
    assert!(cut.code == 13 && cut.stderr.contains("truncated"), "{}", cut.stderr);
}

#[test]
fn lines_with_fields_of_their_own_load_by_a_nested_key() {
    let node = Node::start();
    let line = r#"{"_id":{"$oid":"0001"},"name":"Cafe"}"#;
    node.write("own.jsonl", format!("{line}\n"));
    node.done("batch-put own.jsonl --key-field _id.$oid");
    node.done("produce in own.jsonl --create=1 --key-field _id.$oid");
    for collection in ["default", "in"] {
        assert_eq!(node.done(&format!("get -c {collection} 0001")), format!("{line}\n"));
    }
    node.write("null.jsonl", "{\"id\":null}\n");
    assert!(node.run("batch-put null.jsonl --key-field id").stderr.contains("has no key"));
}

#[test]
#[ignore = "slow"]
fn a_backup_is_read_through_gzip_and_other_files_are_named() {
    let node = Node::start();
    node.done("collection create orders");
    node.done("backup create plain.backup");
    node.done("backup create small.backup --compress zstd");
    shell(&node, "gzip plain.backup small.backup && seq 999 > text");
    node.done("backup verify plain.backup.gz");
    node.done("backup verify small.backup.gz");
    node.write("other.xz", b"\xfd7zXZ\0\0\x04");
    for (file, why) in [("text", "not a tar archive"), ("other.xz", "compressed with xz")] {
        let refused = node.run(&format!("backup verify {file}"));
        assert!(refused.code == 12 && refused.stderr.contains(why), "{}", refused.stderr);
    }
    let refused = node.run("backup restore plain.backup.gz --collection nope");
    assert!(refused.stderr.contains("it has: default, orders\n"), "{}", refused.stderr);
}
