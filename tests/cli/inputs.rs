//! Files and command lines as people have them: each is read as it is meant, or refused with its name and line. Never is
//! something else stored without a word.

use std::io::{BufRead as _, BufReader};

use crate::{
    serve::Node,
    support::{Said, lines, said},
    terminal::{end, start_with},
};

impl Node {
    /// Produces a file into a collection of its own; returns what was said and the values that are there then.
    pub(crate) fn produced(&self, name: &str, bytes: &[u8], flags: &[&str]) -> (Said, String) {
        self.write(name, bytes);
        self.run("collection drop in --confirm in");
        self.done("collection create in --partitions 1 --no-index");
        let line = [["produce", "in", name].as_slice(), flags].concat();
        let produced = said(self.home.command(line).env("PRKDB_SERVER", &self.address));
        (produced, self.done("consume in --exit-at-end --no-headers -f %v\\n"))
    }

    /// Expects a file to be refused, and nothing of it to be stored.
    pub(crate) fn refuses(&self, name: &str, bytes: &[u8], (code, why): (i32, &str)) {
        let (said, values) = self.produced(name, bytes, &[]);
        assert_eq!((said.code, values.as_str()), (code, ""), "{name}: {}", said.stderr);
        assert!(said.stderr.contains(why), "{name}: {}", said.stderr);
    }

    /// Expects these values of a file.
    pub(crate) fn stores(&self, name: &str, bytes: &[u8], flags: &[&str], expected: &str) {
        let (said, values) = self.produced(name, bytes, flags);
        assert_eq!((said.code, values.as_str()), (0, expected), "{name}: {}", said.stderr);
    }
}

const NOTES: &[u8] = b"id,note\n1,\"Hello, world\"\n2,plain\n";
const NOTES_READ: &str =
    "{\"id\":\"1\",\"note\":\"Hello, world\"}\n{\"id\":\"2\",\"note\":\"plain\"}\n";

#[test]
fn row_1_open_quote() {
    let node = Node::start();
    node.write("open-quote.csv", "id,name\n1,\"Sam\n2,Tim\n3,\"Lee\"\n4,Kim\n");
    let said = node.run("batch-put open-quote.csv --key-column id");
    assert_eq!(said.code, 1, "{}", said.stderr);
    assert!(
        said.stderr.contains("open-quote.csv:2: text follows a closing quote"),
        "{}",
        said.stderr
    );
    assert_eq!(node.done("scan --count"), "0\n");
}

#[test]
fn row_2_inner_quote() {
    let node = Node::start();
    let bytes = "id,address,floor\n1,\"12 Mill Lane, \"B\"\",3\n2,\"9 Quay\",4\n";
    node.write("inner-quote.csv", bytes);
    let said = node.run("batch-put inner-quote.csv --key-column id");
    assert_eq!(said.code, 1, "{}", said.stderr);
    assert!(said.stderr.contains("inner-quote.csv:2: "), "{}", said.stderr);
    assert_eq!(node.done("scan --count"), "0\n");
}

#[test]
#[ignore = "slow"]
fn row_3_extension_in_capitals() {
    let node = Node::start();
    node.stores("NOTES.CSV", NOTES, &[], NOTES_READ);
    node.done("batch-put NOTES.CSV --header-row");
    assert_eq!(node.done("get 1"), "Hello, world\n");
}

#[test]
fn row_4_compressed() {
    let node = Node::start();
    let hint = "xzcat notes.csv.xz | prkdb produce in --format csv";
    node.refuses("notes.csv.xz", b"\xfd7zXZ\0\0\x04", (2, hint));
    let said = node.run("batch-put notes.csv.xz");
    assert!(said.stderr.contains("| prkdb batch-put --format csv"), "{}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn row_5_semicolon() {
    let node = Node::start();
    let hint = "--separator ';' would give 2";
    node.refuses("two-fit.csv", b"ship;number|port\nAURORA;2101|Kiel\n", (2, hint));
    let expected = "{\"ship\":\"AURORA\",\"number\":\"2101\"}\n";
    node.stores("semicolon.csv", b"ship;number\nAURORA;2101\n", &["--separator", ";"], expected);
    node.stores("one-column.csv", b"ship\nAURORA\n", &[], "{\"ship\":\"AURORA\"}\n");
    node.stores("quoted.csv", b"\"a;b\"\n1\n", &[], "{\"a;b\":\"1\"}\n");
}

#[test]
fn row_6_separator_line() {
    let node = Node::start();
    let expected = "{\"ship\":\"AURORA\",\"number\":\"2101\"}\n";
    let bytes = b"sep=;\r\nship;number\r\nAURORA;2101\r\n";
    node.stores("sep-line.csv", bytes, &[], expected);
}

#[test]
#[ignore = "slow"]
fn row_7_same_name_twice() {
    let node = Node::start();
    let bytes = b"id,phone,phone\n1,555-0100,555-0101\n2,555-0102,555-0103\n";
    node.refuses("same-name-twice.csv", bytes, (2, "column 'phone' appears twice, at 2 and 3"));
    let flags = ["--header-row", "--value-column", "2"];
    node.stores("twice.csv", bytes, &flags, "555-0100\n555-0102\n");
}

#[test]
fn row_8_unnamed_columns() {
    let node = Node::start();
    let bytes = b"id,name,,\n1,Ann,,\n2,Bob,x,y\n";
    let (said, values) = node.produced("unnamed-columns.csv", bytes, &["--on-error", "continue"]);
    assert_eq!((said.code, values.as_str()), (8, "{\"id\":\"1\",\"name\":\"Ann\"}\n"));
    let why = "unnamed-columns.csv:3: column 3 has a value and no name";
    assert!(said.stderr.contains(why), "{}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn row_9_names_of_time_zones() {
    let node = Node::start();
    let bytes = b"id,at\n1,2024-01-15 10:00 EST\n2,2024-01-15 10:00 IST\n3,2024-01-15 10:00 UTC\n";
    let format = "%Y-%m-%d %H:%M %Z";
    let flags = ["--timestamp-column", "at", "--timestamp-format", format];
    let flags = [&flags[..], &["--on-error", "continue"]].concat();
    let (said, _) = node.produced("zone-names.csv", bytes, &flags);
    assert_eq!(said.code, 8, "{}", said.stderr);
    let first = "2 records rejected, the first: zone-names.csv:2: ";
    assert!(said.stderr.contains(first), "{}", said.stderr);
    let times = node.done("consume in --exit-at-end --no-headers --columns timestamp");
    assert_eq!(times, "2024-01-15T10:00:00.000Z\n");
}

#[test]
#[ignore = "slow"]
fn row_10_utf_16() {
    let node = Node::start();
    node.stores("utf16.txt", b"\xff\xfef\0i\0r\0s\0t\0\n\0", &[], "first\n");
    node.stores("utf16.csv", b"\xff\xfei\0d\0\n\x001\0\n\0", &[], "{\"id\":\"1\"}\n");
    node.refuses("utf32.txt", b"\xff\xfe\0\0a\0\0\0", (2, "iconv -f UTF-32"));
}

#[test]
#[ignore = "slow"]
fn row_11_carriage_returns_alone() {
    let node = Node::start();
    let rows = "{\"id\":\"1\"}\n{\"id\":\"2\"}\n";
    node.stores("cr-only.csv", b"id\r1\r2\r", &[], rows);
    node.stores("cr-and-final-lf.csv", b"id\r1\r2\n", &[], rows);
    node.refuses("cr-only.txt", b"a\rb\r", (2, "tr '\\r' '\\n' < cr-only.txt | prkdb produce"));
}

#[test]
fn rows_of_units_and_totals_are_named() {
    let node = Node::start();
    node.write("sheet.csv", "item,weight\n-,kg\nTotal,1\nnails,2\nTotal,3\n");
    let said = node.run("batch-put sheet.csv --key-column item --keep-last");
    assert_eq!(said.code, 0, "{}", said.stderr);
    assert!(said.stderr.contains("line 2 looks like a row of units"), "{}", said.stderr);
    assert!(said.stderr.contains("line 5 looks like a row of totals"), "{}", said.stderr);
    node.write("words.csv", "word,count\ntotal,1\nnails,2\n");
    assert!(!node.run("batch-put words.csv --key-column word").stderr.contains("warning"));
}

#[test]
#[ignore = "slow"]
fn row_12_spelling_of_a_collection() {
    let node = Node::start();
    node.done("collection create Orders --partitions 1");
    assert_eq!(node.run("collection create orders --partitions 1").code, 0);
    node.write("rows.txt", "a,1\n");
    for name in ["orders", "Orders", "ORDERS"] {
        node.done(&format!("put -c {name} k {name}"));
        assert_eq!(node.done(&format!("get -c {name} k")), format!("{name}\n"));
        node.done(&format!("batch-put rows.txt -c {name}"));
        node.done(&format!("produce {name} rows.txt --key k"));
        let read = node.done(&format!("consume {name} --exit-at-end --no-headers"));
        assert!(read.lines().count() >= 3, "{read}");
        node.done(&format!("ttl -c {name} k"));
        node.done(&format!("delete -c {name} k"));
    }
}

#[test]
fn row_13_reader_that_leaves() {
    let node = Node::start();
    node.write("x", "1\n2\n3\n");
    node.done("produce in x --create=1");
    let mut child = node.follow(&["consume", "in", "--no-headers", "--columns", "value"]);
    let mut output = BufReader::new(child.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    drop(output);
    // Nothing more is written.
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn row_14_empty_variables() {
    let node = Node::start();
    node.done("put k v");
    for name in ["PRKDB_TIMEOUT", "PRKDB_OUTPUT", "PRKDB_CONFIG", "PRKDB_PROFILE", "PRKDB_TIME"] {
        let said = said(node.prepare("get k").env(name, ""));
        assert_eq!(said.code, 0, "{name}: {}", said.stderr);
    }
    for (name, line) in [("PRKDB_SERVER", "completions bash"), ("PRKDB_LISTEN", "serve --check")] {
        let said = said(node.home.command(line.split(' ')).env(name, ""));
        assert_eq!(said.code, 0, "{name}: {}", said.stderr);
    }
    for servers in [format!("{}, ", node.address), format!(" {0},{0},", node.address)] {
        let said = said(node.prepare("get k").env("PRKDB_SERVER", &servers));
        assert_eq!(said.code, 0, "'{servers}': {}", said.stderr);
    }
    let peers = "2=127.0.0.1:7002, 3=127.0.0.1:7003,";
    let said_of_peers = said(node.home.command(["serve", "--check"]).env("PRKDB_PEERS", peers));
    assert_eq!(said_of_peers.code, 0, "{}", said_of_peers.stderr);
    let wrong = said(node.prepare("get k").env("PRKDB_TIMEOUT", "soon"));
    assert_eq!(wrong.code, 2);
    assert!(wrong.stderr.contains("'soon' for PRKDB_TIMEOUT"), "{}", wrong.stderr);
}

#[test]
fn row_15_values_that_begin_with_a_hyphen() {
    let node = Node::start();
    node.write("x", "x\n");
    node.done("produce in x --key -1 --create=1");
    assert_eq!(node.done("consume in --exit-at-end --no-headers --columns key"), "-1\n");
    node.done("delete --prefix -tmp --dry-run");
    let said = node.run("put k -param");
    assert!(said.stderr.contains("'-- -param'"), "{}", said.stderr);
    node.done("put k -- -param");
    assert_eq!(node.done("get k"), "-param\n");
}

#[test]
fn row_16_terminal_without_sequences() {
    let node = Node::start();
    let home = node.home.dir.path();
    let mut session = start_with(home, &node.address, "dumb", &["status", "--watch", "100ms"]);
    let first = session.exp_string("leader").unwrap();
    let second = session.exp_string("leader").unwrap();
    assert!(!first.contains('\x1b') && !second.contains('\x1b'), "{first}{second}");
    session.send_control('c').unwrap();
    end(session);
}

#[test]
#[ignore = "slow"]
fn row_17_short_offsets_of_zones() {
    let node = Node::start();
    let bytes = b"id,at\n1,2024-01-15T10:00:00+0530\n2,2024-01-15 10:00:00+00\n";
    let (said, _) = node.produced("short-offsets.csv", bytes, &["--timestamp-column", "at"]);
    assert_eq!(said.code, 0, "{}", said.stderr);
    let times = node.done("consume in --exit-at-end --no-headers --columns timestamp");
    assert_eq!(times, "2024-01-15T04:30:00.000Z\n2024-01-15T10:00:00.000Z\n");
    let from = "@2024-01-15T10:00:00+0530";
    let read =
        node.done(&format!("consume in --from {from} --exit-at-end --no-headers --columns offset"));
    assert_eq!(read, "0\n1\n");
}

#[test]
fn quotes_in_tsv_are_ordinary_characters() {
    let node = Node::start();
    let expected = "{\"a\":\"5\\\" pipe\",\"b\":\"\\\"x\"}\n";
    node.stores("quotes.tsv", b"a\tb\n5\" pipe\t\"x\n", &[], expected);
}

#[test]
#[ignore = "slow"]
fn spaces_behind_separators_are_removed_or_refused() {
    let node = Node::start();
    let (said, values) = node.produced("spaces.csv", b"id, name\n1, Ada\n", &[]);
    assert_eq!((said.code, values.as_str()), (0, "{\"id\":\"1\",\"name\":\"Ada\"}\n"));
    node.refuses(
        "quote.csv",
        b"id,name\n1, \"Ada\"\n",
        (1, "quote.csv:2: a quote follows a space"),
    );
    node.stores(
        "inch.csv",
        b"id,size\n1,5\" pipe\n",
        &[],
        "{\"id\":\"1\",\"size\":\"5\\\" pipe\"}\n",
    );
}

#[test]
#[ignore = "slow"]
fn json_that_is_not_on_lines_is_refused_with_a_hint() {
    let node = Node::start();
    node.refuses("array.jsonl", b"[{\"value\":1}]\n", (1, "jq -c"));
    node.refuses("lines.jsonl", b"{\n\"value\":1}\n", (1, "jq -c"));
}

#[test]
fn null_deletes_the_key() {
    let node = Node::start();
    node.done("put a 1");
    node.write(
        "null.jsonl",
        "{\"key\":\"a\",\"value\":null}\n{\"key\":\"b\",\"value\":\"null\"}\n",
    );
    node.done("batch-put null.jsonl");
    assert_eq!(node.run("get a").code, 3);
    assert_eq!(node.done("get b"), "null\n");
}

#[test]
fn lines_with_a_separator_that_look_like_csv_get_a_notice_unless_the_format_is_specified() {
    let node = Node::start();
    node.write("notes", "1;\"a;b\"\n2;plain\n");
    for (option, has_notice) in [("", true), ("--format delimited", false)] {
        let said = node.run(&format!("batch-put notes --separator ; {option}"));
        let notice = "looks like CSV with quotes, but each line is only split at its first ';'";
        assert_eq!((said.code, said.stderr.contains(notice)), (0, has_notice), "{}", said.stderr);
        assert_eq!(node.done("get 1"), "\"a;b\"\n");
    }
}

#[test]
#[ignore = "slow"]
fn notice_about_a_row_is_printed_once_for_a_long_file() {
    let node = Node::start();
    let rows = lines(20_000, |number| format!("{number},{}", "x".repeat(100)));
    node.write("joined.csv", format!("id,note\n0,first\nid,note\n{rows}"));
    let said = node.run("produce notes joined.csv --create=1");
    let count = said.stderr.matches("line 3 repeats the header").count();
    assert_eq!((said.code, count), (0, 1), "{}", said.stderr);
}

#[test]
fn separator_splits_lines_that_would_otherwise_be_detected_as_json() {
    let node = Node::start();
    node.write("pairs", concat!(r#"{"key":"a","value":"b|c"}"#, "\n"));
    node.done("batch-put pairs --separator |");
    assert_eq!(node.done("scan -f %k=%v"), r#"{"key":"a","value":"b=c"}"#);
    node.done("batch-put pairs");
    assert_eq!(node.done("get a"), "b|c\n");
}
