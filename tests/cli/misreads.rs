//! Files that a guess could get wrong: each is read right, or not at all.

use std::fs;

use crate::{
    exports::shell,
    serve::Node,
    support::{lines, said},
};

fn gzip(node: &Node, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    node.write("plain", bytes.as_ref());
    shell(node, "gzip -f plain");
    fs::read(node.home.dir.path().join("plain.gz")).unwrap()
}

fn utf_16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

#[test]
#[ignore = "slow"]
fn archives_and_other_binary_files_are_refused_with_a_command_that_reads_them() {
    let node = Node::start();
    shell(&node, "echo a,1 > pairs && tar czf made pairs");
    let archive = fs::read(node.home.dir.path().join("made")).unwrap();
    node.refuses("a.tar.gz", &archive, (2, "zcat a.tar.gz | tar -xO | prkdb produce in"));
    let array = gzip(&node, "[\n{\"a\":1}\n]\n");
    node.refuses("a.json.gz", &array, (2, "zcat a.json.gz | jq -c '.[]' | prkdb produce in"));
    node.refuses("wide.txt", &utf_16("a,1\nb,2\n"), (2, "iconv -f UTF-16BE"));
    node.refuses("a.bz2", b"BZh11AY&SY", (2, "bzcat"));
    node.refuses("unknown", b"Obj\x01\0a\n", (2, "byte 4 is NUL"));
    node.stores("meant", b"a\0b\n", &["--format", "lines"], "a\0b\n");
    node.stores("nul.gz", &gzip(&node, "a\0b\0"), &["-0"], "a\nb\n");
}

#[test]
fn a_wrong_checksum_stores_nothing_of_a_file_and_casts_doubt_on_a_pipe() {
    let node = Node::start();
    let mut packed = gzip(&node, lines(1000, |n| format!("{n:0999}")));
    let checksum = packed.len() - 8;
    packed[checksum] ^= 1;
    let (refused, stored) = node.produced("bad.gz", &packed, &["--batch-size", "1"]);
    assert_eq!((refused.code, stored.as_str()), (13, ""), "{}", refused.stderr);
    let piped = said(node.prepare("produce in").write_stdin(packed));
    assert!(piped.code == 13 && piped.stderr.contains("may be wrong"), "{}", piped.stderr);
}

#[test]
fn a_corrected_packed_file_is_resumed() {
    let node = Node::start();
    node.write("typo.gz", gzip(&node, "a,1\nb;2\nc,3\n"));
    assert_eq!(node.run("batch-put typo.gz --checkpoint state").code, 8);
    node.write("typo.gz", gzip(&node, "a,1\nb,2\nc,3\n"));
    node.done("batch-put typo.gz --checkpoint state --resume");
    assert_eq!(node.done("consume default --exit-at-end -f %v").len(), 3);
}

#[test]
#[ignore = "slow"]
fn an_option_wins_over_a_guess() {
    let node = Node::start();
    for (text, flags, values) in [
        (
            "id\tname\n1\t\"Lee, Ann\"\n",
            "--format csv --separator \\t --value-column name",
            "Lee, Ann\n",
        ),
        ("note,\ncolour,red\nsize,large\n", "--key-column 1 --value-column 2", "\nred\nlarge\n"),
        ("id,\ncolour,red\nsize,large\n", "--value-column id", "colour\nsize\n"),
        ("Fox (X11; Linux)\n", "--separator , --value-column 1", "Fox (X11; Linux)\n"),
        ("a;b\n1\n", "--separator ,", "{\"a;b\":\"1\"}\n"),
        ("sep=;\na;1,5\n", "--value-column 2", "1,5\n"),
        ("sep=;\na;1,5\n", "--separator , --value-column 2", "5\n"),
    ] {
        node.stores("t.csv", text.as_bytes(), &flags.split(' ').collect::<Vec<_>>(), values);
    }
}

#[test]
fn a_table_with_two_readings_needs_its_separator_named() {
    let node = Node::start();
    for (text, column) in
        [("Fox (X11; Linux)\nOwl (Mac; Arm)\n", "1"), ("tea;2,50\nbread;3,75\n", "2")]
    {
        let (refused, stored) =
            node.produced("t.csv", text.as_bytes(), &["--value-column", column]);
        assert_eq!((refused.code, stored.as_str()), (2, ""), "{text}");
        assert!(refused.stderr.contains("--separator ';'"), "{}", refused.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn joined_files_are_judged_and_read_as_one() {
    let node = Node::start();
    let members = [gzip(&node, "7,Ada\n"), gzip(&node, "8,Bob\n")].concat();
    node.refuses("members.csv.gz", &members, (2, "looks like a record"));
    let joined = utf_16("\u{feff}id,v\n1,a\n\u{feff}id,v\n2,b\n");
    let (loaded, stored) = node.produced("joined.csv", &joined, &["--value-column", "v"]);
    assert_eq!(stored, "a\nb\n");
    assert!(loaded.stderr.contains("line 3 repeats the header"), "{}", loaded.stderr);
    let changed = b"id,v,x\n1,a,x\nv,id,y\nb,2,y\n";
    let (loaded, _) = node.produced("changed.csv", changed, &["--value-column", "v"]);
    assert!(loaded.stderr.contains("the header in line 3 has other columns"), "{}", loaded.stderr);
    node.stores("joined.txt", &utf_16("\u{feff}a\n\u{feff}b\n"), &[], "a\nb\n");
}

#[test]
fn offsets_are_read_as_other_tables_are() {
    let node = Node::start();
    node.stores("three", b"a\nb\nc\n", &[], "a\nb\nc\n");
    node.write("offsets.csv", utf_16("\u{feff}topic;partition;offset\r\nin;0;2\r\n;;\r\n"));
    node.done("reset-offset g --allow-new --from-file offsets.csv --yes");
    assert_eq!(node.done("consume in --group g --commit-on-write --exit-at-end -f %v"), "c");
}
