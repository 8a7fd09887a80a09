//! The entry point for fuzzing the parsers of a Kafka broker's responses.

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use prkdb_types::batch::mirrored;

use super::{committed, login, shapes};

/// Reads bytes as each kind of response, and returns how many kinds accept them.
pub fn response(bytes: &[u8]) -> usize {
    let bytes = Bytes::copy_from_slice(bytes);
    let fetched =
        shapes::decode::<FetchRequest>(bytes.clone()).into_iter().flat_map(|it| it.responses);
    for piece in
        fetched.flat_map(|topic| topic.partitions).filter_map(|data| committed::piece(data, 1).ok())
    {
        for batch in piece.batches.iter().filter_map(|batch| mirrored::readable(batch).ok()) {
            let _rest = mirrored::starting_at(&batch, batch.base_offset() + 1);
        }
    }
    let _challenge = login::Challenge::parse(&bytes, "nonce");
    shapes::decode_as_each(&bytes)
}
