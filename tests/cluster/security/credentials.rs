//! Credentials over time: replaced files, a replaced cluster key, probes without any, and the role for backups.

use std::fs;

use prkdb_testkit::wait_until;

use super::{ADMIN, NOBODY, Said, holder};
use crate::{nodes::Cluster, shell::Follower};

#[test]
fn running_commands_read_a_replaced_token_file() {
    let cluster = Cluster::secured(1);
    let mut token = cluster.user("shop", "reader:default");
    cluster.write("token", &token);
    cluster.ok(ADMIN, "put k first");
    let mut followers =
        ["watch --initial", "consume default", "consume default --group default --commit-on-write"]
            .map(|line| {
                Follower::start(&mut cluster.typed(NOBODY, &format!("{line} --token-file token")))
            });
    followers.iter().for_each(|follower| follower.wait_for("first"));
    for value in ["second", "third"] {
        let old = std::mem::replace(&mut token, cluster.ok(ADMIN, "token create --user shop"));
        cluster.write("token", &token);
        cluster.ok(ADMIN, &format!("token revoke {old}"));
        cluster.ok(ADMIN, &format!("put k {value}"));
        followers.iter().for_each(|follower| follower.wait_for(value));
    }
    cluster.ok(ADMIN, &format!("token revoke {token}"));
    for follower in &mut followers {
        let (code, error) = follower.end();
        assert_eq!(code, Some(6), "{error}");
    }
}

#[test]
fn a_password_is_read_in_utf_8_and_in_latin_1() {
    let cluster = Cluster::secured(1);
    cluster.user("ann", "monitor");
    assert_eq!(cluster.run(ADMIN, "user password ann", "gr\u{fc}n\n").0, 0);
    for (encoded, status) in
        [("YW5uOmdyw7xu", "200"), ("YW5uOmdy/G4=", "200"), ("YW5uOmdy9m4=", "401")]
    {
        let header = format!("Authorization: Basic {encoded}");
        assert!(
            cluster.curl(0, "http", "/v1/session", &["-H", &header]).ends_with(status),
            "{encoded}"
        );
    }
}

#[test]
fn the_list_marks_the_tokens_of_a_former_cluster_key() {
    let cluster = Cluster::secured(1);
    let old = cluster.user("shop", "monitor");
    let reload = |count| {
        cluster.signal(0, "HUP");
        wait_until("the key is loaded", || cluster.count_logged(0, "certificates loaded") == count);
    };
    cluster.ok(NOBODY, "auth init --renew");
    reload(2);
    assert!(!cluster.ok(ADMIN, "token list").contains("former"));
    fs::remove_file(cluster.home().join("cluster.key")).unwrap();
    cluster.ok(NOBODY, "auth init");
    reload(3);
    cluster.ok(ADMIN, "token create --user shop");
    let list = cluster.ok(ADMIN, "token list --no-headers");
    assert_eq!(list.lines().count(), 2);
    for line in list.lines() {
        assert_eq!(
            line.ends_with("with the former cluster key"),
            line.starts_with(&old[4..12]),
            "{list}"
        );
    }
}

#[test]
fn a_probe_leaves_no_refusal_in_the_audit_log() {
    let mut cluster = Cluster::secured(2);
    cluster.ok(NOBODY, "health --wait 60s");
    cluster.ok(NOBODY, "health --live");
    let token = cluster.user("shop", "reader:other");
    cluster.ok(&holder(&token), "health --wait 60s");
    cluster.kill(&[0]);
    wait_until("the node is not ready", || cluster.run(NOBODY, "health", "").0 == 10);
    assert_eq!(cluster.run(NOBODY, "health --wait 1s", "").0, 5);
    assert_eq!(cluster.run(&holder(&token), "health --ready", "").0, 10);
    // The log is written in the order of time, so this refusal comes after any of the probes.
    cluster.curl(1, "http", "/metrics", &[]);
    let audited = || fs::read_to_string(cluster.data(1).join("audit.log")).unwrap_or_default();
    wait_until("the audit log is written", || audited().contains("GET /metrics"));
    let refusals = audited().lines().filter(|it| !it.contains(r#""result":"ok""#)).count();
    assert_eq!(refusals, 1, "{}", audited());
}

#[test]
fn a_new_leader_knows_the_last_complete_backup_and_the_silence_of_a_dead_node() {
    let mut cluster = Cluster::secured(3);
    let token = cluster.user("nightly", "backup");
    let metric = |cluster: &Cluster, node: usize, name: &str| {
        let text =
            cluster.ok(ADMIN, &format!("metrics -o prometheus -s {}", cluster.addresses[node]));
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
    };
    let last =
        |cluster: &Cluster, node| metric(cluster, node, "prkdb_last_backup_timestamp_seconds");
    cluster.ok(&holder(&token), "backup create stale --consistency stale");
    assert_eq!(last(&cluster, 0), Some(0.0));
    cluster.ok(&holder(&token), "backup rotate backups");
    wait_until("a node has the time", || last(&cluster, 1) > Some(1e9));
    let time = last(&cluster, 1);
    cluster.kill(&[0, 1, 2]);
    cluster.start_again(&[1, 2]);
    assert_eq!([1, 2].map(|node| last(&cluster, node)), [time; 2]);

    // Node 1 has never answered the present leader.
    let silence = r#"prkdb_replica_silent_seconds{shard="0",node="1"}"#;
    wait_until("its silence grows", || {
        [1, 2].iter().any(|node| metric(&cluster, *node, silence) > Some(1.0))
    });
}

#[test]
fn an_expiring_token_causes_one_warning_and_a_metric_until_it_is_revoked() {
    let cluster = Cluster::secured(1);
    cluster.user("shop", "admin");
    let young = cluster.ok(ADMIN, "token create --user shop --expires 4d");
    let has_metric = || {
        cluster
            .ok(ADMIN, "metrics -o plain")
            .lines()
            .any(|it| it.contains("token_expiry") && it.contains("shop"))
    };
    assert_eq!(cluster.run(&holder(&young), "put k v -q", "").2, "");
    assert!(!has_metric());
    // On a busy machine, the last quarter of a short lifetime can pass between two commands.
    let seen = (3..8).find_map(|power| {
        let token =
            cluster.ok(ADMIN, &format!("token create --user shop --expires {}s", 1 << power));
        let mut said = Said::default();
        wait_until("the token causes a message", || {
            said = cluster.run(&holder(&token), "get k -q", "");
            !said.2.is_empty()
        });
        // These commands make their own connections.
        let others = ["debug log-level default", "recover --dry-run"]
            .map(|line| cluster.run(&holder(&token), line, "").2);
        (said.0 == 0 && has_metric()).then_some((token, said, others))
    });
    let (token, (_, value, warning), others) = seen.unwrap();
    assert_eq!((value.trim(), warning.lines().count()), ("v", 1), "{warning}");
    let expected = format!("warning: token {} of 'shop' expires at 20", &token[4..12]);
    assert!(warning.starts_with(&expected), "{warning}");
    assert!(others.iter().all(|it| it.starts_with(&expected)), "{others:?}");
    assert_eq!(cluster.run(&holder(&young), "get k", "").2, "");
    cluster.ok(ADMIN, &format!("token revoke {}", &token[4..12]));
    assert!(!has_metric());
}
