//! Defaults that keep a script from losing data, or from taking an incomplete answer for a complete one.

use std::{collections::BTreeMap, fs, os::unix::fs::symlink};

use proptest::{collection, prelude::*, sample, test_runner::TestRunner};
use serde_json::{Value, json};

use crate::{
    serve::Node,
    support::{Home, Said, lines, said},
};

pub(crate) type Pairs<'a> = &'a [(&'a str, &'a str)];

impl Node {
    /// Runs a line in a shell that finds `prkdb`, and whose default cluster is this node.
    pub(crate) fn shell(&self, line: &str) -> Said {
        let dir = self.home.dir.path();
        if fs::create_dir(dir.join("bin")).is_ok() {
            symlink(env!("CARGO_BIN_EXE_prkdb"), dir.join("bin/prkdb")).unwrap();
        }
        let file = dir.join("config/prkdb/config.toml");
        if !file.exists() {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("[defaults]\nservers = [\"{}\"]\n", self.address)).unwrap();
        }
        let mut command = assert_cmd::Command::new("/bin/sh");
        command.env_clear().envs(prkdb_testkit::ENVIRONMENT).current_dir(dir);
        command.env("HOME", dir).env("XDG_CONFIG_HOME", dir.join("config"));
        command.env("PATH", format!("{}/bin:/usr/bin:/bin", dir.display()));
        said(command.timeout(prkdb_testkit::TIME_LIMIT).write_stdin("").args(["-c", line]))
    }

    /// Checks the exit code of a shell's line, and that its messages have each of `words`.
    #[track_caller]
    pub(crate) fn exits(&self, line: &str, code: i32, words: &[&str]) -> Said {
        let said = self.shell(line);
        assert_eq!(said.code, code, "{line}: {}", said.stderr);
        for word in words {
            assert!(said.stderr.contains(word), "{line}: no '{word}' in {}", said.stderr);
        }
        said
    }

    /// Creates the collection `events`, with one partition and the values 0 to `count`.
    fn with_events(count: u32) -> Self {
        let node = Self::start();
        node.write("numbers", lines(count, |number| number.to_string()));
        node.done("collection create events --no-index --partitions 1");
        node.done("produce events numbers");
        node
    }

    fn current(&self, group: &str) -> String {
        self.run(&format!("consumer describe {group} --columns current --no-headers")).text()
    }

    fn pairs(&self, collection: &str) -> BTreeMap<String, String> {
        let pair = |line: &str| {
            let row: Value = serde_json::from_str(line).unwrap();
            let [key, value] = ["key", "value"].map(|name| row[name].as_str().unwrap().to_owned());
            (key, value)
        };
        self.done(&format!("scan -c {collection} -o ndjson")).lines().map(pair).collect()
    }

    /// Loads a file into a new collection, and checks the exit code, the messages and the stored keys.
    #[track_caller]
    pub(crate) fn loads(
        &self,
        (name, text): (&str, &str),
        options: &str,
        expected: Result<Pairs<'_>, &str>,
    ) {
        self.write(name, text);
        self.done(&format!("collection create {name} --partitions 1"));
        let line = format!("prkdb batch-put -c {name} {name} {options}");
        match expected {
            Ok(_) => self.exits(&line, 0, &[]),
            Err(option) => self.exits(&line, 2, &[option]),
        };
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        assert_eq!(self.pairs(name), expected.unwrap_or(&[]).iter().map(owned).collect(), "{line}");
    }
}

#[test]
fn member_refuses_a_pipe_before_it_joins_and_each_option_of_the_error_works() {
    let node = Node::with_events(10);
    let read = |rest: &str| format!("prkdb consume events --exit-at-end -f '%v\\n' -g {rest}");
    node.exits(&read("refused"), 2, &["--batch", "--commit-on-write", "--no-commit"]);
    node.exits("prkdb consume events --exit-at-end -f '' -g refused", 2, &[]);
    assert_eq!(node.run("consumer describe refused").code, 3);
    let all = lines(10, |number| number.to_string());
    assert_eq!(node.exits(&read("written --commit-on-write"), 0, &[]).text(), all);
    assert_eq!(node.exits(&read("unmoved --no-commit"), 0, &[]).text(), all);
    assert_eq!(node.exits(&read("saved > saved && cat saved"), 0, &[]).text(), all);
    node.exits(&read("skipped > /dev/null"), 0, &[]);
    assert_eq!(node.exits(&read("batches --exec 'wc -l' --batch 4"), 0, &[]).text(), "4\n4\n2\n");
    for group in ["written", "saved", "skipped", "batches"] {
        assert_eq!(node.current(group), "10\n", "{group}");
    }
}

#[test]
fn each_batch_of_csv_begins_with_the_header() {
    let node = Node::with_events(3);
    let line = "prkdb consume events --exit-at-end -o csv --columns value --batch 2 --exec cat";
    assert_eq!(node.shell(line).text(), "VALUE\n0\n1\nVALUE\n2\n");
    assert_eq!(node.shell(&format!("{line} --no-headers")).text(), "0\n1\n2\n");
}

#[test]
fn failed_batch_commits_none_of_its_records() {
    let node = Node::with_events(10);
    let line = "prkdb consume events -g g --exit-at-end --batch 4 --exec '! grep -q 5'";
    assert_ne!(node.shell(&format!("{line} -f '%v\\n'")).code, 0);
    assert_eq!(node.current("g"), "4\n");
    node.exits(line, 2, &["-o"]);
    node.exits(&format!("{line} -o ndjson --dead-letters failed"), 2, &[]);
}

#[test]
fn member_with_a_closed_output_commits_nothing() {
    let node = Node::with_events(3);
    assert_ne!(node.shell("prkdb consume events -g g --exit-at-end >&-").code, 0);
    assert_eq!(node.current("g"), "");
}

#[test]
#[ignore = "slow"]
fn group_is_out_of_range_only_if_compaction_has_removed_a_tombstone_that_it_had_not_read() {
    let node = Node::start_with(Home::new(), &["--segment-bytes", "1MiB"]);
    node.done("collection create c --partitions 1 --cleanup compact --tombstone-retention 1s");
    let read = |group: &str| format!("prkdb consume c -g {group} --exit-at-end > /dev/null");
    node.done("put -c c gone 1");
    node.exits(&read("early"), 0, &[]);
    node.done("delete -c c gone");
    node.exits(&read("late"), 0, &[]);
    // Values that do not compress fill the segments.
    let noise = |n: u32| u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let value = |row: u32| lines(300, |n| format!("{:x}", noise(row * 300 + n))).replace('\n', "");
    node.write("hot", lines(600, |row| format!("hot,{}", value(row))));
    prkdb_testkit::wait_until("the tombstone is removed", || {
        node.done("batch-put -c c hot --batch-bytes 64KiB ");
        node.done("snapshot create");
        !node.done("consume c --exit-at-end -f %k,").contains("gone")
    });
    let node = node.restart("TERM", Some(0));
    fs::remove_file(node.home.dir.path().join("config/prkdb/config.toml")).unwrap();
    node.exits(&read("late"), 0, &[]);
    let missed = node.shell(&read("early"));
    assert!(missed.code != 0 && missed.stderr.contains("--skip-trimmed"), "{}", missed.stderr);
    node.exits("prkdb consumer lag early --fail-above 1000000", 10, &[]);
    node.exits(&format!("{} --skip-trimmed", read("early")), 0, &[]);
    node.exits(&read("early"), 0, &[]);
}

#[test]
#[ignore = "slow"]
fn reset_refuses_a_target_after_the_end() {
    let node = Node::with_events(100);
    node.done("reset-offset g --topic events --to-offset 60 --allow-new");
    node.write("offsets", "events,0,101\n");
    for target in [
        "--topic events --to-offset 500",
        "--topic events --to-datetime 2207-01-04T10:00:00Z",
        "--from-file offsets",
    ] {
        let refused = node.run(&format!("reset-offset g {target}"));
        assert!(refused.code != 0 && refused.stderr.contains("--to-latest"), "{}", refused.stderr);
        assert_eq!(node.current("g"), "60\n");
    }
    node.done("reset-offset g --topic events --shift-by 500");
    assert_eq!(node.current("g"), "100\n");
}

#[test]
fn reset_to_the_current_offsets_ignores_partitions_without_a_commit() {
    let node = Node::start();
    node.done("collection create two --partitions 2");
    node.exits("echo unread | prkdb produce two --partition 1", 0, &[]);
    node.done("reset-offset g --topic two:0 --to-offset 0 --allow-new");
    node.done("reset-offset g --topic two --to-current");
    assert_eq!(node.done("consume two -g g --exit-at-end --no-commit -f %v"), "unread");
}

#[test]
fn lag_check_fails_for_a_group_whose_unread_records_were_removed() {
    let node = Node::with_events(100);
    node.done("reset-offset g --topic events --to-offset 5 --allow-new");
    node.done("collection truncate events --before 99 --drop-unread --yes");
    node.exits("prkdb consumer lag g --fail-above 10", 10, &[]);
}

#[test]
fn empty_pipe_keeps_the_stored_value() {
    let node = Node::start();
    node.done("put config good");
    node.exits("false | prkdb put config -", 2, &["--allow-empty"]);
    node.exits("true | prkdb put note - --allow-empty", 0, &[]);
    node.exits("printf 'a,1\\nb,2' | prkdb batch-put --atomic", 0, &[]);
    assert_eq!(node.done("scan -f %k=%v,"), "a=1,b=2,config=good,note=,");
}

#[test]
#[ignore = "slow"]
fn load_that_would_lose_a_row_or_a_column_fails_before_its_first_write() {
    let node = Node::start();
    let people = "id,name\n7,Ada\n8,Alan\n7,Grace\n";
    node.loads(("repeated.csv", people), "--key-column id", Err("--keep-last"));
    let last = "--key-column id --value-column name --keep-last";
    node.loads(("last.csv", people), last, Ok(&[("7", "Grace"), ("8", "Alan")]));
    let compound = ("compound.csv", "a,b,n\nx|y,z,1\nx,y|z,2\n");
    node.loads(compound, "--key-column a,b", Err("--keep-last"));
    let third = ("third.csv", "id,name,city\n7,Ada,London\n");
    node.loads(third, "--header-row", Err("--value-column"));
}

// Only the exact bytes of the header were recognised, so it was stored after a spreadsheet had saved the file.
#[test]
#[ignore = "slow"]
fn header_of_a_scan_is_refused_with_any_line_break_and_letter_case() {
    let node = Node::start();
    node.loads(("returns.csv", "KEY,VALUE\r\na,x\r\n"), "", Err("--header-row"));
    node.loads(("lower.csv", "key,value\na,x\n"), "", Err("--header-row"));
    node.loads(("quoted.csv", "\"key\",\"value\"\na,x\n"), "", Err("--header-row"));
    node.loads(("record.csv", "key,value\n"), "--no-header-row", Ok(&[("key", "value")]));
}

#[test]
#[ignore = "slow"]
fn load_with_two_readings_names_the_option_that_settles_it() {
    let node = Node::start();
    let prices = "name,price\ntea,2\nmilk,3\n";
    node.loads(("header.csv", prices), "", Err("--no-header-row"));
    let rows = [("name", "price"), ("tea", "2"), ("milk", "3")];
    node.loads(("rows.csv", prices), "--no-header-row", Ok(&rows));
    node.loads(("scan.csv", "KEY,VALUE\na,x\n"), "", Err("--header-row"));
    node.exits("echo a,1,x > three.csv; prkdb batch-put three.csv", 1, &["--value-column"]);
    let semicolons = "tea;green, loose\nmilk;whole, fresh\n";
    node.loads(("semicolons.txt", semicolons), "", Err("--separator"));
    node.loads(("json.txt", "tea {\"a\": 1, \"b\": 2}\n"), "", Err("--separator"));
    node.loads(("postgres.tsv", "tea\tgreen\\tloose\nmilk\t\\N\n"), "", Err("--escape"));
}

// A header above prices or NA was stored as a record, and a first record with NA was refused as a header.
#[test]
#[ignore = "slow"]
fn header_is_recognised_above_amounts_and_missing_values() {
    let node = Node::start();
    node.loads(("dollars.csv", "name,price\ntea,$1.50\nmilk,$2.00\n"), "", Err("--header-row"));
    node.loads(("shares.csv", "name,share\ntea,20%\nmilk,80%\n"), "", Err("--header-row"));
    node.loads(("gaps.csv", "name,price\ntea,2\nmilk,NA\nrice,3\n"), "", Err("--header-row"));
    let rows = [("tea", "NA"), ("milk", "3"), ("rice", "4")];
    node.loads(("first.csv", "tea,NA\nmilk,3\nrice,4\n"), "", Ok(&rows));
    let rows = [("tea", "None"), ("milk", "3"), ("rice", "4")];
    node.loads(("python.csv", "tea,None\nmilk,3\nrice,4\n"), "", Ok(&rows));
}

#[test]
#[ignore = "slow"]
fn irregular_file_with_one_meaning_is_loaded_like_a_clean_one() {
    let node = Node::start();
    let prices = Ok(&[("tea", "2"), ("milk", "3")][..]);
    node.loads(("sep.txt", "sep=;\ntea;2\nmilk;3\n"), "", prices);
    node.loads(("returns.txt", "tea,2\r\r\nmilk,3\r\r\n"), "", prices);
    let quotes = ("quotes.txt", "\"tea, green\",2\n\"milk\",\"3\"\n");
    node.loads(quotes, "--separator ,", Ok(&[("tea, green", "2"), ("milk", "3")]));
    let spaces = ("spaces.csv", "name, price\ntea, 2\nmilk, 3\n");
    node.loads(spaces, "--key-column name --value-column 2", prices);
    node.loads(("exact.txt", "\"a\",1\n"), "--format delimited", Ok(&[("\"a\"", "1")]));
}

// The last row was not counted, so the header was stored as a record.
#[test]
fn header_is_recognised_if_the_last_row_has_no_line_break() {
    let node = Node::start();
    node.loads(("prices.csv", "name,price\ntea,2\nmilk,3"), "", Err("--header-row"));
}

#[test]
#[ignore = "slow"]
fn correct_file_is_loaded_although_a_row_resembles_a_header_or_a_total() {
    let node = Node::start();
    let settings = [("name", "Alice"), ("age", "30"), ("city", "Paris")];
    node.loads(("settings.csv", "name,Alice\nage,30\ncity,Paris\n"), "", Ok(&settings));
    let numbers = [("host", "db"), ("port", "1"), ("size", "2")];
    node.loads(("numbers.txt", "host,db\nport,1\nsize,2\n"), "", Ok(&numbers));
    node.loads(("string.txt", "greeting,\"hello\"\n"), "", Ok(&[("greeting", "\"hello\"")]));
    let counters = [("ok", "9"), ("failed", "3"), ("total", "12")];
    node.loads(("counters.csv", "ok,9\nfailed,3\ntotal,12\n"), "", Ok(&counters));
    node.loads(("changes.csv", "7,a\n8,b\n7,c\n"), "", Ok(&[("7", "c"), ("8", "b")]));
    let by_id = "--key-column id --value-column n";
    node.loads(("twice.csv", "id,n\n7,1\n7,1\n"), by_id, Ok(&[("7", "1")]));
    let glossary = ("glossary.csv", "key,en,de\nkey,Key,Taste\nid,de,en\n");
    node.loads(
        glossary,
        "--key-column key --value-column de",
        Ok(&[("key", "Taste"), ("id", "en")]),
    );
}

// A header with a unit such as `price/kg` was stored as a record, without a notice.
#[test]
fn header_is_recognised_if_a_later_name_has_a_slash() {
    let node = Node::start();
    node.loads(("unit.csv", "name,price/kg\ntea,2\nmilk,3\n"), "", Err("--header-row"));
    let rows = [("db/host", "alpha"), ("db/port", "1"), ("db/pool", "2")];
    node.loads(("paths.csv", "db/host,alpha\ndb/port,1\ndb/pool,2\n"), "", Ok(&rows));
}

#[test]
#[ignore = "slow"]
fn ambiguous_value_is_refused_and_changes_nothing() {
    let node = Node::with_events(5);
    node.done("put k kept");
    for line in [
        "collection create days --retention 7",
        "collection create megabytes --retention 500M",
        "put k v --ttl 30M",
        "put k v --ttl 0",
        "put k v --ttl 101y",
        "consume events --exit-at-end --until $(date +%s)",
        "scan --from z --to a --reverse",
        "scan events",
    ] {
        node.exits(&format!("prkdb {line}"), 2, &[]);
    }
    assert_eq!(node.done("scan -f %k=%v"), "k=kept");
    assert_eq!(node.done("scan --from z --to a -f %k"), "");
}

// The error did not name the option that accepts such a record.
#[test]
fn record_with_most_names_of_the_columns_is_loaded_with_the_option_of_its_error() {
    let node = Node::start();
    let text = "name,label,type\nlabel,Name,text\n";
    let columns = "--key-column name --value-column label";
    node.loads(("refused.csv", text), columns, Err("--ragged-rows"));
    node.loads(("loaded.csv", text), &format!("{columns} --ragged-rows"), Ok(&[("label", "Name")]));
}

#[test]
fn diff_needs_a_mode_for_a_copy_that_has_lost_events() {
    let node = Node::start();
    for (name, text) in [("orders", "7,placed\n7,paid\n7,shipped\n"), ("copy", "7,shipped\n")] {
        node.write(name, text);
        node.done(&format!("produce {name} {name} --create --format delimited"));
    }
    node.exits("prkdb diff orders copy", 2, &["--keys"]);
    node.exits("prkdb diff orders copy --keys", 0, &[]);
}

#[test]
fn lock_fails_for_an_ordinary_value_and_for_a_deleted_key() {
    let node = Node::start();
    node.done("put report text");
    node.exits("prkdb lock report --wait 0 --conflict-exit-code 0 -- true", 7, &[]);
    node.exits("prkdb lock deploy --ttl 10m -- prkdb delete deploy", 5, &[]);
}

// The copy counted as a held lock, so jobs were skipped until it expired.
#[test]
fn copy_of_a_lock_with_a_longer_time_to_live_is_not_a_lock() {
    let node = Node::start();
    node.exits("prkdb lock job --ttl 5m -- sh -c 'prkdb get job > held'", 0, &[]);
    node.done("put job --value-file held --ttl 1h");
    node.exits("prkdb lock job --wait 0 --conflict-exit-code 0 -- true", 7, &["not a lock"]);
}

#[test]
fn revert_does_not_restore_a_lock_whose_holder_has_exited() {
    let node = Node::start();
    let put = node.exits("prkdb lock job --ttl 5m -- sh -c 'prkdb put job wrong'", 5, &[]);
    let history = node.done("get job --history --columns value,writer --no-headers -o csv");
    let wrong = history.lines().find_map(|line| line.strip_prefix("wrong,"));
    node.done(&format!("revert {} --restart-ttl --yes", wrong.expect(&put.stderr)));
    assert_eq!(node.run("get job").code, 3);
}

#[test]
#[ignore = "slow"]
fn command_reaches_only_the_named_cluster() {
    let (usual, other) = (Node::start(), Node::start());
    let profile = format!("[profiles.other]\nservers = ['{}']", other.address);
    usual.exits(&format!("echo \"{profile}\" >> config/prkdb/config.toml"), 0, &[]);
    let against = format!("PRKDB_SERVER={} prkdb --profile other put k 1", usual.address);
    usual.exits(&against, 2, &["PRKDB_SERVER"]);
    usual.exits("prkdb --profile other lock job -- prkdb put k 1", 2, &["PRKDB_PROFILE"]);
    assert!(usual.pairs("default").is_empty());
    usual.exits("PRKDB_PROFILE=other prkdb lock job -- prkdb put k 1", 0, &[]);
    assert_eq!(other.done("scan -f %k"), "k");
    usual.done("collection create locks");
    let alias = usual.address.replace("127.0.0.1", "localhost");
    usual.exits(&format!("prkdb --server {alias} lock -c locks job -- prkdb put k 2"), 0, &[]);
    let variable = format!("PRKDB_SERVER={} prkdb", other.address);
    usual.exits(&format!("{variable} get k -c missing"), 3, &[&variable]);
}

/// Returns whether a spreadsheet that splits `text` at `separator` could run one of its cells.
fn has_formula(text: &str, separator: u8) -> bool {
    let mut reader = csv::ReaderBuilder::new();
    reader.delimiter(separator).has_headers(false).flexible(true);
    reader.from_reader(text.as_bytes()).records().any(|row| {
        row.unwrap().iter().map(|cell| cell.trim_start_matches([' ', '"'])).any(|cell| {
            // With another separator than the comma, the rest of the row follows a number.
            let start = cell.split([',', '"']).next().unwrap();
            let is_harmless = start.chars().count() == 1 || start.trim_end().parse::<f64>().is_ok();
            cell.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) && !is_harmless
        })
    })
}

#[test]
#[ignore = "slow"]
fn any_keys_and_values_survive_csv_and_no_cell_begins_a_formula() {
    const PIECES: &[&str] = &[
        "=",
        "+",
        "-",
        "@",
        "＝",
        "－",
        "'",
        "\u{2060}",
        "'\u{2060}",
        "\"",
        ";",
        ",",
        "\t",
        "\n",
        "\r",
        " ",
        "1",
        "a",
        "sep=",
        "\\",
        "\u{feff}",
    ];
    let piece = prop_oneof![
        9 => sample::select(PIECES).prop_map(str::to_owned),
        1 => any::<char>().prop_map(String::from),
    ];
    let text = |least| collection::vec(piece.clone(), least..6).prop_map(|pieces| pieces.concat());
    let node = Node::start();
    let config = ProptestConfig {
        cases: 8,
        max_shrink_iters: 20,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let rounds = std::cell::Cell::new(0);
    let round_trip = |data: BTreeMap<String, String>| {
        let round = rounds.replace(rounds.get() + 1);
        let rows = data.iter().map(|(key, value)| json!({"key": key, "value": value}).to_string());
        node.write("rows.jsonl", rows.collect::<Vec<_>>().join("\n"));
        node.done(&format!("collection create a{round}"));
        node.done(&format!("collection create b{round}"));
        node.done(&format!("batch-put -c a{round} rows.jsonl"));
        let dump = node.run(&format!("scan -c a{round} -o csv")).text();
        prop_assert!(!b",;\t".iter().any(|separator| has_formula(&dump, *separator)), "{dump:?}");
        node.write("dump.csv", &dump);
        let loaded = node
            .run(&format!("batch-put -c b{round} dump.csv --key-column key --value-column value"));
        prop_assert_eq!(loaded.code, 0, "{}", loaded.stderr);
        prop_assert_eq!(node.pairs(&format!("b{round}")), data);
        Ok(())
    };
    let data = collection::btree_map(text(1), text(0), 1..500);
    TestRunner::new(config).run(&data, round_trip).unwrap();
}

#[test]
fn csv_has_exact_cells_on_request_and_one_warning_names_that_option() {
    let node = Node::start();
    node.write("rows", "a,=1+1\nb,-5\nc,@x\n");
    node.done("batch-put rows");
    let line = "prkdb scan -o csv --columns key,value --no-headers";
    let escaped = node.exits(line, 0, &[]);
    assert_eq!(escaped.stderr.matches("--no-escape-formulas").count(), 1);
    assert_eq!(escaped.text(), "a,'\u{2060}=1+1\nb,-5\nc,'\u{2060}@x\n");
    assert_eq!(node.shell(&format!("{line} --escape-formulas")).stdout, escaped.stdout);
    let exact = node.shell(&format!("{line} --no-escape-formulas"));
    assert_eq!((exact.text().as_str(), exact.stderr.as_str()), ("a,=1+1\nb,-5\nc,@x\n", ""));
}

#[test]
fn revert_of_a_period_takes_back_an_expire() {
    let node = Node::start();
    node.done("put customer Ada");
    let script = "sleep 0.1; start=@$(date +%s%3N); prkdb expire customer --in 1h; sleep 0.1; \
                  prkdb revert --between $start -0s --yes";
    node.exits(script, 0, &[]);
    assert_eq!(node.done("ttl customer"), "-\n");
}

#[test]
fn restore_point_is_not_printed_for_a_file_that_does_not_open() {
    let failed = Node::start().run("batch-put missing.csv --restore-point");
    assert!(failed.code != 0 && failed.stderr.lines().count() == 1, "{}", failed.stderr);
    assert!(failed.stderr.contains("missing.csv"), "{}", failed.stderr);
}
