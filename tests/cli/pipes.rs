//! A named pipe as the input of a command: it is opened once, and a signal ends the wait for it.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::Command,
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
    writer.write_all(b"a,b,v\nx|y,z,1\n").unwrap();
    let mut warnings = BufReader::new(load.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(warnings.any(|line| line.contains("line 2 has the key separator")));
    drop(writer);
    assert_eq!((load.wait().unwrap().code(), warnings.count()), (Some(0), 0));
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
