//! Certificates and keys as `openssl` makes them: what is read, what `status` warns of, and what a refusal says.

use std::process::Command;

use prkdb_client::{Clock as _, SystemClock};
use prkdb_testkit::{TIME_LIMIT, wait_until};
use prkdb_tls::{ClusterKey, Holder};

use super::{ADMIN, NOBODY, WITH_KEY};
use crate::nodes::Cluster;

/// `issue NAME ISSUER DAYS EXTENSIONS [CURVE]` writes `NAME.key` and `NAME.crt`. The authority `root` exists.
const ISSUE: &str = r#"
issue() {
  openssl req -new -newkey ec -pkeyopt "ec_paramgen_curve:${5:-P-256}" -nodes -keyout "$1.key" -subj "/CN=$1" |
    openssl x509 -req -CA "$2.crt" -CAkey "$2.key" -days "$3" -extfile <(echo "$4") -out "$1.crt"
}
[ -e root.crt ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout root.key -subj /CN=root -out root.crt
"#;
const STATUS: &str = "status --fail-on never -o json";
const DAY_MS: i64 = 86_400_000;

impl Cluster {
    #[track_caller]
    fn bash(&self, script: &str) {
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-ec", &format!("{ISSUE}{script}")])
            .current_dir(self.home())
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Returns a private key and its certificates, which are valid for a minute from so many days on.
    fn dated(&self, holder: &Holder, days: i64) -> String {
        let key = ClusterKey::read(&self.home().join("cluster.key")).unwrap();
        key.issue(holder, &[], SystemClock.now_ms() + days * DAY_MS, TIME_LIMIT).unwrap()
    }
}

#[test]
fn status_warns_of_a_chain_that_clients_refuse() {
    let settings =
        "tls_cert = 'site.pem'\nkafka = '127.0.0.1:0'\nkafka_advertise = 'broker.test:9092'";
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}{settings}"));
    cluster.write("early.pem", &cluster.dated(&Holder::Node, 9));
    cluster.bash(
        "issue middle root 3 basicConstraints=critical,CA:true; issue site root 20 subjectAltName=DNS:broker.test
        cat site.key site.crt > site.pem",
    );
    let cluster = cluster.started();
    assert!(!cluster.ok(ADMIN, STATUS).contains("--tls-cert"));
    for (script, words) in [
        (
            "issue site middle 90 subjectAltName=DNS:broker.test; cat site.key site.crt middle.crt",
            "'CN=middle' of --tls-cert expires on",
        ),
        ("cat site.key site.crt root.crt", "certificate of its issuer, CN=middle"),
        (
            "issue site root 20 subjectAltName=DNS:other.test; cat site.key site.crt",
            "it does not include the name broker.test",
        ),
        (
            "issue site root 20 extendedKeyUsage=clientAuth; cat site.key site.crt",
            "lacks serverAuth",
        ),
        ("cat early.pem", "is not valid before"),
    ] {
        cluster.bash(&format!("{script} > new.pem; mv new.pem site.pem"));
        cluster.signal(0, "HUP");
        wait_until(words, || cluster.ok(ADMIN, STATUS).contains(words));
    }
}

#[test]
fn a_refused_certificate_is_explained_on_both_sides() {
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}audit_log = 'audit.log'")).started();
    cluster.write("ca.pem", &cluster.ok(ADMIN, "auth ca"));
    cluster.write("old.pem", &cluster.dated(&Holder::User("shop".to_owned()), -3));
    cluster.bash("issue ann root 9 extendedKeyUsage=clientAuth; cat ann.key ann.crt > ann.pem");
    for (options, said, logged) in [
        ("--tls-cert old.pem", "it has expired", "'CN=shop' expired at"),
        (
            "--tls-cert ann.pem --tls-ca ca.pem",
            "its issuer is neither",
            "'CN=ann' is issued by 'CN=root'",
        ),
    ] {
        let words = format!("refuses the client's certificate: {said}");
        cluster.refused(NOBODY, &format!("auth whoami {options}"), 6, &words);
        wait_until(logged, || cluster.read("audit.log").contains(logged));
        assert_eq!(cluster.count_logged(0, logged), 1);
    }
    assert_eq!(cluster.curl(0, "https", "/livez", &["--cacert", "root.crt"]), "000");
    wait_until("the node logs it", || cluster.has_logged(0, "it does not trust the authority"));
}

#[test]
fn a_file_that_cannot_be_used_is_named_with_the_command_that_converts_it() {
    let cluster = Cluster::configured(1, "");
    cluster.bash(
        "issue site root 20 subjectAltName=DNS:db; issue wide root 20 subjectAltName=DNS:db P-521
        openssl x509 -in site.crt -outform der -out site.der; openssl pkey -in site.key -outform der -out key.der
        openssl pkcs12 -export -in site.crt -inkey site.key -passout pass:secret -out site.p12
        openssl crl2pkcs7 -nocrl -certfile site.crt -out site.p7b
        openssl pkey -in site.key -aes256 -passout pass:secret -out locked.key
        openssl ec -in site.key -aes256 -passout pass:secret -out older.key
        iconv -t UTF-16 site.crt > utf16.crt; printf 'M\\xfcller\\n' | cat - site.crt > latin1.crt",
    );
    let check = |certificate: &str, key: &str| {
        format!(
            "serve --check --data-dir d --cluster-key cluster.key --tls-cert {certificate} --tls-key {key}"
        )
    };
    for certificate in ["utf16.crt", "latin1.crt"] {
        cluster.ok(NOBODY, &check(certificate, "site.key"));
    }
    cluster.refused(
        NOBODY,
        &check("wide.crt", "wide.key"),
        2,
        "wide.key: the private key must be RSA",
    );
    for (file, cause, password) in [
        ("site.der", "it is a certificate in DER", ""),
        ("site.p7b", "it has a section PKCS7", ""),
        ("site.p12", "it is PKCS#12", "-passin pass:secret"),
        ("key.der", "it is a key in DER", ""),
        ("locked.key", "the private key is encrypted", "-passin pass:secret"),
        ("older.key", "the private key is encrypted", "-passin pass:secret"),
    ] {
        let with = |name: &str| {
            if file.contains("key") { check("site.crt", name) } else { check(name, "site.key") }
        };
        let (code, _, stderr) = cluster.run(NOBODY, &with(file), "");
        assert!(code == 2 && stderr.contains(&format!("{file}: {cause}")), "{stderr}");
        cluster.bash(&format!("{} {password}", stderr.split_once("hint: ").unwrap().1.trim()));
        cluster.ok(NOBODY, &with(&format!("{file}.pem")));
    }
    // Newer versions of openssl write no certificate of version 1, so this sets the field of the version.
    let pem = cluster.read("site.crt");
    let der = prkdb_tls::certificates(&pem).unwrap().remove(0).to_vec();
    let at = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
    let mut first = der;
    first[at + 4] = 0;
    std::fs::write(cluster.home().join("first.der"), first).unwrap();
    cluster.bash("(echo '-----BEGIN CERTIFICATE-----'; base64 first.der; echo '-----END CERTIFICATE-----') > first.crt");
    cluster.refused(
        NOBODY,
        &check("first.crt", "site.key"),
        2,
        "first.crt: the certificate has version 1",
    );
}

#[test]
fn the_nodes_certificate_has_the_names_of_load_balancers() {
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}http_name = 'db.test'")).started();
    cluster.write("ca.pem", &cluster.ok(ADMIN, "auth ca"));
    let at = cluster.addresses[0];
    let mut curl = Command::new("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "--cacert",
        "ca.pem",
        "https://db.test/livez",
        "--connect-to",
    ]);
    let output = curl
        .arg(format!("db.test:443:{}:{}", at.ip(), at.port() + 1000))
        .current_dir(cluster.home())
        .output();
    assert_eq!(output.unwrap().stdout, b"live\n");
}
