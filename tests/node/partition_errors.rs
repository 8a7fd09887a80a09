//! Reading several partitions of which one cannot be read.

use prkdb_proto::v1::{FetchRequest, position::Place};
use tonic::Code;

use crate::{
    rig::{Rig, refused},
    streams::{EVENTS, Producer, create, fetch, start},
};

#[tokio::test]
async fn a_partition_that_cannot_be_read_ends_alone_or_ends_the_stream() {
    let rig = Rig::start().await;
    create(&rig, 2).await;
    Producer::open(&rig, EVENTS).await.unwrap().produce(1, 1, 3, 10).await;
    // Partition 0 is empty, and there is no partition 2.
    let starts = [(0, Place::Offset(9)), (1, Place::Offset(0)), (2, Place::Offset(0))];
    let request = fetch(starts.map(|(number, place)| start(number, place)).into());

    let by_partition = FetchRequest { partition_errors: true, ..request.clone() };
    let mut replies = rig.streams().fetch(by_partition).await.unwrap().into_inner();
    let mut said = Vec::new();
    while let Some(reply) = replies.message().await.unwrap() {
        let error = reply.error.map_or_default(|error| error.code);
        said.push((reply.partition, error, reply.next_offset));
    }
    said.sort_unstable();
    let error = |number, code: &str| (number, code.to_owned(), 0);
    let expected =
        [error(0, "offset_out_of_range"), (1, String::new(), 3), error(2, "partition_not_found")];
    assert_eq!(said, expected);

    let status = rig.streams().fetch(request).await.unwrap_err();
    refused(&status, Code::NotFound, "partition_not_found");
    rig.stop().await;
}
