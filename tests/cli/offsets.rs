//! Where `reset-offset` leads: every destination at its edges, and the way back.

use std::fmt::Write as _;

use prkdb_testkit::wait_until;

use crate::{
    serve::Node,
    support::{Said, said},
    terminal::{end, start_with},
};

/// One record a day from June 1st on: five in partition 0, three in partition 1, none in partition 2.
fn with_days() -> Node {
    let node = Node::start();
    let mut lines = String::new();
    for (partition, days) in [(0, 5), (1, 3)] {
        for day in 1..=days {
            writeln!(
                lines,
                "{{\"partition\":{partition},\"value\":\"x\",\"timestamp\":\"2013-06-0{day}T00:00:00Z\"}}"
            )
            .unwrap();
        }
    }
    node.write("days.jsonl", lines);
    node.done("collection create t --partitions 3 --no-index");
    node.done("produce t days.jsonl");
    node
}

impl Node {
    /// Runs a line whose words may have spaces: `_` stands for one.
    fn reset(&self, line: &str) -> Said {
        let words = line.split_whitespace().map(|word| word.replace('_', " "));
        said(self.home.command(words).env("PRKDB_SERVER", &self.address))
    }

    /// Says where a reset of group `g` would lead, partition by partition, with what was clamped.
    fn planned(&self, destination: &str) -> String {
        let scope = if destination.contains("--topic") { "" } else { "--topic t" };
        let line = format!(
            "reset-offset g {scope} {destination} --dry-run --no-headers --columns partition,new,note"
        );
        let said = self.reset(&line);
        if said.code != 0 {
            return format!("exit {}", said.code);
        }
        let short = |line: &str| {
            let fields: Vec<&str> = line.split('\t').collect();
            let clamped = fields[2].strip_prefix("clamped from ").map(|from| format!("<{from}"));
            format!("{}:{}{}", fields[0], fields[1], clamped.unwrap_or_default())
        };
        said.text().lines().map(short).collect::<Vec<_>>().join(" ")
    }
}

#[test]
#[ignore = "slow"]
fn every_destination_leads_to_an_offset_that_is_there() {
    let node = with_days();
    // Partition 0 is committed before its beginning that is left, partition 1 is not, partition 2 is empty.
    node.write("at.csv", "t,0,1\nt,2,0\n");
    node.done("reset-offset g --from-file at.csv --allow-new");
    node.write("other.csv", "t,0,4\nt,1,2\n");
    node.done("reset-offset other --from-file other.csv --allow-new");
    node.done("collection truncate t --partition 0 --before 2 --drop-unread --yes");
    let cases = [
        ("--to-earliest", "0:2 1:0 2:0"),
        ("--to-latest", "0:5 1:3 2:0"),
        ("--to-current", "0:2<1 2:0"),
        ("--to-offset 0", "0:2<0 1:0 2:0"),
        ("--to-offset 3", "exit 7"),
        ("--to-offset 99", "exit 7"),
        ("--to-offset 3 --topic t:0-1", "0:3 1:3"),
        // From where the group is, which lies before the beginning.
        ("--shift-by 2 --topic t:0", "0:3"),
        ("--shift-by -1 --topic t:0", "0:2<0"),
        ("--shift-by -9 --topic t:0", "0:2<-8"),
        ("--shift-by 9 --topic t:0,2", "0:5<10 2:0<9"),
        ("--shift-by 1", "exit 7"),
        // Before the first record, on one, between two, on the last, after it.
        ("--to-datetime 2013-05-31", "0:2 1:0 2:0"),
        ("--to-datetime 2013-06-03T00:00:00Z", "0:2 1:2 2:0"),
        ("--to-datetime 2013-06-03T00:00:00.001Z", "0:3 1:3 2:0"),
        ("--to-datetime 2013-06-05", "0:4 1:3 2:0"),
        ("--to-datetime 2013-06-05T00:00:01Z", "0:5 1:3 2:0"),
        // One instant.
        ("--to-datetime 2013-06-04T05:45:00+05:45", "0:3 1:3 2:0"),
        ("--to-datetime 2013-06-03_20:30:00-03:30", "0:3 1:3 2:0"),
        ("--to-datetime 2013-06-04T05:45:00 --tz +05:45", "0:3 1:3 2:0"),
        ("--to-datetime 2013-06-04", "0:3 1:3 2:0"),
        ("--to-datetime @1370304000", "0:3 1:3 2:0"),
        ("--by-duration 1ms", "0:5 1:3 2:0"),
        ("--by-duration 36500d", "0:2 1:0 2:0"),
        ("--to-group other", "0:4 1:2 2:0"),
        ("--to-group nobody", "exit 3"),
        ("--to-datetime yesterday-ish", "exit 2"),
        ("--to-latest --topic t:3", "exit 3"),
        ("--to-latest --topic nothing", "exit 3"),
    ];
    let failed: Vec<String> = cases
        .iter()
        .filter_map(|(destination, expected)| {
            let planned = node.planned(destination);
            (planned != *expected).then(|| format!("{destination}: {planned}, not {expected}"))
        })
        .collect();
    assert!(failed.is_empty(), "{} of {} failed\n{}", failed.len(), cases.len(), failed.join("\n"));
    // Nothing of that was carried out.
    assert_eq!(node.planned("--to-current --topic t:2"), "2:0");
}

#[test]
fn reset_warns_of_a_copy_that_omits_records_and_of_an_undo_to_removed_records() {
    let node = with_days();
    let warnings = |line: &str| -> Vec<String> {
        let said = node.reset(line);
        assert_eq!(said.code, 0, "{}", said.stderr);
        said.stderr
            .lines()
            .filter_map(|it| it.strip_prefix("warning: "))
            .map(str::to_owned)
            .collect()
    };
    node.write("at.csv", "t,0,1\n");
    let undo = "reset-offset old --from-file at.csv --allow-new";
    assert!(warnings(undo).iter().all(|it| !it.contains("removed")));
    // Partition 2 is empty, so only partition 1 has records that the copy could skip.
    let copy = warnings("reset-offset new --to-group old --all-topics --allow-new --dry-run");
    assert!(
        copy.iter().any(|it| it.starts_with("group 'new' gets no offset in t/1, because")),
        "{copy:?}"
    );
    assert_eq!(
        warnings("reset-offset new --to-group old --topic t:0,2 --allow-new --dry-run"),
        [""; 0]
    );

    node.done("collection truncate t --partition 0 --before 2 --drop-unread --yes");
    let removed = warnings(&format!("{undo} --dry-run"));
    assert!(removed.iter().any(|it| it.contains("were removed from 't'")), "{removed:?}");
}

#[test]
#[ignore = "slow"]
fn a_reset_is_undone_by_the_file_it_wrote() {
    let node = with_days();
    node.write("at.csv", "t,0,1\n");
    node.done("reset-offset g --from-file at.csv --allow-new");
    let current = "consumer lag g --no-headers --columns partition,current";
    let before = "0\t1\n1\t-\n2\t-\n";
    assert_eq!(node.done(current), before);
    let said = node.reset("reset-offset g --topic t --to-latest --save-prior prior.csv");
    assert_eq!(said.code, 0, "{}", said.stderr);
    assert!(
        said.stderr.contains(&format!(
            "undo: PRKDB_SERVER={} prkdb reset-offset g --from-file prior.csv",
            node.address
        )),
        "{}",
        said.stderr
    );
    assert_eq!(node.done(current), "0\t5\n1\t3\n2\t0\n");
    // The file is not written over.
    let refused =
        node.reset("reset-offset g --topic t --to-latest --save-prior prior.csv --export plan.csv");
    assert!(refused.code == 7 && !refused.stderr.contains("undo:"), "{}", refused.stderr);
    assert!(!node.home.dir.path().join("plan.csv").exists());
    node.done("reset-offset g --from-file prior.csv");
    assert_eq!(node.done(current), before);
}

#[test]
fn a_plan_is_carried_out_on_what_it_was_made_of_or_not_at_all() {
    let node = with_days();
    node.write("at.csv", "t,0,1\nt,1,1\n");
    node.done("reset-offset g --from-file at.csv --allow-new");
    node.done("reset-offset g --topic t --to-latest --dry-run --export plan.json");
    node.write("at.csv", "t,1,2\n");
    node.done("reset-offset g --from-file at.csv");
    let said = node.reset("reset-offset g --from-file plan.json");
    assert_eq!(said.code, 7, "{}", said.stderr);
    assert!(said.stderr.contains("t/1 moved from 1 to 2"), "{}", said.stderr);
    let current = node.done("consumer lag g --no-headers --columns current");
    assert_eq!(current, "1\n2\n-\n", "all or nothing");
}

#[test]
#[ignore = "slow"]
fn who_is_not_known_is_not_made_by_a_typing_error() {
    let node = with_days();
    assert_eq!(node.reset("reset-offset g --topic t --to-latest").code, 3);
    node.done("reset-offset g --topic t --to-latest --allow-new");
    node.done("collection create u --partitions 1");
    assert_eq!(node.reset("reset-offset g --topic u --to-latest").code, 7);
    node.done("reset-offset g --topic u --to-latest --allow-new");
}

#[test]
#[ignore = "slow"]
fn what_other_commands_print_is_read_in_every_format() {
    let node = with_days();
    node.write("at.csv", "t,0,2\nt,1,1,\n");
    node.done("reset-offset g --from-file at.csv --allow-new");
    for command in [
        "consumer describe g",
        "consumer lag g",
        "reset-offset g --topic t:0-1 --to-current --dry-run",
    ] {
        for format in [
            "plain",
            "csv",
            "json",
            "ndjson",
            "json --json-int-strings",
            "ndjson --json-int-strings",
        ] {
            node.write("printed", node.done(&format!("{command} -o {format}")));
            node.done("reset-offset g --topic t --to-latest");
            // A plan in JSON is carried out on the offsets that it was made of.
            let is_plan = command.starts_with("reset") && format.contains("json");
            let said = node.run("reset-offset g --from-file printed");
            assert_eq!(
                said.code,
                if is_plan { 7 } else { 0 },
                "{command} -o {format}: {}",
                said.stderr
            );
            node.done("reset-offset g --from-file at.csv");
            let again = node.run("reset-offset g --from-file printed");
            assert_eq!(again.code, 0, "{command} -o {format}: {}", again.stderr);
            let offsets = node.done("consumer lag g --no-headers --columns current");
            assert!(offsets.starts_with("2\n1\n"), "{command} -o {format}: {offsets}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn what_is_consumed_or_scanned_with_integers_as_strings_is_stored_again() {
    let node = with_days();
    node.write("dump.jsonl", node.done("consume t --exit-at-end -o ndjson --json-int-strings"));
    node.done("collection create copy --partitions 3 --no-index");
    node.done("produce copy dump.jsonl");
    let read = |name: &str| {
        node.done(&format!("consume {name} --exit-at-end --columns partition,offset,timestamp"))
    };
    assert_eq!(read("copy"), read("t"));
    node.done("put k v --ttl 1h");
    node.write("scan.jsonl", node.done("scan -o ndjson --json-int-strings"));
    node.done("delete k");
    node.done("batch-put scan.jsonl");
    assert_eq!(node.done("get k"), "v\n");
}

#[test]
#[ignore = "slow"]
fn reset_prints_its_plan_and_its_undo_command() {
    let node = with_days();
    node.write("at.csv", "t,0,2\nt,1,1\n");
    node.done("reset-offset g --from-file at.csv --allow-new");
    let said =
        node.run("reset-offset g --topic t --to-latest --no-headers --columns partition,new");
    assert_eq!((said.code, said.text().as_str()), (0, "0\t5\n1\t3\n2\t0\n"), "{}", said.stderr);
    let undo = said.stderr.lines().next().unwrap().strip_prefix("undo: ").unwrap();
    let reset = format!("PRKDB_SERVER={} prkdb reset-offset g --from-file -", node.address);
    assert_eq!(undo, format!("printf 't,0,2\\nt,1,1\\nt,2,-\\n' | {reset}"));
    let line = undo.replace("prkdb", env!("CARGO_BIN_EXE_prkdb"));
    let undone = std::process::Command::new("bash")
        .args(["-c", &line])
        .env("PRKDB_SERVER", crate::support::NOBODY)
        .env("PRKDB_CONFIG", "none")
        .output()
        .unwrap();
    assert!(undone.status.success(), "{}", String::from_utf8_lossy(&undone.stderr));
    assert_eq!(node.done("consumer lag g --no-headers --columns current"), "2\n1\n-\n");
    let said = node.run("reset-offset g --topic t:0 --to-earliest");
    assert!(said.stderr.contains("reset 1 partition of group g (lag 3 -> 5)"), "{}", said.stderr);
    // One document has the plan and whether it was carried out.
    let printed = node.done("reset-offset g --topic t --to-latest -o json");
    let document: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(document["changed"], true);
    node.done("collection create wide --partitions 40");
    let said = node.run("reset-offset g --topic wide --to-latest --allow-new");
    assert!(said.stderr.contains(&format!("wide,39,-\\n' | {reset}")), "{}", said.stderr);
}

// A commit during the prompt used to be undone, while the command reported that nothing had changed.
#[test]
#[ignore = "slow"]
fn forced_reset_reports_what_it_has_applied() {
    let node = Node::start();
    node.write("line", "v\n");
    node.done("produce t line --create=1");
    node.done("consume t -g g --commit-on-write --from earliest --exit-at-end");
    for (target, applied, undo) in [
        ("--to-latest", "t/0: 2 -> 2", "are unchanged"),
        ("--to-offset=2", "t/0: 3 -> 2", "printf 't,0,3"),
    ] {
        let args = ["reset-offset", "g", "--topic=t", target, "--force-active"];
        let mut reset = start_with(node.home.dir.path(), &node.address, "xterm", &args);
        reset.exp_string("type its name to confirm").unwrap();
        node.done("produce t line");
        node.done("consume t -g g --commit-on-write --exit-at-end");
        reset.send("g\r").unwrap();
        reset.flush().unwrap();
        let (output, _) = end(reset);
        assert!(output.contains(applied) && output.contains(undo), "{output}");
        assert_eq!(output.contains("--force-active --confirm=g"), target != "--to-latest");
        assert_eq!(node.done("consumer lag g --no-headers --columns current"), "2\n");
    }
}

// The node can still apply a reset whose request a signal has cancelled.
#[test]
fn interrupted_reset_prints_its_undo_command() {
    let node = with_days();
    let line = "reset-offset g --topic t --to-latest --allow-new --force-active --save-prior prior";
    let args: Vec<_> = line.split(' ').collect();
    let mut reset = start_with(node.home.dir.path(), &node.address, "xterm", &args);
    reset.exp_string("type its name to confirm").unwrap();
    node.signal("STOP");
    reset.send("g\r").unwrap();
    reset.flush().unwrap();
    // The command does not handle a signal between writing this file and starting its request.
    wait_until("the offsets are saved", || node.home.dir.path().join("prior").exists());
    reset.process_mut().signal(rexpect::process::Signal::SIGTERM).unwrap();
    let (output, _) = end(reset);
    assert!(output.contains("reset-offset g --from-file prior"), "{output}");
}
