//! Sends every request that the audit log must record, and compares its lines with what has really changed.

mod kafka;
mod table;

use std::{collections::BTreeSet, fs};

use prkdb_client::Client;
use prkdb_proto::v1::{self, commit_events_request::Consumed, txn_client::TxnClient};
use prkdb_testkit::wait_until;
use serde_json::{Value, json};

use self::table::{OF_GRPC, OF_HTTP, OF_KAFKA_CLIENTS, OF_MEMBERS, ONLY_IF_DENIED, Row, UNSEEN};
use super::{ADMIN, NOBODY, WITH_KEY};
use crate::{nodes::Cluster, raw_calls::methods, shell::Follower};

#[test]
fn every_request_has_a_row_or_is_recorded_only_if_denied() {
    let mut served: BTreeSet<String> =
        methods().into_iter().filter(|it| !it.starts_with("Peer/")).collect();
    let api: Value = serde_json::from_str(include_str!("../../../src/http/openapi.json")).unwrap();
    for (path, methods) in api["paths"].as_object().unwrap() {
        let methods = methods.as_object().unwrap().keys();
        served.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    for row in prkdb::kafka::reference_page().lines() {
        if let ["", key, name, ..] = *row.split('|').map(str::trim).collect::<Vec<_>>()
            && key.parse::<i16>().is_ok()
        {
            served.insert(format!("Kafka/{name}"));
        }
    }
    let rows = [OF_GRPC, OF_HTTP, OF_KAFKA_CLIENTS, OF_MEMBERS].concat();
    let requests = rows.iter().map(|row| row.0.split(" -> ").next().unwrap());
    let known = requests.chain(ONLY_IF_DENIED.iter().copied()).map(str::to_owned);
    assert_eq!(known.collect::<BTreeSet<_>>(), served);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_has_the_result_of_each_grpc_request() {
    Scene::start(1).await.play(OF_GRPC).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_has_the_result_of_each_http_request() {
    Scene::start(1).await.play(OF_HTTP).await;
}

// A request used to have one line, with the first failure of any of its topics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_has_the_result_of_each_object_of_a_kafka_request() {
    Scene::start(1).await.play(OF_KAFKA_CLIENTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_has_the_result_of_each_request_about_members() {
    let scene = Scene::start(2).await;
    scene.cluster.refused(
        ADMIN,
        &scene.resolve("--server FIRST replication add SECOND"),
        4,
        "--standby --cluster-key",
    );
    scene.play(OF_MEMBERS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counted_commits_are_written_when_the_node_stops() {
    let mut scene = Scene::start(1).await;
    for offset in 1..=4 {
        let continues =
            if offset > 1 { format!(r#","continues":"0:{}""#, offset - 1) } else { String::new() };
        scene
            .step(&format!(
                r#"http POST groups/g/offsets {{"collection":"t","after":"0:{offset}"{continues}}}"#
            ))
            .await;
    }
    scene.cluster.signal(0, "TERM");
    assert_eq!(scene.cluster.ended(0), Some(0));
    let commits = scene.log().into_iter().filter(|line| line["call"] == "Groups/CommitOffsets");
    let commits: Vec<_> = commits.map(|line| json!([line["object"], line["count"]])).collect();
    assert_eq!(
        commits,
        [json!(["group 'g', t/0 offset 1", 1]), json!(["group 'g', t/0 offset 4", 3])]
    );
}

/// A secured node with ten records in `t`, the admin `root`, and the user `ann`. Each user's token is in a file of that name.
struct Scene {
    cluster: Cluster,
    root: Client,
    kafka: String,
}

impl Scene {
    async fn start(nodes: usize) -> Self {
        // No election on a busy machine may change what is compared.
        let options = [
            "--config",
            "server.toml",
            "--segment-bytes",
            "1MiB",
            "--shards",
            "2",
            "--election-timeout",
            "8s..10s",
        ];
        let mut cluster = Cluster::new(nodes).with(&options);
        cluster.write("server.toml", WITH_KEY);
        cluster.ok(NOBODY, "auth init");
        cluster.start_alone(0, &["--kafka", "127.0.0.1:0"]);
        let admin = |line: &str| {
            cluster.ok(ADMIN, &format!("--server {} --timeout 100s {line}", cluster.addresses[0]))
        };
        cluster.write("root", &admin("user create root --role admin"));
        cluster.write(
            "ann",
            &admin("user create ann --role owner:shop.* --role owner:k --role reader:t"),
        );
        cluster.write("records", &"k,v\n".repeat(10));
        cluster.write("settings.toml", "[collections.d]\npartitions = 2\nttl = '1h'\n");
        admin("collection create t --partitions 1 --no-index --colocate");
        admin("produce t records");
        let options = prkdb_client::ClientOptions::at(&cluster.addresses[0].to_string()).unwrap();
        let options =
            prkdb_client::ClientOptions { timeout: Some(prkdb_testkit::TIME_LIMIT), ..options };
        let token = prkdb_client::Credentials::token(&cluster.read("root")).unwrap();
        let root = Client::connect(options.with_credentials(Some(token))).await.unwrap();
        let kafka = root.status().await.unwrap().node.unwrap().kafka_address;
        Self { cluster, root, kafka }
    }

    fn resolve(&self, text: &str) -> String {
        let addresses = &self.cluster.addresses;
        text.replace("FIRST", &addresses[0].to_string())
            .replace("SECOND", &addresses.last().unwrap().to_string())
    }

    fn log(&self) -> Vec<Value> {
        let text = self.cluster.read("d0/audit.log");
        // The node may be writing the last line.
        text.lines().map_while(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Adds a denied request to the log, which separates the lines before it from those after it.
    fn mark(&self, name: &str) {
        self.cluster.api(
            0,
            &format!("groups/{name}"),
            &["--oauth2-bearer", &self.cluster.read("ann")],
        );
    }

    async fn play(mut self, rows: &[Row]) {
        let mut has_changed = Vec::new();
        for (number, (_, before, request, _, show)) in rows.iter().enumerate() {
            for step in before.split(';').filter(|step| !step.is_empty()) {
                assert_eq!(self.step(step).await, None, "{step}");
            }
            let state = |scene: &Self| (*show != UNSEEN).then(|| scene.command(show).1);
            let old = state(&self);
            self.mark(&format!("begin-{number}"));
            let error = self.step(request).await;
            self.mark(&format!("end-{number}"));
            has_changed.push((old.map(|old| Some(old) != state(&self)), error));
        }
        let is_mark = |line: &Value, name: String| line["object"] == format!("group '{name}'");
        let last = format!("end-{}", rows.len() - 1);
        wait_until("the log is complete", || {
            self.log().iter().any(|line| is_mark(line, last.clone()))
        });
        let (log, mut wrong) = (self.log(), Vec::new());
        for (number, ((name, _, request, expected, _), (has_changed, error))) in
            rows.iter().zip(has_changed).enumerate()
        {
            let lines = log.iter().skip_while(|line| !is_mark(line, format!("begin-{number}")));
            let lines = lines.take_while(|line| !is_mark(line, format!("end-{number}")));
            let lines = lines.filter(|line| line["call"] == name.rsplit(" -> ").next().unwrap());
            let text =
                |line: &Value| ["result", "object"].map(|it| line[it].as_str().unwrap()).join(" ");
            let mut lines: Vec<String> = lines.map(text).collect();
            lines.dedup();
            if !agrees(&lines, &self.resolve(expected), has_changed) {
                wrong.push(format!(
                    "{request}: {lines:?}, changed: {has_changed:?}, error: {error:?}"
                ));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    fn command(&self, line: &str) -> super::Said {
        let line = self.resolve(&format!("--server FIRST --timeout 100s {line}"));
        self.cluster.run(ADMIN, &line, "")
    }

    fn http(&self, method: &str, path: &str, body: &str) -> Value {
        self.cluster
            .api(
                0,
                path,
                &["--oauth2-bearer", &self.cluster.read("root"), "-X", method, "-d", body],
            )
            .1
    }

    /// Takes a step, and returns the error of a command that has failed.
    async fn step(&mut self, step: &str) -> Option<String> {
        match *step.split(' ').collect::<Vec<_>>() {
            ["http", method, path, ref body @ ..] => drop(self.http(method, path, &body.concat())),
            ["kafka", user, request, ref names @ ..] => {
                kafka::Connection::open(&self.kafka, &self.cluster.read(user)).send(request, names);
            }
            ["@wrong-password", user] => {
                drop(self.cluster.api(0, "session", &["-u", &format!("{user}:wrong")]));
            }
            ["@http-sign-in"] => {
                let created = self.http("POST", "session", "");
                self.cluster.write("session", created["token"].as_str().unwrap());
            }
            ["@http-sign-out"] => {
                let options = ["--oauth2-bearer", &self.cluster.read("session"), "-X", "DELETE"];
                drop(self.cluster.api(0, "session", &options));
            }
            ["@http-reset"] => {
                let planned =
                    self.http("POST", "groups/g/reset", r#"{"collection":"t","to":"latest"}"#);
                self.http(
                    "POST",
                    "groups/g/reset",
                    &json!({ "plan": planned["plan"] }).to_string(),
                );
            }
            ["@commit"] => {
                let continues = self.committed().await;
                let offsets = vec![v1::CommittedOffset { partition: 0, offset: 3, continues }];
                let request = v1::CommitOffsetsRequest {
                    group: "g".into(),
                    collection: "t".into(),
                    offsets,
                    ..Default::default()
                };
                self.root.commit_offsets(request).await.unwrap();
            }
            ["@commit-in-transaction"] => self.commit_in_transaction().await,
            ["@mirror"] => self.define_mirror().await,
            ["@session"] => drop(self.root.create_session().await.unwrap()),
            ["@revoke"] => {
                let (_, id, _) = self.command("token list --user bob --columns id --no-headers");
                self.command(&format!("token revoke {}", id.trim()));
            }
            ["@reader"] => {
                // Its member stays until the session ends.
                let line =
                    "consume t --group g --commit-on-write --instance-id pod --session-timeout 5m";
                let _killed = Follower::start(&mut self.cluster.typed(ADMIN, line));
                self.command("consumer wait g --state stable");
            }
            // A read or a dry run would otherwise share the line of an equal request in the same second.
            ["@written"] => {
                let name = format!("written-{}", self.log().len());
                self.mark(&name);
                wait_until("the log is written", || {
                    self.cluster.read("d0/audit.log").contains(&format!("'{name}'"))
                });
            }
            ["@kill"] => self.cluster.kill(&[1]),
            ["@standby"] => {
                let _is_new = fs::remove_dir_all(self.cluster.data(1));
                self.cluster.start_alone(1, &["--standby"]);
            }
            _ => return Some(self.command(step)).filter(|said| said.0 != 0).map(|said| said.2),
        }
        None
    }

    async fn define_mirror(&self) {
        let source = v1::MirrorSource { cluster_id: "paris".into(), topic_id: "t".into() };
        let topic = v1::define_mirror_request::Topic { partitions: 1, ..Default::default() };
        let request = v1::DefineMirrorRequest {
            name: "copy".into(),
            source: Some(source),
            original: Some(v1::define_mirror_request::Original::Topic(topic)),
            dry_run: false,
        };
        self.root.define_mirror(request).await.unwrap();
    }

    async fn committed(&self) -> Option<u64> {
        self.root.fetch_offsets("g", "t").await.unwrap().offsets.first().map(|it| it.offset)
    }

    async fn commit_in_transaction(&self) {
        let continues = self.committed().await;
        let consumed = vec![Consumed {
            collection: "t".into(),
            from: 1,
            next: 2,
            continues,
            ..Default::default()
        }];
        let mut request = tonic::Request::new(v1::CommitEventsRequest {
            group: "g".into(),
            consumed,
            ..Default::default()
        });
        let token = format!("Bearer {}", self.cluster.read("root"));
        request.metadata_mut().insert("authorization", token.parse().unwrap());
        let channel =
            tonic::transport::Endpoint::from_shared(self.resolve("http://FIRST")).unwrap();
        TxnClient::new(channel.connect_lazy()).commit_events(request).await.unwrap();
    }
}

/// Returns whether the lines of a request are the expected lines, and report a change exactly if there was one.
fn agrees(lines: &[String], expected: &str, has_changed: Option<bool>) -> bool {
    let is_expected = |(line, expected): (&String, &str)| {
        expected.strip_suffix('*').map_or(line == expected, |start| line.starts_with(start))
    };
    let is_change = |line: &String| {
        line.starts_with("ok ") && !line.contains("dry run") && !line.ends_with("unchanged")
    };
    lines.len() == expected.split('|').count()
        && lines.iter().zip(expected.split('|')).all(is_expected)
        && has_changed.is_none_or(|has_changed| has_changed == lines.iter().any(is_change))
}

#[test]
fn comparison_detects_a_missing_line_and_a_result_that_contradicts_the_state() {
    let (dropped, refused) = (["ok t".to_owned()], ["permission_denied t".to_owned()]);
    assert!(agrees(&dropped, "ok t", Some(true)));
    assert!(!agrees(&dropped, "ok t|ok u", Some(true)));
    assert!(!agrees(&dropped, "ok t", Some(false)));
    assert!(!agrees(&refused, "permission_denied t", Some(true)));
}
