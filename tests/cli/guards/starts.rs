//! Starts on copied, empty or misplaced directories, and with a wrong time.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::symlink,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use prkdb_testkit::{Process, free_addresses, wait_until};

use crate::{
    archive::{Vault, stopped, sync},
    serve::Node,
    support::{Home, NOBODY, said},
};

const AFTER_JUMP: &str = "more than 30 days after the last run";

/// Sets the time in the file `LAST_RUN` to some days from now.
fn set_last_run(home: &Home, days: i64) {
    let now_ms = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis());
    let line = fs::read_to_string(home.file("d/LAST_RUN")).unwrap();
    let rest = line.trim_start_matches(|it: char| it.is_ascii_digit());
    let time_ms = now_ms.unwrap() + days * 86_400_000;
    fs::write(home.file("d/LAST_RUN"), format!("{time_ms}{rest}")).unwrap();
}

/// Makes the next start see a time that is 40 days after the last run and after all entries of the logs.
fn advance_clock(home: &Home) {
    fs::write(home.file("d/CLOCK"), (-40 * 86_400_000_i64).to_string()).unwrap();
}

fn shell(home: &Home, script: &str) {
    let status = Command::new("sh").args(["-c", script]).current_dir(home.file("")).status();
    assert!(status.unwrap().success(), "{script}");
}

/// Replaces the data directory with a copy of another directory.
fn copy_back(home: &Home) {
    shell(home, "rm -rf d && cp -a original d");
    // The file system of the test may have no birth times.
    if !home.file("d/BIRTH").exists() {
        fs::write(home.file("d/BIRTH"), "").unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn only_voter_starts_on_a_copy_only_after_a_decision() {
    let node = Node::start();
    let first = node.next_offset("a");
    let home = node.killed();
    fs::rename(home.file("d"), home.file("original")).unwrap();
    copy_back(&home);
    (0..2).for_each(|_| home.refuses("", 7, "is a copy of a data directory"));

    fs::remove_file(home.file("d/BIRTH")).unwrap();
    let moved = Node::start_in(home);
    let second = moved.next_offset("a");
    assert_eq!(second, first + 1, "a move leaves no gap");

    let home = moved.killed();
    copy_back(&home);
    let node = Node::start_in(Node::start_with(home, &["--trust-log"]).killed());
    assert!(node.next_offset("a") > second);
}

#[test]
fn empty_node_waits_for_init_if_its_archive_has_a_cluster() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    node.done("put old v");
    sync(&node);
    let home = node.lost();
    let mut process = home.waits(&["--archive", &vault.url()], "already has a cluster");
    assert!(home.run("init --data-dir d").text().contains("may bootstrap"));
    let address = process.ready();
    home.ends(3, &format!("get old -s {address}"));
    assert!(home.run("init --data-dir d").text().contains("nothing was changed"));
    assert!(!home.file("d/INIT").exists());
}

#[test]
#[ignore = "slow"]
fn node_refuses_an_empty_directory_beside_the_one_with_its_data() {
    let home = Node::start().killed();
    fs::write(home.file("s.toml"), "data_dir = 'd'").unwrap();
    let check = |dir| {
        said(home.command(["serve", "--check", "--config", "s.toml"]).env("PRKDB_DATA_DIR", dir))
    };
    let refused = check("other");
    assert!(refused.code == 2 && refused.stderr.contains("which is empty"), "{}", refused.stderr);
    assert_eq!(check("d").code, 0);
    fs::write(home.file("s.toml"), "data_dir = 'new'").unwrap();
    assert_eq!(check("./new").code, 0);
    let refused = home.ends(2, "serve --listen 127.0.0.1:0 --http none --data-dir d/node");
    assert!(refused.contains("inside the data directory") && !home.file("d/node").exists());
    fs::create_dir(home.file("d/inner")).unwrap();
    symlink("d/inner", home.file("link")).unwrap();
    home.ends(2, "serve --check --data-dir link");
    fs::create_dir(home.file("outer")).unwrap();
    symlink("../outer", home.file("d/link")).unwrap();
    home.ends(0, "serve --check --data-dir d/link");
    let mut beside =
        prkdb_testkit::serve(env!("CARGO_BIN_EXE_prkdb"), &home.file(""), &home.file("log"));
    beside.args(["--listen", "127.0.0.1:0", "--http", "none", "--data-dir", "d/../beside"]);
    Process::spawn(&mut beside).ready();
}

#[test]
fn node_that_has_always_been_alone_refuses_to_join_a_silent_address() {
    Node::start().killed().refuses(&format!("--join {NOBODY}"), 7, "--join");
}

#[test]
fn recent_entries_of_the_log_outweigh_an_outdated_time_of_the_last_run() {
    let node = Node::start();
    node.done("collection create a --retention 7d");
    node.done("put -c a k v");
    let home = node.killed();
    set_last_run(&home, -40);
    Node::start_in(home).done("get -c a k");
}

#[test]
fn restored_node_waits_while_its_clock_is_behind_the_backup() {
    let node = Node::start();
    node.done("backup create b");
    let home = node.lost();
    home.ends(0, "backup restore b --data-dir d");
    set_last_run(&home, 1);
    let mut process = home.waits(&[], "is behind the restored backup");
    set_last_run(&home, 0);
    process.ready();
}

#[test]
fn file_that_changes_while_the_node_waits_is_reloaded_when_it_is_ready() {
    let home = Home::new();
    fs::write(home.file("s.toml"), "").unwrap();
    let options = ["--config", "s.toml", "--advertise", "db.invalid:9090", "--allow-insecure"];
    let mut process = home.waits(&options, "prkdb init");
    fs::write(home.file("s.toml"), "log_level = 'info'").unwrap();
    home.ends(0, "init --data-dir d");
    process.ready();
    let log = || fs::read_to_string(home.file("node.log")).unwrap();
    wait_until("the file is reloaded", || log().contains("configuration reloaded"));
}

#[test]
fn restored_node_that_waits_for_a_copy_of_shard_0_logs_the_damage() {
    let node = Node::start();
    node.done("backup create b");
    let home = node.lost();
    home.ends(0, "backup restore b --data-dir d");
    let mut files = fs::read_dir(home.file("d/shard-0000000000")).unwrap().flatten();
    let segment = files.find(|it| it.path().extension().is_some_and(|it| it == "log")).unwrap();
    fs::remove_file(segment.path()).unwrap();
    let (address, peers) = (free_addresses(1)[0].to_string(), format!("2={NOBODY}"));
    let options = ["--node-id", "1", "--peers", &peers];
    let _process = Process::spawn(&mut Node::command_at(home.dir.path(), &address, &options));
    let log = || fs::read_to_string(home.file("node.log")).unwrap();
    wait_until("the node waits", || log().contains("shard 0 is lost here"));
    assert!(log().contains(segment.file_name().to_str().unwrap()), "{}", log());
}

#[test]
#[ignore = "slow"]
fn old_backup_with_a_retention_waits_until_its_age_is_confirmed() {
    let node = Node::start();
    node.done("backup create without");
    node.done("collection create a --retention 7d");
    node.done("backup create with");
    let home = node.lost();
    home.ends(0, "backup restore without --data-dir d");
    set_last_run(&home, -8);
    let home = Node::start_in(home).lost();

    home.ends(0, "backup restore with --data-dir d");
    set_last_run(&home, -8);
    drop(home.waits(&[], "more than 7 days older"));
    let [own, other] = free_addresses(2).try_into().unwrap();
    let with_peers = format!("--node-id 1 --peers 1={own},2={other} --pause-retention");
    let with_peers: Vec<_> = with_peers.split(' ').collect();
    let refused = Node::command_at(home.dir.path(), &own.to_string(), &with_peers).status();
    assert_eq!(refused.unwrap().code(), Some(2));
    assert!(fs::read_to_string(home.file("node.log")).unwrap().contains("remove --peers"));
    let home = Node::start_with(home, &["--pause-retention"]).killed();
    let mut process = home.waits(&[], "more than 7 days older");
    fs::remove_file(home.file("d/LAST_RUN")).unwrap();
    process.ready();
    wait_until("the time is stored", || home.file("d/LAST_RUN").exists());
}

/// The node kept telling its peers that it was empty, so they bootstrapped a cluster without the restored data.
#[test]
#[ignore = "slow"]
fn waiting_node_exits_when_a_restore_fills_its_directory() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    node.done("put old v");
    sync(&node);
    node.done("backup create b");
    let home = node.lost();
    let mut process = home.waits(&["--archive", &vault.url()], "already has a cluster");
    home.ends(0, "backup restore b --data-dir d");
    assert_eq!(process.wait(), Some(13));
    assert!(fs::read_to_string(home.file("node.log")).unwrap().contains("and now has data"));
    assert_eq!(Node::start_in(home).done("get old").trim(), "v");
}

/// The node told its peers that it was empty, so they bootstrapped a cluster without its data.
#[test]
fn node_with_an_unreadable_directory_does_not_wait_for_its_peers() {
    let home = Node::start().killed();
    // Root may read any file, but not a directory in its place.
    fs::remove_file(home.file("d/IDENTITY")).unwrap();
    fs::create_dir(home.file("d/IDENTITY")).unwrap();
    let [own, other] = free_addresses(2).try_into().unwrap();
    let peers = ["--node-id", "1", "--peers", &format!("1={own},2={other}")];
    let mut process =
        Process::spawn(&mut Node::command_at(home.dir.path(), &own.to_string(), &peers));
    assert_eq!(process.wait(), Some(13));
}

#[test]
fn restore_that_finds_its_directory_filled_leaves_no_lock() {
    let node = Node::start();
    node.done("backup create b");
    let home = node.lost();
    fs::create_dir(home.file("d")).unwrap();
    assert!(Command::new("mkfifo").arg(home.file("pipe")).status().unwrap().success());
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), home.dir.path());
    let mut restore =
        Process::spawn(command.args(["backup", "restore", "pipe", "--data-dir", "d"]));
    // The restore opens its input after its first check of the directory.
    let mut pipe = fs::File::create(home.file("pipe")).unwrap();
    fs::write(home.file("d/other"), "").unwrap();
    pipe.write_all(&fs::read(home.file("b")).unwrap()).unwrap();
    drop(pipe);
    assert_ne!(restore.wait(), Some(0));
    let names = fs::read_dir(home.file("d")).unwrap().map(|it| it.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["other"]);
}

#[test]
#[ignore = "slow"]
fn clock_jump_delays_the_start_only_if_a_key_or_a_restore_point_could_expire() {
    let after_jump = |node: Node, line: &str| {
        node.done(line);
        let home = stopped(node);
        advance_clock(&home);
        home
    };
    Node::start_in(after_jump(Node::start(), "put k v")).done("get k");
    let home = after_jump(Node::start(), "put k v --ttl 1d");
    drop(home.waits(&[], AFTER_JUMP));
    let vault = Vault::new();
    let home = after_jump(vault.start(Home::new(), &[]), "archive sync");
    drop(home.waits(&["--archive", &vault.url()], AFTER_JUMP));
}

/// In a cluster, the replica of shard 0 can be behind the replicas of the data shards.
#[test]
#[ignore = "slow"]
fn clock_jump_delays_the_start_if_only_a_data_shard_knows_of_a_retention() {
    let home = stopped(Node::start());
    shell(&home, "cp -a d/shard-0000000000 outdated");
    let node = Node::start_in(home);
    for line in ["put k v", "collection create a --retention 7d", "put -c a k v"] {
        node.done(line);
    }
    let home = stopped(node);
    shell(&home, "rm -r d/shard-0000000000 && mv outdated d/shard-0000000000");
    advance_clock(&home);
    drop(home.waits(&[], AFTER_JUMP));
}

#[test]
fn quiet_init_prints_nothing() {
    let (empty, used) = (Home::new(), Node::start().killed());
    for home in [&empty, &used] {
        let said = home.run("init --data-dir d -q");
        assert_eq!((said.code, said.text().as_str(), said.stderr.as_str()), (0, "", ""));
    }
    assert_eq!([empty, used].map(|home| home.file("d/INIT").exists()), [true, false]);
}
