//! `prkdb lock`.

use std::{
    fs,
    iter::successors,
    process::{Command, Stdio},
};

use prkdb_testkit::{Process, wait_until};

use crate::{
    serve::Node,
    support::said,
    terminal::{end, start_with},
};

/// Writes the id of a child process that ignores SIGTERM to the file `pid`, and waits for that process.
const STUBBORN: &str = "trap '' TERM; sleep 1000 & echo $! > pid; wait";

#[test]
fn contenders_never_overlap_and_their_tokens_rise() {
    let node = Node::start();
    let script = "mkdir inside && echo $PRKDB_LOCK_TOKEN >> tokens && sleep 0.02 && rmdir inside";
    let mut contenders: Vec<_> =
        (0..6).map(|_| node.spawn_script("lock l --ttl 5m -- sh -c", script)).collect();
    assert!(contenders.iter_mut().all(|contender| contender.wait() == Some(0)));
    let tokens: Vec<u64> = node.words_in("tokens").iter().map(|it| it.parse().unwrap()).collect();
    assert!(tokens.len() == 6 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(node.run("get l").code, 3);
}

#[test]
#[ignore = "slow"]
fn input_arguments_signals_and_exit_code_pass_through() {
    let node = Node::start();
    let mut command = node.prepare("lock l -- /bin/sh -c");
    let passed =
        said(command.args([r#"read a; echo "$a $0"; exit 42"#, "$(x) *"]).write_stdin("in\n"));
    assert_eq!((passed.code, passed.text().as_str()), (42, "in $(x) *\n"));
    let script = "trap 'exit 9' USR1; kill -USR1 $PPID; while :; do sleep 0.1; done";
    assert_eq!(node.run_script("lock l -- sh -c", script).code, 9);
    assert_eq!(node.run_script("lock l -- sh -c", "kill -KILL $$").code, 137);
    assert_eq!(node.run("lock l -- no-such-program").code, 2);
    assert_eq!(node.run("get l").code, 3);
}

/// Runs a job under each wrapper, and checks that the next holder of the lock does not overlap with its worker.
///
/// The worker holds a file lock, and needs some time to exit after SIGTERM. The job fails when the file `NAME.fail` appears.
fn check_ending(end: impl Fn(&Node, &str, &mut Process)) {
    const JOB: &str = r#"
        exec 9> $1.file
        flock 9
        (trap "trap '' TERM; sleep 0.5; exit" TERM; echo $$ > $1.pid; while [ -e job ]; do sleep 0.2; done) &
        while [ -e job ] && [ ! -e $1.fail ]; do sleep 0.2; done
        exit 3"#;
    let node = Node::start();
    node.write("job", JOB);
    node.write("wrapper", "\"$@\"; exit $?");
    let wrappers = ["sh wrapper", "timeout 1000", "env -i timeout 1000", "setsid --wait"];
    let mut holders = Vec::new();
    for (number, wrapper) in wrappers.into_iter().enumerate() {
        let name = format!("l{number}");
        let mut holder =
            node.spawn_script(&format!("lock {name} --ttl 10s -- {wrapper} sh job"), &name);
        let _has_exited = node.process_in(&format!("{name}.pid"));
        end(&node, &name, &mut holder);
        let next =
            node.spawn_script(&format!("lock {name} -- flock --nonblock {name}.file"), "true");
        holders.push((wrapper, holder, next));
    }
    for (wrapper, _holder, mut next) in holders {
        assert_eq!(next.wait(), Some(0), "the worker under '{wrapper}' is still running");
    }
}

#[test]
#[ignore = "slow"]
fn job_is_gone_before_the_next_holder_if_its_command_fails() {
    check_ending(|node, name, _| node.write(&format!("{name}.fail"), ""));
}

#[test]
#[ignore = "slow"]
fn job_is_gone_before_the_next_holder_after_a_signal() {
    check_ending(|_, _, holder| holder.signal("TERM"));
}

#[test]
#[ignore = "slow"]
fn job_is_gone_when_its_holder_reports_the_loss_of_the_lock() {
    check_ending(|node, name, holder| {
        node.done(&format!("delete {name}"));
        assert_eq!(holder.wait(), Some(5));
    });
}

#[test]
#[ignore = "slow"]
fn job_is_gone_before_the_next_holder_if_its_holder_is_killed() {
    check_ending(|_, _, holder| _ = holder.kill());
}

#[test]
#[ignore = "slow"]
fn job_is_gone_before_the_next_holder_if_its_supervisor_is_killed() {
    check_ending(|node, name, holder| {
        let parent_of = |id: &String| {
            let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
            Some(status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned())
        };
        let mut ancestors = successors(node.words_in(&format!("{name}.pid")).pop(), parent_of);
        let supervisor = ancestors.find(|id| parent_of(id) == Some(holder.id().to_string()));
        let kill = format!("kill -KILL {}", supervisor.unwrap());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        assert_eq!(holder.wait(), Some(13));
    });
}

// `su` waits for a job in another session, as `setsid --fork --wait` does.
#[test]
fn job_in_another_session_is_stopped_although_its_parent_exits_first() {
    let node = Node::start();
    let script = "(sleep 1000 & echo $! > orphan); echo $$ > pid; exec sleep 1000";
    let mut holder = node.spawn_script("lock l --ttl 5m -- setsid --fork --wait sh -c", script);
    let processes = ["orphan", "pid"].map(|name| node.process_in(name));
    holder.signal("TERM");
    assert_eq!(holder.wait(), Some(143));
    assert!(processes.iter().all(|has_exited| has_exited()));
}

// After Ctrl-C or under `timeout`, `su` kills only its shell, and exits without waiting for it. The shell's children were
// taken for daemons, and ran beside the next holder.
#[test]
fn job_in_another_session_is_stopped_if_its_wrapper_kills_only_the_shell() {
    const SU: &str = r#"
        setsid sh -c 'sleep 1000 & echo $! > pid; wait' > log 2>&1 &
        exec timeout --foreground 1000 sh -c "
            until [ -s pid ]; do sleep 0.05; done
            kill $!
            until grep -q zombie /proc/$!/status; do sleep 0.05; done
            exit 3""#;
    let node = Node::start();
    node.write("su", SU);
    let held = node.run_script("lock l --ttl 5m -- sh", "su");
    assert!(held.code == 3 && node.process_in("pid")(), "{}", held.stderr);
}

#[test]
fn daemons_and_the_processes_of_a_successful_command_keep_running() {
    let node = Node::start();
    node.write("worker", "echo $$ > $1; while [ -e worker ]; do sleep 0.1; done");
    let cases = [
        ("plain", "", 0, ""),
        ("daemon", "setsid", 1, "run as daemons"),
        ("forked-twice", "setsid sh fork", 1, "run as daemons"),
    ];
    node.write("fork", r#"(while [ -e /proc/$$/cwd ]; do sleep 0.05; done; exec "$@") &"#);
    let workers = cases.map(|(name, wrapper, code, warning)| {
        let script = format!(
            "{wrapper} sh worker {name} > log 2>&1 & until [ -s {name} ]; do sleep 0.05; done; exit {code}"
        );
        let held = node.run_script("lock l --ttl 5m -- sh -c", &script);
        assert!(held.code == code && held.stderr.contains(warning), "{}", held.stderr);
        node.process_in(name)
    });
    assert!(!workers.iter().any(|has_exited| has_exited()));
    fs::remove_file(node.home.dir.path().join("worker")).unwrap();
    wait_until("the workers exit", || workers.iter().all(|has_exited| has_exited()));
}

#[test]
fn remaining_processes_of_a_killed_command_are_listed_once() {
    let node = Node::start();
    let held = node.run_script("lock l --ttl 5m -- sh -c", "sleep 1000 & echo $!; kill -KILL $$");
    let listed = held.stderr.matches(&format!("SIGTERM: {} (", held.text().trim())).count();
    assert_eq!((held.code, listed), (137, 1), "{}", held.stderr);
}

#[test]
fn command_inherits_descriptors_and_ignored_signals_but_not_the_process_group() {
    let node = Node::start();
    let inner = "kill -HUP $$; echo inherited >&7; kill 0";
    let binary = env!("CARGO_BIN_EXE_prkdb");
    let script = format!("trap '' HUP; {binary} lock inner -- sh -c '{inner}' 7>&1; echo $?");
    assert_eq!(node.run_script("lock outer -- sh -c", &script).text(), "inherited\n143\n");
}

#[test]
fn command_can_read_the_terminal() {
    let node = Node::start();
    let args = ["lock", "l", "--", "/bin/sh", "-c", "read line; echo got $line"];
    let mut session = start_with(node.home.dir.path(), &node.address, "xterm", &args);
    session.send_line("typed").unwrap();
    let (printed, status) = end(session);
    assert!(printed.contains("got typed") && status.contains(", 0)"), "{printed} {status}");
}

#[test]
fn collection_with_the_client_partitioner_is_refused() {
    let node = Node::start();
    node.done("collection create t --partitions 1");
    node.done("collection alter t --partitioner client");
    let said = node.run_script("lock -c t l --conflict-exit-code 0 -- touch", "ran");
    assert!(said.code == 7 && said.stderr.contains("client partitioner"), "{}", said.stderr);
    assert!(!node.home.dir.path().join("ran").exists());
    assert_eq!(node.run("get -c t l").code, 3);
}

#[test]
#[ignore = "slow"]
fn key_of_somebody_else_is_neither_replaced_nor_deleted() {
    let node = Node::start();
    let binary = env!("CARGO_BIN_EXE_prkdb");
    for change in ["delete l", "put l other"] {
        let said = node.run_script("lock l --ttl 5m -- sh -c", &format!("{binary} {change}"));
        assert!(said.code == 5 && said.stderr.contains("deleted or replaced"), "{}", said.stderr);
    }
    assert_eq!(node.run_script("lock l --wait 0 -- touch", "ran").code, 7);
    let said = node.run_script("lock l --wait 30ms --conflict-exit-code 0 -- touch", "ran");
    assert_eq!((said.code, said.stderr.matches("is not a lock").count()), (7, 1));
    assert_eq!(
        (node.done("get l").as_str(), node.home.dir.path().join("ran").exists()),
        ("other\n", false)
    );
}

#[test]
#[ignore = "slow"]
fn lock_is_renewed_and_its_loss_stops_the_command() {
    let node = Node::start();
    let mut holder = node.spawn_script("lock l --ttl 10s -- sh -c", STUBBORN);
    let has_exited = node.process_in("pid");
    let version = || node.done("get l --columns version");
    let first = version();
    wait_until("the lock is renewed", || version() != first);
    node.done("put l other");
    assert_eq!(holder.wait(), Some(5));
    wait_until("the command is killed", has_exited);
    assert_eq!(node.done("get l"), "other\n");
}

#[test]
#[ignore = "slow"]
fn failed_renewal_is_reported_with_its_reason() {
    let node = Node::start();
    node.done("collection create locks");
    let binary = env!("CARGO_BIN_EXE_prkdb");
    let script = format!("{binary} collection drop locks --confirm locks; sleep 1000");
    let held = node.run_script("lock l -c locks --ttl 8s -- sh -c", &script);
    let warning = held.stderr.lines().find(|line| line.contains("cannot renew lock 'l'"));
    assert!(
        held.code == 5 && warning.is_some_and(|it| it.contains("not found")),
        "{}",
        held.stderr
    );
}

#[test]
#[ignore = "slow"]
fn command_is_killed_if_the_holder_is_killed_or_stopped_or_cannot_renew() {
    let node = Node::start();
    let start = |name: &str| {
        let script = STUBBORN.replace("pid", name);
        (
            node.spawn_script(&format!("lock {name} --ttl 4s -- sh -c"), &script),
            node.process_in(name),
        )
    };
    let (mut killed, has_exited) = start("killed");
    killed.kill();
    wait_until("the command of a killed holder is killed", has_exited);
    let (mut stopped, has_stopped_exited) = start("stopped");
    stopped.signal("STOP");
    let (mut cut_off, has_exited) = start("cut-off");
    node.signal("STOP");
    wait_until("both commands are killed", || has_exited() && has_stopped_exited());
    node.signal("CONT");
    stopped.signal("CONT");
    assert_eq!([stopped.wait(), cut_off.wait()], [Some(5); 2]);
}

// `timeout` starts a process group of its own.
#[test]
fn command_under_timeout_gets_signals_and_is_killed_with_the_holder() {
    let node = Node::start();
    let mut killed = node.spawn_script("lock a -- timeout 1000 sh -c", STUBBORN);
    let has_exited = node.process_in("pid");
    killed.kill();
    wait_until("the command of a killed holder is killed", has_exited);

    // The outer shell exits at once, and the lock is kept until the inner one has shut down.
    let inner = r#"trap "trap : TERM; sleep 0.3; touch done; exit" TERM; echo $$ > inner; while :; do sleep 0.05; done"#;
    let script = format!("timeout 1000 sh -c '{inner}'; :");
    let mut stopped = node.spawn_script("lock b --ttl 5m -- sh -c", &script);
    let _has_exited = node.process_in("inner");
    stopped.signal("TERM");
    assert_eq!(stopped.wait(), Some(143));
    assert!(node.home.dir.path().join("done").exists());
}

#[test]
fn expire_and_persist_change_only_the_given_version() {
    let node = Node::start();
    node.done("put k first");
    node.done("put k second --ttl 1h");
    for line in ["expire k --if-version 0", "persist k --if-version 0"] {
        assert_eq!(node.run(line).code, 7, "{line}");
    }
    node.done("persist k --if-version 1");
    node.done("expire k --if-version 2");
    assert_eq!(node.run("expire k --if-version 2").code, 3);
}

#[test]
fn job_keeps_its_profile_if_the_server_is_in_a_variable() {
    let node = Node::start();
    node.write("client.toml", "current = 'a'\n[profiles.a]\n[profiles.b]\ncollection = 'other'\n");
    let script = r#""$0" profile use b && "$0" put k v && PRKDB_PROFILE=a "$0" profile use b"#;
    let mut command = node.prepare("lock l -- /bin/sh -c");
    let job = said(
        command.args([script, env!("CARGO_BIN_EXE_prkdb")]).env("PRKDB_CONFIG", "client.toml"),
    );
    assert!(job.stderr.contains("PRKDB_PROFILE=a overrides"), "{}", job.stderr);
    assert_eq!(node.done("get k"), "v\n");
}

// A suspended job used to ignore stop requests, and kept its lock.
#[test]
#[ignore = "slow"]
fn suspended_job_is_reported_and_can_be_stopped() {
    let node = Node::start();
    let script = "sleep 1000 & kill -STOP $!; until grep -q ') T' /proc/$!/stat; do sleep 0.05; done; exit 3";
    assert_eq!(node.run_script("lock l -- sh -c", script).code, 3);
    let script = r#"exec "$0" lock inner -- sh -c 'read x < /dev/tty' < /dev/null"#;
    let args = ["lock", "l", "--", "/bin/sh", "-c", script, env!("CARGO_BIN_EXE_prkdb")];
    let mut session = start_with(node.home.dir.path(), &node.address, "xterm", &args);
    session.exp_string("the command is suspended").unwrap();
    // A test that runs in the background of a script inherits an ignored SIGINT.
    session.process_mut().signal(rexpect::process::Signal::SIGTERM).unwrap();
    end(session);
    assert_eq!(node.run("get l").code, 3);
}

#[test]
fn suspended_job_handles_a_hangup() {
    let node = Node::start();
    let mut command = prkdb_testkit::command("/usr/bin/env", node.home.dir.path());
    // A test that runs under `nohup` inherits an ignored SIGHUP.
    command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_prkdb")]);
    let script = "trap 'exit 9' HUP; echo $$; kill -STOP $$";
    command.args(["lock", "l", "--ttl", "5m", "-s", &node.address, "--", "/bin/sh", "-c", script]);
    let mut holder = Process::spawn(command.stdout(Stdio::piped()));
    let stat = format!("/proc/{}/stat", holder.read_line().trim());
    wait_until("the job is suspended", || fs::read_to_string(&stat).unwrap().contains(") T "));
    holder.signal("HUP");
    assert_eq!(holder.wait(), Some(9));
    assert_eq!(node.run("get l").code, 3);
}

// A dump that was loaded again made cron skip its job silently, and for ever.
#[test]
fn copy_of_a_lock_without_its_time_to_live_is_not_a_lock() {
    let node = Node::start();
    let attempt = |options: &str| {
        node.done(&format!(r#"put job {{"host":"a","pid":1,"id":"0"}} {options}"#));
        node.run("lock job --wait 0 --conflict-exit-code 0 -- /bin/true")
            .stderr
            .contains("not a lock")
    };
    assert_eq!(["", "--ttl 1h"].map(attempt), [true, false]);
}

#[test]
fn lock_waits_for_another_value_to_expire_but_not_for_a_copy_of_a_lock() {
    let node = Node::start();
    node.done("put job other --ttl 300ms");
    node.done("lock job -- /bin/true");
    node.done(r#"put job {"host":"a","pid":1,"id":"0","ttl_ms":1000} --ttl 1h"#);
    let said = node.run("lock job -- /bin/true");
    assert!(said.code == 7 && said.stderr.contains("is not a lock"), "{}", said.stderr);
}
