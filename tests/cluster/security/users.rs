//! Users, their credentials, and rights that change.

use std::{
    io::{BufRead as _, BufReader},
    os::unix::fs::MetadataExt as _,
};

use prkdb_client::{
    Client, ClientOptions, Credentials, ErrorCode, Isolation, Producer, ProducerOptions, Put,
    Record,
};
use prkdb_testkit::wait_until;

use super::{ADMIN, NOBODY, WITH_KEY, holder};
use crate::nodes::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_right_that_is_taken_away_ends_open_streams() {
    let cluster = Cluster::secured(3);
    let token = cluster.user("shop", "writer:default,reader:team");
    let client = cluster.connect(Some(&token)).await;
    let producer = Producer::open(&client, "default", ProducerOptions::default()).await.unwrap();
    let send = async || producer.send(Record::new(b"v").key(b"k")).await;
    send().await.unwrap();
    client.put(Put::new("default", "k", "v")).await.unwrap();
    for (reading, cause, token) in [
        (
            "consume default",
            "user list",
            cluster.ok(ADMIN, "user create ann --role admin --expires 6s"),
        ),
        (
            "consume default --group team --commit-on-write",
            "user revoke shop reader:team",
            token.clone(),
        ),
        ("consume default", "user revoke shop writer:default", token.clone()),
    ] {
        let mut reader =
            cluster.typed(&holder(&token), &format!("{reading} -o ndjson")).spawn().unwrap();
        let mut lines = BufReader::new(reader.stdout.take().unwrap()).lines();
        lines.next().unwrap().unwrap();
        cluster.ok(ADMIN, cause);
        wait_until(cause, || reader.try_wait().unwrap().is_some());
        assert_eq!(reader.wait().unwrap().code(), Some(6), "{cause}");
    }
    assert_eq!(send().await.unwrap_err().code(), ErrorCode::PermissionDenied);
    let put = client.put(Put::new("default", "k", "v")).await;
    assert_eq!(put.unwrap_err().code(), ErrorCode::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_hold_where_a_node_forwards_to_other_leaders() {
    let cluster = Cluster::configured(3, &format!("{WITH_KEY}shards = 3")).started();
    let (writer, reader) = (cluster.user("w", "writer:*"), cluster.user("r", "reader:*"));
    cluster.ok(ADMIN, "rebalance --wait");
    assert_eq!(cluster.run(&holder(&writer), "batch-put -", "a,1\nb,1\nc,1\nd,1\ne,1\nf,1\n").0, 0);
    for (token, expected) in [(&writer, None), (&reader, Some(ErrorCode::PermissionDenied))] {
        let client = cluster.connect(Some(token)).await;
        for key in ["a", "b", "c", "d", "e", "f"] {
            let written = client.run_transaction(Isolation::Serializable, async |mut tx| {
                assert!(tx.get("default", key).await.unwrap().is_some());
                tx.put("default", key, "2")
            });
            assert_eq!(written.await.err().map(|error| error.code()), expected);
        }
    }
    assert!(!cluster.ok(&holder(&reader), "status --fail-on never").contains("down"));
}

#[test]
fn users_survive_a_snapshot_a_backup_and_a_new_node() {
    let mut cluster = Cluster::configured(2, WITH_KEY);
    cluster.start_alone(1, &[]);
    let token = cluster.user("ann", "admin");
    for line in [
        "put k v",
        "snapshot create",
        "backup create b",
        "backup restore b --collection default --as copy",
    ] {
        cluster.ok(&holder(&token), line);
    }
    cluster.kill(&[1]);
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.ok(NOBODY, "backup restore b --data-dir d0 --node-id 1 --keep-users");
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--join", &cluster.addresses[0].to_string()]);
    cluster.ok(&holder(&token), "get k");
    cluster.kill(&[0]);
    assert_eq!(cluster.ok(&holder(&token), "get k --consistency stale"), "v");
}

#[tokio::test]
async fn curl_comes_with_a_token_a_password_or_a_certificate_and_is_audited() {
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}tls_client_ca = 'company.key'"));
    cluster.ok(NOBODY, "auth init company.key");
    let cluster = cluster.started();
    let token = cluster.user("ann", "monitor");
    cluster.write("ca.pem", &cluster.ok(&holder(&token), "auth ca"));
    assert_eq!(cluster.run(&holder(&token), "user password ann", "pass: wörd\r\n").0, 0);
    cluster.ok(NOBODY, "user certificate ann");
    cluster.ok(NOBODY, "user certificate ann --cluster-key company.key --file company.pem");
    assert!(
        cluster.ok(NOBODY, "auth whoami --tls-cert ann.pem").contains("ann\tmonitor\tcertificate")
    );
    cluster.ok(NOBODY, "metrics --tls-cert company.pem --tls-ca ca.pem");
    let get = |[flag, value]: [&str; 2]| {
        cluster.curl(0, "https", "/metrics", &["--cacert", "ca.pem", flag, value])
    };
    assert_eq!(get(["-u", "ann:wrong"]), "the user or the password is wrong\n401");
    assert_eq!(get(["-u", "ann:wrong"]), get(["-u", "nobody:wrong"]));
    assert_eq!(cluster.curl(0, "http", "/livez", &[]), "live\n200");
    for (change, status) in
        [("user list", "200"), ("user revoke ann monitor", "403"), ("user drop ann --yes", "401")]
    {
        cluster.ok(ADMIN, change);
        for way in [
            ["--oauth2-bearer", &token],
            ["-u", "ann:pass: wörd"],
            ["--cert", "ann.pem"],
            ["--cert", "company.pem"],
        ] {
            assert!(get(way).ends_with(status), "{change}: {way:?}: {}", get(way));
        }
    }
    cluster.ok(ADMIN, "collection create orders");
    for line in [
        r#""call":"Access/AlterUser","object":"user 'ann', revoke monitor","result":"ok""#,
        r#""user":"ann","address":"127.0.0.1","call":"GET /metrics","object":"the cluster","result":"permission_denied""#,
        r#""call":"Collections/Create","object":"collection 'orders'","result":"ok""#,
    ] {
        wait_until(line, || cluster.read("d0/audit.log").contains(line));
    }
    assert_eq!(cluster.data(0).join("audit.log").metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_profile_keeps_the_token_and_the_comments_of_the_file() {
    let cluster = Cluster::secured(1);
    let token = cluster.user("shop", "writer:default");
    assert_eq!(cluster.run(NOBODY, "put k --token-file -", &format!("{token}\nvalue")).0, 0);
    cluster.ok(NOBODY, "profile create open");
    let file = ".config/prkdb/config.toml";
    cluster.write(file, &format!("# mine\n{}", cluster.read(file)));
    assert_eq!(cluster.run(NOBODY, "profile create prod.eu", &format!("\u{feff}{token}\r\n")).0, 0);
    assert_eq!(cluster.ok(NOBODY, "get k"), "value");
    let stored = cluster.home().join(".config/prkdb/prod.eu.token");
    assert_eq!(stored.metadata().unwrap().mode() & 0o777, 0o600);
    cluster.refused(NOBODY, "profile create open", 7, "exists");
    cluster.ok(NOBODY, "profile use open");
    cluster.refused(NOBODY, "get k", 6, "requires authentication");
    cluster.ok(NOBODY, "profile delete prod.eu");
    assert_eq!(cluster.ok(NOBODY, "profile list --columns profile"), "open");
    assert!(!stored.exists() && cluster.read(file).starts_with("# mine\n"));
}

/// Replacing `servers` dropped the token, so the client wrote to another node without encryption.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_with_a_token_refuses_an_unsecured_node_after_its_servers_are_replaced() {
    let (secured, other) = (Cluster::secured(1), crate::ranges::node(&[]));
    let token = Credentials::token(&secured.user("shop", "admin")).unwrap();
    let at = |cluster: &Cluster| ClientOptions::at(&cluster.addresses[0].to_string()).unwrap();
    let with_token = ClientOptions { retries: 0, ..at(&secured).with_credentials(token) };
    Client::connect(with_token.clone()).await.unwrap();
    Client::connect(ClientOptions { servers: at(&other).servers, ..with_token }).await.unwrap_err();
}
