//! Turns the bytes of a producer into a write of one shard, for every protocol.

use bytes::Bytes;
use prkdb_storage::sequencer::WriteRequest;
use prkdb_types::{
    ErrorCode,
    batch::{CheckedBatch, InputError, KeyRules, Keyless},
    command::PartitionPlace,
    limits::{MAX_DECOMPRESSED_BATCH, MAX_KEYED_BATCH_RECORDS},
};

use super::{core::Node, outcome::Failure, router::Route};

/// Maximum expansion factor of a compressed batch, within the limit of a message.
const EXPANSION_MAX: usize = 100;
/// Decompressed size that is always allowed.
const DECOMPRESSED_BYTES_MIN: usize = 64 << 10;

/// Checks a batch for a partition, and returns its write with the number of the shard.
///
/// # Errors
/// [`ErrorCode::PartitionNotFound`], and the errors of [`CheckedBatch::check`].
pub fn write_of(
    node: &Node,
    route: &Route,
    number: u32,
    bytes: Bytes,
    keyless: Keyless,
) -> Result<(u32, WriteRequest), Failure> {
    let place = route.place(number)?;
    let decompressed = bytes.len().saturating_mul(EXPANSION_MAX).max(DECOMPRESSED_BYTES_MIN);
    let request = checked(node, route, place, |rules| {
        let decompressed_bytes_max = decompressed.min(rules.decompressed_bytes_max);
        let rules = KeyRules { decompressed_bytes_max, keyless, ..rules };
        CheckedBatch::check(bytes, route.is_keyed().then_some(&rules))
    })?;
    Ok((place.shard, request))
}

/// Checks a batch of a Kafka client, and returns its write.
///
/// # Errors
/// The errors of [`CheckedBatch::check_kafka`].
pub fn kafka_write_of(
    node: &Node,
    route: &Route,
    place: PartitionPlace,
    bytes: Bytes,
) -> Result<WriteRequest, Failure> {
    let request = checked(node, route, place, |rules| {
        CheckedBatch::check_kafka(bytes, for_kafka(route, &rules).as_ref())
    });
    request.map_err(|failure| with_kafka_hint(route, failure))
}

/// Returns the records for which [`kafka_write_of`] refuses a batch, by their number in it. Returns none if there are
/// more than `count_max`, since a part of the list would declare the other records valid.
pub fn refused_kafka_records(
    node: &Node,
    route: &Route,
    number: u32,
    bytes: Bytes,
    count_max: usize,
) -> Vec<(usize, Failure)> {
    let refused = with_rules(node, route, number, |rules| {
        for_kafka(route, &rules)?.refused_records(bytes, count_max)
    });
    let failure =
        |(number, error): (usize, InputError)| (number, with_kafka_hint(route, error.into()));
    refused.into_iter().flatten().map(failure).collect()
}

/// Returns the rules for the batches of Kafka clients; `None` if the collection takes any record.
fn for_kafka<'a>(route: &Route, rules: &KeyRules<'a>) -> Option<KeyRules<'a>> {
    let is_compacted = route.is_compacted();
    let keyless = if is_compacted { Keyless::Refused } else { Keyless::Allowed };
    // Kafka clients limit a batch by its bytes.
    let rules = KeyRules { records_max: u32::MAX, keyless, ..*rules };
    (route.is_keyed() || is_compacted).then_some(rules)
}

fn with_kafka_hint(route: &Route, failure: Failure) -> Failure {
    match failure.code {
        ErrorCode::WrongPartition => failure.with_hint(format!(
            "prkdb collection alter {} --partitioner client",
            route.collection.name
        )),
        _ => failure,
    }
}

fn is_free(route: &Route) -> bool {
    route.has_client_partitioner() || !route.is_keyed()
}

/// Returns the write of the batch that `check` accepts.
fn checked(
    node: &Node,
    route: &Route,
    PartitionPlace { partition, number, .. }: PartitionPlace,
    check: impl FnOnce(KeyRules<'_>) -> Result<CheckedBatch, InputError>,
) -> Result<WriteRequest, Failure> {
    let batch = with_rules(node, route, number, check)?;
    let batch = if is_free(route) { batch.with_keys_of_any_partition() } else { batch };
    Ok(WriteRequest::Batch { partition, collection: route.collection.id, batch })
}

/// Runs `check` with the rules for the keys of a partition.
pub(crate) fn with_rules<T>(
    node: &Node,
    route: &Route,
    number: u32,
    check: impl FnOnce(KeyRules<'_>) -> T,
) -> T {
    let (config, is_free) = (node.config(), is_free(route));
    // As in Kafka, only the size of its batch limits a record of a compacted topic.
    let (bytes_max, value_bytes_max) = if is_free && route.is_compacted() {
        (usize::MAX, usize::MAX)
    } else {
        (config.max_key, config.max_value)
    };
    // The sequencer checks ranges, after it has looked for a repeat: a range may have been wider.
    let takes_any_key = is_free || route.collection.has_ranges();
    check(KeyRules {
        bytes_max,
        value_bytes_max,
        records_max: MAX_KEYED_BATCH_RECORDS,
        decompressed_bytes_max: if route.is_keyed() {
            config.max_message
        } else {
            MAX_DECOMPRESSED_BATCH
        },
        number,
        partition_of: &|key| if takes_any_key { number } else { route.partition_of(key) },
        keyless: Keyless::Allowed,
    })
}
