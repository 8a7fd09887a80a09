//! A moving partition with a retention by size, and a group whose offset in it is reset.

use std::{ops::Range, time::Duration};

use prkdb::storage::clock::{Rng as _, SeededRng};
use prkdb_client::{
    Client, ClientError, Consumer, ConsumerOptions, Producer, ProducerOptions, Record, StartAt,
    wire,
};
use prkdb_proto::v1::plan_offset_reset_request::{Destination, Scope};
use tokio::time::sleep;

use crate::{
    chance,
    run::{Run, assert_soon, refuse_internal},
};

pub(crate) const COLLECTION: &str = "recent";
const RETENTION_BYTES: u64 = 4000;
/// The number of records that fill the retention, if a stored batch has between 500 and 700 bytes.
const KEPT: Range<u64> = RETENTION_BYTES / 700..RETENTION_BYTES / 500 + 2;

pub(crate) async fn create(client: &Client) {
    let settings = wire::CollectionSettings {
        partitions: 1,
        key_index: wire::KeyIndex::Off.into(),
        cleanup: wire::Cleanup::Expire.into(),
        retention_bytes: RETENTION_BYTES,
        ..Default::default()
    };
    client.create_collection(COLLECTION, settings).await.unwrap();
}

/// Returns the value of the record at an offset. It does not compress, so that its stored size is known.
fn value_at(offset: u64) -> Vec<u8> {
    let mut rng = SeededRng::new(offset);
    (0..63).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

/// Writes records and resets offsets until the run ends.
pub(crate) async fn work(run: &Run) {
    let producer =
        Producer::open(&run.hosts.client(None).await, COLLECTION, ProducerOptions::default())
            .await
            .unwrap();
    let client = run.hosts.client(Some(Duration::from_secs(3))).await;
    let (mut log_start, mut group) = (0, 0);
    for offset in (0..).take_while(|_| !run.is_ending()) {
        let delivery = producer.enqueue(Record::new(&value_at(offset))).await.unwrap();
        assert_eq!(delivery.await.unwrap().offset, offset);
        if chance::one_in(4) {
            match reset(&client, &format!("reset-{group}"), log_start..offset + 1).await {
                Ok(start) => {
                    log_start = start;
                    run.count("resets");
                }
                // The reset may still be applied, so the offset of this group is unknown from now on.
                Err(error) => {
                    refuse_internal(&error);
                    group += 1;
                }
            }
        }
        sleep(chance::millis(0..400)).await;
    }
}

/// Resets a group to a drawn offset, and returns the log start. `known` has the last log start and the current end.
async fn reset(client: &Client, group: &str, known: Range<u64>) -> Result<u64, ClientError> {
    let wanted = known.end.saturating_sub(chance::below(2 * KEPT.end));
    let request = wire::PlanOffsetResetRequest {
        group: group.to_owned(),
        scopes: vec![Scope { collection: COLLECTION.to_owned(), partitions: Vec::new() }],
        destination: Some(Destination::Offset(wanted)),
        allow_new: true,
        strict: false,
    };
    let offsets = client.plan_offset_reset(request).await?.offsets;
    let (start, new) = (offsets[0].log_start, wanted.max(offsets[0].log_start));
    assert!(start >= known.start, "removed records are back: {offsets:?}, {known:?}");
    assert!(
        start <= known.end.saturating_sub(KEPT.start),
        "the retention removes too much: {offsets:?}"
    );
    assert_eq!(
        (offsets[0].new, offsets[0].log_end),
        (Some(new), known.end),
        "the plan of a reset is wrong"
    );
    let request =
        wire::ResetConsumerOffsetRequest { group: group.to_owned(), offsets, ..Default::default() };
    let applied = client.reset_consumer_offset(request).await?.offsets[0].new.unwrap();
    // Only a target at the log start follows the retention.
    let highest = if new == start { known.end.saturating_sub(KEPT.start) } else { new };
    assert!((new..=highest).contains(&applied), "a reset to {new} was applied as {applied}");
    let fetched = client.fetch_offsets(group, COLLECTION).await?.offsets;
    assert_eq!(fetched.first().map(|it| it.offset), Some(applied), "a reset is lost");
    Ok(start)
}

/// Checks that the partition has its newest records, and only those.
pub(crate) async fn check(client: &Client) {
    let bounds = async || {
        let partition = client.describe_collection(COLLECTION).await.unwrap().partitions.remove(0);
        (partition.log_start, partition.log_end)
    };
    let (_, end) = bounds().await;
    assert_soon("the retention keeps too much", async || bounds().await.0 + KEPT.end > end).await;
    let first = end.saturating_sub(KEPT.start);
    let options =
        ConsumerOptions { partitions: [(0, StartAt::Offset(first))].into(), ..Default::default() };
    let mut reader = Consumer::open(client, COLLECTION, options).await.unwrap();
    for offset in first..end {
        let batch = reader.next_batch().await.unwrap().unwrap();
        let record = batch.records().next().unwrap().unwrap();
        assert_eq!((record.offset, record.value), (offset, Some(value_at(offset).as_slice())));
    }
}
