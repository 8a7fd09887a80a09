//! Changes of the catalogue while nodes die or are down, and while clients run.

use std::{fs, process::Stdio};

use prkdb_client::{Delete, Put, Transport};
use prkdb_proto::v1::{self, kv_client::KvClient};
use prkdb_testkit::wait_until_async;
use tonic::transport::Channel;

use crate::{
    balance::{leaders, spread_for_failovers},
    clients::client_of,
    nodes::Cluster,
};

/// So many that each shard gets its partitions in several entries.
const PARTITIONS: usize = 30_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_whose_creation_was_interrupted_is_finished() {
    let mut cluster = spread_for_failovers();
    let leader = leaders(&cluster, 0).unwrap()[&0];
    let (witness, frozen) = ((leader + 1) % 3, (leader + 2) % 3);
    let client =
        client_of(&[*cluster.addresses.get(witness).unwrap()], Transport::Unary, u32::MAX).await;
    // The creation writes its row, and then stalls at the data shard that the frozen node leads.
    cluster.signal(frozen, "STOP");
    let (name, partitions) = ("half", PARTITIONS.to_string());
    let create = ["collection", "create", name, "--partitions", &partitions, "--retries", "0"];
    let mut creating = cluster.client(leader, &create).stderr(Stdio::null()).spawn().unwrap();
    let is_there = async || client.describe_collection(name).await.is_ok();
    wait_until_async("the collection is in the catalogue", is_there).await;
    cluster.kill(&[leader]);
    cluster.signal(frozen, "CONT");
    // On a stalled machine the creation may have succeeded after an election. The rest holds then, too.
    creating.wait().unwrap();

    // No client repeats the request, and yet all partitions are created.
    let record = cluster.home().join("record");
    fs::write(&record, "x\n").unwrap();
    let partitions = (0..3).chain(PARTITIONS - 3..PARTITIONS);
    for partition in partitions.clone().map(|partition| partition.to_string()) {
        let record = record.to_str().unwrap();
        let produce = ["produce", name, record, "--partition", &partition, "--timeout", "60s"];
        let produced = cluster.prkdb(witness, &produce);
        assert!(produced.status.success(), "partition {partition}: {produced:?}");
    }
    let consumed = cluster.prkdb(
        witness,
        &["consume", name, "--from", "earliest", "--exit-at-end", "--columns", "value"],
    );
    assert_eq!(consumed.stdout, "x\n".repeat(partitions.count()).into_bytes(), "{consumed:?}");
}

#[test]
fn a_new_kind_of_row_needs_only_a_majority() {
    let mut cluster = Cluster::start(3);
    cluster.kill(&[0, 1, 2]);
    cluster.start_again(&[0, 1]);
    let alter = ["collection", "alter", "default", "--partitioner", "client"];
    let altered = cluster.prkdb(0, &alter);
    assert!(altered.status.success(), "{altered:?}");
}

/// Any partition accepts any key, so no refusal tells the client of the new partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_notices_a_partition_that_is_added_to_a_collection_with_the_client_partitioner() {
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create t --partitions 1");
    cluster.must(0, "collection alter t --partitioner client");
    let client = client_of(&cluster.addresses, Transport::Unary, u32::MAX).await;
    let count = async || client.partitions("t").await.unwrap().count();
    assert_eq!(count().await, 1);
    cluster.must(0, "collection alter t --partitions 2 --yes");
    wait_until_async("the client knows both partitions", async || count().await == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_only_puts_uses_an_added_partition() {
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create t --partitions 1");
    cluster.must(0, "collection alter t --partitioner client");
    let writer = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    writer.put(Put::new("t", "first", "v")).await.unwrap();
    // The description of this client is newer, so it expires after that of the writer.
    let reader = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    let partitions = async || reader.partitions("t").await.unwrap();
    assert_eq!(partitions().await.count(), 1);
    cluster.must(0, "collection alter t --partitions 2 --yes");
    wait_until_async("the reader knows both partitions", async || partitions().await.count() == 2)
        .await;

    let partitions = partitions().await;
    let key = (0..100).map(|it| format!("k{it}")).find(|it| partitions.of(it.as_bytes()) == 1);
    assert_eq!(writer.put(Put::new("t", key.unwrap(), "v")).await.unwrap().partition, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_retry_may_name_another_partition_than_that_of_its_key() {
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create t --partitions 2 --colocate");
    let client = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    let hashed = client.partitions("t").await.unwrap().of(b"k");
    let chosen = 1 - hashed;
    cluster.must(0, "collection alter t --partitioner client");
    let address = format!("http://{}", cluster.addresses.first().unwrap());
    let mut kv = KvClient::new(Channel::from_shared(address).unwrap().connect_lazy());
    let mut put = async |id, partition, is_first_attempt| {
        let request = v1::PutRequest {
            collection: "t".into(),
            partition: Some(partition),
            key: "k".into(),
            timestamp_ms: 1,
            producer: Some(v1::Producer { id, is_first_attempt, ..Default::default() }),
            ..Default::default()
        };
        let reply = kv.put(request).await.map_err(|status| status.message().to_owned());
        reply.map(|reply| reply.into_inner().partition)
    };
    let refusal = |own, other| Err(format!("the key belongs to partition {own}, not {other}"));
    assert_eq!(put(1, chosen, true).await, refusal(hashed, chosen));
    assert_eq!(put(2, chosen, false).await, Ok(chosen));
    assert_eq!(put(3, hashed, true).await, refusal(chosen, hashed));

    // This client's description is from before the client partitioner.
    assert_eq!(client.delete(Delete::new("t", "k")).await.unwrap().partition, chosen);
}
