//! Keys and certificates that change while the cluster serves.

use std::time::Duration;

use prkdb_client::{Client, Clock as _, ErrorCode, Get, Put, SystemClock};
use prkdb_testkit::wait_until;
use prkdb_tls::{ClusterKey, Holder};
use tokio_util::sync::CancellationToken;

use super::{ADMIN, NOBODY, WITH_KEY, holder};
use crate::nodes::Cluster;

/// Writes and reads until the returned future is awaited. That fails if any operation did.
fn load(client: Client, key: &'static str) -> impl Future<Output = ()> {
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let task = tokio::spawn(async move {
        loop {
            let is_last = stopped.is_cancelled();
            let written = client.put(Put::new("default", key, "v")).await.unwrap();
            let read = client.get(Get::new("default", key)).await.unwrap();
            assert_eq!(read.value.unwrap().version, written.offset);
            if is_last {
                break;
            }
        }
    });
    async move {
        stop.cancel();
        task.await.unwrap();
    }
}

/// Sends SIGHUP to one node after the other, and waits until each has logged these words once more.
fn reload(cluster: &Cluster, words: &str) {
    for node in 0..cluster.addresses.len() {
        let before = cluster.count_logged(node, words);
        cluster.signal(node, "HUP");
        wait_until(words, || cluster.count_logged(node, words) > before);
    }
}

const LOADED: &str = "certificates loaded";
const STATUS: &str = "status --fail-on never -o json";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_cluster_is_secured_without_a_failed_operation() {
    let cluster = Cluster::configured(3, "").started();
    let anonymous = cluster.connect(None).await;
    let without = load(anonymous.clone(), "without");
    cluster.write("server.toml", &format!("{WITH_KEY}allow_insecure = true"));
    reload(&cluster, "allow_insecure gives full access");
    let (_, _, warnings) = cluster.run(ADMIN, "status", "");
    assert_eq!(warnings.matches("warning: insecure_allowed").count(), 3, "{warnings}");
    cluster.refused(NOBODY, "user create me --role admin", 6, "requires authentication");
    let token = cluster.user("shop", "writer:default");
    let with = load(cluster.connect(Some(&token)).await, "with");
    wait_until("nodes encrypt among themselves", || !cluster.ok(ADMIN, STATUS).contains("Peer/"));
    assert!(cluster.ok(ADMIN, STATUS).contains("callers without credentials: 127.0.0.1 ("));
    without.await;

    cluster.write("server.toml", WITH_KEY);
    reload(&cluster, LOADED);
    let refused = anonymous.get(Get::new("default", "with")).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::Unauthenticated);
    assert!(!cluster.ok(ADMIN, STATUS).contains("insecure_"));
    cluster.write("server.toml", "");
    reload(&cluster, "stays secured");
    cluster.refused(NOBODY, "get with", 6, "requires authentication");
    with.await;
}

// Only the certificate used to be reported, so a leaked key stayed in effect on a healthy node.
#[test]
fn status_reports_each_replaced_file_that_is_unusable() {
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}tls_client_ca = 'company.key'"));
    cluster.ok(NOBODY, "auth init company.key");
    let cluster = cluster.started();
    let token = cluster.user("ann", "monitor");
    for (file, option) in [("cluster.key", "--cluster-key"), ("company.key", "--tls-client-ca")] {
        let content = cluster.read(file);
        cluster.write(file, "half a file");
        cluster.signal(0, "HUP");
        let status = || cluster.ok(&holder(&token), STATUS);
        wait_until("the file is reported", || {
            status().contains(&format!("would not start with {option}"))
        });
        cluster.refused(&holder(&token), "status -o csv", 11, "certificate_refused");
        cluster.write(file, &content);
        cluster.signal(0, "HUP");
        wait_until("the report ends", || !status().contains("certificate_refused"));
    }
}

/// Writes `site.pem` for the node's address, and its new authority into a file of this name.
fn write_certificate(cluster: &Cluster, authority: &str, days: u64) {
    let (now_ms, hosts) =
        (SystemClock.now_ms(), [cluster.addresses.first().unwrap().ip().to_string()]);
    let key = ClusterKey::generate(None, now_ms).unwrap();
    let lifetime = Duration::from_hours(24 * days);
    cluster.write("site.pem", &key.issue(&Holder::Node, &hosts, now_ms, lifetime).unwrap());
    cluster.write(authority, &key.certificates_pem());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_connection_has_a_replaced_certificate_and_a_bad_one_is_ignored() {
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}tls_cert = 'site.pem'"));
    write_certificate(&cluster, "old.pem", 13);
    let cluster = cluster.started();
    let working = load(cluster.connect(Some(&cluster.user("shop", "admin"))).await, "k");
    let trusted = || {
        ["old.pem", "new.pem"]
            .map(|ca| cluster.curl(0, "https", "/livez", &["--cacert", ca]) == "live\n200")
    };
    cluster.refused(ADMIN, "status", 11, "certificate_expiring");
    let metrics = cluster.ok(ADMIN, "metrics -o prometheus");
    assert!(metrics.contains("prkdb_certificate_expiry_timestamp_seconds{certificate=\"file\"} "));
    cluster.write("site.pem", "half a file");
    reload(&cluster, "previous content stays");
    wait_until("status reports the file", || {
        cluster.ok(ADMIN, STATUS).contains("keeps its previous certificate")
    });
    assert_eq!(trusted(), [true, false]);
    write_certificate(&cluster, "new.pem", 15);
    reload(&cluster, LOADED);
    assert_eq!(trusted(), [false, true]);
    let status = cluster.ok(ADMIN, STATUS);
    assert!(
        status.contains("file_certificate_expires") && !status.contains("certificate_expiring")
    );
    assert!(!status.contains("keeps its previous certificate"), "{status}");
    working.await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_key_keeps_tokens_and_a_new_key_ends_them() {
    let mut cluster = Cluster::secured(3);
    let token = cluster.user("shop", "admin");
    cluster.write("ca.pem", &cluster.ok(ADMIN, "auth ca"));
    let client = cluster.connect(Some(&token)).await;
    let working = load(client.clone(), "k");
    cluster.ok(NOBODY, "auth init --renew");
    cluster.kill(&[2]);
    cluster.start_again(&[2]);
    reload(&cluster, "configuration reloaded");
    cluster.ok(&holder(&token), "put a 1");
    assert_eq!(cluster.curl(2, "https", "/livez", &["--cacert", "ca.pem"]), "live\n200");
    working.await;

    wait_until("all have the renewed key", || {
        (0..3).all(|node| cluster.count_logged(node, LOADED) == 2)
    });
    std::fs::remove_file(cluster.home().join("cluster.key")).unwrap();
    let warnings = || [0, 1, 2].map(|node| cluster.count_logged(node, "cluster key was replaced"));
    assert_eq!(warnings(), [0; 3], "a renewed key keeps the tokens");
    cluster.ok(NOBODY, "auth init");
    reload(&cluster, LOADED);
    assert_eq!(warnings(), [1; 3]);
    cluster.ok(ADMIN, "put a 2 --timeout 60s");
    let refused = client.get(Get::new("default", "a")).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::Unauthenticated);
    let asked = || cluster.curl(2, "http", "/metrics", &["--oauth2-bearer", &token]);
    wait_until("the node refuses the token too", || asked().ends_with("401"));
}
