//! The HTTP port.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use prkdb_testkit::within_limit;

use crate::rig::{Rig, put};

/// Asks for a path and returns status and body.
async fn fetch(at: SocketAddr, request: &'static str) -> (u16, String) {
    tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(at).unwrap();
        let host = "Host: test\r\nConnection: close\r\n\r\n";
        write!(stream, "{request} HTTP/1.1\r\n{host}").unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        let (head, body) = reply.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, body.to_owned())
    })
    .await
    .unwrap()
}

#[tokio::test]
async fn a_node_that_serves_is_live_and_ready() {
    let rig = Rig::start().await;
    let http = rig.http.unwrap();
    assert_eq!(fetch(http, "GET /livez").await.0, 200);
    assert_eq!(fetch(http, "GET /readyz").await.0, 200);
    let (status, body) = fetch(http, "GET /version").await;
    assert_eq!(status, 200);
    assert!(body.contains(env!("CARGO_PKG_VERSION")), "{body}");
    rig.stop().await;
}

#[tokio::test]
async fn headers_are_refused_above_64_kib() {
    let rig = Rig::start().await;
    let http = rig.http.unwrap();
    let status = move |bytes: usize| {
        let mut stream = TcpStream::connect(http).unwrap();
        let padding = "x".repeat(bytes);
        let request = format!("GET /livez HTTP/1.1\r\nHost: test\r\nPadding: {padding}\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let mut start = [0; 12];
        stream.read_exact(&mut start).unwrap();
        start
    };
    let statuses = tokio::task::spawn_blocking(move || [65_000, 65_536].map(status));
    assert_eq!(statuses.await.unwrap(), [*b"HTTP/1.1 200", *b"HTTP/1.1 431"]);
    rig.stop().await;
}

#[tokio::test]
async fn metrics_are_in_the_open_text_form() {
    let rig = Rig::start().await;
    rig.kv().put(put("k", "v")).await.unwrap();
    let (status, body) = fetch(rig.http.unwrap(), "GET /metrics").await;
    assert_eq!(status, 200);
    assert!(body.contains("prkdb_append_bytes_total"), "{body}");
    rig.stop().await;
}

#[tokio::test]
async fn other_paths_and_methods_are_refused() {
    let rig = Rig::start().await;
    let http = rig.http.unwrap();
    assert_eq!(fetch(http, "GET /nothing").await.0, 404);
    assert_eq!(fetch(http, "POST /metrics").await.0, 405);
    rig.stop().await;
}

#[tokio::test]
async fn a_node_without_http_serves() {
    let rig = Rig::with(|settings| settings.http = None).await;
    assert_eq!(rig.http, None);
    rig.kv().put(put("k", "v")).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn noise_on_the_ports_harms_nobody() {
    let rig = Rig::start().await;
    for at in [rig.grpc, rig.http.unwrap()] {
        for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\x16\x03\x01\x02\x00\x01", b"\0\xff\0\xff"]
        {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.write_all(noise).unwrap();
            drop(stream);
        }
    }
    rig.kv().put(put("k", "v")).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn silent_connections_do_not_hide_that_the_node_lives() {
    let rig = Rig::start().await;
    let http = rig.http.unwrap();
    let silent: Vec<_> = (0..400).map(|_| TcpStream::connect(http).unwrap()).collect();
    let asked = within_limit("the node answers", fetch(http, "GET /livez"));
    assert_eq!(asked.await.0, 200);
    // Those that were closed for it are counted.
    let (_, metrics) = fetch(http, "GET /metrics").await;
    let counted = metrics.lines().find(|line| line.contains("limit=\"http-connections\""));
    assert!(!counted.unwrap().ends_with(" 0"), "{counted:?}");
    drop(silent);
    rig.stop().await;
}
