//! Completion that asks a node: names, in time, and not a word where there is none.

use std::{fs, net::TcpListener, process::Command, time::Duration, time::Instant};

use prkdb_testkit::{speed_goal, wait_until};

use crate::{
    fake::Fake,
    support::{Home, Said, said},
};

/// Asks as the script for fish does: the last word is the one that is completed.
fn complete(home: &Home, server: &str, words: &[&str]) -> Said {
    let line = [&["--", "prkdb"], words].concat();
    let cache = home.dir.path().join("cache");
    let mut command = home.command(line);
    said(command.env("COMPLETE", "fish").env("PRKDB_SERVER", server).env("XDG_CACHE_HOME", cache))
}

/// Asks until there are names. Completion gives up silently after 300 ms, which a busy machine may need.
fn names(home: &Home, server: &str, words: &[&str]) -> String {
    let mut names = String::new();
    wait_until("the server answers within the time of a completion", || {
        let said = complete(home, server, words);
        assert_eq!((said.code, said.stderr.as_str()), (0, ""), "{words:?}");
        names = said.text();
        !names.is_empty()
    });
    names
}

#[test]
#[ignore = "slow"]
fn names_of_collections_are_completed_where_they_are_wanted() {
    let node = Fake::new();
    for name in ["flights", "flowers", "zoo"] {
        node.run(&format!("collection create {name}"));
    }
    let server = node.address.clone();
    for words in [
        &["scan", "-c", "fl"][..],
        &["get", "--collection", "fl"],
        &["batch-put", "--collection=fl"],
        &["produce", "fl"],
        &["consume", "fl"],
        &["collection", "describe", "fl"],
        &["topic", "alter", "fl"],
        &["collection", "drop", "fl"],
    ] {
        let text = names(&node.home, &server, words);
        assert!(text.contains("flights") && text.contains("flowers"), "{words:?}\n{text}");
        assert!(!text.contains("zoo"), "{words:?}\n{text}");
    }
    let commands = complete(&node.home, &server, &["batch"]).text();
    assert!(commands.starts_with("batch-put\t"), "{commands}");
    let elsewhere = names(&node.home, "127.0.0.1:1", &["-s", &server, "consume", "zo"]);
    assert!(elsewhere.starts_with("zoo"), "{elsewhere}");
}

#[test]
fn names_of_consumer_groups_are_completed_too() {
    let node = Fake::new();
    let group = |name: &str| prkdb_proto::v1::Group { name: name.to_owned(), ..Default::default() };
    node.state().groups = vec![group("billing"), group("audit")];
    let server = node.address.clone();
    for words in [
        &["consume", "default", "--group", "b"][..],
        &["consumer", "lag", "b"],
        &["reset-offset", "b"],
        &["reset-offset", "other", "--topic", "default", "--to-group", "b"],
    ] {
        assert_eq!(names(&node.home, &server, words), "billing\n", "{words:?}");
    }
}

#[test]
fn an_answer_is_kept_for_a_moment() {
    let node = Fake::new();
    let server = node.address.clone();
    assert_eq!(names(&node.home, &server, &["consume", "d"]), "default\n");
    let dir = node.home.dir.path().join("cache/prkdb");
    let file = fs::read_dir(&dir).unwrap().next().unwrap().unwrap().path();
    assert_eq!(fs::read_to_string(&file).unwrap(), "default\n");
    wait_until("a completion begins while the cache is fresh", || {
        fs::write(&file, "double\n").unwrap();
        names(&node.home, &server, &["consume", "d"]) == "double\n"
    });
    fs::File::options()
        .append(true)
        .open(&file)
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    assert_eq!(names(&node.home, &server, &["consume", "d"]), "default\n");
}

#[test]
fn without_a_server_nothing_is_said() {
    let home = Home::new();
    // It takes connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    for server in ["127.0.0.1:1", &silent, "not an address"] {
        let begun = Instant::now();
        let said = complete(&home, server, &["consume", "x"]);
        assert_eq!(
            (said.code, said.text().as_str(), said.stderr.as_str()),
            (0, "", ""),
            "{server}"
        );
        // 300 ms, and what a machine that has other things to do takes to start a program.
        speed_goal(server, begun.elapsed(), Duration::from_millis(1500));
    }
    assert!(!home.dir.path().join("cache").exists());
}

#[test]
fn bash_completes_a_line_by_the_script() {
    let node = Fake::new();
    let dir = node.home.dir.path();
    fs::create_dir(dir.join("bin")).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_prkdb"), dir.join("bin/prkdb")).unwrap();
    let script = "source <(prkdb completions bash --dynamic) && \
        COMP_WORDS=(prkdb consume de) COMP_CWORD=2 COMP_TYPE=9 && \
        _clap_complete_prkdb prkdb de consume && echo \"${COMPREPLY[@]}\"";
    let mut bash = Command::new("bash");
    bash.args(["-c", script])
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", dir.join("bin").display()))
        .env("HOME", dir)
        .env("PRKDB_SERVER", &node.address);
    wait_until("bash completes the name", || {
        let output = bash.output().unwrap();
        assert_eq!(String::from_utf8(output.stderr).unwrap(), "");
        String::from_utf8(output.stdout).unwrap().trim_end() == "default"
    });
}
