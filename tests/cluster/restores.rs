//! A backup takes the best that is left, and a restore gives it back.

use prkdb_testkit::wait_until;

use crate::{nodes::Cluster, shell::WITH_USERS};

impl Cluster {
    /// Restores the file `backup` to a single node, and starts that. Also returns what the restore has said.
    fn restored(&self, options: &[&str]) -> (Self, String) {
        self.restored_by("backup restore backup", options)
    }

    fn restored_by(&self, line: &str, options: &[&str]) -> (Self, String) {
        let mut restored = Self::new(1);
        self.must(0, "backup verify backup");
        let said = self.says(0, 0, &format!("{line} --data-dir {}", restored.data(0).display()));
        restored.start_alone(0, options);
        (restored, said)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_backs_up_every_write_that_it_has_acknowledged() {
    let mut cluster = Cluster::start(2);
    let leader = cluster.leader_among(&[0, 1]).await;
    cluster.must(leader, "collection create late");
    cluster.put_all(leader, "late", "a,1\nb,2\n");
    cluster.kill(&[0, 1]);
    cluster.spawn(leader, &[]);
    cluster.insist(leader, "backup create backup --consistency stale");
    assert_eq!(cluster.restored(&[]).0.keys(0, "late"), "a,1 b,2");
}

#[test]
fn a_node_that_was_away_backs_up_the_newer_replicas_of_another() {
    let mut cluster = Cluster::start(4);
    cluster.kill(&[3]);
    cluster.must(0, "collection create late");
    cluster.put_all(0, "late", "a,1\nb,2\n");
    cluster.kill(&[0, 1, 2]);
    for (node, file) in [(2, "other"), (3, "backup")] {
        cluster.spawn(node, &[]);
        cluster.insist(node, &format!("backup create {file} --consistency stale"));
    }
    assert_eq!(cluster.restored(&[]).0.keys(0, "late"), "a,1 b,2");
}

#[test]
fn a_backup_names_a_lost_shard_and_no_group_is_ahead_after_the_restore() {
    let mut cluster = Cluster::start(2);
    cluster.insist(0, "rebalance --replicas 1 --shards 2 --wait");
    let kept = *cluster.await_placed(&[0, 1]).get(1).unwrap().nodes.first().unwrap();
    cluster.must(0, "collection create users --partitioner range");
    cluster.must(0, "partition move users:0 --to-shard 1 --wait");
    cluster.must(0, "put -c users a 1");
    cluster.must(0, "partition split users:0 --at m --wait --yes");
    cluster.must(0, "partition move users:1 --to-shard 2 --wait");
    cluster.put_all(0, "users", "x,2\ny,3\n");
    cluster.must(0, "consume users --group billing --commit-on-write --exit-at-end");
    cluster.kill(&[1 - kept]);
    let missing = "shard 2 is missing, and with it the records of users:1";
    assert!(cluster.says(kept, 0, "backup create backup --consistency stale").contains(missing));
    for (option, is_ahead) in [("--offset-gap", false), ("--reuse-offsets", true)] {
        let (restored, said) = cluster.restored_by(&format!("backup restore backup {option}"), &[]);
        assert!(said.contains(missing) && said.contains("rebalance --replicas 1"), "{said}");
        assert_eq!(restored.has_logged(0, "beyond the end of its partition"), is_ahead);
        restored.must(0, "put -c users z 4");
        assert_eq!(restored.keys(0, "users"), "a,1 z,4");
        let line = "consume users --group billing --commit-on-write --exit-at-end -f %k";
        assert_eq!(restored.must(0, line), "z");
    }
}

#[test]
fn a_backup_that_is_older_than_its_retention_comes_back_whole() {
    let mut cluster = Cluster::start(1);
    cluster.must(0, "collection create audit --partitions 1 --retention 1s");
    // Time stands still from here on, so the backup has the records on a slow machine too.
    cluster.stop(0);
    cluster.start_alone(0, &["--pause-retention"]);
    cluster.must(0, "put -c audit a 1");
    cluster.must(0, "put -c audit b 2");
    cluster.must(0, "put door open --ttl 1s");
    cluster.must(0, "backup create backup");
    let (aged, said) = cluster.restored(&[]);
    assert!(said.contains("audit (retention 1s)") && said.contains("--pause-retention"), "{said}");
    wait_until("the node removes old records", || {
        !aged.keys(0, "audit").contains('a') && aged.keys(0, "default").is_empty()
    });
    let (kept, _) = cluster.restored(&["--pause-retention"]);
    for (name, keys) in [("audit", "a,1 b,2"), ("default", "door,open")] {
        cluster.must(0, &format!("backup restore backup --collection {name} --as {name}-then"));
        assert_eq!([cluster.keys(0, &format!("{name}-then")), kept.keys(0, name)], [keys; 2]);
    }
    // Where time has passed, the value has expired in the copy as it has in the original.
    let backup = cluster.data(0).with_file_name("backup");
    let line = format!("backup restore {} --collection default --as late", backup.display());
    assert!(aged.says(0, 0, &line).contains("expired in the copy too: 1."));
    assert_eq!(aged.keys(0, "late"), "");
}

#[test]
fn a_copy_that_is_larger_than_its_original_gets_the_retention_that_it_needs() {
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create wide --partitions 1 --retention 1MiB");
    cluster.must(0, "put -c wide first plain");
    // Large values would be stored uncompressed, and the original would exceed its own retention.
    let lines: Vec<_> = (0..2000).map(|key| format!("{key},{}\n", "x".repeat(1000))).collect();
    cluster.put_all(0, "wide --compression lz4", &lines.concat());
    cluster.must(0, "backup create backup");
    let said = cluster.says(0, 0, "backup restore backup --collection wide --as copy");
    assert!(said.contains("and not 1048576 as in the backup"), "{said}");
    assert_eq!(cluster.must(0, "scan -c copy --count"), "2001");
}

/// The node deletes an inherited key up to a second after it has removed its record, and the backup is usually in between.
#[test]
fn a_copy_has_no_inherited_key_whose_record_a_retention_has_removed() {
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create users --partitioner range");
    cluster.must(0, "put -c users x removed");
    cluster.must(0, "put -c users y kept");
    cluster.must(0, "partition split users:0 --at m --wait --yes");
    cluster.must(0, "collection alter users --retention 1B");
    wait_until("the first record is removed", || {
        cluster.numbers("collection describe users", "log_start").first() == Some(&1)
    });
    cluster.must(0, "backup create backup");
    cluster.must(0, "backup restore backup --collection users --as copy");
    assert_eq!(cluster.keys(0, "copy"), "y,kept");
}

#[test]
fn the_node_that_serves_a_backup_for_a_copy_takes_only_its_own_key() {
    let mut cluster = Cluster::new(1).with(&WITH_USERS);
    cluster.must(0, "auth init");
    cluster.start_alone(0, &["--private"]);
    let token = cluster.must(0, "user create boss --role admin");
    cluster.says(0, 6, "get k");
    assert_eq!(
        cluster.line(0, "get k").env("PRKDB_TOKEN", token).output().unwrap().status.code(),
        Some(6)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_meets_damage_comes_from_a_sound_replica() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB", "--no-repair"]);
    cluster.start_again(&[0, 1, 2]);
    cluster.must(0, "put alice balance=1000");
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    cluster.must(leader, "get alice");
    cluster.overwrite(leader, 1, "balance=1000", b"balance=9000");
    cluster.must(leader, "backup create backup");
    assert_eq!(cluster.restored(&[]).0.keys(0, "default"), "alice,balance=1000");
}
