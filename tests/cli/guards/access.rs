//! Secured data stays secured, and revoked credentials stay revoked.

use std::{fs, process::Stdio};

use prkdb_testkit::Process;

use crate::{
    archive::{Vault, stopped},
    serve::Node,
    support::{Home, said},
};

const KEY: [&str; 2] = ["--cluster-key", "cluster.key"];

impl Node {
    fn run_with_token(&self, token: &str, line: &str) -> (i32, String) {
        let said = said(self.prepare(line).env("PRKDB_TOKEN", token.trim()));
        (said.code, said.text())
    }

    fn accepts(&self, token: &str) -> bool {
        let (code, _) = self.run_with_token(token, "scan");
        assert!(matches!(code, 0 | 6), "{code}");
        code == 0
    }
}

fn refuses_without_key(home: &Home) {
    home.refuses("", 2, "refusing to run without a cluster key");
}

#[test]
fn secured_data_needs_a_key_after_a_restart_and_after_a_restore() {
    let node = Node::secured();
    node.must("backup create b");
    let home = node.killed();
    refuses_without_key(&home);
    let home = Node::start_with(home, &["--allow-insecure"]).lost();
    home.ends(0, "backup restore b --data-dir d");
    refuses_without_key(&home);
    fs::remove_file(home.file("cluster.key")).unwrap();
    home.ends(0, "auth init");
    Node::start_with(home, &KEY).must("scan");
}

#[test]
#[ignore = "slow"]
fn node_that_allowed_callers_without_credentials_may_lose_its_key() {
    let home = Home::new();
    home.ends(0, "auth init");
    let node = Node::start_with(home, &[KEY[0], KEY[1], "--allow-insecure"]);
    assert!(node.log().contains("allow_insecure gives full access"));
    assert!(node.run("status -o json").text().contains(r#""code": "insecure_allowed""#));
    let node = Node::start_with(
        Node::start_in(node.killed()).killed(),
        &[KEY[0], KEY[1], "--allow-insecure"],
    );
    node.must("user create ann --role admin");
    refuses_without_key(&node.killed());
}

#[test]
#[ignore = "slow"]
fn restore_of_users_needs_a_choice() {
    let node = Node::secured();
    let token = node.must("user create shop --role reader:*");
    node.must("backup create b");
    let mut home = node.lost();
    for (option, is_valid) in [("--keep-users", true), ("--drop-users", false)] {
        assert!(home.ends(2, "backup restore b --data-dir d").contains(option));
        home.ends(0, &format!("backup restore b --data-dir d {option}"));
        let node = Node::start_with(home, &KEY);
        assert_eq!(node.accepts(&token), is_valid, "{option}");
        assert_eq!(node.must("user list --no-headers").contains("shop"), is_valid);
        let later = node.must("user create later --role reader:*");
        let node = Node::start_with(node.killed(), &KEY);
        assert!(node.accepts(&later), "only the first start drops users");
        home = node.lost();
    }
}

#[test]
#[ignore = "slow"]
fn restore_of_users_from_an_archive_needs_a_choice() {
    let (vault, home) = (Vault::new(), Home::new());
    home.ends(0, "auth init");
    let node = vault.start(home, &KEY);
    node.must("user create shop --role reader:*");
    node.must("archive sync");
    assert!(vault.refused(2, "").contains("--keep-users"));
}

#[test]
#[ignore = "slow"]
fn certificate_of_a_dropped_user_is_not_valid_for_a_new_one_with_that_name() {
    let node = Node::secured();
    for file in ["old.pem", "new.pem"] {
        node.admin("user drop ann --yes");
        node.must("user create ann --role admin");
        node.must(&format!("user certificate ann --file {file}"));
        node.done(&format!("scan --tls-cert {file}"));
    }
    assert_eq!(node.run("scan --tls-cert old.pem").code, 6);
}

#[test]
#[ignore = "slow"]
fn revocation_of_a_token_that_has_created_another_needs_a_choice() {
    let node = Node::secured();
    for (user, option, stays) in [("a", "--keep-created", true), ("b", "--cascade", false)] {
        let first = node.must(&format!("user create {user} --role reader:*"));
        let (_, second) = node.run_with_token(&first, "token create");
        let refused = node.admin(&format!("token revoke {first}"));
        assert!(refused.code == 7 && refused.stderr.contains(option), "{}", refused.stderr);
        assert!(node.accepts(&first));
        node.must(&format!("token revoke {first} {option}"));
        assert_eq!((node.accepts(&first), node.accepts(&second)), (false, stays));
    }
    let first = node.must("user create rotating --role reader:*");
    let (_, second) = node.run_with_token(&first, "token create");
    assert_eq!(node.run_with_token(&second, &format!("token revoke {first}")).0, 0);
    assert!(node.accepts(&second));
}

#[test]
#[ignore = "slow"]
fn certificate_of_a_dropped_user_stays_refused_after_another_user_is_dropped() {
    let node = Node::secured();
    for line in [
        "user create ann --role admin",
        "user create bob --role admin",
        "user certificate ann --file old.pem",
        "user drop ann --yes",
        "user drop bob --yes",
        "user create ann --role admin",
        "user certificate ann --file new.pem",
    ] {
        node.must(line);
    }
    node.done("scan --tls-cert new.pem");
    let refused = node.run("scan --tls-cert old.pem");
    assert!(refused.code == 6 && refused.stderr.contains("was dropped"), "{}", refused.stderr);
}

#[test]
#[ignore = "slow"]
fn open_connection_is_closed_when_the_ca_of_its_certificate_is_removed() {
    let home = Home::new();
    for file in ["cluster.key", "company.key", "other.key"] {
        home.ends(0, &format!("auth init {file}"));
    }
    let node = Node::start_with(home, &[KEY[0], KEY[1], "--tls-client-ca", "company.key"]);
    node.must("user create ann --role admin");
    node.must("user certificate ann --file cluster.pem");
    node.done("user certificate ann --cluster-key company.key --file company.pem");
    node.write("ca.pem", node.must("auth ca"));
    node.must("put first v");
    let [mut removed, mut trusted] = ["company.pem", "cluster.pem"].map(|certificate| {
        let mut watch = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
        watch.args(["watch", "--initial", "-f", "%k\\n", "-s", &node.address]);
        watch.args(["--tls-cert", certificate, "--tls-ca", "ca.pem"]);
        let mut watch = Process::spawn(watch.stdout(Stdio::piped()).stderr(Stdio::null()));
        assert_eq!(watch.read_line(), "first\n");
        watch
    });

    fs::rename(node.home.file("other.key"), node.home.file("company.key")).unwrap();
    node.signal("HUP");
    assert_eq!(removed.wait(), Some(6));
    node.must("put second v");
    assert_eq!(trusted.read_line(), "second\n");
}

/// Each write of the property is a change of the catalogue, so a node that repeated it would never be idle.
#[test]
#[ignore = "slow"]
fn secured_node_does_not_log_again_that_it_is_secured() {
    let count = |home: &Home| -> usize {
        let in_file = |path| {
            let bytes = fs::read(path).unwrap();
            bytes.windows(7).filter(|word| *word == b"secured").count()
        };
        let files = fs::read_dir(home.file("d/shard-0000000000")).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|it| it == "log")).map(in_file).sum()
    };
    let node = Node::secured();
    node.must("user create ann --role admin");
    let home = stopped(node);
    let before = count(&home);
    assert!(before > 0);
    let node = Node::start_with(home, &KEY);
    node.must("user create bob --role admin");
    assert_eq!(count(&stopped(node)), before);
}
