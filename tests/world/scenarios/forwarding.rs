//! Batches that a node forwards to the leader of their shard.

use std::time::Duration;

use prkdb_client::wire;
use prkdb_proto::v1::{self, produce_reply, produce_request, stream_client::StreamClient};
use prkdb_types::{Batch, ProducerStamp};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    half::{client_of, during},
    start_with_shards,
};
use crate::{
    half::faults::Fault,
    hosts,
    run::{Run, assert_soon},
};

fn batch(partition: u32, sequence: i32) -> v1::ProduceRequest {
    let stamp = ProducerStamp { id: 7, epoch: 0, base_sequence: sequence };
    let batch = Batch::single(stamp, 0, None, Some(b"value"), &[]).unwrap().to_bytes();
    let id = sequence.try_into().unwrap();
    let batch = produce_request::Batch { id, partition, batch, ..Default::default() };
    v1::ProduceRequest { message: Some(produce_request::Message::Batch(batch)) }
}

/// Returns whether the next batch is acknowledged.
async fn is_stored(replies: &mut tonic::Streaming<v1::ProduceReply>) -> bool {
    loop {
        match replies.message().await.unwrap().unwrap().message {
            Some(produce_reply::Message::Ack(_)) => return true,
            Some(produce_reply::Message::Failed(_)) => return false,
            _ => {}
        }
    }
}

/// Opens a stream of batches at node 1, and stores a batch in a partition that another node leads. Returns the stream, the
/// partition and its leader.
async fn forward_a_batch(
    run: &Run,
) -> (mpsc::Sender<v1::ProduceRequest>, tonic::Streaming<v1::ProduceReply>, u32, u8) {
    let client = start_with_shards(run, 3).await;
    let key_index = wire::KeyIndex::Off.into();
    let settings = wire::CollectionSettings { partitions: 3, key_index, ..Default::default() };
    client.create_collection("events", settings).await.unwrap();
    client.transfer_leader(Some(1)).await.unwrap();
    client.rebalance(false).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let partitions = client.describe_collection("events").await.unwrap().partitions;
    let (partition, state) = (0..).zip(partitions).find(|(_, it)| it.leader_node != 1).unwrap();

    let (requests, queue) = mpsc::channel(4);
    let open = produce_request::Open { collection: "events".to_owned(), collection_id: 0 };
    let open = v1::ProduceRequest { message: Some(produce_request::Message::Open(open)) };
    requests.send(open).await.unwrap();
    let mut node = StreamClient::connect(format!("http://{}", hosts::address(1))).await.unwrap();
    let mut replies = node.produce(ReceiverStream::new(queue)).await.unwrap().into_inner();
    requests.send(batch(partition, 0)).await.unwrap();
    assert!(is_stored(&mut replies).await);
    (requests, replies, partition, state.leader_node.try_into().unwrap())
}

/// A node that has stepped aside must send its clients to the leader, and not keep them by forwarding.
pub(super) async fn node_aside(run: &Run) {
    let (requests, mut replies, partition, _) = forward_a_batch(run).await;
    during(run, (1, Fault::HangingSyncs), async {
        assert_soon("a stalled node is ready", async || {
            client_of(1).await.is_catching_up().await.unwrap()
        })
        .await;
        requests.send(batch(partition, 1)).await.unwrap();
        assert!(!is_stored(&mut replies).await, "a node that has stepped aside forwards a batch");
    })
    .await;
}

/// The pings of the connection would end the wait only after 20 seconds.
pub(super) async fn unreachable_leader(run: &Run) {
    let (requests, mut replies, partition, leader) = forward_a_batch(run).await;
    during(run, (leader, Fault::OneWay { is_heard: false }), async {
        requests.send(batch(partition, 1)).await.unwrap();
        let answer = timeout(Duration::from_secs(8), is_stored(&mut replies)).await;
        assert_eq!(answer, Ok(false), "the batch waits for the former leader");
        requests.send(batch(partition, 1)).await.unwrap();
        assert!(is_stored(&mut replies).await);
    })
    .await;
}
