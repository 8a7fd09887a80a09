//! `batch-put --sync` on a real node. The model in `src/commands/load/sync` covers the decisions and the races.

use std::{
    fs,
    io::{self, Read as _},
    process::{Command, Stdio},
};

use prkdb_testkit::{Process, wait_until};
use serde_json::{Value, json};

use crate::{
    serve::Node,
    support::{Home, NOBODY, Said, lines},
    terminal::{end, start_with},
};

const OLD: &str = "a,1\nb,1\nc,1\nd,1\n";
/// It inserts `e`, updates `b` and deletes `d`.
const NEW: &str = "e,2\nc,1\nb,2\na,1\n";
const ANY: &str = "--max-delete 100% --max-update 100%";

/// Starts a node whose collection `c` has the lines of a text.
fn node_with(options: &str, text: &str) -> Node {
    let node = Node::start();
    node.done(&format!("collection create c {options}"));
    node.write("old", text);
    node.done("batch-put -c c old --allow-empty");
    node
}

fn keys(node: &Node) -> String {
    node.done("scan -c c --no-headers --columns key,value").replace('\t', ",")
}

fn log(node: &Node) -> String {
    node.done("consume c --exit-at-end -f %k;")
}

fn sync(node: &Node, text: impl AsRef<[u8]>, options: &str) -> Said {
    node.write("new", text);
    node.run(&format!("batch-put -c c new --sync {options}"))
}

/// Returns the writer in the line `undo:`.
fn writer(stderr: &str) -> &str {
    stderr.lines().find(|line| line.starts_with("undo: ")).unwrap().rsplit(' ').next().unwrap()
}

/// Returns the exit code and both outputs, without the parts that differ between runs.
fn whole(node: &Node, run: &Said) -> String {
    let text = format!("{}\n{}{}", run.code, run.text(), run.stderr);
    let text = text.replace(&format!("PRKDB_SERVER={} ", node.address), "");
    if run.stderr.contains("undo: ") { text.replace(writer(&run.stderr), "WRITER") } else { text }
}

/// Expects a whole output, and that nothing is appended.
#[track_caller]
fn appends_nothing(node: &Node, text: impl AsRef<[u8]>, options: &str, expected: &str) {
    let before = log(node);
    assert_eq!(whole(node, &sync(node, text, options)), expected, "{options}");
    assert_eq!(log(node), before, "{options}");
}

#[track_caller]
fn refuses(
    node: &Node,
    text: impl AsRef<[u8]>,
    options: &str,
    code: i32,
    message: &str,
    hint: &str,
) {
    let hint = if hint.is_empty() { String::new() } else { format!("hint: {hint}\n") };
    appends_nothing(
        node,
        text,
        options,
        &format!("{code}\nprkdb: {message}; nothing was written\n{hint}"),
    );
}

fn command(node: &Node, options: &str) -> Command {
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    command.env("PRKDB_SERVER", &node.address).args("batch-put -c c new --sync".split(' '));
    command.args(options.split(' ')).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

#[test]
fn only_differences_are_written_and_revert_takes_them_back() {
    for mode in ["", "--atomic"] {
        let node = node_with("--partitions 1", OLD);
        node.done("put -c c lock held --ttl 1h");
        let options = format!("--max-delete 1 {mode}");
        let plan = "0\nKEY\tACTION\nb\tupdate\nd\tdelete\nlock\tkept\ne\tinsert\n\
                    plan: 1 to insert, 1 to update, 1 to delete, 2 unchanged, 1 kept\n";
        appends_nothing(&node, NEW, &format!("{options} --dry-run"), plan);
        let run = sync(&node, NEW, &options);
        assert_eq!(
            whole(&node, &run),
            "0\n1 inserted, 1 updated, 1 deleted, 2 unchanged, 1 kept\nundo: prkdb revert -c c WRITER\n"
        );
        assert_eq!(keys(&node), "a,1\nb,2\nc,1\ne,2\nlock,held\n");
        assert_eq!(log(&node).matches(';').count(), 5 + 3);
        // An unchanged night does not even try to take a restore point, which would fail here.
        let unchanged = "0\n0 inserted, 0 updated, 0 deleted, 4 unchanged, 1 kept\n";
        appends_nothing(&node, NEW, &format!("--restore-point {mode}"), unchanged);
        node.done(&format!("revert -c c {} --yes", writer(&run.stderr)));
        assert_eq!(keys(&node), format!("{OLD}lock,held\n"));
        let refused = sync(&node, NEW, &format!("--restore-point {options}"));
        assert!(refused.code == 7 && refused.stderr.contains("no archive"), "{}", refused.stderr);
        assert_eq!(keys(&node), format!("{OLD}lock,held\n"));
    }
}

#[test]
fn json_has_the_counts_and_the_writer() {
    let node = node_with("--partitions 3", OLD);
    let document = |run: &Said| serde_json::from_slice::<Value>(&run.stdout).unwrap();
    let text = "a,1\nb,1\nc,1\nd,2\ne,2\nf,2\n";
    let items = [("d", "update"), ("e", "insert"), ("f", "insert")]
        .map(|(key, action)| json!({"key": key, "action": action}));
    assert_eq!(
        document(&sync(&node, text, "--dry-run -o json")),
        json!({"schema": "prkdb.batch-put-plan/1", "items": items, "collection": "c",
            "inserted": 2, "updated": 1, "deleted": 0, "unchanged": 3, "kept": 0, "writer": null})
    );
    let run = sync(&node, text, "-o json");
    assert_eq!(
        document(&run),
        json!({"schema": "prkdb.batch-put-sync/1", "collection": "c",
            "inserted": 2, "updated": 1, "deleted": 0, "unchanged": 3, "kept": 0, "writer": writer(&run.stderr)})
    );
    assert_eq!(
        document(&sync(&node, text, "-o json")),
        json!({"schema": "prkdb.batch-put-sync/1", "collection": "c",
            "inserted": 0, "updated": 0, "deleted": 0, "unchanged": 6, "kept": 0, "writer": null})
    );
}

#[test]
#[ignore = "slow"]
fn limits_refuse_the_plan_and_their_hints_allow_it() {
    let node = node_with("", OLD);
    let one = "the plan deletes 1 of 4 keys (25 %), but --max-delete is";
    let review = "review it with --dry-run, and pass";
    for (text, options, message, needed) in [
        (NEW, "--yes", format!("{one} 0"), "--max-delete 1"),
        (NEW, "--max-delete 24.9%", format!("{one} 24.9%"), "--max-delete 1"),
        (
            "a,1\n",
            "--max-delete 3",
            "the plan deletes 3 of 4 keys (75 %), but a number in --max-delete allows at most half of the keys".to_owned(),
            "--max-delete 75%",
        ),
        (
            "a,2\nb,2\nc,2\n",
            "",
            format!("{one} 0; the plan updates 3 of 4 keys (75 %), but --max-update is 50%"),
            "--max-delete 1 --max-update 3",
        ),
    ] {
        refuses(&node, text, options, 7, &message, &format!("{review} {needed}"));
        assert_eq!(sync(&node, text, &format!("{needed} --dry-run")).code, 0, "{needed}");
    }
    let plan = format!(
        "7\nKEY\tACTION\nd\tdelete\nplan: 0 to insert, 0 to update, 1 to delete, 3 unchanged, 0 kept\n\
         prkdb: {one} 0\nhint: pass --max-delete 1\n"
    );
    appends_nothing(&node, "a,1\nb,1\nc,1\n", "--dry-run", &plan);
    assert_eq!(sync(&node, "a,1\n", "--dry-run --limit 1").text(), "KEY\tACTION\nb\tdelete\n");
    let (reader, closed) = io::pipe().unwrap();
    drop(reader);
    assert_eq!(Process::spawn(command(&node, "--dry-run").stdout(closed)).wait(), Some(7));
    assert_eq!(sync(&node, "", "--allow-empty --max-delete 100%").code, 0);
    assert_eq!(keys(&node), "");
}

#[test]
#[ignore = "slow"]
fn prefix_and_time_to_live_protect_other_keys() {
    let node = node_with("", "eu/1,1\neu/2,1\neu/3,1\neurope,1\nus/1,1\n");
    let text = "eu/1,1\neu/2,1\n";
    for options in ["--max-delete 99%", "--max-delete 99% --prefix eu"] {
        let message = "all keys of the file begin with 'eu/', but the plan deletes 'europe'";
        let hint = "pass --prefix eu/ to keep the other keys; otherwise delete them first, or pass --max-delete 100%";
        refuses(&node, text, options, 7, message, hint);
    }
    refuses(
        &node,
        "eu/1,1\nus/1,1\n",
        "--prefix eu/",
        1,
        "new:2: the key 'us/1' does not begin with --prefix 'eu/'",
        "",
    );
    assert_eq!(sync(&node, text, "--prefix eu/ --max-delete 1").code, 0);
    assert_eq!(keys(&node), "eu/1,1\neu/2,1\neurope,1\nus/1,1\n");
    for (key, named) in [("eu/2", "key 'eu/2'"), ("eu/1", "key 'eu/1' and 1 more")] {
        node.done(&format!("expire -c c {key} --in 1h"));
        let message = format!("the plan would remove the time to live of {named}");
        let hint = "review it with --dry-run, and run prkdb persist -c c KEY or prkdb delete -c c KEY for each expiring key";
        refuses(&node, text, ANY, 7, &message, hint);
    }
}

#[test]
fn hint_has_the_prefix_only_if_a_shell_can_pass_it() {
    let node = node_with("", OLD);
    for (text, hint) in [
        ("-x:1,1\n", "hint: pass --prefix=-x: to keep"),
        ("x y|1,1\n", "hint: pass --prefix 'x y|' to keep"),
        ("x\0/1,1\n", "hint: give the file its own collection to keep"),
    ] {
        let run = sync(&node, text, "--format delimited");
        assert!(run.code == 7 && run.stderr.contains(hint), "{}", run.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn invalid_file_writes_nothing() {
    let node = node_with("", OLD);
    let cut = "the last line is not terminated, so the file may be truncated";
    let end_it = "if the file is complete, end it with a line break (NUL with -0), or compress it";
    for (text, options, line) in [
        ("e,1\nf,1", "", 2),
        ("e,1\nf,1", "--format csv", 2),
        ("e,1\0f,1", "-0", 1),
        ("{\"key\":\"e\",\"value\":1}\n# a comm", "--format jsonl --comment #", 2),
    ] {
        refuses(&node, text, &format!("{ANY} {options}"), 1, &format!("new:{line}: {cut}"), end_it);
    }
    refuses(&node, "", ANY, 1, "no records in new", "pass --allow-empty to accept an empty input");
    let long_key = format!("{{\"key\":\"{}\",\"value\":1}}", "k".repeat(5000));
    for (line, reason) in [
        (
            r#"{"key":"e","value":2}"#,
            "an earlier row has another value for the key 'e'; select a unique key, or pass --keep-last",
        ),
        (
            r#"{"key":"a","op":"delete"}"#,
            "the record deletes its key, which --sync does not allow; omit the record",
        ),
        (
            r#"{"key":"a","value":1,"ttl_ms":5}"#,
            "the record has a time to live, which --sync does not allow; remove its ttl_ms",
        ),
        (
            r#"{"schema":"prkdb.consume/1","key":"a","value":"1","headers":[["h","v"]]}"#,
            "the record has headers, which --sync cannot store",
        ),
        (&long_key, "key is 4.8 KiB, limit 4.0 KiB"),
    ] {
        let text = format!("{{\"key\":\"e\",\"value\":1}}\n{line}\n");
        refuses(
            &node,
            text,
            &format!("{ANY} --format jsonl --rejects bad"),
            1,
            &format!("new:2: {reason}"),
            "",
        );
        assert_eq!(node.words_in("bad"), [line]);
    }
    let compressed = zstd::encode_all(NEW.as_bytes(), 1).unwrap();
    assert_eq!(sync(&node, &compressed[..compressed.len() - 1], ANY).code, 13);
    node.write("empty.gz", "");
    assert_eq!(node.run(&format!("batch-put -c c empty.gz --sync --allow-empty {ANY}")).code, 13);
    assert_eq!(node.run("batch-put -c missing old --sync").code, 3);
    assert_eq!(keys(&node), OLD);
    assert_eq!(sync(&node, OLD, "--rejects bad").code, 0);
    assert!(node.words_in("bad").is_empty());
}

#[test]
#[ignore = "slow"]
fn every_format_is_read() {
    let node = node_with("", "a,0\nb,0\n");
    let compressed = zstd::encode_all(&b"b,0\na,8"[..], 1).unwrap();
    let inputs: [(&[u8], &str); 9] = [
        (b"a,1\r\nb,0\r\nb,0\r\na,1\r\n", ""),
        (b"a,0\nb,0\na,2\na,9\na,2\n", "--keep-last"),
        (b"a=3\0b=0\0", "-0 --separator ="),
        (b"id,name\na,4\nb,0\na,4\n", "--format csv --key-column id --value-column name"),
        (b"a\t5\nb\t0\n", "--format tsv"),
        (
            b"{\"key\":\"b\",\"value\":0,\"ttl_ms\":\"never\"}\n{\"key\":\"a\",\"value\":6}",
            "--ttl never",
        ),
        (b"\0\0\0\x01a\0\0\0\x017\0\0\0\x01b\0\0\0\x010", "--format frames"),
        (&compressed, ""),
        (b"\xff\xfea\0,\x009\0\n\0b\0,\x000\0\n\0", ""),
    ];
    for ((text, options), value) in inputs.into_iter().zip(1..) {
        assert_eq!(
            whole(&node, &sync(&node, text, options)),
            "0\n0 inserted, 1 updated, 0 deleted, 1 unchanged, 0 kept\nundo: prkdb revert -c c WRITER\n",
            "{value}"
        );
        assert_eq!(keys(&node), format!("a,{value}\nb,0\n"));
    }
    assert_eq!(log(&node).matches(';').count(), 2 + inputs.len());
    node.write("new.zst", zstd::encode_all(&b"a,9\nb,0\n"[..], 1).unwrap());
    assert!(node.done("batch-put -c c new.zst --sync").contains("2 unchanged"));
    let array = sync(&node, "[{\"key\":\"a\",\"value\":1}]\n", "");
    assert_eq!(
        whole(&node, &array),
        "2\nprkdb: new: it is a JSON array\n\
         hint: jq -c '.[]' new > new.converted && prkdb batch-put -c c --sync --format jsonl new.converted\n"
    );
}

#[test]
#[ignore = "slow"]
fn collection_that_would_lose_unchanged_keys_is_refused() {
    let node = Node::start();
    node.write("new", NEW);
    for (name, options, why) in [
        ("age", "--retention 7d", "it has a retention, which would delete unchanged keys"),
        ("size", "--retention 1GiB", "it has a retention, which would delete unchanged keys"),
        ("events", "--no-index", "it has no key index"),
        ("topic", "", "its producers choose the partitions of its keys"),
        ("c", "--ttl 1h", "it has a default time to live, so unchanged keys would expire"),
    ] {
        node.done(&format!("collection create {name} {options}"));
        if name == "topic" {
            node.done("collection alter topic --partitioner client --yes");
        }
        let run = node.run(&format!("batch-put -c {name} new --sync"));
        let message =
            format!("prkdb: --sync: cannot use collection '{name}': {why}; nothing was written");
        assert_eq!((run.code, run.stderr.lines().next().unwrap()), (7, message.as_str()));
    }
    assert_eq!(sync(&node, NEW, "--ttl never").code, 0);
    let target = Node::start();
    node.done("collection create source");
    target.done(&format!("mirror run source --source-server {} --exit-at-end", node.address));
    target.write("new", NEW);
    let plan = target.run("batch-put -c source new --sync --dry-run");
    assert!(plan.code == 7 && plan.stderr.contains("it is a mirror"), "{}", plan.stderr);
    appends_nothing(
        &node,
        NEW,
        "--ttl never",
        "0\n0 inserted, 0 updated, 0 deleted, 4 unchanged, 0 kept\n",
    );
}

#[test]
fn unsafe_options_are_refused_before_connecting() {
    let home = Home::new();
    fs::write(home.dir.path().join("new"), NEW).unwrap();
    for (options, named) in [
        ("--sync", "standard input"),
        ("/dev/null --sync", "a pipe"),
        ("new --sync --checkpoint c", "--checkpoint"),
        ("new --sync --skip 1", "--skip"),
        ("new --sync --if-absent", "--if-absent"),
        ("new --sync --batch-size 5", "--batch-size"),
        ("new --sync --on-error continue", "--on-error"),
        ("new --sync --ttl 1h", "--ttl"),
        ("new --sync --prefix=", "--prefix"),
        ("new --sync --limit 1", "--limit"),
        ("new --sync --rejects new", "--rejects"),
        ("new --sync --max-delete 101%", "--max-delete"),
        ("new --max-delete 1 --if-absent", "--max-delete: needs --sync"),
        ("new --max-update 1", "--max-update: needs --sync"),
        ("new --prefix a", "--prefix: needs --sync"),
    ] {
        let run = home.run(&format!("batch-put -s {NOBODY} {options}"));
        assert!(run.code == 2 && run.stderr.contains(named), "{options}: {}", run.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn atomic_limits_count_only_the_changes() {
    let node = Node::start_with(Home::new(), &["--max-message", "2MiB"]);
    node.done("collection create c");
    let text = |changed| {
        lines(5, |n| format!("k{n},{}", if n < changed { "y" } else { "x" }.repeat(600_000)))
    };
    assert_eq!(sync(&node, text(0), "").code, 0);
    let options = format!("--atomic {ANY}");
    let message = "--atomic: the plan does not fit into one message of 2.0 MiB (max-message)";
    let hint = "load it without --atomic, or raise the limit: prkdb serve --max-message SIZE";
    refuses(&node, text(5), &options, 1, message, hint);
    assert_eq!(sync(&node, text(5), &format!("{options} --dry-run")).code, 1);
    let guarded = format!("{options} --if-version gate 1");
    refuses(&node, text(1), &guarded, 7, "key 'gate' does not exist, but must have version 1", "");
    assert_eq!(sync(&node, text(1), &format!("{guarded} --dry-run")).code, 7);
    assert_eq!(
        sync(&node, text(1), &options).text(),
        "0 inserted, 1 updated, 0 deleted, 4 unchanged, 0 kept\n"
    );
}

/// Starts a load of 5,000 keys that would take minutes, and waits for its first write.
fn slow_load(node: &Node) -> Process {
    node.write("new", lines(5000, |n| format!("k{n:04},new")));
    let load = Process::spawn(&mut command(node, &format!("{ANY} --rate 10/s")));
    wait_until("the first key is written", || node.run("get -c c k0000").code == 0);
    load
}

#[test]
#[ignore = "slow"]
fn concurrent_write_stops_the_load_before_any_deletion() {
    let node = node_with("--partitions 1", OLD);
    let mut load = slow_load(&node);
    let theirs = lines(5000, |n| format!("k{n:04},theirs"));
    node.write("theirs", &theirs);
    node.done("batch-put -c c theirs");
    let (code, stderr) = load.wait_with_stderr();
    let inserted = node.done("consume c --exit-at-end -f %v;").matches("new;").count();
    let end = format!(
        "' during the load; writer {} has inserted {inserted}, updated 0 and deleted 0 keys\n\
         hint: stop the other writer, or give the file its own collection or --prefix; then repeat the command to complete the load\n",
        writer(&stderr)
    );
    assert!(
        code == Some(8)
            && stderr.contains("prkdb: another client has written key 'k")
            && stderr.ends_with(&end),
        "{stderr}"
    );
    assert_eq!(keys(&node), format!("{OLD}{theirs}"));
}

#[test]
#[ignore = "slow"]
fn rename_stops_the_load_without_a_hint_to_create_the_collection() {
    let node = node_with("", OLD);
    let mut load = slow_load(&node);
    node.done("collection rename c renamed --yes");
    let (code, stderr) = load.wait_with_stderr();
    let hint = "hint: the collection was dropped or renamed; after a rename, pass its new name to the load and to revert; then repeat";
    assert!(code == Some(8) && stderr.contains(hint), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn signal_reports_the_writer_and_a_repetition_completes_the_load() {
    let node = node_with("", OLD);
    let mut load = slow_load(&node);
    load.signal("TERM");
    let (code, stderr) = load.wait_with_stderr();
    let message = format!("prkdb: interrupted; writer {} has ", writer(&stderr));
    let end = "updated 0 and deleted 0 keys\nhint: repeat the command to complete the load\n";
    assert!(code == Some(143) && stderr.contains(&message) && stderr.ends_with(end), "{stderr}");
    let text = lines(300, |n| format!("k{n:04},new"));
    // A write of the interrupted load may still arrive, and then stops one repetition.
    wait_until("a repetition succeeds", || sync(&node, &text, ANY).code == 0);
    assert!(keys(&node).starts_with(&text));
}

/// Runs a dry run that deletes all stored keys, and calls `meanwhile` while its full output blocks it after the first reading.
fn disturbed_dry_run(node: &Node, meanwhile: impl FnOnce()) -> (Option<i32>, String) {
    disturbed(node, "--dry-run", meanwhile)
}

fn disturbed(node: &Node, options: &str, meanwhile: impl FnOnce()) -> (Option<i32>, String) {
    node.write("new", "first,1\n");
    let (mut reader, output) = io::pipe().unwrap();
    let mut run = Process::spawn(command(node, &format!("{ANY} {options}")).stdout(output));
    reader.read_exact(&mut [0]).unwrap();
    meanwhile();
    let plan = io::read_to_string(reader).unwrap();
    let (code, stderr) = run.wait_with_stderr();
    assert!(code != Some(0) || plan.ends_with("\nfirst\tinsert\n"));
    (code, stderr)
}

#[test]
#[ignore = "slow"]
fn transaction_has_the_condition_of_each_planned_key() {
    let node = node_with("", &lines(1000, |n| format!("{n:01000},1")));
    let first = node.done("scan -c c --limit 1 --no-headers --columns key");
    let overwrite = || drop(node.done(&format!("put -c c {} theirs", first.trim())));
    let (code, stderr) = disturbed(&node, "--atomic --dry-run", overwrite);
    assert!(code == Some(7) && stderr.contains(&format!("key '{}'", first.trim())), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn change_of_the_open_file_or_of_the_collection_refuses_the_plan() {
    let node = node_with("", &lines(1000, |n| format!("{n:01000},1")));
    let path = |name| node.home.dir.path().join(name);
    let replaced = disturbed_dry_run(&node, || {
        node.write("next", "second,1\n");
        fs::rename(path("next"), path("new")).unwrap();
    });
    assert_eq!(
        replaced,
        (
            Some(0),
            "plan: 1 to insert, 0 to update, 1000 to delete, 0 unchanged, 0 kept\n".to_owned()
        )
    );
    let changed = "prkdb: new has changed during the load\n\
                   hint: write the next file under another name, and rename it when it is complete\n";
    let touch =
        || fs::File::open(path("new")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(disturbed_dry_run(&node, touch), (Some(7), changed.to_owned()));
    let altered = "prkdb: collection 'c' was altered, split, moved, replaced or recovered during the load\n\
                   hint: check the collection, and review a new plan with --dry-run\n";
    let alter = || drop(node.done("collection alter c --ttl 1h --yes"));
    assert_eq!(disturbed_dry_run(&node, alter), (Some(7), altered.to_owned()));
}

#[test]
#[ignore = "slow"]
fn reader_can_plan_but_not_write() {
    let node = Node::secured();
    node.must("collection create c");
    node.write("token", node.must("user create ann --role reader:c"));
    assert_eq!(sync(&node, NEW, "--token-file token --dry-run").code, 0);
    let denied = sync(&node, NEW, "--token-file token");
    assert!(
        denied.code == 6 && denied.stderr.contains("; nothing was written\n"),
        "{}",
        denied.stderr
    );
}

#[test]
#[ignore = "slow"]
fn full_quota_does_not_suggest_a_retention() {
    let node = Node::secured();
    node.must("collection create c --partitions 1");
    node.write("new", NEW);
    node.must("batch-put -c c new");
    node.must("quota set --collections c --space 50B");
    wait_until("the quota is used up", || {
        node.must("collection describe c -o json").contains(r#""full_quota": "c""#)
    });
    node.write("new", format!("{NEW}f,1\n"));
    for mode in ["", "--atomic"] {
        let run = node.admin(&format!("batch-put -c c new --sync {mode}"));
        let is_explained = run.stderr.contains("; nothing was written\nhint: raise the quota with");
        assert!(run.code == 1 && is_explained, "{mode}: {}", run.stderr);
    }
}

#[test]
fn terminal_shows_the_progress_of_each_step() {
    let node = node_with("", OLD);
    node.write("new", NEW);
    let args = ["batch-put", "-c", "c", "new", "--sync", "--max-delete", "1", "--timeout", "100s"];
    let (shown, status) = end(start_with(node.home.dir.path(), &node.address, "xterm", &args));
    assert!(status.contains(", 0)"), "{status}: {shown}");
    for words in ["/16 B", "comparing keys", "undo: ", "writing", "1 inserted"] {
        assert!(shown.contains(words), "{words}: {shown:?}");
    }
}
