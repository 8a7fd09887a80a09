//! What people get wrong, and what they read then.

use std::{fs, os::unix::fs::PermissionsExt as _};

use prkdb_testkit::wait_until;

use super::{ADMIN, NOBODY, WITH_KEY, holder};
use crate::nodes::Cluster;

#[test]
fn a_bad_key_file_is_refused() {
    let cluster = Cluster::configured(1, "");
    cluster.refused(NOBODY, "auth init", 7, "cluster.key exists");
    cluster.ok(NOBODY, "user certificate shop");
    let serve = "serve --listen 127.0.0.1:0 --data-dir d";
    fs::set_permissions(cluster.home().join("cluster.key"), fs::Permissions::from_mode(0o644))
        .unwrap();
    let exposed = "others can read cluster.key (mode 0644)\nhint: chmod 600 cluster.key";
    for (options, exit, words) in [
        ("--cluster-key cluster.key", 2, exposed),
        ("--cluster-key cluster.key --check", 2, exposed),
        ("--cluster-key shop.pem", 2, "shop.pem: not a cluster key"),
        ("--cluster-key /dev/zero", 2, "more than 1048576 bytes"),
        ("--cluster-key none.key", 13, "read none.key"),
        ("--tls-cert shop.pem", 2, "--tls-cert needs --cluster-key"),
    ] {
        cluster.refused(NOBODY, &format!("{serve} {options}"), exit, words);
    }
    cluster.refused(ADMIN, "status", 2, exposed);
}

#[test]
fn each_refusal_of_a_client_says_what_helps() {
    let cluster = Cluster::secured(1);
    let token = cluster.user("shop", "writer:orders.*");
    let (shop, id, at) = (&holder(&token), &token[4..12], cluster.addresses[0]);
    let ask = "this cluster requires authentication\nhint: set PRKDB_TOKEN, or: prkdb profile create NAME --server ADDR";
    for line in ["put k v", "get k", "status", "consume default", "batch-put -"] {
        cluster.refused(NOBODY, line, 6, ask);
    }
    let denied = "shop may not write to collection 'billing.eu'\n\
        hint: an admin can allow it: prkdb ";
    for line in ["put -c billing.eu k v", "produce billing.eu", "batch-put -c billing.eu -"] {
        cluster.refused(shop, line, 6, denied);
        cluster.refused(shop, line, 6, " user grant shop writer:billing.eu");
    }
    cluster.refused(shop, "user grant shop admin", 6, "shop may not administer the cluster");
    for line in ["scan -c __access", "consume __ACCESS --exit-at-end", "get -c __access user/shop"]
    {
        cluster.refused(ADMIN, line, 6, "no client may read");
        cluster.refused(shop, line, 6, "hint: no role allows it");
    }
    cluster.refused(shop, "put -c __access user/shop x", 6, "hint: no role allows it");
    cluster.refused(ADMIN, "put -c __access user/shop x", 1, "clients cannot write to it");
    cluster.refused(ADMIN, "user revoke shop writer:orders.eu", 1, "does not have the role");
    cluster.refused(ADMIN, "user create shop", 7, "user 'shop' exists");
    cluster.refused(
        NOBODY,
        &format!("get k --token {token}"),
        2,
        "other users of this machine can see command lines",
    );
    cluster.refused(shop, "get k -s http://db1.invalid", 2, "cannot be sent unencrypted");
    cluster.ok(shop, &format!("auth whoami -s http://{at}"));
    for who in [NOBODY, shop] {
        cluster.ok(who, "health --wait 60s");
    }

    let (other, open) = (Cluster::secured(1), Cluster::start(1));
    let words =
        format!("{} does not belong to the cluster that issued this token", other.addresses[0]);
    other.refused(shop, "get k", 6, &words);
    let words = format!("{} does not encrypt: it runs without --cluster-key", open.addresses[0]);
    open.refused(shop, "get k", 4, &words);

    let brief = cluster.ok(shop, "token create --expires 1ms");
    let words = format!("the token {} of shop expired on 20", &brief[4..12]);
    cluster.refused(&holder(&brief), "get k", 6, &words);
    let unknown = format!("the token {id} is not known: it was revoked, or never existed");
    cluster.refused(&holder(&brief.replace(&brief[4..12], id)), "get k", 6, &unknown);
    cluster.ok(shop, &format!("token revoke {id}"));
    cluster.refused(shop, "get k", 6, &unknown);
}

#[tokio::test]
async fn a_node_names_the_peer_whose_key_does_not_fit() {
    let mut cluster = Cluster::configured(3, "");
    cluster.ok(NOBODY, "auth init other.key");
    cluster.spawn(0, &["--cluster-key", "cluster.key"]);
    cluster.spawn(1, &["--cluster-key", "other.key"]);
    cluster.spawn(2, &[]);
    let at = &cluster.addresses;
    for (node, words) in [
        (0, format!("waiting for node 2 ({}): it has another cluster key", at[1])),
        (0, format!("node 3 ({}): it has no cluster key", at[2])),
        (2, format!("node 1 ({}): it has a cluster key, and this node has no", at[0])),
    ] {
        wait_until(&words, || cluster.curl(node, "http", "/readyz", &[]).contains(&words));
    }
    cluster.refused(NOBODY, &format!("health -s {}", at[0]), 10, "not ready");
}

#[test]
fn no_secret_is_found_in_logs_errors_files_or_processes() {
    const PASSWORD: &str = "planted-password";
    let mut cluster =
        Cluster::configured(1, &format!("{WITH_KEY}log_level = 'trace,h2=debug'")).started();
    let token = cluster.user("ann", "admin");
    let (ann, secret) = (&holder(&token), token.split('_').nth(2).unwrap());
    let mut places = vec![cluster.run(ann, "user password ann -vvv", PASSWORD)];
    for login in [format!("ann:{PASSWORD}"), format!("{PASSWORD}:x"), format!("{token}:x")] {
        places.push((0, cluster.curl(0, "http", "/metrics", &["-u", &login]), String::new()));
    }
    for line in [
        "put k v -vvv",
        "doctor -vvv",
        "status -o json",
        "metrics",
        "token list",
        "user list",
        "backup create b",
        "--help",
        "get k --token TOKEN",
        "get k --token=TOKEN",
        "get k --token-file TOKEN",
        "TOKEN",
        "user drop TOKEN -o json",
        "token create --user TOKEN",
        "token revoke TOKEN",
        "get k -vvv",
    ] {
        places.push(cluster.run(ann, &line.replace("TOKEN", &token), ""));
    }
    places.push(cluster.run(&holder(&token[..100]), "get k", ""));
    let credentials = prkdb_client::Credentials::token(&token).unwrap();
    let options = prkdb_client::ClientOptions::default().with_credentials(credentials);
    let command_line = fs::read_to_string(format!("/proc/{}/cmdline", cluster.pid(0))).unwrap();
    places.push((0, format!("{options:?}"), command_line));
    for place in places.iter().map(|place| format!("{place:?}")) {
        assert!(!place.contains(secret) && !place.contains(PASSWORD), "{place}");
    }
    cluster.signal(0, "TERM");
    cluster.ended(0);
    // The node's log, its data directory with the audit log, and the backup.
    cluster.write("planted", &token);
    let mut grep = std::process::Command::new("grep");
    let found =
        grep.args(["-rlF", "-e", secret, "-e", PASSWORD]).current_dir(cluster.home()).output();
    assert_eq!(String::from_utf8(found.unwrap().stdout).unwrap(), "planted\n");
}
