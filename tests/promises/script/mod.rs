//! Steps that go through the command line or HTTP, as those of a shell script do. Their options are drawn too.

mod groups;
mod loads;
mod puts;
mod reads;

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    net::TcpStream,
    process::Stdio,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use prkdb_client::{Clock as _, SystemClock};
use prkdb_testkit::{Rng, TIME_LIMIT, wait_until};
use serde_json::Value;

use crate::{
    plan::{KEYS, Kind, Reset, Step},
    readers::text,
    run::Run,
};

pub(crate) struct Script {
    /// It is separate from that of the run, so that a seed has the same plan with and without a script.
    rng: Rng,
    /// The commands and requests since the last step.
    trace: Vec<String>,
    /// The real time at which the last command or request ended.
    ended: i64,
}

impl Script {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(!seed), trace: Vec::new(), ended: 0 }
    }

    pub(crate) fn take_trace(&mut self) -> Vec<String> {
        std::mem::take(&mut self.trace)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.rng.below(count) == 0
    }

    /// Returns each of the options with a chance of one third.
    fn some_of(&mut self, options: &[&str]) -> String {
        options.iter().copied().filter(|_| self.one_in(3)).collect::<Vec<_>>().join(" ")
    }
}

/// The result of a command or a request.
struct Answer {
    /// The command or the request, and what it printed on standard error.
    context: String,
    /// The exit code or the status.
    code: i32,
    body: Vec<u8>,
}

impl Answer {
    #[track_caller]
    fn expect(self, codes: &[i32]) -> Self {
        assert!(
            codes.contains(&self.code),
            "{} gave {}: {:.300}",
            self.context,
            self.code,
            text(&self.body)
        );
        self
    }

    fn documents(&self) -> Vec<Value> {
        let all = serde_json::Deserializer::from_slice(&self.body).into_iter();
        all.collect::<Result<_, _>>().unwrap_or_else(|error| panic!("{}: {error}", self.context))
    }
}

fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Returns a field that is printed as text, or else in Base64.
fn bytes_of(document: &Value, name: &str) -> Option<Vec<u8>> {
    let encoded = document[format!("{name}_b64")].as_str().map(|it| STANDARD.decode(it).unwrap());
    encoded.or_else(|| document[name].as_str().map(Vec::from))
}

impl Run {
    pub(crate) async fn begin_script(&mut self) {
        self.reset_by_command(Kind::Script, Reset::Earliest).await;
    }

    /// Returns whether a script has made the step. Otherwise the Rust client makes it.
    pub(crate) async fn step_by_script(&mut self, step: &Step) -> bool {
        let is_http = self.script.one_in(3);
        match *step {
            _ if self.script.one_in(5) => return false,
            Step::Puts(keys) => self.write_keys(keys, is_http).await,
            Step::Batches { keys, .. } if self.is_keyed && !is_http && self.script.one_in(2) => {
                self.batch_put(keys).await;
            }
            Step::Batches { keys, each, compression, has_keys } => {
                let batches = self.draw_batches(keys, each, has_keys).await;
                self.produce(batches, (!is_http).then_some(compression)).await;
            }
            Step::Transaction(keys) => self.put_atomically(keys).await,
            Step::Get(first) => self.get_keys(first, is_http).await,
            Step::Reset(to) => self.reset_by_command(Kind::Group, to).await,
            _ => return false,
        }
        true
    }

    /// Sometimes makes a step that has no counterpart in the Rust client.
    pub(crate) async fn extra_step(&mut self) {
        let is_http = self.script.one_in(3);
        let rng = &mut self.script.rng;
        let (key, percent) = (rng.below(KEYS), rng.below(110));
        let to = rng.pick(&[Reset::Earliest, Reset::Latest, Reset::Time(percent)]);
        let count = rng.pick(&[None, Some(1), Some(30)]);
        match rng.below(20) {
            0 => self.export_log(is_http).await,
            1 | 2 => self.consume_as_group(count).await,
            3 if is_http => self.reset_by_request(to).await,
            3 => self.reset_by_command(Kind::Script, to).await,
            4 if self.is_keyed => self.check_scan("k", is_http).await,
            5 if self.is_keyed => self.reload(key).await,
            _ => {}
        }
    }

    /// Runs a command. Its input is also in the file `input`. Unless `is_read`, its output is closed before it starts.
    async fn shell(&mut self, line: &str, input: &[u8], is_read: bool) -> Answer {
        let (mut command, path) =
            (self.node.command(line), self.node.data().with_file_name("input"));
        fs::write(&path, input).unwrap();
        command.stdin(File::open(path).unwrap());
        command.stdout(if is_read { Stdio::piped() } else { io::pipe().unwrap().1.into() });
        let line = format!("prkdb {line:.200}{}", if is_read { "" } else { " | true" });
        let done = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let code = done.status.code().unwrap_or_else(|| panic!("{line}: {}", done.status));
        self.script.trace.push(format!("    {line}: {code}\n"));
        Answer { context: format!("{line} ({})", text(&done.stderr)), code, body: done.stdout }
    }

    /// Runs a command that changes something. Nothing may depend on whether its output is read.
    async fn change(&mut self, line: &str, input: &[u8]) -> Answer {
        let is_read = !self.script.one_in(3);
        let output = self.script.rng.pick(&["", "-q", "-o json", "-o ndjson", "-o plain"]);
        self.shell(&format!("{line} {output}"), input, is_read).await
    }

    /// Sends a request such as `GET collections/c`. Each header ends with a line break.
    async fn http(&mut self, request: &str, headers: &str, body: &[u8]) -> Answer {
        let ((method, path), node) = (request.split_once(' ').unwrap(), self.node.http);
        let head = format!(
            "{method} /v1/{path} HTTP/1.0\r\nHost: {node}\r\nContent-Length: {}\r\n{headers}\r\n",
            body.len()
        );
        let message = [head.as_bytes(), body].concat();
        let exchange = move || {
            let (mut socket, mut answer) = (TcpStream::connect(node)?, Vec::new());
            socket.set_read_timeout(Some(TIME_LIMIT))?;
            socket.write_all(&message)?;
            socket.read_to_end(&mut answer).map(|_| answer)
        };
        let mut head = tokio::task::spawn_blocking(exchange).await.unwrap().unwrap();
        let body = head.split_off(head.windows(4).position(|it| it == b"\r\n\r\n").unwrap() + 4);
        let code = text(&head).split(' ').nth(1).unwrap().parse().unwrap();
        let context = format!("{request} {}", headers.trim());
        self.script.trace.push(format!("    {context}: {code}\n"));
        Answer { context, code, body }
    }

    /// Makes a write that takes its timestamps from the real clock. The model knows its records by `stamp`.
    async fn undated<T>(&mut self, stamp: i64, write: impl AsyncFnOnce(&mut Self) -> T) -> T {
        wait_until("the clock advances", || SystemClock.now_ms() > self.script.ended);
        let began = SystemClock.now_ms();
        let result = write(self).await;
        self.script.ended = SystemClock.now_ms();
        self.expected.model.alias(began..=self.script.ended, stamp);
        result
    }
}
