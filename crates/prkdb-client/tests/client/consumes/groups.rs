//! A group member whose assignment changes at an inconvenient moment.

use std::time::Duration;

use prkdb_client::{Consumer, StartAt};
use prkdb_testkit::within_limit;
use prkdb_types::Compression;
use tokio::time::timeout;

use super::{append, batch, fake_with};

/// A member that starts before its own pending commit reads records twice, and may never release the partition.
#[tokio::test]
async fn a_regained_partition_starts_after_the_pending_commit() {
    let fake = fake_with(1, 1).await;
    let client = fake.client().await;
    fake.assign("events", &[0]);
    let builder = Consumer::builder().group("g").topics(["events"]).start(StartAt::Earliest);
    let mut member = builder.join(&client).await.unwrap();
    let first = member.next_batch().await.unwrap().unwrap();
    assert_eq!(first.next_offset(), 5);
    first.done();
    fake.hold_acks();
    timeout(Duration::ZERO, member.commit()).await.unwrap_err();

    for partitions in [&[][..], &[0]] {
        fake.assign("events", partitions);
        // The assignment and a lookup need fewer round trips than these.
        for _ in 0..20 {
            client.fetch_offsets("g", "events").await.unwrap();
            member.keep_alive(true).await.unwrap();
        }
    }
    fake.release_acks();
    append(&fake, 0, batch(5, 5, Compression::None));
    let next = within_limit("the member continues", member.next()).await;
    assert_eq!(next.unwrap().unwrap().offset, 5);
}
