//! Data directories whose files belong to another user than the node. Changing owners needs root, so these tests are slow ones.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, chown, symlink},
    path::Path,
    process::Command,
};

use crate::{
    archive::{Vault, sync},
    support::{Home, NOBODY},
};

/// A user ID that `/etc/passwd` does not list.
const USER: u32 = 54_321;

/// Runs a command as `USER`, and returns its stderr. The binary is passed as an open file, because its directory may be closed.
fn as_user(home: &Home, line: &str) -> String {
    let mut command = Command::new("/proc/self/fd/0");
    command.stdin(fs::File::open(env!("CARGO_BIN_EXE_prkdb")).unwrap());
    std::os::unix::process::CommandExt::uid(&mut command, USER);
    command.args(line.split(' ')).env_clear().current_dir(home.dir.path());
    String::from_utf8(command.output().unwrap().stderr).unwrap()
}

fn give(path: &Path) {
    assert!(
        Command::new("chown").arg("-R").arg(USER.to_string()).arg(path).status().unwrap().success()
    );
}

// A restore with sudo used to leave a node that could not start, while `--check` and `doctor` found nothing.
#[test]
#[ignore = "slow"]
fn files_of_root_in_a_directory_of_another_user_cause_a_hint_with_chown() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    sync(&node);
    node.done("backup create b");
    let home = node.killed();
    let (top, state) = (home.dir.path(), home.dir.path().join("state"));
    fs::set_permissions(top, fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&state).unwrap();
    assert!(!home.run("backup restore b --data-dir state/own").stderr.contains("chown"));
    chown(&state, Some(USER), None).expect("this test needs root");
    let (hint, dir) = (format!("chown -R {USER} state/node"), state.join("node"));
    assert!(home.run("backup restore b --data-dir state/node").stderr.contains(&hint));
    for line in [
        format!("archive restore {} --data-dir state/other", vault.url()),
        "wal repair --data-dir state/own --to state/other".to_owned(),
    ] {
        let printed = home.run(&line).stderr;
        assert!(printed.contains(&format!("chown -R {USER} state/other")), "{line}: {printed}");
        let _absent = fs::remove_dir_all(state.join("other"));
    }

    let check = "serve --check --data-dir state/node";
    let serve = "serve --listen 127.0.0.1:0 --http none --data-dir state/node";
    let hints = || {
        let doctor = home.run(&format!("doctor -s {NOBODY} --data-dir state/node")).text();
        [doctor.contains(&hint), home.run(check).stderr.contains(&hint)]
    };
    let absolute =
        format!("user root, but the node runs as {USER}; run: chown -R {USER} {}\n", dir.display());
    assert_eq!(hints(), [true; 2]);
    assert!(as_user(&home, check).contains(&absolute), "{}", as_user(&home, check));
    assert!(as_user(&home, serve).contains(&absolute));

    give(&dir);
    fs::create_dir(dir.join("lost+found")).unwrap();
    symlink(top, dir.join("link")).unwrap();
    assert_eq!(hints(), [false; 2]);
    fs::remove_file(dir.join("link")).unwrap();
    assert!(!as_user(&home, check).contains("chown"));
    assert!(home.run("wal repair --data-dir state/node --in-place").stderr.contains(&hint));
    give(&dir);
    chown(dir.join("LOCK"), Some(0), None).unwrap();
    assert_eq!(hints(), [true; 2]);

    // Only the node's own files may be given to it.
    assert_eq!(home.run("auth init").code, 0);
    let with_key = as_user(&home, "serve --check --data-dir state/new --cluster-key cluster.key");
    assert!(
        with_key.contains(&format!("run: chown {USER} {}/cluster.key", top.display())),
        "{with_key}"
    );
    let outside = as_user(&home, "serve --listen 127.0.0.1:0 --http none --data-dir new");
    assert!(outside.contains("belongs to user root") && !outside.contains("chown"), "{outside}");
}
