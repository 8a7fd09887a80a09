//! How the process divides its appends into requests for a node.

use prkdb_client::{
    Client,
    wire::{self, define_mirror_request::Original},
};
use prkdb_mirror::{
    Target as _,
    target::{ClusterTarget, MirrorId},
};
use prkdb_types::{Batch, ProducerStamp};

use super::{client_options, service::definition};
use crate::{serve::Node, support::Home};

/// Returns an append from offset 0, with a batch for each size of a value.
fn append(partition: u32, sizes: &[usize]) -> wire::MirrorAppend {
    let batch = |(offset, size): (u64, &usize)| {
        let value = vec![0; *size];
        let mut batch = Batch::single(ProducerStamp::NONE, 0, None, Some(&value), &[]).unwrap();
        batch.set_base_offset(offset);
        batch.to_bytes()
    };
    let batches = (0..).zip(sizes).map(batch).collect();
    wire::MirrorAppend { partition, batches, end: sizes.len() as u64, ..Default::default() }
}

#[tokio::test]
async fn appends_fit_the_limit_of_the_node_and_each_partition_fails_alone() {
    // Two such values fit into one request, and the node refuses a request with six.
    const LARGE: usize = 600_000;
    let node = Node::start_with(
        Home::new(),
        &["--max-value", "640KiB", "--max-message", "1664KiB", "--shards", "2"],
    );
    let client = Client::connect(client_options(&node)).await.unwrap();
    let (target, mut request) = (ClusterTarget::new(client), definition("m", "paris", "delete"));
    let Some(Original::Topic(topic)) = &mut request.original else { panic!("not a topic") };
    topic.partitions = 4;
    let mirror = MirrorId { name: "m".to_owned(), id: target.define(request).await.unwrap().id };
    let ends = async || -> Vec<u64> {
        target.ends(&mirror, 4).await.unwrap().iter().map(|it| it.end).collect()
    };
    let send = async |mirror: &MirrorId, appends| -> Vec<Result<u64, String>> {
        let results = target.append(mirror, appends).await.into_iter();
        results.map(|it| it.map(|it| it.end).map_err(|it| it.code().to_owned())).collect()
    };
    let failed = |code: &str| Err(code.to_owned());
    assert_eq!(ends().await, [0; 4]);

    let appends = vec![append(3, &[1, 1]), append(1, &[1, 3 << 20]), append(0, &[LARGE; 6])];
    assert_eq!(send(&mirror, appends).await, [Ok(2), failed("message_too_large"), Ok(6)]);
    // The second request for partition 3 would continue at its end, after records that the process has not compared.
    let appends = vec![append(3, &[LARGE; 3]), append(2, &[LARGE])];
    assert_eq!(send(&mirror, appends).await, [failed("out_of_order"), Ok(1)]);
    let dropped = MirrorId { id: mirror.id + 1, ..mirror.clone() };
    let results = send(&dropped, vec![append(1, &[LARGE; 2]), append(2, &[LARGE])]).await;
    assert_eq!(results, [failed("collection_not_found"), failed("collection_not_found")]);
    assert_eq!(ends().await, [6, 0, 1, 2]);
}
