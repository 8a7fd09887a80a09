//! A split changes no reader's result.

use std::{collections::BTreeMap, net::TcpStream};

use kafka_protocol::{
    messages::{OffsetFetchRequest, offset_fetch_request::OffsetFetchRequestTopic},
    protocol::StrBytes,
};
use prkdb_client::{Consumer, GroupConsumer};
use prkdb_proto::v1::{self, kv_client::KvClient};
use prkdb_testkit::{wait_until, wait_until_async, within_limit};

use crate::{
    nodes::Cluster,
    ranges::{client, node},
    shell::{WITH_USERS, text},
    transactions::client::exchange,
};

impl Cluster {
    fn split(&self, place: &str, at: &str) {
        self.must(0, &format!("partition split {place} --at {at} --wait --yes"));
    }

    /// Returns the records of a collection as `KEY,VALUE`.
    fn records(&self, collection: &str) -> Vec<String> {
        self.must(0, &format!("consume {collection} --exit-at-end -f %k,%v\\n"))
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Checks the keys of a collection, and that its records lead to the same ones.
    #[track_caller]
    fn has_keys(&self, collection: &str, keys: &str) {
        assert_eq!(self.keys(0, collection), keys);
        let rows = self.rows(0, &format!("consume {collection} --exit-at-end"));
        let table: BTreeMap<_, _> =
            rows.iter().map(|row| (row["key"].as_str(), row["value"].as_str())).collect();
        let table =
            table.into_iter().filter_map(|(key, value)| Some(format!("{},{}", key?, value?)));
        assert_eq!(table.collect::<Vec<_>>().join(" "), keys, "the table that a reader builds");
    }
}

#[test]
fn splits_change_no_record_version_size_or_lag() {
    let cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range --cleanup compact");
    cluster.put_all(0, "users", "a,1\nn,2\nx,3\n");
    cluster.records("users --group done --commit-on-write");
    let seen = || {
        let size: u64 = cluster.numbers("collection describe users", "size_bytes").iter().sum();
        (cluster.records("users"), cluster.numbers("scan -c users", "version"), size)
    };
    let before = seen();
    cluster.split("users:0", "m");
    cluster.split("users:1", "t");
    assert_eq!(seen(), before);
    assert_eq!(cluster.numbers("consumer lag done", "lag"), [0; 3]);
    assert_eq!(cluster.records("users --group done --commit-on-write"), [""; 0]);
}

#[test]
fn a_key_goes_with_its_record_and_no_value_outlives_its_tombstone() {
    let mut cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range");
    cluster.put_all(0, "users", "w,0\na,1\nn,2\nx,3\ny,4\n");
    cluster.split("users:0", "m");
    cluster.must(0, "delete -c users x");
    cluster.must(0, "put -c users z 5");
    cluster.split("users:1", "t");
    cluster.must(0, "collection truncate users --partition 0 --before 1 --yes");
    cluster.has_keys("users", "a,1 n,2 y,4 z,5");
    // This removes the tombstone of x, and so all that its range had before.
    cluster.must(0, "collection truncate users --partition 1 --before 6 --yes");
    cluster.has_keys("users", "a,1 z,5");
    cluster.must(0, "snapshot create");
    cluster.kill(&[0]);
    cluster.start_again(&[0]);
    cluster.has_keys("users", "a,1 z,5");
    cluster.must(0, "partition move users:0 --to-shard 2 --wait");
    cluster.has_keys("users", "a,1 z,5");
    // The newest batch of a partition outlasts its retention.
    cluster.must(0, "put -c users n 6");
    cluster.must(0, "collection alter users --retention 1s --yes");
    wait_until("retention removes the inherited keys", || !cluster.keys(0, "users").contains('z'));
}

#[test]
fn a_truncation_prints_the_first_offset_that_a_child_keeps() {
    let cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range");
    cluster.put_all(0, "users", "n,1\nx,2\n");
    cluster.split("users:0", "m");
    // The node writes the tombstone of n at offset 2 of the child.
    cluster.must(0, "collection truncate users --partition 0 --before 1 --yes");
    cluster.must(0, "put -c users z 3");
    let line = "collection truncate users --partition 1 --before 3 --yes";
    assert_eq!(cluster.numbers(line, "log_start"), [2]);
}

#[test]
fn compaction_removes_a_deleted_key_from_the_parent_and_then_its_tombstone_from_the_child() {
    let cluster = node(&["--checkpoint-bytes", "1MiB"]);
    cluster.must(
        0,
        "collection create users --partitioner range --cleanup compact --tombstone-retention 1s",
    );
    cluster.put_all(0, "users", "a,1\nn,2\nx,3\n");
    cluster.split("users:0", "m");
    cluster.must(0, "delete -c users x");
    let filler = format!("y,{}\n", "y".repeat(100_000)).repeat(6);
    wait_until("no record of the key is left", || {
        cluster.put_all(0, "users --compression none", &filler);
        let has_it = |partition| {
            cluster
                .records(&format!("users --partition {partition}"))
                .iter()
                .any(|it| it.starts_with('x'))
        };
        let has_tombstone = has_it(1);
        assert!(has_tombstone || !has_it(0), "the value has outlived its tombstone");
        !has_tombstone
    });
    cluster.must(0, "delete -c users y");
    cluster.has_keys("users", "a,1 n,2");
}

async fn value(member: &mut GroupConsumer) -> bytes::Bytes {
    let record = member.next().await.unwrap().unwrap();
    record.done();
    record.value.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_gets_the_child_when_another_one_has_committed_the_parent() {
    let cluster = node(&[]);
    let client = client(&cluster).await;
    cluster.must(0, "collection create users --partitioner range");
    cluster.must(0, "collection create marks --partitions 1");
    cluster.must(0, "put -c users zoe old");
    let join = |topics: &[&str]| {
        Consumer::builder().group("g").topics(topics.iter().copied()).join(&client)
    };
    let mut first = join(&["users"]).await.unwrap();
    let parent = within_limit("the parent is read", first.next()).await.unwrap().unwrap();
    assert_eq!(parent.value.as_deref(), Some(&b"old"[..]));
    let mut second = join(&["users", "marks"]).await.unwrap();
    cluster.split("users:0", "m");
    cluster.must(0, "put -c users zoe new");
    let mut rounds = 0;
    wait_until_async("the second member has had the child for some records", async || {
        cluster.must(0, "put -c marks k mark");
        assert_eq!(value(&mut second).await, "mark");
        rounds += usize::from(second.partitions().count() == 2);
        rounds == 5
    })
    .await;
    parent.done();
    first.commit().await.unwrap();
    assert_eq!(within_limit("the child is read", value(&mut second)).await, "new");
    assert_eq!(cluster.records("users --group alone --commit-on-write"), ["zoe,old", "zoe,new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kafka_group_begins_the_child_at_its_first_record() {
    let cluster = node(&["--kafka", "127.0.0.1:0"]);
    cluster.must(0, "collection create users --partitioner range");
    cluster.must(0, "put -c users x 1");
    cluster.records("users --group mailer --commit-on-write");
    cluster.must(0, "put -c users x 2");
    cluster.split("users:0", "m");
    cluster.must(0, "put -c users x 3");
    let status = client(&cluster).await.status().await.unwrap();
    let mut socket = TcpStream::connect(status.node.unwrap().kafka_address).unwrap();
    for (group, wanted) in [("mailer", [1, 2]), ("new", [-1, -1])] {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(StrBytes::from("users").into())
            .with_partition_indexes(vec![0, 1]);
        let request = OffsetFetchRequest::default()
            .with_group_id(StrBytes::from(group).into())
            .with_topics(Some(vec![topic]));
        let found = exchange(&mut socket, 5, &request).unwrap().topics.remove(0).partitions;
        assert_eq!(found.iter().map(|it| it.committed_offset).collect::<Vec<_>>(), wanted);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_that_names_no_partition_gets_its_first_answer_after_splits() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB", "--shards", "3"]);
    cluster.start_again(&[0, 1, 2]);
    cluster.insist(0, "rebalance");
    cluster.must(0, "collection create users --partitioner range");
    let put = async |node: usize, id, value: &'static str| {
        let address = format!("http://{}", cluster.addresses.get(node).unwrap());
        let mut kv =
            KvClient::new(tonic::transport::Channel::from_shared(address).unwrap().connect_lazy());
        let producer = Some(v1::Producer { id, ..Default::default() });
        let (collection, key, value) = ("users".into(), "x".into(), value.into());
        let request = v1::PutRequest {
            collection,
            key,
            value,
            timestamp_ms: 1,
            producer,
            ..Default::default()
        };
        let mut reply = None;
        wait_until_async("the put is answered", async || {
            reply = kv.put(request.clone()).await.ok().map(tonic::Response::into_inner);
            reply.is_some()
        })
        .await;
        reply.map(|reply| (reply.partition, reply.offset))
    };
    let first = put(0, 7, "old").await;
    cluster.split("users:0", "m");
    cluster.split("users:1", "t");
    assert_eq!(put(0, 8, "new").await, Some((2, 1)));
    for node in 0..3 {
        assert_eq!(put(node, 7, "old").await, first);
    }
    assert_eq!(cluster.records("users"), ["x,old", "x,new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_behind_lists_the_true_ends() {
    let cluster = Cluster::start(3);
    cluster.must(0, "collection create users --partitioner range");
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let behind = (leader + 1) % 3;
    let address = *cluster.addresses.get(behind).unwrap();
    cluster.signal(behind, "STOP");
    cluster.put_all(
        leader,
        "users --compression none",
        &format!("a,{}\n", "a".repeat(10_000)).repeat(1000),
    );
    cluster.signal(behind, "CONT");
    let client =
        crate::clients::client_of(&[address], prkdb_client::Transport::Unary, u32::MAX).await;
    let ends = client.list_offsets("users", Vec::new()).await.unwrap();
    assert_eq!(ends.first().unwrap().log_end, 1000);
}

#[test]
fn the_bounds_of_ranges_need_a_right_to_the_keys() {
    let mut cluster = Cluster::new(1).with(&WITH_USERS);
    cluster.must(0, "auth init");
    cluster.start_again(&[0]);
    cluster.must(0, "collection create users --partitioner range --split-keys secret");
    for (user, role, is_shown) in
        [("a", "monitor", false), ("b", "reader:users", true), ("c", "writer:users", true)]
    {
        let token = cluster.must(0, &format!("user create {user} --role {role}"));
        let shown = cluster
            .line(0, "collection describe users")
            .env("PRKDB_TOKEN", token)
            .output()
            .unwrap();
        assert_eq!(
            (shown.status.code(), text(&shown).contains("secret")),
            (Some(0), is_shown),
            "{role}"
        );
    }
}

/// The backup is of commit 317b09f3. In `ended`, z was deleted after the split. The split of `begun` has not
/// written any key again yet.
#[test]
fn splits_of_level_2_stay_readable_and_are_finished() {
    let mut cluster = Cluster::new(1);
    std::fs::write(
        cluster.home().join("old"),
        include_bytes!("../golden/splits-of-level-2.backup"),
    )
    .unwrap();
    cluster.must(0, "backup verify old");
    cluster.must(0, "backup restore old --data-dir d0");
    cluster.start_again(&[0]);
    cluster.has_keys("ended", "a,1 n,2 x,3");
    assert_eq!(cluster.records("ended --partition 0"), ["a,1"]);
    cluster.split("ended:1", "t");
    cluster.has_keys("ended", "a,1 n,2 x,3");
    wait_until("the child has moved", || {
        cluster.numbers("collection describe begun", "shard").iter().sum::<u64>() == 3
    });
    cluster.has_keys("begun", "a,1 n,2 x,3 y,5 z,4");
    assert_eq!(cluster.records("begun").len(), 5);
}

#[test]
fn a_watch_reports_the_time_to_live_of_a_key_whose_child_partition_has_moved() {
    let cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range --ttl 1h");
    cluster.must(0, "put -c users a 1");
    let initial = cluster.rows(0, "watch -c users --initial --exit-at-end");
    let token = initial[0]["token"].as_str().unwrap();
    cluster.must(0, "put -c users z 1");
    cluster.split("users:0", "m");
    for (partition, shard) in [(0, 1), (1, 2)] {
        cluster.must(0, &format!("partition move users:{partition} --to-shard {shard} --wait"));
    }
    let events = cluster.rows(0, &format!("watch -c users --from {token} --exit-at-end"));
    assert!(events[0]["key"] == "z" && events[0]["ttl_ms"].is_u64(), "{events:?}");
}

/// The node of the child does not store the parent, so it searches the annex, whose gap it visited offset by offset.
#[test]
fn resumed_watch_finds_an_inherited_previous_value_before_a_gap() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &["--shards", "2"]);
    cluster.must(0, "collection create users --partitioner range");
    cluster.put_all(0, "users", "a,1\nx,before\n");
    cluster.must(0, "backup create saved");
    cluster.kill(&[0]);
    std::fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.must(0, "backup restore saved --data-dir d0 --offset-gap --node-id 1");
    cluster.start_alone(0, &[]);
    cluster.must(0, "put -c users z after");
    cluster.split("users:0", "m");
    for (partition, shard) in [(0, 1), (1, 2)] {
        cluster.must(0, &format!("partition move users:{partition} --to-shard {shard} --wait"));
    }
    let first = cluster.addresses[0].to_string();
    cluster.start_alone(1, &["--join", &first]);
    cluster.insist(0, "rebalance --replicas 1 --wait --yes");
    let progress = cluster.rows(0, "watch -c users --events progress -n 1");
    let token = progress[0]["token"].as_str().unwrap();
    cluster.must(0, "put -c users x changed");
    let events = cluster.rows(0, &format!("watch -c users --from {token} --prev-value -n 1"));
    assert_eq!(events[0]["prev_value"], "before", "{events:?}");
}
