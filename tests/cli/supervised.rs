//! What a node tells systemd, and what it reads again.

use std::{
    fs, io,
    os::unix::{fs::MetadataExt as _, net::UnixDatagram},
    path::Path,
    process::{Command, Stdio},
};

use prkdb_testkit::{Process, TIME_LIMIT, free_addresses, wait_until};

use crate::{
    generated::root,
    serve::Node,
    support::{Home, NOBODY, said},
};

/// What a node says that serves.
const SERVING: &str = "READY=1\nSTATUS=serving\n";

fn listen(dir: &Path) -> UnixDatagram {
    let socket = UnixDatagram::bind(dir.join("notify")).unwrap();
    socket.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    socket
}

/// Returns the next notification. The end of another test's child process interrupts the wait.
fn receive(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 512];
    loop {
        match socket.recv(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            length => return String::from_utf8_lossy(&bytes[..length.unwrap()]).into_owned(),
        }
    }
}

/// A node whose supervisor listens.
struct Supervised {
    process: Process,
    home: Home,
    socket: UnixDatagram,
}

impl Supervised {
    fn start(config: &str) -> Self {
        let home = Home::new();
        let dir = home.dir.path();
        fs::write(dir.join("server.toml"), config).unwrap();
        let socket = listen(dir);
        let mut command = Node::command(dir, &["--config", "server.toml"]);
        let mut process = Process::spawn(command.env("NOTIFY_SOCKET", dir.join("notify")));
        process.ready();
        let node = Self { process, home, socket };
        // A log may take longer to read than a service may take to start.
        assert_eq!(node.receive(), "EXTEND_TIMEOUT_USEC=30000000\nSTATUS=reading the logs\n");
        node
    }

    /// Returns the next message that is not about a slow start, of which a busy machine sends several.
    fn told(&self) -> String {
        std::iter::repeat_with(|| self.receive()).find(|told| !told.starts_with("EXTEND_")).unwrap()
    }

    fn receive(&self) -> String {
        receive(&self.socket)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.dir.path().join("node.log")).unwrap()
    }

    /// Reads the configuration again, and waits until that is done.
    fn reload(&self, config: &str) {
        fs::write(self.home.dir.path().join("server.toml"), config).unwrap();
        self.process.signal("-HUP");
        let told = self.told();
        assert!(told.starts_with("RELOADING=1\nMONOTONIC_USEC="), "{told}");
        assert_eq!(self.told(), SERVING);
    }
}

#[test]
fn the_file_of_the_guide_is_right() {
    let page = fs::read_to_string(root().join("docs/guide/service.md")).unwrap();
    let (_, block) = page.split_once("```toml\n").unwrap();
    let (file, _) = block.split_once("```").unwrap();
    let home = Home::new();
    // Here the directory is the test's.
    fs::write(home.dir.path().join("server.toml"), file.replace("/var/lib/prkdb", ".")).unwrap();
    let checked = Command::new(env!("CARGO_BIN_EXE_prkdb"))
        .args(["serve", "--config", "server.toml", "--check"])
        .env_clear()
        .current_dir(home.dir.path())
        .output()
        .unwrap();
    assert!(checked.status.success(), "{file}\n{}", String::from_utf8_lossy(&checked.stderr));
}

// `none` was read as the name of a file.
#[test]
fn config_none_reads_no_server_file() {
    let home = Home::new();
    fs::write(home.dir.path().join("none"), "wrong = 1").unwrap();
    for (options, variable) in [(&["--config", "none"][..], "absent.toml"), (&[], "none")] {
        let mut command = home.command(["serve", "--check", "--data-dir", "d"]);
        let checked = said(command.args(options).env("PRKDB_SERVER_CONFIG", variable));
        assert_eq!((checked.code, checked.stderr.as_str()), (0, ""));
    }
}

#[test]
fn the_supervisor_hears_ready_reloading_and_stopping() {
    let mut node = Supervised::start("");
    assert_eq!(node.told(), SERVING);
    node.reload("");
    node.process.signal("-TERM");
    assert_eq!(node.told().trim_end(), "STOPPING=1");
    assert_eq!(node.process.wait(), Some(0));
}

#[test]
fn a_changed_log_level_holds_after_a_hangup_and_a_wrong_file_changes_nothing() {
    let node = Supervised::start("log_level = \"warn\"\n");
    assert_eq!(node.told(), SERVING);
    assert!(!node.log().contains("INFO"), "{}", node.log());
    node.reload("log_level = \"warn\"\nlog_levle = 1\n");
    assert!(node.log().contains("the previous settings stay"), "{}", node.log());
    assert!(!node.log().contains("INFO"), "{}", node.log());
    node.reload("log_level = \"info\"\n");
    assert!(node.log().contains("the log level is set"), "{}", node.log());
    assert!(!node.log().contains("only after a restart"), "{}", node.log());
    node.reload("log_level = \"info\"\nmax-value = \"2MiB\"\nmax_connections = 100\n");
    let log = node.log();
    let waiting =
        log.lines().find(|line| line.contains("settings take effect only after a restart"));
    assert!(waiting.is_some_and(|line| line.contains("max_connections, max_value")), "{log}");
}

// Every line used to have the priority `info`, so `journalctl -p err` showed nothing.
#[test]
fn warnings_and_errors_have_a_priority_only_if_stderr_is_the_journal() {
    let home = Home::new();
    let (dir, log) = (home.dir.path(), home.dir.path().join("node.log"));
    let lines_with = |inode_distance: u64, options: &[&str]| {
        fs::write(&log, "").unwrap();
        let stream = fs::metadata(&log).unwrap();
        let mut command = Node::command(dir, options);
        let named = format!("{}:{}", stream.dev(), stream.ino() + inode_distance);
        let mut process = Process::spawn(command.env("JOURNAL_STREAM", named));
        process.wait();
        fs::read_to_string(&log).unwrap()
    };
    let refused = ["--tls-key", "key"];
    assert!(lines_with(0, &refused).starts_with("<3>prkdb: --tls-key needs"));
    assert!(lines_with(1, &refused).starts_with("prkdb: --tls-key needs"));
    assert!(lines_with(0, &["--kafka", "0.0.0.0:0", "--check"]).contains("\n<3>hint: "));

    fs::write(dir.join("server.toml"), "").unwrap();
    let stream = fs::metadata(&log).unwrap();
    let mut command = Node::command(dir, &["--config", "server.toml"]);
    command.env("JOURNAL_STREAM", format!("{}:{}", stream.dev(), stream.ino()));
    let mut node = Process::spawn(&mut command);
    node.ready();
    for (file, prefix, text) in [
        ("shards = 2", "<4>", "only after a restart"),
        ("shards = ", "<3>", "not reloaded"),
        ("", " INFO", "configuration reloaded"),
    ] {
        fs::write(dir.join("server.toml"), file).unwrap();
        node.signal("-HUP");
        wait_until(text, || {
            let lines = fs::read_to_string(&log).unwrap();
            lines.lines().any(|line| line.starts_with(prefix) && line.contains(text))
        });
    }
}

// The status used to be "reading the logs" for as long as the node waited.
#[test]
fn status_of_a_starting_node_has_the_reason_why_it_waits() {
    let home = Home::new();
    let dir = home.dir.path();
    let socket = listen(dir);
    let mut command = Node::command_at(
        dir,
        &free_addresses(1)[0].to_string(),
        &["--node-id", "1", "--peers", &format!("2={NOBODY}")],
    );
    let _node = Process::spawn(command.env("NOTIFY_SOCKET", dir.join("notify")));
    wait_until("the status names the absent node", || {
        receive(&socket).contains("\nSTATUS=waiting for node 2")
    });
}

#[test]
fn starting_node_only_requests_more_time_also_with_a_watchdog_and_after_a_reload() {
    let home = Home::new();
    let dir = home.dir.path();
    let socket = listen(dir);
    fs::write(dir.join("server.toml"), "").unwrap();
    let script = format!(
        "WATCHDOG_PID=$$ exec \"$0\" serve --listen {} --http none --data-dir d --config server.toml --node-id 1 \
         --peers 2={NOBODY} 2> node.log",
        free_addresses(1)[0]
    );
    let mut command = prkdb_testkit::command("/bin/sh", dir);
    command.args(["-c", &script, env!("CARGO_BIN_EXE_prkdb")]).env("WATCHDOG_USEC", "100000");
    let node = Process::spawn(command.env("NOTIFY_SOCKET", dir.join("notify")));
    let request = || {
        let told = receive(&socket);
        assert!(told.starts_with("EXTEND_TIMEOUT_USEC="), "{told}");
        told
    };
    wait_until("the node waits", || request().contains("\nSTATUS=waiting for node 2"));
    node.signal("-HUP");
    wait_until("the file is reloaded", || {
        request();
        fs::read_to_string(dir.join("node.log")).unwrap().contains("configuration reloaded")
    });
    // More than were queued before the reload.
    for _ in 0..12 {
        request();
    }
}

#[test]
fn ready_node_notifies_the_watchdog() {
    let home = Home::new();
    let dir = home.dir.path();
    let socket = listen(dir);
    let script = "WATCHDOG_PID=$$ exec \"$0\" serve --listen 127.0.0.1:0 --http none --data-dir d";
    let mut command = prkdb_testkit::command("/bin/sh", dir);
    command.args(["-c", script, env!("CARGO_BIN_EXE_prkdb")]).env("WATCHDOG_USEC", "100000");
    command.env("NOTIFY_SOCKET", dir.join("notify")).stdout(Stdio::null()).stderr(Stdio::null());
    let _node = Process::spawn(&mut command);
    for expected in ["READY=1", "WATCHDOG=1", "WATCHDOG=1"] {
        wait_until(expected, || receive(&socket).starts_with(expected));
    }
}

// The image's PRKDB_DATA_DIR used to override a mounted file silently, so the next container started empty.
#[test]
fn variable_that_overrides_the_file_with_another_value_causes_a_warning() {
    let home = Node::start().killed();
    fs::rename(home.dir.path().join("d"), home.dir.path().join("other")).unwrap();
    let file = "data_dir = 'd'\nallow-insecure = false\nkafka_partitions = 2\n";
    fs::write(home.dir.path().join("server.toml"), file).unwrap();
    for (variable, value, option, is_warned) in [
        ("PRKDB_DATA_DIR", "other", None, true),
        ("PRKDB_ALLOW_INSECURE", "true", None, true),
        ("PRKDB_DATA_DIR", "d/", None, false),
        ("PRKDB_DATA_DIR", "other", Some("--data-dir=third"), false),
        ("PRKDB_ALLOW_INSECURE", "false", None, false),
        ("PRKDB_NODE_ID", "4", Some("--data-dir=third"), false),
    ] {
        let args = ["serve", "--config", "server.toml", "--check"].into_iter().chain(option);
        let checked = said(home.command(args).env(variable, value));
        assert_eq!(checked.code, 0, "{}", checked.stderr);
        let warnings: Vec<_> = checked.stderr.lines().map(|it| it.contains(variable)).collect();
        assert_eq!(warnings, vec![true; is_warned.into()], "{variable}: {}", checked.stderr);
    }
}

#[test]
fn audit_log_that_cannot_be_written_is_reported_before_a_line_is_lost() {
    const ERROR: &str = "the audit log cannot be written";
    let home = Home::new();
    assert_eq!(home.run("auth init").code, 0);
    for (path, is_reported) in
        [("missing/a", true), ("a", false), ("d/a", false), ("/dev/null", false)]
    {
        let checked = home.run(&format!(
            "serve --check --data-dir d --cluster-key cluster.key --audit-log {path}"
        ));
        assert_eq!((checked.code, checked.stderr.contains(ERROR)), (0, is_reported), "{path}");
    }
    let key = format!("cluster_key = '{}/cluster.key'\n", home.dir.path().display());
    let node = Supervised::start(&format!("{key}audit_log = 'missing/first'"));
    assert_eq!(node.told(), SERVING);
    node.reload(&format!("{key}audit_log = 'missing/second'"));
    let log = node.log();
    for path in ["missing/first", "missing/second"] {
        assert!(log.lines().any(|line| line.contains(ERROR) && line.contains(path)), "{log}");
    }
}

#[test]
fn check_warns_of_a_misspelled_log_level() {
    let home = Home::new();
    for (options, warning) in [
        ("--data-dir new --log-level warning", "'warning' is read as the name of a module"),
        ("--data-dir new --log-level WARN", ""),
        ("--data-dir new --log-level prkdb", ""),
        ("--data-dir new --log-level warn,h2=info", ""),
    ] {
        let checked = home.run(&format!("serve --check {options}"));
        assert!(
            checked.code == 0 && checked.stderr.contains(warning),
            "{options}: {}",
            checked.stderr
        );
        assert_eq!(checked.stderr.is_empty(), warning.is_empty(), "{options}: {}", checked.stderr);
    }
}
