//! Clusters with a cluster key: encryption, users and their rights. `curl` is the client that is not ours.

mod audit;
mod certificates;
mod credentials;
mod debug;
mod guests;
mod http;
mod matrix;
mod mistakes;
mod reload;
mod sessions;
mod users;
mod values;

use std::{
    fs,
    io::Write as _,
    process::{Command, Stdio},
};

use prkdb_client::{Client, ClientOptions, Credentials};
use prkdb_testkit::TIME_LIMIT;

use crate::nodes::Cluster;

const WITH_KEY: &str = "cluster_key = 'cluster.key'\n";

/// The variables that give a command its credentials.
type Who<'a> = &'a [(&'a str, &'a str)];
const ADMIN: Who<'static> = &[("PRKDB_CLUSTER_KEY", "cluster.key")];
const NOBODY: Who<'static> = &[];

fn holder(token: &str) -> [(&str, &str); 1] {
    [("PRKDB_TOKEN", token)]
}

/// Exit code, stdout and stderr.
type Said = (i32, String, String);

impl Cluster {
    /// Returns nodes that read these settings from a file, beside which lies a new `cluster.key`.
    fn configured(count: usize, settings: &str) -> Self {
        let cluster =
            Self::new(count).with(&["--config", "server.toml", "--segment-bytes", "1MiB"]);
        cluster.write("server.toml", settings);
        cluster.ok(NOBODY, "auth init");
        cluster
    }

    fn secured(count: usize) -> Self {
        Self::configured(count, WITH_KEY).started()
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.home().join(file), text).unwrap();
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.home().join(file)).unwrap_or_default()
    }

    /// Returns a command for the last node, which is not the first leader.
    fn typed(&self, who: Who<'_>, line: &str) -> Command {
        let args: Vec<&str> = line.split(' ').collect();
        let mut command = self.client(self.addresses.len() - 1, &args);
        command.envs(who.iter().copied()).current_dir(self.home());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, who: Who<'_>, line: &str, input: &str) -> Said {
        let mut child = self.typed(who, line).stdin(Stdio::piped()).spawn().unwrap();
        let _ended_early = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    #[track_caller]
    fn ok(&self, who: Who<'_>, line: &str) -> String {
        let (code, stdout, stderr) = self.run(who, line, "");
        assert_eq!(code, 0, "{line}\n{stderr}");
        stdout.trim_end().to_owned()
    }

    #[track_caller]
    fn refused(&self, who: Who<'_>, line: &str, exit: i32, words: &str) {
        let (code, _, stderr) = self.run(who, line, "k,v\n");
        assert!(code == exit && stderr.contains(words), "{line}: {code}\n{stderr}");
    }

    /// Creates a user and returns their token.
    fn user(&self, name: &str, role: &str) -> String {
        self.ok(ADMIN, &format!("user create {name} --role {role}"))
    }

    async fn connect(&self, token: Option<&str>) -> Client {
        let options = ClientOptions::at(&self.addresses.last().unwrap().to_string()).unwrap();
        let options = ClientOptions { timeout: Some(TIME_LIMIT), ..options };
        let credentials = token.map(|token| Credentials::token(token).unwrap());
        Client::connect(options.with_credentials(credentials)).await.unwrap()
    }

    /// Returns the status and the document of a request to the HTTP API. `options` are those of curl.
    fn api(&self, node: usize, path: &str, options: &[&str]) -> (u16, serde_json::Value) {
        let response = self.curl(node, "http", &format!("/v1/{path}"), options);
        let (body, status) = response.split_at(response.len() - 3);
        (status.parse().unwrap(), serde_json::from_str(body).expect(&response))
    }

    /// Returns the body and then the status of a request to a node's HTTP port; the status is `000` without an answer.
    fn curl(&self, node: usize, scheme: &str, path: &str, options: &[&str]) -> String {
        let at = self.addresses.get(node).unwrap();
        let output = Command::new("curl")
            .args(["-s", "--noproxy", "*", "-w", "%{http_code}"])
            .args(options)
            .arg(format!("{scheme}://{}:{}{path}", at.ip(), at.port() + 1000))
            .current_dir(self.home())
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }
}
