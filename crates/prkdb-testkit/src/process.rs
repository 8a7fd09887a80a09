//! Nodes and commands as processes that end with their test.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    sync::{
        Arc, Weak,
        atomic::{AtomicU8, Ordering},
        mpsc,
    },
    thread,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    stalls::Pausable,
    wait::{TIME_LIMIT, wait_until},
};

/// The variables that keep the speed and the disk of the host out of a test.
pub const ENVIRONMENT: [(&str, &str); 3] =
    [("PRKDB_TIMEOUT", "100s"), ("PRKDB_CONNECT_TIMEOUT", "100s"), ("PRKDB_DISK_LOW_PERCENT", "0")];

/// Prepares a program that sees nothing of the machine but `home`. It has the variables of [`ENVIRONMENT`], and no input.
pub fn command(binary: &str, home: &Path) -> Command {
    let mut command = Command::new(binary);
    command.env_clear().envs(ENVIRONMENT).env("HOME", home).current_dir(home).stdin(Stdio::null());
    command
}

/// Prepares `prkdb serve` for [`Process::ready`]. The node appends its messages to `log`.
pub fn serve(binary: &str, home: &Path, log: &Path) -> Command {
    let log = fs::File::options().create(true).append(true).open(log).unwrap();
    let mut command = command(binary, home);
    command.arg("serve").stdout(Stdio::piped()).stderr(log);
    command
}

/// Prints the last lines of a node's log, if the test is failing.
pub fn print_log(log: &Path) {
    if thread::panicking() {
        let text = fs::read_to_string(log).unwrap_or_default();
        let last: Vec<&str> = text.lines().skip(text.lines().count().saturating_sub(40)).collect();
        let _printed = writeln!(std::io::stderr(), "== {}\n{}", log.display(), last.join("\n"));
    }
}

/// Returns a loopback address that no other running test has, so that nothing takes a port between two starts of a node.
pub fn private_ip() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(0);
    let [low, high, ..] = std::process::id().to_le_bytes();
    Ipv4Addr::new(127, high % 254 + 1, low, NEXT.fetch_add(1, Ordering::Relaxed) % 254 + 1)
}

/// Returns addresses where nothing listens, on a [`private_ip`].
///
/// No two ports are 1000 apart: by default, a node serves HTTP at its port + 1000.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let ip = private_ip();
    loop {
        let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind((ip, 0)).unwrap()).collect();
        let free: Vec<SocketAddr> = listeners.iter().map(|it| it.local_addr().unwrap()).collect();
        if free.iter().all(|one| free.iter().all(|it| it.port().abs_diff(one.port()) != 1000)) {
            return free;
        }
    }
}

/// Sends a signal to a child process. The name is written as for `kill`: `TERM` or `-TERM`.
pub fn signal(child: &Child, name: &str) {
    let signal = match name.trim_start_matches('-') {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        "USR1" => Signal::USR1,
        other => panic!("the test kit does not know the signal {other}: add it here"),
    };
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// A child process that is killed when it is dropped. No wait for it is longer than [`TIME_LIMIT`].
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdout: Option<BufReader<ChildStdout>>,
    pausable: Option<Arc<Pausable>>,
}

impl Process {
    /// Starts a process.
    pub fn spawn(command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        Self { stdout: child.stdout.take().map(BufReader::new), child, pausable: None }
    }

    pub(crate) fn pausable(&mut self) -> Weak<Pausable> {
        Arc::downgrade(self.pausable.insert(Arc::new(Pausable::open(Pid::from_child(&self.child)))))
    }

    /// Returns its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the next line of its standard output, which must be piped. The line is empty if the process has ended.
    pub fn read_line(&mut self) -> String {
        let mut stdout = self.stdout.take().expect("the standard output is piped");
        let (send, receive) = mpsc::channel();
        thread::spawn(move || {
            let mut line = String::new();
            stdout.read_line(&mut line).unwrap();
            send.send((stdout, line))
        });
        let (stdout, line) = receive.recv_timeout(TIME_LIMIT).expect("the process prints a line");
        self.stdout = Some(stdout);
        line
    }

    /// Waits until the node is ready, and returns its gRPC address.
    #[track_caller]
    pub fn ready(&mut self) -> SocketAddr {
        let line = self.read_line();
        assert!(line.starts_with("prkdb ready "), "the node is not ready: it printed {line:?}");
        let grpc = line.split_whitespace().find_map(|word| word.strip_prefix("grpc="));
        grpc.unwrap().parse().unwrap()
    }

    /// Takes its standard error, which must be piped.
    pub fn take_stderr(&mut self) -> BufReader<std::process::ChildStderr> {
        BufReader::new(self.child.stderr.take().expect("the standard error is piped"))
    }

    /// Sends a signal, named as for [`signal`].
    pub fn signal(&self, name: &str) {
        if let Some(pausable) = &self.pausable {
            *pausable.is_frozen.lock().unwrap() = name.ends_with("STOP");
        }
        signal(&self.child, name);
    }

    /// Returns whether it has ended.
    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Waits for its end. Returns the exit code, or `None` if a signal ended it.
    #[track_caller]
    pub fn wait(&mut self) -> Option<i32> {
        wait_until("the process ends", || self.has_ended());
        self.child.wait().unwrap().code()
    }

    /// Waits for its end. Returns the exit code and the standard error, which must be piped.
    #[track_caller]
    pub fn wait_with_stderr(&mut self) -> (Option<i32>, String) {
        let mut stderr = self.take_stderr();
        // A process whose pipe is full does not end.
        let reading = thread::spawn(move || {
            let mut text = String::new();
            stderr.read_to_string(&mut text).map(|_| text)
        });
        (self.wait(), reading.join().unwrap().unwrap())
    }

    /// Kills it. Returns the exit code if it had ended by itself.
    pub fn kill(&mut self) -> Option<i32> {
        self.child.kill().unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Process {
        let mut shell = command("/bin/sh", Path::new("/"));
        Process::spawn(shell.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    #[test]
    fn lines_messages_and_the_exit_code_are_returned() {
        let mut process = shell("echo prkdb ready grpc=127.0.0.1:7; echo b; echo why >&2; exit 3");
        assert_eq!(process.ready().port(), 7);
        assert_eq!([process.read_line(), process.read_line()], ["b\n", ""]);
        assert_eq!(process.wait_with_stderr(), (Some(3), "why\n".to_owned()));
    }

    #[test]
    fn a_process_that_is_dropped_is_killed() {
        let process = shell("exec sleep 600");
        let pid = Pid::from_child(&process.child);
        drop(process);
        assert!(rustix::process::test_kill_process(pid).is_err());
    }
}
