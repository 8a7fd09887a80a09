//! `serve --archive` and `archive`, on one node and a directory: points, restores, damage, and the wrong uses.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use prkdb_testkit::wait_until;
use serde_json::Value;

use crate::{
    serve::Node,
    support::{Home, lines},
};

/// Limits with which a few megabytes are cleaned.
pub(crate) const SMALL: [&str; 4] = ["--segment-bytes", "64KiB", "--checkpoint-bytes", "64KiB"];

/// A directory for an archive, and for the commands that read it.
pub(crate) struct Vault(pub(crate) Home);

impl Vault {
    pub(crate) fn new() -> Self {
        Self(Home::new())
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.0.dir.path().join("archive")
    }

    pub(crate) fn url(&self) -> String {
        format!("file://{}", self.dir().display())
    }

    pub(crate) fn start(&self, home: Home, more: &[&str]) -> Node {
        Node::start_with(home, &[&["--archive", &self.url()], more].concat())
    }

    /// Returns the files below a folder such as `log`, with their sizes.
    pub(crate) fn objects(&self, kind: &str) -> Vec<(u64, PathBuf)> {
        let mut found = files(&self.dir());
        found.retain(|(_, path)| path.iter().any(|step| step == kind));
        found
    }

    /// Starts a node on a restored point.
    pub(crate) fn restored(&self, options: &str) -> Node {
        let home = Home::new();
        let said = home.run(&format!("archive restore {} --data-dir d {options}", self.url()));
        assert_eq!(said.code, 0, "{}", said.stderr);
        Node::start_in(home)
    }

    /// Checks that a restore fails and leaves nothing, and returns its message.
    pub(crate) fn refused(&self, code: i32, options: &str) -> String {
        let home = Home::new();
        let said = home.run(&format!("archive restore {} --data-dir d {options}", self.url()));
        assert_eq!(said.code, code, "{}", said.stderr);
        assert_eq!(fs::read_dir(home.dir.path()).unwrap().count(), 0, "it has left files");
        said.stderr
    }
}

fn files(dir: &Path) -> Vec<(u64, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let of = |path: PathBuf| match path.metadata() {
        Ok(found) if found.is_file() => vec![(found.len(), path)],
        _ => files(&path),
    };
    entries.flat_map(of).collect()
}

pub(crate) fn ok(node: &Node, line: &str) -> String {
    let said = node.run(line);
    assert_eq!(said.code, 0, "{line}: {}", said.stderr);
    said.text()
}

pub(crate) fn json(node: &Node, line: &str) -> Value {
    serde_json::from_str(&ok(node, &format!("{line} -o json"))).unwrap()
}

pub(crate) fn sync(node: &Node) -> String {
    json(node, "archive sync --timeout 60s")["time"].as_str().unwrap().to_owned()
}

pub(crate) fn keys(node: &Node, collection: &str) -> String {
    ok(node, &format!("scan -c {collection} -o plain --columns key,value,version"))
}

pub(crate) fn has_reason(node: &Node, code: &str) -> bool {
    let status = json(node, "status --fail-on never");
    status["reasons"].as_array().unwrap().iter().any(|reason| reason["code"] == code)
}

/// Overwrites 300 keys with values of a kilobyte.
pub(crate) fn load(node: &Node, collection: &str, round: u32) {
    let rows = lines(300, |n| format!("k{n},{round:01000}"));
    fs::write(node.home.dir.path().join("rows"), rows).unwrap();
    ok(
        node,
        &format!("batch-put -c {collection} rows --format delimited --separator , --batch-size 20"),
    );
}

pub(crate) fn stopped(mut node: Node) -> Home {
    node.signal("TERM");
    assert_eq!(node.ended(), Some(0));
    node.home
}

#[test]
fn each_point_is_restored_as_it_was_whatever_was_cleaned_since() {
    let vault = Vault::new();
    // No round comes by itself, so the cleaner must wait for the archive.
    let node = vault.start(Home::new(), &[&SMALL[..], &["--archive-interval", "1h"]].concat());
    ok(&node, "collection create prices --cleanup compact");
    let mut points = Vec::new();
    for round in 0..3 {
        load(&node, "prices", round);
        points.push((sync(&node), keys(&node, "prices")));
    }
    let node = vault.start(node.killed(), &SMALL);
    load(&node, "prices", 9);
    let last = keys(&node, "prices");
    drop(stopped(node));
    for (time, wanted) in &points[..2] {
        assert_eq!(keys(&vault.restored(&format!("--at {time}")), "prices"), *wanted, "{time}");
    }
    let restored = vault.restored("");
    assert_eq!(keys(&restored, "prices"), last, "a stop takes a point");
    ok(&restored, "put after 1");
    let url = vault.url();
    let plan = json(
        &restored,
        &format!("archive restore {url} --data-dir new --dry-run --at {}", points[0].0),
    );
    assert_eq!([&plan["time"], &plan["next_time"]], [&points[0].0, &points[1].0]);
    assert!(
        json(&restored, &format!("archive verify {url}"))["items"][0]["points"].as_u64() >= Some(4)
    );
    vault.refused(3, "--at 2020-01-01");
    assert_eq!(restored.run(&format!("archive restore {url} --data-dir d")).code, 9);
}

#[test]
#[ignore = "slow"]
fn a_node_that_stops_right_after_its_first_start_takes_a_point() {
    let vault = Vault::new();
    drop(stopped(vault.start(Home::new(), &[])));
    ok(&vault.restored(""), "put after 1");
}

#[test]
fn a_bucket_without_credentials_stops_no_start_and_no_write() {
    // No request leaves the machine, whatever goes wrong.
    let variables = [
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ];
    let home = Home::new();
    assert_eq!(home.run("init --data-dir d").code, 0);
    let node = Node::spawned(home, |dir| {
        let mut command = Node::command(dir, &["--archive", "s3://bucket/prod"]);
        command.envs(variables);
        command
    });
    ok(&node, "put a 1");
    wait_until("the cause is named", || {
        let said = node.run("archive sync --timeout 2s");
        said.code == 4 && said.stderr.contains("no credentials are set")
    });
    node.home.command(["archive", "list", "s3://bucket/prod"]).envs(variables).assert().code(6);
}

#[test]
#[ignore = "slow"]
fn damage_is_named_and_new_bases_end_it() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    sync(&node);
    load(&node, "default", 1);
    sync(&node);
    for kind in ["log", "base"] {
        let (_, path) = vault.objects(kind).into_iter().max().unwrap();
        let (sound, name) = (fs::read(&path).unwrap(), path.strip_prefix(vault.dir()).unwrap());
        fs::write(&path, &sound[..sound.len() - 1]).unwrap();
        assert!(vault.refused(12, "").contains(name.to_str().unwrap()));
        fs::remove_file(&path).unwrap();
        let said = node.run(&format!("archive verify {}", vault.url()));
        assert!(said.code == 12 && said.stderr.contains(name.to_str().unwrap()), "{}", said.stderr);
        if kind == "log" {
            fs::write(&path, sound).unwrap();
        }
    }
    // The writer finds a missing base, and a damaged newest page, by itself.
    sync(&node);
    assert!(has_reason(&node, "archive_damaged"));
    let newest = vault.objects("journal").into_iter().map(|(_, path)| path).min().unwrap();
    fs::write(newest, "damage").unwrap();
    vault.refused(12, "");
    ok(&node, "archive sync --base --timeout 60s");
    assert!(!has_reason(&node, "archive_damaged"));
    assert_eq!(keys(&vault.restored(""), "default"), keys(&node, "default"));
}

#[test]
#[ignore = "slow"]
fn a_store_that_is_away_stops_no_write_and_costs_a_base_beyond_the_backlog() {
    let vault = Vault::new();
    let options = ["--archive-interval", "100ms", "--archive-backlog", "64KiB"];
    let node = vault.start(Home::new(), &[&SMALL[..], &options].concat());
    ok(&node, "collection create prices --cleanup compact");
    let before = sync(&node);
    let away = vault.dir().with_extension("away");
    fs::rename(vault.dir(), &away).unwrap();
    fs::write(vault.dir(), "no directory").unwrap();
    (0..4).for_each(|round| load(&node, "prices", round));
    let said = node.run("archive sync --timeout 2s");
    assert!(
        said.code == 4 && said.stderr.contains("archive has no new restore point"),
        "{}",
        said.stderr
    );
    wait_until("the log is cleaned", || {
        let segments = files(&node.home.dir.path().join("d/shard-0000000001"));
        segments.iter().map(|(bytes, _)| bytes).sum::<u64>() < 1 << 20
    });
    let home = node.killed();
    fs::remove_file(vault.dir()).unwrap();
    fs::rename(away, vault.dir()).unwrap();
    let node = vault.start(home, &SMALL);
    sync(&node);
    assert_eq!(keys(&vault.restored(""), "prices"), keys(&node, "prices"));
    assert_eq!(
        keys(&vault.restored(&format!("--at {before}")), "prices").lines().skip(1).count(),
        0
    );
}

#[test]
#[ignore = "slow"]
fn a_copy_of_the_directory_is_a_conflict_and_adds_no_page() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    sync(&node);
    let (home, copy) = (stopped(node), Home::new());
    let mut copying = Command::new("cp");
    assert!(
        copying
            .arg("-a")
            .arg(home.dir.path().join("d"))
            .arg(copy.dir.path())
            .status()
            .unwrap()
            .success()
    );
    // A disk snapshot is not recognised as a copy.
    let _absent = fs::remove_file(copy.dir.path().join("d/BIRTH"));
    // Both get the same terms and indexes, so only the checksum of an entry tells them apart.
    let other = Node::start_in(copy);
    ok(&other, "put who copy");
    let node = vault.start(home, &[]);
    ok(&node, "put who original");
    drop(stopped(node));
    let pages = vault.objects("journal").len();
    let other = vault.start(other.killed(), &[]);
    let said = other.run("archive sync --timeout 60s");
    assert!(
        said.code == 7 && said.stderr.contains("differs from the cluster at entry"),
        "{}",
        said.stderr
    );
    assert!(has_reason(&other, "archive_conflict"));
    assert_eq!(vault.objects("journal").len(), pages);
    assert_eq!(ok(&vault.restored(""), "get who").trim(), "original");
    let fresh = Vault::new();
    sync(&fresh.start(other.killed(), &[]));
    assert_eq!(ok(&fresh.restored(""), "get who").trim(), "copy");
}

#[test]
#[ignore = "slow"]
fn a_forgotten_option_is_a_conflict_and_none_ends_the_archive() {
    let vault = Vault::new();
    let node = Node::start();
    assert_eq!(node.run("archive sync").code, 7);
    vault.refused(3, "");
    let node = vault.start(node.killed(), &[]);
    let time = sync(&node);
    assert_eq!(json(&node, "status --fail-on never")["archive"]["to"], time);
    let node = Node::start_in(node.killed());
    assert!(has_reason(&node, "archive_conflict"));
    assert_eq!(node.run("archive sync").code, 7);
    let node = Node::start_with(node.killed(), &["--archive", "none"]);
    wait_until("the archive has ended", || {
        node.run("archive sync").stderr.contains("has no archive")
    });
    assert!(!has_reason(&Node::start_in(node.killed()), "archive_conflict"));
    let home = Home::new();
    let inside =
        format!("--archive file://{}/d/a", home.dir.path().canonicalize().unwrap().display());
    for wrong in ["--archive ./a", "--archive gs://a", "--archive-interval 1ms", &inside] {
        assert_eq!(home.run(&format!("serve --data-dir d --check {wrong}")).code, 2, "{wrong}");
    }
}

#[test]
#[ignore = "slow"]
fn a_restored_cluster_gets_a_folder_of_its_own() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    ok(&node, "put who parent");
    sync(&node);
    let parent =
        json(&node, "status --fail-on never")["cluster"]["id"].as_str().unwrap().to_owned();
    drop(stopped(node));
    let (child, mut before) = (vault.restored("").killed(), vault.objects(&parent));
    let child = vault.start(child, &[]);
    ok(&child, "put who child");
    sync(&child);
    let mut after = vault.objects(&parent);
    before.sort();
    after.sort();
    assert_eq!(after, before);
    for line in ["archive list", "archive restore --data-dir other --dry-run"] {
        let notice = child.run(line).stderr;
        assert!(notice.contains(&parent) && notice.contains("--cluster"), "{notice}");
    }
    assert!(vault.refused(7, "").contains(&parent));
    vault.refused(3, "--cluster 0123");
    assert_eq!(ok(&vault.restored(&format!("--cluster {parent}")), "get who").trim(), "parent");
}

#[test]
#[ignore = "slow"]
fn a_drop_and_a_truncation_are_undone_until_the_window_has_passed() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "1h"]);
    let url = vault.url();
    ok(&node, "collection create orders");
    ok(&node, "put -c orders k first");
    let first =
        json(&node, "collection truncate orders --before latest --yes")["restore_at"].clone();
    ok(&node, "put -c orders k second");
    let second = json(&node, "collection drop orders --confirm orders")["restore_at"].clone();
    for (name, at) in [("first", &first), ("second", &second)] {
        let line = format!(
            "archive restore {url} --collection orders --as {name} --at {}",
            at.as_str().unwrap()
        );
        ok(&node, &line);
        assert_eq!(ok(&node, &format!("get -c {name} k")).trim(), name);
        assert_eq!(node.run(&line).code, 7);
    }
    let old = vault.objects("base");
    let node =
        vault.start(node.killed(), &["--archive-interval", "100ms", "--archive-window", "1s"]);
    wait_until("the old bases are deleted", || old.iter().all(|(_, path)| !path.exists()));
    wait_until("one point is left", || {
        let status = json(&node, "status --fail-on never");
        status["archive"]["from"] == status["archive"]["to"]
    });
    drop(stopped(node));
    vault.refused(3, &format!("--at {}", second.as_str().unwrap()));
    assert_eq!(ok(&vault.restored(""), "get -c second k").trim(), "second");
}
