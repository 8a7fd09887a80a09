//! The archive of one node when options are forgotten, the store fails, or a restore is interrupted.

use std::{
    fs,
    io::BufRead as _,
    process::{Command, Stdio},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use prkdb_testkit::{Process, wait_until};
use serde_json::Value;

use crate::{
    archive::{Vault, has_reason, json, ok, stopped, sync},
    serve::Node,
    support::Home,
};

/// A node started a new archive in a directory that was not mounted, and reported nothing.
#[test]
#[ignore = "slow"]
fn missing_folder_is_reported_until_it_returns_or_is_accepted() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    ok(&node, "put price first");
    let first = sync(&node);
    let home = node.killed();
    let unmounted = vault.dir().with_extension("unmounted");
    fs::rename(vault.dir(), &unmounted).unwrap();
    let node = vault.start(home, &[]);
    let said = node.run("archive sync --timeout 60s");
    assert!(said.code == 7 && said.stderr.contains("prkdb archive accept"), "{}", said.stderr);
    assert!(has_reason(&node, "archive_damaged") && !has_reason(&node, "archive_conflict"));
    assert!(!vault.dir().exists());

    fs::rename(&unmounted, vault.dir()).unwrap();
    sync(&node);
    assert!(!has_reason(&node, "archive_damaged"));
    ok(&node, &format!("archive restore {} --data-dir r --dry-run --at {first}", vault.url()));

    fs::rename(vault.dir(), &unmounted).unwrap();
    ok(&node, "put price second");
    ok(&node, "archive accept --timeout 60s");
    assert!(!has_reason(&node, "archive_damaged"));
    assert_eq!(ok(&vault.restored(""), "get price").trim(), "second");
}

/// A start without `--archive-window` stored the default of seven days, and deleted the older restore points.
#[test]
#[ignore = "slow"]
fn stored_window_applies_when_the_option_is_missing() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-window", "30d"]);
    sync(&node);
    let node = Node::start_with(node.killed(), &["--archive", "none"]);
    wait_until("the archive has ended", || {
        node.run("archive sync").stderr.contains("has no archive")
    });
    let mut home = node.killed();
    for _ in 0..2 {
        let node = vault.start(home, &[]);
        sync(&node);
        home = node.killed();
    }
    let restored = vault.start(vault.restored("").killed(), &[]);
    sync(&restored);
    for home in [home, restored.killed()] {
        // The conflict of a node without the option shows the stored settings.
        let status = json(&Node::start_in(home), "status --fail-on never").to_string();
        assert!(status.contains("--archive-window 2592000s"), "{status}");
    }
}

/// Each restart or election set the lag to 0 while the store was still unavailable.
#[test]
#[ignore = "slow"]
fn outage_keeps_its_lag_across_a_restart_and_leaves_a_gap() {
    let vault = Vault::new();
    let options = ["--archive-interval", "100ms"];
    let node = vault.start(Home::new(), &options);
    let last = sync(&node);
    fs::rename(vault.dir(), vault.dir().with_extension("away")).unwrap();
    ok(&node, "put unarchived 1");
    let archive = |node: &Node| json(node, "status --fail-on never")["archive"].clone();
    wait_until("the lag grows", || archive(&node)["lag_ms"].as_u64() > Some(3000));
    assert!(node.run("archive list").stderr.contains("may not have the writes of the last"));
    // The second round begins after the first one has stored the lag.
    (0..2).for_each(|_| assert_eq!(node.run("archive sync").code, 7));
    let node = vault.start(stopped(node), &options);
    wait_until("the node reports its archive", || !archive(&node).is_null());
    let shown = archive(&node);
    assert!(shown["lag_ms"].as_u64() >= Some(3000), "{shown}");
    assert!(shown["to"].as_str() >= Some(last.as_str()), "{shown}");

    // A restore to a moment of the outage would not have the write.
    let moment = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    fs::rename(vault.dir().with_extension("away"), vault.dir()).unwrap();
    let (end, url) = (sync(&node), vault.url());
    let said = node.run(&format!("archive restore {url} --data-dir r --dry-run --at {moment}"));
    assert!(said.code == 3 && said.stderr.contains("has a gap from"), "{}", said.stderr);
    let hint = said.stderr.split_once("hint: ").unwrap().1;
    for (rest, has_write) in hint.split("--at ").skip(1).zip([false, true]) {
        let restored = vault.restored(&format!("--at {}", rest.split(' ').next().unwrap()));
        assert_eq!(restored.run("get unarchived").code == 0, has_write, "{rest}");
    }
    let gaps = json(&node, &format!("archive list {url}"))["items"][0]["gaps"].clone();
    let ends_in_time = |gap: &Value| gap.as_str().unwrap().split('/').nth(1) <= Some(end.as_str());
    assert!(gaps.as_array().unwrap().iter().any(ends_in_time), "{gaps}");
}

/// With `--pause-retention`, all restore points had the time of the last earlier write.
#[test]
#[ignore = "slow"]
fn restore_gives_the_requested_moment_when_retention_is_paused() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    ok(&node, "put price old");
    let node = vault.start(node.killed(), &["--pause-retention"]);
    ok(&node, "put price good");
    sync(&node);
    let moment = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    ok(&node, "put price mistake");
    sync(&node);
    assert_eq!(ok(&vault.restored(&format!("--at {moment}")), "get price").trim(), "good");
    assert!(vault.refused(2, &format!("--at {}", moment + 7_200_000)).contains("--time local"));
    let slightly_ahead = format!("--at {}", moment + 30_000);
    ok(&node, &format!("archive restore {} --data-dir r --dry-run {slightly_ahead}", vault.url()));
}

/// The hidden directory of a killed restore made the same command refuse the volume, and a partial copy had the final name.
#[test]
#[ignore = "slow"]
fn restore_removes_what_a_killed_restore_has_left() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    ok(&node, "put k v");
    sync(&node);
    let (url, volume) = (vault.url(), node.home.dir.path().join("volume"));
    let left = volume.join(".prkdb-restore-a1b2c3/data");
    fs::create_dir_all(&left).unwrap();
    ok(&node, &format!("archive restore {url} --data-dir volume --dry-run"));
    assert!(left.exists());
    ok(&node, &format!("archive restore {url} --data-dir volume"));
    assert!(!left.parent().unwrap().exists());

    ok(&node, "collection create copy.restoring-0123abcd");
    let line = format!("archive restore {url} --collection default --as copy");
    assert_eq!(node.run(&format!("{line} --data-dir drill")).code, 2);
    ok(&node, &line);
    assert_eq!(ok(&node, "collection list --no-headers --columns name"), "copy\ndefault\n");
}

#[test]
fn restore_waits_for_an_unavailable_store_until_its_timeout() {
    let home = Home::new();
    let restore = |timeout: &str| {
        let mut restore = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), home.dir.path());
        restore.args("archive restore s3://b/p --data-dir d --timeout".split(' ')).arg(timeout);
        restore.envs([
            ("AWS_ACCESS_KEY_ID", "made-up"),
            ("AWS_SECRET_ACCESS_KEY", "made-up"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ]);
        Process::spawn(restore.stderr(Stdio::piped()))
    };
    let (code, stderr) = restore("1s").wait_with_stderr();
    assert!(code == Some(4) && stderr.contains("the store has been unavailable"), "{stderr}");

    // On a busy machine, the first attempt can use up a short timeout, so that the command never starts to wait.
    let mut waiting = restore("100s");
    let notice = waiting.take_stderr().lines().next().unwrap().unwrap();
    assert!(notice.contains("the store is unavailable"), "{notice}");
}

#[test]
#[ignore = "slow"]
fn wrong_load_is_undone_from_the_restore_point_that_it_reports() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "1h"]);
    node.write("right.csv", "a,1\nb,2\n");
    node.write("wrong.csv", "b,wrong\nc,wrong\n");
    ok(&node, "collection create prices");
    let first = sync(&node);
    let said = node.run("batch-put -c prices right.csv --format delimited");
    assert!(said.stderr.contains(&format!("before this change is {first}")), "{}", said.stderr);
    let said = node.run("batch-put -c prices wrong.csv --format delimited --restore-point");
    let at = said.stderr.lines().find_map(|line| line.split("--at ").nth(1)).unwrap();

    ok(&node, &format!("archive restore --collection prices --as prices-before --at {at}"));
    node.write("before.jsonl", ok(&node, "scan -c prices-before -o ndjson"));
    node.write("added.jsonl", "{\"key\":\"c\",\"value\":null}\n");
    ok(&node, "batch-put -c prices --format jsonl before.jsonl");
    ok(&node, "batch-put -c prices --format jsonl added.jsonl");
    assert_eq!(ok(&node, "scan -c prices --no-headers --columns key,value"), "a\t1\nb\t2\n");

    for (line, is_reported) in [
        ("delete -c prices-before --prefix b --yes", true),
        ("collection alter prices-before --retention 2d", true),
        ("collection alter prices-before --retention 3d", false),
    ] {
        let said = node.run(line);
        assert_eq!((said.code, said.stderr.contains("newest restore point")), (0, is_reported));
    }
}

/// A change ran with only a warning if `--restore-point` could not take a point.
#[test]
#[ignore = "slow"]
fn change_is_refused_until_its_restore_point_can_be_taken() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "1h"]);
    node.write("f.csv", "key,value\nk,new\n");
    ok(&node, "collection create c --partitions 1");
    sync(&node);
    let away = vault.dir().with_extension("away");
    fs::rename(vault.dir(), &away).unwrap();
    ok(&node, "put -c c k old");
    let load = "batch-put -c c f.csv --header-row --key-column key --value-column value";
    let changes: [&str; 5] = [
        &format!("{load} --sync --max-update 1"),
        &format!("{load} --atomic"),
        load,
        "delete -c c --prefix k --yes",
        "collection alter c --ttl 1h",
    ];
    let state = || ok(&node, "scan -c c") + &ok(&node, "export");
    let before = state();
    for change in changes {
        let said = node.run(&format!("{change} --restore-point"));
        assert!(said.code == 7 && said.stderr.contains("omit --restore-point"), "{}", said.stderr);
    }
    assert_eq!(state(), before);

    fs::rename(&away, vault.dir()).unwrap();
    for change in changes {
        let said = node.run(&format!("{change} --restore-point"));
        assert!(said.code == 0 && said.stderr.contains("the earlier state"), "{}", said.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn resumed_load_prints_only_the_restore_point_of_its_first_run() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "1h"]);
    let load = |rows: &str, options: &str| {
        node.write("f.txt", rows);
        let said = node.run(&format!("batch-put -c c f.txt --checkpoint c.json {options}"));
        let at = said.stderr.lines().find_map(|line| line.split("--at ").nth(1)).map(String::from);
        assert!(!options.contains("--resume") || !said.stderr.contains("newest restore point"));
        (said.code, at)
    };
    ok(&node, "collection create c");
    ok(&node, "put -c c a old");
    let (code, at) = load("a,new\nbad\n", "--restore-point");
    assert!(code == 8 && at.is_some(), "{code}");
    assert_eq!(load("a,new\nb,new\nbad\n", "--resume --restore-point"), (8, at.clone()));
    assert_eq!(load("a,new\nb,new\nc,new\n", "--resume"), (0, at.clone()));
    ok(&node, &format!("archive restore --collection c --as before --at {}", at.unwrap()));
    assert_eq!(ok(&node, "scan -c before --no-headers --columns key,value"), "a\told\n");

    assert_eq!(load("d,new\nbad\n", ""), (8, None));
    assert_eq!(load("d,new\ne,new\n", "--resume --restore-point"), (7, None));
    assert_eq!(node.run("get -c c e").code, 3);
    assert_eq!(load("d,new\ne,new\n", "--resume"), (0, None));
}

#[test]
#[ignore = "slow"]
fn verify_since_lists_the_periods_that_damage_has_left() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "1h"]);
    let before = sync(&node);
    let known = vault.objects("log");
    ok(&node, "put k lost");
    let lost = sync(&node);
    for (_, path) in vault.objects("log").iter().filter(|object| !known.contains(object)) {
        fs::remove_file(path).unwrap();
    }
    let after =
        json(&node, "archive sync --base --timeout 60s")["time"].as_str().unwrap().to_owned();
    let said = node.run("archive verify --since 2020-01-01 -o json");
    assert_eq!(said.code, 12, "{}", said.stderr);
    let periods: Value = serde_json::from_str(&said.text()).unwrap();
    let is_listed = |time: &str| {
        let mut all = periods["items"].as_array().unwrap().iter();
        all.any(|it| (it["from"].as_str()..=it["to"].as_str()).contains(&Some(time)))
    };
    assert_eq!([&before, &lost, &after].map(|time| is_listed(time)), [true, false, true]);
    ok(&node, &format!("archive verify --since {after}"));
}

/// Failing base backups and sweeps appeared only in the log.
#[test]
#[ignore = "slow"]
fn failing_background_work_is_reported_until_it_succeeds() {
    let vault = Vault::new();
    let options = ["--archive-interval", "100ms", "--archive-window", "1s"];
    let node = vault.start(Home::new(), &options);
    sync(&node);
    let bases = fs::read_dir(vault.dir()).unwrap().next().unwrap().unwrap().path().join("base");
    let is_reported = |node: &Node, words: &str| {
        let status = json(node, "status --fail-on never");
        let mut reasons = status["reasons"].as_array().unwrap().iter();
        reasons
            .any(|it| it["code"] == "archive_failing" && it["message"].to_string().contains(words))
    };

    // Not even root can list a directory whose path is too long.
    let (deep, next) = (vault.dir().with_extension("deep"), vault.dir().with_extension("next"));
    fs::create_dir(&deep).unwrap();
    for _ in 0..20 {
        fs::create_dir(&next).unwrap();
        fs::rename(&deep, next.join("x".repeat(250))).unwrap();
        fs::rename(&next, &deep).unwrap();
    }
    fs::rename(&deep, bases.join("deep")).unwrap();
    wait_until("the sweep is reported", || {
        ok(&node, "put k v");
        is_reported(&node, "deleting old objects")
    });
    fs::rename(bases.join("deep"), &deep).unwrap();
    wait_until("the sweep succeeds", || !has_reason(&node, "archive_failing"));

    let home = node.killed();
    fs::remove_dir_all(bases.join("1")).unwrap();
    std::os::unix::fs::symlink("nowhere", bases.join("1")).unwrap();
    let node = vault.start(home, &options);
    wait_until("the base backup is reported", || is_reported(&node, "base backup of shard 1"));
    assert!(ok(&node, "metrics --match archive_failed").contains("base"));
    fs::remove_file(bases.join("1")).unwrap();
    sync(&node);
    assert!(!is_reported(&node, "base backup"));
}

/// The writer's memory of its last restore point hid the gap in a store that no longer had that point.
#[test]
#[ignore = "slow"]
fn store_that_was_set_back_is_reported_and_has_a_gap() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "100ms"]);
    sync(&node);
    let before = vault.objects("journal");
    ok(&node, "put k lost");
    let written = Instant::now();
    wait_until("the write is older than a gap's delay", || {
        written.elapsed() > Duration::from_secs(2)
    });
    sync(&node);
    // The newest page has the lowest name, and is removed last.
    let mut pages = vault.objects("journal");
    pages.retain(|page| !before.contains(page));
    pages.sort_by(|one, other| other.1.cmp(&one.1));
    for (_, path) in pages {
        fs::remove_file(path).unwrap();
    }
    sync(&node);
    assert!(has_reason(&node, "archive_damaged"));
    assert_ne!(json(&node, "archive list")["items"][0]["gaps"], serde_json::json!([]));
}

/// Without a command, the writer continued from the page in its memory, and its later restore points could not be restored.
#[test]
#[ignore = "slow"]
fn ordinary_round_notices_a_store_that_was_replaced() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "100ms"]);
    let exchange = |away: &str, back: &str| {
        fs::rename(vault.dir(), vault.dir().with_extension(away)).unwrap();
        fs::rename(vault.dir().with_extension(back), vault.dir()).unwrap();
    };
    ok(&node, "put k first");
    let first = sync(&node);
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-a")
            .arg(vault.dir())
            .arg(vault.dir().with_extension("old"))
            .status()
            .unwrap()
            .success()
    );
    ok(&node, "put k second");
    sync(&node);
    exchange("new", "old");
    ok(&node, "put k third");
    wait_until("the earlier copy is reported", || has_reason(&node, "archive_damaged"));
    sync(&node);
    assert_eq!(ok(&vault.restored(""), "get k").trim(), "third");

    // A lost mount returns after another archive was accepted, which has more pages by then.
    let pages = vault.objects("journal").len();
    fs::rename(vault.dir(), vault.dir().with_extension("original")).unwrap();
    ok(&node, "archive accept --timeout 60s");
    while vault.objects("journal").len() <= pages + 1 {
        ok(&node, "put k other");
        sync(&node);
    }
    exchange("other", "original");
    let objects = vault.objects("archive").len();
    ok(&node, "put k last");
    wait_until("the other folder is reported", || {
        json(&node, "status --fail-on never").to_string().contains("is not the one")
    });
    assert_eq!(vault.objects("archive").len(), objects);
    ok(&node, "archive accept --timeout 60s");
    ok(&node, "archive verify");
    assert_eq!(ok(&vault.restored(&format!("--at {first}")), "get k").trim(), "first");
}
