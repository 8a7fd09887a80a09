//! A named pipe as the input of a command: it is opened once, and a signal ends the wait for it.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};

use prkdb_testkit::{Process, wait_until};

use crate::serve::Node;

fn pipe(node: &Node, name: &str) -> PathBuf {
    let path = node.home.dir.path().join(name);
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    path
}

#[test]
fn a_named_pipe_gives_all_its_records() {
    let node = Node::start();
    for (name, line) in [("events", "produce events events --create=1"), ("keys", "batch-put keys")]
    {
        let path = pipe(&node, name);
        // This writer is gone as soon as the pipe was opened, so a second opening would wait for ever.
        let writer = thread::spawn(move || fs::write(path, "a,1\nb,2\nc,3\n"));
        let loaded = node.run(line);
        assert_eq!(loaded.code, 0, "{}", loaded.stderr);
        writer.join().unwrap().unwrap();
    }
    assert_eq!(node.run("consume events --exit-at-end -f %v").text(), "a,1b,2c,3");
    assert_eq!(node.run("scan --count").text(), "3\n");
}

#[test]
fn a_signal_ends_the_wait_for_a_pipe() {
    let node = Node::start();
    for (name, written) in [("nobody", None), ("half.csv", Some("id,na"))] {
        let path = pipe(&node, name);
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
        command.args(["-s", &node.address, "produce", "--create", name, name]);
        let mut producing = Process::spawn(&mut command);
        wait_until("it is running", || node.run(&format!("collection describe {name}")).code == 0);
        let _writer = written.map(|text| {
            let mut writer = fs::File::create(path).unwrap();
            writer.write_all(text.as_bytes()).unwrap();
            writer
        });
        producing.signal("TERM");
        assert_eq!(producing.wait(), Some(143), "{name}");
    }
}

#[test]
fn what_reads_its_input_twice_refuses_a_pipe() {
    let node = Node::start();
    pipe(&node, "pipe");
    let refused = node.run("batch-put pipe --checkpoint c.json");
    assert!(refused.code == 2 && refused.stderr.contains("a pipe cannot"), "{}", refused.stderr);
}

#[test]
fn ambiguous_row_is_reported_while_the_pipe_is_open() {
    let node = Node::start();
    let path = pipe(&node, "rows.csv");
    let mut load = node.follow(&["batch-put", "rows.csv", "--key-column", "a,b"]);
    let mut writer = fs::File::create(path).unwrap();
    writer.write_all(b"a,b,v\nx|y,z,1\nx,y|z,2\n").unwrap();
    wait_until("the load ends", || load.try_wait().unwrap().is_some());
    let mut errors = BufReader::new(load.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(errors.any(|line| line.contains("rows.csv:3: an earlier row has the key 'x|y|z'")));
    assert_eq!(load.wait().unwrap().code(), Some(8));
}

#[test]
fn complete_frames_are_sent_while_the_next_one_is_incomplete() {
    let node = Node::start();
    let path = pipe(&node, "in.frames");
    let mut load = node.follow(&["batch-put", "in.frames"]);
    let mut writer = fs::File::create(path).unwrap();
    writer.write_all(b"\0\0\0\x01k\0\0\0\x01v\0\0").unwrap();
    wait_until("the frame is stored", || node.run("get k").code == 0);
    drop(writer);
    assert_eq!(load.wait().unwrap().code(), Some(8));
}

// The token was read through a buffer, which swallowed the records after it.
#[test]
fn reading_a_token_leaves_the_rest_of_standard_input() {
    let node = Node::start();
    node.write("input", "token\nrest\n");
    let script = format!("({} --token-file - get k; cat) < input", env!("CARGO_BIN_EXE_prkdb"));
    assert_eq!(node.run_script("lock l --ttl 5m -- sh -c", &script).text(), "rest\n");
}

/// Starts `batch-put` on a named pipe, and returns the pipe's writing end.
fn load_from_pipe(node: &Node, name: &str, options: &[&str]) -> (Process, fs::File) {
    let path = pipe(node, name);
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    command
        .args(["-s", &node.address, "-q", "batch-put", name])
        .args(options)
        .stderr(Stdio::null());
    (Process::spawn(&mut command), fs::File::options().write(true).open(path).unwrap())
}

// All records had the start time of the command, so a truncation by time deleted new keys.
#[test]
#[ignore = "slow"]
fn records_of_a_pipe_get_the_time_at_which_they_are_read() {
    let node = Node::start();
    let time_of = |key: &str| {
        wait_until("the key is stored", || node.run(&format!("get {key}")).code == 0);
        node.done(&format!("get {key} -f %T")).parse::<i64>().unwrap()
    };
    for (name, options) in [("a", &[][..]), ("b", &["--if-absent"])] {
        let (_load, mut input) = load_from_pipe(&node, name, options);
        writeln!(input, "{name}-early,1").unwrap();
        let early = time_of(&format!("{name}-early"));
        wait_until("the clock has advanced", || {
            !node.done("put now v").is_empty() && time_of("now") > early
        });
        writeln!(input, "{name}-late,1").unwrap();
        assert!(time_of(&format!("{name}-late")) > early);
    }
    node.write("file", "x,1\ny,1\n");
    node.done("batch-put file --rate 20");
    assert_eq!(time_of("x"), time_of("y"));
}

// About one run in five stored 10 instead of 1000.
#[test]
#[ignore = "slow"]
fn line_that_a_signal_has_cut_is_not_stored() {
    let node = Node::start();
    for run in 0..10 {
        let (mut load, mut input) = load_from_pipe(&node, &format!("pipe{run}"), &[]);
        input.write_all(format!("whole{run},1000\ncut,10").as_bytes()).unwrap();
        wait_until("the whole line is stored", || node.run(&format!("get whole{run}")).code == 0);
        // Both events are pending when the process continues.
        load.signal("-STOP");
        drop(input);
        load.signal("-TERM");
        load.signal("-CONT");
        assert_eq!(load.wait(), Some(143));
    }
    assert_eq!(node.run("get cut").code, 3);
}

// The closed output turned the interruption into exit code 0, so bash ran the next step.
#[test]
#[ignore = "slow"]
fn interrupt_that_also_closes_the_output_is_not_a_success() {
    let node = Node::start();
    node.done("put a 1");
    for line in ["consume default", "watch --initial"].repeat(5) {
        let (output, input) = std::io::pipe().unwrap();
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
        command
            .args(["-s", &node.address])
            .args(line.split(' '))
            .stdout(input)
            .stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        let mut output = BufReader::new(output);
        output.read_line(&mut String::new()).unwrap();
        prkdb_testkit::signal(&child, "-STOP");
        drop(output);
        ["-INT", "-CONT"].iter().for_each(|name| prkdb_testkit::signal(&child, name));
        assert_eq!(crate::support::code_of(child.wait().unwrap()), Some(130), "{line}");
    }
}
