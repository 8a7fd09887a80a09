//! A user with few rights learns nothing more, keeps nothing longer, and gets no text run by an admin.

use std::process::{Command, Stdio};

use prkdb_client::wire;
use prkdb_testkit::Process;

use super::{ADMIN, NOBODY, WITH_KEY, holder};
use crate::nodes::Cluster;

#[test]
fn a_group_hides_and_keeps_the_offsets_of_other_collections() {
    let cluster = Cluster::secured(1);
    for collection in ["orders.eu", "billing"] {
        assert_eq!(
            cluster.run(ADMIN, &format!("produce {collection} --create=1"), "1\n2\n3\n").0,
            0
        );
        cluster
            .ok(ADMIN, &format!("consume {collection} --group orders.app --commit-on-write -n 2"));
    }
    cluster.ok(ADMIN, "reset-offset orders.app --all-topics --shift-by -1 --yes");
    cluster
        .ok(ADMIN, "reset-offset orders.app --topic billing --to-earliest --reason billing --yes");
    let token = cluster.user("shop", "owner:orders.*");
    let shop = holder(&token);
    let lists_billing = |lines: &[&str]| {
        for line in lines {
            let line = format!("{line} -o json");
            assert!(cluster.ok(ADMIN, &line).contains("billing"), "{line}");
            let shown = cluster.ok(&shop, &line);
            assert!(!shown.contains("billing") && shown.contains("orders.eu"), "{line}: {shown}");
        }
    };
    lists_billing(&[
        "consumer list",
        "consumer describe orders.app",
        "consumer lag",
        "consumer history orders.app",
    ]);
    assert!(cluster.ok(&shop, "consumer list -o json").contains("\"lag\": null"));
    let (code, _, stderr) =
        cluster.run(&shop, "reset-offset orders.app --all-topics --to-latest --dry-run", "");
    assert!(code == 6 && !stderr.contains("billing"), "{code}: {stderr}");
    let (code, _, stderr) = cluster.run(&shop, "consumer delete orders.app --yes", "");
    assert!(code == 6 && !stderr.contains("billing"), "{code}: {stderr}");
    lists_billing(&["consumer describe orders.app"]);

    let mut reading = cluster.typed(ADMIN, "consume billing --group orders.app --commit-on-write");
    let mut member = Process::spawn(&mut reading);
    member.read_line();
    assert!(cluster.ok(ADMIN, "consumer members orders.app -o json").contains("billing"));
    assert!(!cluster.ok(&shop, "consumer members orders.app -o json").contains("billing"));
    member.signal("TERM");
    member.wait();
    cluster.ok(ADMIN, "consumer wait orders.app --state empty");
    cluster.ok(ADMIN, "consumer delete-offsets orders.app --topic billing --yes");
    cluster.ok(&shop, "consumer delete orders.app --yes");
}

#[tokio::test]
async fn a_credential_that_ends_makes_nothing_that_lasts_longer() {
    let cluster = Cluster::secured(1);
    for (name, role) in [("guest", "reader:default"), ("ops", "admin")] {
        let token = cluster.ok(ADMIN, &format!("user create {name} --role {role} --expires 1h"));
        let client = cluster.connect(Some(&token)).await;
        let own_end = client.who_am_i().await.unwrap().expires_ms.unwrap();
        for (lifetime_ms, is_longer) in [(None, true), (Some(7_200_000), true), (Some(9000), false)]
        {
            let request =
                wire::CreateTokenRequest { user: String::new(), note: String::new(), lifetime_ms };
            let end = client.create_token(request).await.unwrap().info.unwrap().expires_ms;
            assert_eq!(
                end == Some(own_end),
                is_longer && name == "guest",
                "{name} {lifetime_ms:?}"
            );
        }
        let code = cluster.run(&holder(&token), &format!("user password {name}"), "secret\n").0;
        assert_eq!(code, if name == "guest" { 6 } else { 0 });
    }
    cluster.ok(NOBODY, "user certificate guest --expires 1h");
    cluster.refused(NOBODY, "user password guest --tls-cert guest.pem", 6, "an admin can set it");
    cluster.ok(NOBODY, "token create --note made --tls-cert guest.pem");
    let tokens = cluster.ok(ADMIN, "token list --user guest -o ndjson");
    assert!(tokens.contains("made") && !tokens.contains("null"), "{tokens}");
}

#[test]
fn names_and_notes_stay_text_in_a_shell_and_in_a_spreadsheet() {
    let cluster = Cluster::secured(1);
    assert_eq!(cluster.run(ADMIN, "produce events --create=1", "1\n").0, 0);
    for group in ["app $(exit 1) 'x'", "--yes", "=SUM(A1)"] {
        let mut reading = cluster.typed(ADMIN, "consume events --commit-on-write");
        let mut member = Process::spawn(reading.arg(format!("--group={group}")));
        member.read_line();
        let refused = cluster.typed(ADMIN, "consumer delete --yes --").arg(group).output().unwrap();
        let stderr = String::from_utf8(refused.stderr).unwrap();
        let (_, words) = stderr.split_once("prkdb consumer wait ").expect(&stderr);
        member.signal("TERM");
        member.wait();
        let read = Command::new("bash").args(["-c", &format!("printf '%s\\n' {words}")]).output();
        let read = String::from_utf8(read.unwrap().stdout).unwrap();
        let waited = cluster.typed(ADMIN, "consumer wait").args(read.lines()).output().unwrap();
        assert!(waited.status.success() && read.lines().any(|word| word == group), "{read}");
    }
    let offsets = cluster.ok(ADMIN, "consumer describe =SUM(A1) -o csv");
    assert_eq!(cluster.run(ADMIN, "reset-offset =SUM(A1) --from-file - --dry-run", &offsets).0, 0);
    assert!(cluster.ok(ADMIN, "consumer list -o csv").contains("\n'\u{2060}=SUM(A1),"));
    cluster.user("ann", "monitor");
    cluster.ok(ADMIN, "token create --user ann --note =HYPERLINK(A1)");
    assert!(cluster.ok(ADMIN, "token list -o csv").contains(",'\u{2060}=HYPERLINK(A1)"));
    cluster.ok(ADMIN, "put =key =value");
    assert!(cluster.ok(ADMIN, "scan -o csv --no-escape-formulas").contains("=key,=value"));
}

#[test]
fn the_last_common_name_of_a_certificate_is_the_user() {
    let cluster = Cluster::configured(1, &format!("{WITH_KEY}tls_client_ca = 'company.crt'"));
    let issue = |name: &str, subject: &str, more: &str| {
        let line = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.crt -subj {subject} {more}"
        );
        let mut openssl = Command::new("openssl");
        openssl.args(line.split_whitespace()).current_dir(cluster.home()).stderr(Stdio::null());
        assert!(openssl.status().unwrap().success(), "{line}");
    };
    issue("company", "/CN=company", "");
    let signed = "-CA company.crt -CAkey company.key -addext basicConstraints=CA:FALSE";
    issue("ann", "/DC=example/CN=ops/CN=ann", signed);
    let cluster = cluster.started();
    cluster.user("ops", "admin");
    cluster.user("ann", "monitor");
    cluster.write("ca.pem", &cluster.ok(ADMIN, "auth ca"));
    let options = ["--cacert", "ca.pem", "--cert", "ann.crt", "--key", "ann.key"];
    let session = cluster.curl(0, "https", "/v1/session", &options);
    assert!(session.contains("\"ann\"") && !session.contains("ops"), "{session}");
}

#[test]
fn a_restore_says_that_revoked_credentials_come_back() {
    let cluster = Cluster::secured(1);
    cluster.user("ann", "monitor");
    cluster.ok(ADMIN, "backup create nightly.backup");
    let line = "backup restore nightly.backup --data-dir new --keep-users";
    let (code, _, stderr) = cluster.run(NOBODY, line, "");
    assert!(code == 0 && stderr.contains("prkdb token list"), "{stderr}");
}
