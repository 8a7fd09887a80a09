//! What a command says when the cluster does not serve it.

use std::net::TcpListener;

use crate::{serve::Node, support::Home};

fn free_address() -> String {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}

#[test]
fn commands_name_the_node_that_a_start_waits_for() {
    let home = Home::new();
    let (own, other) = (free_address(), free_address());
    let peers = format!("2={other}");
    let mut node = Node::command_at(home.dir.path(), &own, &["--node-id", "1", "--peers", &peers])
        .spawn()
        .unwrap();
    for line in ["status", "health", "put k v", "leader show"] {
        // It may not listen yet, or not have said yet what it waits for.
        let said = loop {
            let said = home.run(&format!("{line} --server {own} --timeout 1s"));
            assert_ne!(said.code, 0, "{line}");
            assert_eq!(node.try_wait().unwrap(), None);
            if said.stderr.contains("waiting for") {
                break said;
            }
        };
        assert!(said.stderr.contains(&other), "{line}: {}", said.stderr);
    }
    node.kill().unwrap();
    node.wait().unwrap();
}

#[test]
fn commands_say_that_there_is_no_majority() {
    let (home, other_home) = (Home::new(), Home::new());
    let (own, other) = (free_address(), free_address());
    let start = |home: &Home, id: &str, at: &str, peer: String| {
        let flags = ["--node-id", id, "--peers", peer.as_str()];
        Node::command_at(home.dir.path(), at, &flags).spawn().unwrap()
    };
    let mut node = start(&home, "1", &own, format!("2={other}"));
    let mut gone = start(&other_home, "2", &other, format!("1={own}"));
    let servers = format!("--server {other},{own}");
    let ready = home.run(&format!("health --wait 25s {servers}"));
    assert_eq!(ready.code, 0, "{}", ready.stderr);
    gone.kill().unwrap();
    gone.wait().unwrap();
    for line in ["put k v", "get k", "leader show", "collection list", "health"] {
        let said = home.run(&format!("{line} {servers} --timeout 3s"));
        assert_ne!(said.code, 0, "{line}");
        let names_it = ["majority", "has no leader"].iter().any(|why| said.stderr.contains(why));
        assert!(names_it, "{line}: {}", said.stderr);
    }
    node.kill().unwrap();
    node.wait().unwrap();
}
