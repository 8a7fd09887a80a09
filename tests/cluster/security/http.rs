//! The HTTP API of one node: cursors, the shares of its users, and a clean stop.

use std::{
    io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use prkdb_testkit::{TIME_LIMIT, wait_until};

use super::{NOBODY, WITH_KEY};
use crate::nodes::Cluster;

const RECORDS: &str = "GET /v1/collections/default/records";

fn address(cluster: &Cluster) -> SocketAddr {
    let grpc = cluster.addresses.first().unwrap();
    SocketAddr::new(grpc.ip(), grpc.port() + 1000)
}

/// A request that has begun.
struct Request(BufReader<TcpStream>);

impl Request {
    fn begin(cluster: &Cluster, token: &str, line: &str, headers: &str) -> Self {
        let mut socket = TcpStream::connect(address(cluster)).unwrap();
        socket.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        let head = format!(
            "{line} HTTP/1.1\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n{headers}\r\n"
        );
        socket.write_all(head.as_bytes()).unwrap();
        Self(BufReader::new(socket))
    }

    /// Begins a put. Status 100 means that the node has admitted it, and waits for its body.
    fn upload(cluster: &Cluster, token: &str, key: usize) -> Self {
        let line = format!("PUT /v1/collections/default/keys/{key}");
        Self::begin(cluster, token, &line, "Content-Length: 4\r\nExpect: 100-continue\r\n")
    }

    fn stream(cluster: &Cluster, token: &str) -> Self {
        Self::begin(cluster, token, RECORDS, "Accept: text/event-stream\r\n")
    }

    #[track_caller]
    fn expect_status(mut self, status: &str) -> Self {
        let lines = self.0.by_ref().lines().map(Result::unwrap);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head.split(' ').nth(1), Some(status), "{head}");
        self
    }

    /// Checks that the node neither responds nor closes the connection.
    fn expect_open_for(&self, time: Duration) {
        let socket = self.0.get_ref();
        socket.set_read_timeout(Some(time)).unwrap();
        let error = socket.peek(&mut [0]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted), "{error}");
        socket.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    }

    fn finish_upload(mut self) {
        self.0.get_mut().write_all(b"body").unwrap();
        self.expect_status("200");
    }

    fn rest(self) -> String {
        std::io::read_to_string(self.0).unwrap()
    }
}

// A key that was valid Base64 used to return a wrong page with status 200.
#[test]
fn list_continues_only_after_a_cursor() {
    let cluster = Cluster::configured(1, "").started();
    assert_eq!(cluster.run(NOBODY, "batch-put", "user0001,v\nuser0002,v\n").0, 0);
    let first_key = |after: &str| {
        let (_, page) =
            cluster.api(0, &format!("collections/default/keys?limit=1&after={after}"), &[]);
        (page["items"][0]["key"].clone(), page["next"].clone())
    };
    let (old_form, (_, next)) = ("dXNlcjAwMDE", first_key(""));
    cluster.ok(NOBODY, "delete user0001");
    assert_eq!(first_key(next.as_str().unwrap()).0, "user0002");
    cluster.ok(NOBODY, "collection create other --partitions 1");
    for list in ["collections/other/keys", "collections", "groups"] {
        assert_eq!(cluster.api(0, &format!("{list}?after={}", next.as_str().unwrap()), &[]).0, 400);
    }
    for list in ["collections/default/keys", "collections", "groups"] {
        for after in ["user0002", "null", "default", "c1.", "=", old_form] {
            assert_eq!(
                cluster.api(0, &format!("{list}?after={after}"), &[]).0,
                400,
                "{list} {after}"
            );
        }
    }
    assert_eq!(cluster.api(0, "collections?after=ZGVmYXVsdA", &[]).0, 400);
}

// One user used to be able to keep all others out.
#[test]
fn second_user_gets_the_place_of_the_newest_waiting_request() {
    let cluster = Cluster::secured(1);
    let [many, one] = ["many", "one"].map(|name| cluster.user(name, "writer:*"));
    let mut streams: Vec<_> =
        (0..64).map(|_| Request::stream(&cluster, &many).expect_status("200")).collect();
    Request::stream(&cluster, &many).expect_status("429");
    Request::stream(&cluster, &one).expect_status("200");
    let ended = streams.pop().unwrap().rest();
    assert!(ended.contains("event: error") && ended.contains("overloaded"), "{ended}");
    drop(streams);

    let mut uploads: Vec<_> =
        (0..224).map(|key| Request::upload(&cluster, &many, key).expect_status("100")).collect();
    Request::upload(&cluster, &many, 0).expect_status("429");
    // This client reads the response only after it has sent its whole body.
    let line = "PUT /v1/collections/default/keys/large";
    let mut large = Request::begin(&cluster, &many, line, "Content-Length: 900000\r\n");
    large.0.get_mut().write_all(&vec![0; 900_000]).unwrap();
    large.expect_status("429");
    Request::upload(&cluster, &one, 0).expect_status("100").finish_upload();
    uploads.pop().unwrap().expect_status("429");
    uploads.pop().unwrap().finish_upload();
}

// HTTP and gRPC used to stop together, so that an upload was cut off or refused.
#[test]
fn stopping_node_acknowledges_every_upload_and_does_not_wait_for_idle_clients() {
    let mut cluster =
        Cluster::configured(1, &format!("{WITH_KEY}shutdown_timeout = '1h'")).started();
    let [reader, writer] = ["reader", "writer"].map(|name| cluster.user(name, "writer:*"));
    let _idle = TcpStream::connect(address(&cluster)).unwrap();
    let stream = Request::stream(&cluster, &reader).expect_status("200");
    let uploads = [0, 1, 2].map(|key| Request::upload(&cluster, &writer, key).expect_status("100"));
    cluster.signal(0, "TERM");
    wait_until("the listener is closed", || TcpStream::connect(address(&cluster)).is_err());
    assert!(stream.rest().ends_with("0\r\n\r\n"));
    // Uploads used to be interrupted after one second.
    uploads[0].expect_open_for(Duration::from_millis(1500));
    uploads.into_iter().for_each(Request::finish_upload);
    assert_eq!(cluster.ended(0), Some(0));
    cluster.start_again(&[0]);
    assert_eq!(cluster.ok(&super::holder(&reader), "scan --count"), "3");
}

// The removal used to interrupt the shutdown, so that open requests got no response.
#[test]
fn stopping_node_answers_an_upload_although_it_is_removed() {
    let mut cluster =
        Cluster::configured(3, &format!("{WITH_KEY}shutdown_timeout = '1h'")).started();
    let writer = cluster.user("writer", "writer:*");
    let mut upload = Request::upload(&cluster, &writer, 0).expect_status("100");
    cluster.signal(0, "TERM");
    wait_until("the listener is closed", || TcpStream::connect(address(&cluster)).is_err());
    cluster.ok(super::ADMIN, "member remove 1 --yes");
    wait_until("the node knows of its removal", || cluster.has_logged(0, "no longer a member"));
    upload.expect_open_for(Duration::from_millis(500));
    upload.0.get_mut().write_all(b"body").unwrap();
    assert!(upload.rest().starts_with("HTTP/1.1 "));
    assert_eq!(cluster.ended(0), Some(7));
}

#[test]
fn refusal_offers_basic_authentication_except_to_browsers() {
    let cluster = Cluster::secured(1);
    for path in ["/v1/status", "/metrics"] {
        for (header, has_basic) in [("Accept: */*", true), ("Sec-Fetch-Mode: cors", false)] {
            let response = cluster.curl(0, "http", path, &["-i", "-H", header]);
            assert!(response.contains("www-authenticate: Bearer"), "{response}");
            assert_eq!(
                response.contains("www-authenticate: Basic realm="),
                has_basic,
                "{response}"
            );
        }
    }
}

#[test]
fn from_applies_to_a_requested_partition_without_an_offset_of_its_group() {
    let cluster = Cluster::configured(1, "").started();
    cluster.ok(NOBODY, "collection create t --partitions 2 --no-index");
    assert_eq!(cluster.run(NOBODY, "produce t --partition 1", "old\n").0, 0);
    cluster.ok(NOBODY, "reset-offset g --topic t:0 --to-latest --allow-new");
    for (from, count) in [("latest&partition=1", 0), ("earliest&partition=1", 1), ("latest", 1)] {
        let (_, page) = cluster.api(0, &format!("collections/t/records?group=g&from={from}"), &[]);
        assert_eq!(page["items"].as_array().unwrap().len(), count, "{page}");
    }
}

#[test]
fn puts_and_appends_of_a_user_are_one_writer() {
    let cluster = Cluster::configured(1, "").started();
    for (method, path) in [("PUT", "keys/a"), ("POST", "records"), ("PUT", "keys/b")] {
        let options = ["-X", method, "-H", "Content-Type: application/json", "-d", "{}"];
        assert_eq!(cluster.api(0, &format!("collections/default/{path}"), &options).0, 200);
    }
    assert_eq!(cluster.ok(NOBODY, "revert --list --no-headers --columns puts").trim(), "3");
}

#[test]
fn groups_of_a_collection_are_listed_with_their_latest_commit_there() {
    let cluster = Cluster::configured(1, "").started();
    cluster.ok(NOBODY, "collection create t --partitions 2 --no-index");
    for (group, topic) in [("g", "t:0"), ("other", "default"), ("g", "t:1"), ("g", "default")] {
        cluster.ok(
            NOBODY,
            &format!("reset-offset {group} --topic {topic} --to-latest --allow-new --yes"),
        );
    }
    let (_, described) = cluster.api(0, "groups/g", &[]);
    let own = described["items"].as_array().unwrap().iter().filter(|it| it["collection"] == "t");
    let latest = own.map(|it| it["committed"].as_str().unwrap()).max();
    let (_, page) = cluster.api(0, "groups?collection=t", &[]);
    let items = page["items"].as_array().unwrap().iter();
    let listed: Vec<_> =
        items.map(|it| (it["group"].as_str(), it["last_commit"].as_str())).collect();
    assert_eq!(listed, [(Some("g"), latest)]);
}

#[test]
fn creation_of_a_collection_meets_its_condition_or_is_refused() {
    let cluster = Cluster::configured(1, "").started();
    for (name, header, status) in [
        ("a", "Accept: */*", 201),
        ("a", "Accept: */*", 200),
        ("b", "If-None-Match: *", 201),
        ("b", "If-None-Match: *", 412),
        ("c", "If-Match: *", 400),
        ("c", "Accept: */*", 201),
    ] {
        let options = ["-X", "PUT", "-H", header, "-d", "{}"];
        let (found, document) = cluster.api(0, &format!("collections/{name}"), &options);
        assert_eq!(found, status, "{header}: {document}");
    }
}
