//! Rates and spaces over gRPC. `tests/kafka/test_quotas.py` adds Kafka and HTTP.
//!
//! No test measures a rate: a user with one byte per second is in debt for a day after one large request.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::join_all;
use prkdb_client::{Client, ClientOptions, Credentials, ErrorCode, Get, Outcome, Put, Transport};
use prkdb_proto::v1::{self, kv_client::KvClient};
use prkdb_testkit::{TIME_LIMIT, free_addresses, wait_until};
use serde_json::Value;
use tonic::{
    Code, Request,
    client::Grpc,
    transport::{Channel, Endpoint},
};

use crate::{
    nodes::Cluster,
    raw_calls::{Raw, methods},
    shell::WITH_USERS,
};

const LARGE: usize = 100_000;
/// Runs the rest of a line as the user `ads`.
const ADS: &str = "--token-file ads";

/// Starts nodes with the user `ads`, who owns `ads.*`.
fn secured(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count).with(&WITH_USERS);
    cluster.must(0, "auth init");
    cluster.start_again(&(0..count).collect::<Vec<_>>());
    let token = cluster.must(0, "user create ads --role owner:ads.*");
    fs::write(cluster.home().join("ads"), token).unwrap();
    cluster
}

fn rows(cluster: &Cluster, node: usize, line: &str) -> Vec<Value> {
    let text = cluster.must(node, &format!("{line} -o ndjson"));
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns what a node has charged to `ads`.
fn charged(cluster: &Cluster, node: usize, direction: &str) -> usize {
    let series = format!("prkdb_user_bytes_total{{user=\"ads\",direction=\"{direction}\"}} ");
    let page = cluster.must(node, "metrics -o prometheus");
    page.lines().find_map(|line| line.strip_prefix(&series)).map_or(0, |it| it.parse().unwrap())
}

fn channel(cluster: &Cluster, node: usize) -> Channel {
    let address = cluster.addresses.get(node).unwrap();
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy()
}

fn of_ads<T>(cluster: &Cluster, message: T) -> Request<T> {
    let token = fs::read_to_string(cluster.home().join("ads")).unwrap();
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

/// Returns the methods that the rate refuses to `ads`, with spaces between them.
async fn refused_methods(cluster: &Cluster) -> String {
    let (mut grpc, mut refused) = (Grpc::new(channel(cluster, 0)), Vec::new());
    for method in methods() {
        let mut request = of_ads(cluster, Bytes::new());
        // What nodes say of their own calls must not free a user's.
        request.metadata_mut().insert("prkdb-part", "1 0 0".parse().unwrap());
        request.metadata_mut().insert("prkdb-handed-on", "1".parse().unwrap());
        grpc.ready().await.unwrap();
        let path = format!("/prkdb.v1.{method}").parse().unwrap();
        if let Err(status) = grpc.server_streaming(request, path, Raw).await
            && status.message().contains("(user-rate)")
        {
            assert_eq!(status.code(), Code::ResourceExhausted);
            refused.push(method);
        }
    }
    refused.sort();
    refused.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debt_holds_back_the_calls_with_records_in_its_direction_and_no_others() {
    const WRITES: &str = "Kv/Delete Kv/Expire Kv/Put Txn/Commit";
    const READS: &str =
        "Kv/Get Kv/MultiGet Kv/Scan Stream/Fetch Txn/Begin Txn/Read Txn/Scan Watch/Watch";
    let mut cluster = secured(1);
    cluster.must(0, "collection create ads.keys");
    assert!(
        cluster.says(0, 6, &format!("{ADS} quota set --user ads --read-rate 1")).contains("admin")
    );
    cluster.says(0, 3, "quota set --user adz --read-rate 1");
    cluster.must(0, "quota set --user * --write-rate 1GiB");
    cluster.must(0, "quota set --user ads --write-rate 1");
    cluster.kill(&[0]);
    cluster.start_again(&[0]);

    let large = "x".repeat(LARGE);
    let (put, get) = (format!("{ADS} put -c ads.keys k"), format!("{ADS} get -c ads.keys k"));
    cluster.must(0, &format!("{put} {large}"));
    assert_eq!(refused_methods(&cluster).await, WRITES);
    assert!(cluster.says(0, 1, &format!("{put} lost")).contains("ads is above their write rate"));

    // A batch has no deadline: it waits until the quota ends.
    fs::write(cluster.home().join("lines"), "late,1\n").unwrap();
    let produce = format!("{ADS} batch-put lines -c ads.keys");
    let waiting = cluster.line(0, &produce).spawn().unwrap();
    let is_connected = |row: &Value| row["user"] == "ads" && row["protocol"] == "grpc";
    wait_until("it connects", || rows(&cluster, 0, "client list").iter().any(is_connected));
    cluster.says(0, 3, "get -c ads.keys late");
    cluster.must(0, "quota set --user ads --write-rate none");
    assert!(waiting.wait_with_output().unwrap().status.success());
    assert_eq!(cluster.must(0, "get -c ads.keys late"), "1");

    cluster.must(0, "quota set --user * --read-rate 1");
    assert_eq!(cluster.must(0, &get), large);
    assert_eq!(refused_methods(&cluster).await, READS);
    assert!(cluster.says(0, 1, &get).contains("ads is above their read rate"));
    cluster.must(0, &format!("{put} v"));

    cluster.must(0, "quota set --user ads --read-rate 1GiB");
    assert_eq!(cluster.must(0, &get), "v");
    cluster.must(0, "user drop ads --yes");
    cluster.must(0, "user create ads --no-token");
    assert_eq!(cluster.must(0, "quota list --columns user --no-headers"), "*");
}

// The previous value used to bypass the read rate.
#[tokio::test(flavor = "multi_thread")]
async fn previous_value_is_charged_as_a_read_and_its_write_waits_for_the_read_rate() {
    let cluster = secured(1);
    cluster.must(0, "collection create ads.keys --ttl 1h");
    assert!(
        cluster.says(0, 0, "quota set --collections ads.* --space 1GiB").contains("no retention")
    );
    let options = ClientOptions::at(&cluster.addresses[0].to_string()).unwrap();
    let token = Credentials::token_file(cluster.home().join("ads")).unwrap();
    let options = options.with_credentials(token);
    let large = "x".repeat(LARGE);
    for transport in [Transport::Unary, Transport::Stream] {
        let options = ClientOptions {
            transport,
            retries: 0,
            timeout: Some(TIME_LIMIT),
            connect_timeout: TIME_LIMIT,
            ..options.clone()
        };
        let client = Client::connect(options).await.unwrap();
        let put = |value: &str| Put::new("ads.keys", "k", value.to_owned());
        client.put(put(&large)).await.unwrap();
        let before = charged(&cluster, 0, "read");
        client.put(put(&large).return_previous()).await.unwrap();
        assert_eq!(charged(&cluster, 0, "read") - before, LARGE);

        cluster.must(0, "quota set --user ads --read-rate 1");
        client.put(put("kept").return_previous()).await.unwrap();
        let refused = client.put(put("lost").return_previous()).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.outcome()),
            (ErrorCode::Overloaded, Some(Outcome::NotApplied))
        );
        assert_eq!(cluster.must(0, "get -c ads.keys k"), "kept");
        client.put(put("without a read")).await.unwrap();
        cluster.must(0, "quota set --user ads --read-rate none");
    }
}

// One thread, so that all concurrent gets are queued before the transport takes the first.
#[tokio::test]
async fn gets_that_share_a_request_are_counted_charged_limited_and_denied_like_single_gets() {
    let cluster = secured(1);
    cluster.must(0, "collection create ads.keys");
    let options = ClientOptions::at(&cluster.addresses[0].to_string()).unwrap();
    let token = Credentials::token_file(cluster.home().join("ads")).unwrap();
    let options = options.with_credentials(token);
    let timeout = Some(TIME_LIMIT);
    let options = ClientOptions { retries: 0, timeout, connect_timeout: TIME_LIMIT, ..options };
    let client = Client::connect(options).await.unwrap();
    client.put(Put::new("ads.keys", "large", "x".repeat(LARGE))).await.unwrap();
    let gets = |collection: &'static str| {
        ["large", "absent", "", "large"]
            .repeat(5)
            .into_iter()
            .map(move |key| Get::new(collection, key))
    };
    let counts = || {
        let page = cluster.must(0, "metrics -o prometheus");
        let is_count = |line: &&str| line.contains("Exchange.Get\"") && line.contains("_total{");
        let count = |line: &str| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap();
        (page.lines().filter(is_count).map(count).sum::<usize>(), charged(&cluster, 0, "read"))
    };
    let before = counts();
    for get in gets("ads.keys") {
        drop(client.get(get).await);
    }
    let single = counts();
    assert_eq!(single.0 - before.0, 20);
    let together = async |collection| join_all(gets(collection).map(|get| client.get(get))).await;
    together("ads.keys").await;
    assert_eq!(counts(), (2 * single.0 - before.0, 2 * single.1 - before.1));

    for read in together("default").await {
        assert_eq!(read.unwrap_err().code(), ErrorCode::PermissionDenied);
    }
    cluster.must(0, "quota set --user ads --read-rate 1");
    let reads = together("ads.keys").await;
    assert_eq!(reads.iter().flatten().count(), 1, "only the first get has no debt before it");
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_are_charged_once_and_a_space_adds_up_the_shards_of_all_nodes() {
    let mut cluster = secured(2);
    cluster.must(0, "rebalance --replicas 1 --wait");
    cluster.must(0, "collection create ads.keys --partitions 6");
    let (keys, bytes) = (12, 12 * LARGE);
    let put = |number: usize| v1::PutRequest {
        collection: "ads.keys".into(),
        key: format!("k{number}").into(),
        value: vec![b'x'; LARGE].into(),
        timestamp_ms: 1,
        producer: Some(v1::Producer { id: 1 + number as u64, ..Default::default() }),
        ..Default::default()
    };
    let (mut kv, mut first) = (KvClient::new(channel(&cluster, 0)), Vec::new());
    for number in 0..keys {
        first.push(kv.put(of_ads(&cluster, put(number))).await.unwrap().into_inner());
    }
    let scan = v1::ScanRequest { collection: "ads.keys".into(), ..Default::default() };
    let mut pages = kv.scan(of_ads(&cluster, scan)).await.unwrap().into_inner();
    while pages.message().await.unwrap().is_some() {}
    for direction in ["write", "read"] {
        let [here, there] = [0, 1].map(|node| charged(&cluster, node, direction));
        assert!((bytes..bytes + LARGE).contains(&here) && there == 0, "{direction} {here} {there}");
    }
    let listed = rows(&cluster, 1, &format!("{ADS} client list"));
    assert!(listed.iter().all(|row| row["user"] == "ads"), "{listed:?}");
    assert!(listed.iter().any(|row| row["node"] == 1 && row["in_total_bytes"].as_u64() > Some(0)));

    // Neither node has that much.
    cluster.must(0, &format!("quota set --collections ADS.* --space {bytes}"));
    for node in [0, 1] {
        let [space] = rows(&cluster, node, &format!("{ADS} quota list")).try_into().unwrap();
        assert_eq!((&space["collections"], &space["full"]), (&"ads.*".into(), &true.into()));
        assert_eq!(space["used_bytes"].as_u64().unwrap() / LARGE as u64, 12);
    }
    for (number, first) in first.iter().enumerate() {
        let other = v1::PutRequest { producer: None, ..put(number) };
        let refusal = kv.put(of_ads(&cluster, other)).await.unwrap_err();
        assert!(refusal.message().contains("space quota 'ads.*'"), "{refusal}");
        let repeat = kv.put(of_ads(&cluster, put(number))).await.unwrap().into_inner();
        assert_eq!((repeat.duplicate, repeat.offset), (true, first.offset));
    }
    cluster.must(0, "put other v");
    cluster.must(0, "delete -c ads.keys k0");
    cluster.must(0, "delete -c ads.keys --prefix k1 --yes");
    cluster.must(0, "consume ads.keys --group g --commit-on-write -n 1");
    assert_eq!(cluster.must(0, "scan -c ads.keys --count"), "8");

    cluster.must(0, "collection drop ads.keys --confirm ads.keys");
    cluster.must(0, "collection create ads.keys");
    let is_taken = || cluster.line(0, "put -c ads.keys k v").output().unwrap().status.success();
    wait_until("the space has room again", is_taken);
    cluster.kill(&[1]);
    assert!(cluster.says(0, 8, "client list").contains("clients of node 2"));
}

// A discarded upload used to wait for its turn and to be charged, so clients that retried used up the whole rate.
#[test]
fn upload_stops_waiting_when_its_client_has_gone_and_an_incomplete_upload_is_not_charged() {
    let (mut cluster, at) = (secured(1), free_addresses(1)[0]);
    cluster.kill(&[0]);
    cluster.http = Some(at.to_string());
    cluster.start_again(&[0]);
    cluster.must(0, "collection create ads.keys");
    cluster.must(0, "quota set --user ads --write-rate 4000");
    let token = fs::read_to_string(cluster.home().join("ads")).unwrap();
    let upload = |announced: usize, sent: usize| {
        let mut socket = TcpStream::connect(at).unwrap();
        let head = format!(
            "Host: localhost\r\nAuthorization: Bearer {}\r\nContent-Length: {announced}",
            token.trim()
        );
        write!(
            socket,
            "PUT /v1/collections/ads.keys/keys/k HTTP/1.1\r\n{head}\r\n\r\n{}",
            "x".repeat(sent)
        )
        .unwrap();
        socket
    };
    let status = |socket: TcpStream| {
        let mut line = String::new();
        let _may_be_reset = socket.take(12).read_to_string(&mut line);
        line.split_once(' ').unwrap_or_default().1.to_owned()
    };
    // Its charge would be a debt of minutes, for which the next upload would be refused.
    let incomplete = upload(10 * LARGE, 1);
    incomplete.shutdown(Shutdown::Write).unwrap();
    assert_eq!(status(incomplete), "400");
    assert_eq!(status(upload(LARGE, LARGE)), "200");

    let (before, waiting) = (charged(&cluster, 0, "write"), upload(60_000, 60_000));
    let began = Instant::now();
    wait_until("the client has waited for a response", || began.elapsed() > Duration::from_secs(1));
    waiting.shutdown(Shutdown::Write).unwrap();
    assert_ne!(status(waiting), "200");
    assert_eq!(charged(&cluster, 0, "write"), before);
}
