//! `prkdb lock`.

use prkdb_testkit::wait_until;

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

#[test]
fn lock_is_held_until_the_children_of_a_command_that_was_killed_have_exited() {
    let node = Node::start();
    let script =
        "(while kill -0 $$; do sleep 0.1; done; sleep 1; : > cleaned) >log 2>&1 & kill -KILL $$";
    assert_eq!(node.run_script("lock l -- sh -c", script).code, 137);
    assert!(node.home.dir.path().join("cleaned").exists());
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
fn key_of_somebody_else_is_neither_replaced_nor_deleted() {
    let node = Node::start();
    let binary = env!("CARGO_BIN_EXE_prkdb");
    assert_eq!(
        node.run_script("lock l --ttl 5m -- sh -c", &format!("{binary} put l other")).code,
        0
    );
    assert_eq!(node.run_script("lock l --wait 0 -- touch", "ran").code, 7);
    let said = node.run_script("lock l --wait 30ms --conflict-exit-code 0 -- touch", "ran");
    assert_eq!((said.code, said.stderr.matches("is not a lock").count()), (0, 1));
    assert_eq!(
        (node.done("get l").as_str(), node.home.dir.path().join("ran").exists()),
        ("other\n", false)
    );
}

#[test]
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
