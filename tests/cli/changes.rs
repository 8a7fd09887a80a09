//! `prkdb watch`.

use std::collections::BTreeSet;

use crate::{serve::Node, support::lines};

fn token(node: &Node) -> String {
    let said = node.run("watch --exit-at-end");
    said.stderr.split_whitespace().last().unwrap().to_owned()
}

#[test]
fn a_watch_continues_after_its_token_and_a_restart() {
    let node = Node::start();
    node.done("put user:1 a");
    let from = token(&node);
    for line in ["put user:1 b", "put other x", "delete user:1", "put user:1 c --ttl 1ms"] {
        node.done(line);
    }
    let node = node.restart("-KILL", None);
    let watch = format!("watch user: --from {from} -o csv --no-headers");
    let printed = node.done(&format!("{watch} -n 4 --prev-value --columns type,value,prev-value"));
    assert_eq!(printed.replace('\r', ""), "put,b,a\ndelete,,b\nput,c,\nexpired,,c\n");
    let printed = node.done(&format!("{watch} -n 2 --events delete,expired --columns type"));
    assert_eq!(printed.replace('\r', ""), "delete\nexpired\n");
    assert_eq!(node.done("watch --initial --exit-at-end --columns key"), "other\n");
    assert_eq!(node.done("watch --events progress -n 1 --columns type"), "progress\n");
}

/// The node sends one token for a page of events, and the command derives the others.
#[test]
#[ignore = "slow"]
fn token_of_each_event_in_a_page_continues_with_the_next_event() {
    let node = Node::start();
    let from = token(&node);
    node.write("keys.csv", lines(6, |number| format!("key{number},v")));
    node.done("batch-put keys.csv");
    let watch = |start: &str, column: &str| {
        node.done(&format!("watch {start} --exit-at-end --columns {column}"))
    };
    for start in ["--initial".to_owned(), format!("--from {from}")] {
        let printed = watch(&start, "key,token -o csv --no-headers");
        let events: Vec<_> = printed.lines().map(|line| line.split_once(',').unwrap()).collect();
        assert_eq!(events.len(), 6);
        for (at, (_, token)) in events.iter().enumerate() {
            let resumed = watch(&format!("--from {token}"), "key");
            let expected: BTreeSet<_> = events[at + 1..].iter().map(|(key, _)| *key).collect();
            assert_eq!(resumed.lines().collect::<BTreeSet<_>>(), expected, "{start}");
        }
        let stopped = node.run(&format!("watch {start} -n 4"));
        let token = stopped.stderr.split_whitespace().last().unwrap();
        assert_eq!(watch(&format!("--from {token}"), "key").lines().count(), 2);
    }
}

#[test]
fn long_page_has_the_remaining_time_of_a_default_that_was_removed_since() {
    let node = Node::start();
    node.done("collection alter default --ttl 1h");
    let from = token(&node);
    node.write("keys.csv", lines(300, |number| format!("key{number},v")));
    node.done("batch-put keys.csv");
    node.done("collection alter default --ttl never");
    let printed = node.done(&format!("watch --from {from} --exit-at-end -o ndjson"));
    assert_eq!(printed.lines().filter(|line| line.contains("\"ttl_ms\":3")).count(), 300);
}

#[test]
#[ignore = "slow"]
fn a_token_that_cannot_be_continued_is_refused_by_name() {
    let node = Node::start();
    let from = token(&node);
    node.done("put k v");
    node.done("collection create other");
    node.done("collection create events --no-index");
    node.done("collection truncate default --before 1 --yes");
    for (line, code, words) in [
        (format!("watch --from {from}"), 3, "--initial"),
        (format!("watch --from {from} -o json"), 3, "token_too_old"),
        (format!("watch --from {from} -c other"), 3, "history of collection 'other'"),
        (format!("watch --from {}", &from[..20]), 1, "incomplete"),
        ("watch -c events".to_owned(), 1, "prkdb consume events"),
        ("watch -c nope".to_owned(), 3, "nope"),
    ] {
        let said = node.run(&line);
        assert!(said.code == code && said.stderr.contains(words), "{line}: {}", said.stderr);
    }
}
