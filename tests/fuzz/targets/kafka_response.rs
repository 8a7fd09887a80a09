//! A response of the Kafka broker that a mirror reads, without its length and its correlation ID.

use prkdb_mirror::kafka::fuzz::response;
use prkdb_types::{Batch, ProducerStamp};

/// The bytes of a response.
pub fn run(data: &[u8]) {
    assert!(
        response(data) == 0 || response(&[data, b"\xff"].concat()) < response(data),
        "bytes after the last field are refused"
    );
}

/// A response to Fetch with one batch in one partition.
fn fetched() -> Vec<u8> {
    let batch = Batch::single(ProducerStamp::NONE, 0, Some(b"key"), Some(b"value"), &[]);
    let mut batch = batch.expect("a small batch");
    batch.set_base_offset(1);
    let (batch, end) = (batch.to_bytes(), 2_i64.to_be_bytes());
    let length = u8::try_from(batch.len() + 1).expect("a small batch");
    let topic = [&[0; 11][..], &[2], &[7; 16], &[2]].concat();
    let partition = [&[0; 6][..], &end, &end, &[0; 8], &[1], &[0xff; 4], &[length]].concat();
    let whole = [&topic, &partition, &batch[..], &[0; 3]].concat();
    assert_eq!(response(&whole), 1, "the seed is a response to Fetch");
    whole
}

/// That response, a challenge of SCRAM, and responses in which every number and length is 0, 1 or 2.
pub fn seeds() -> Vec<Vec<u8>> {
    let filled = (0..3).flat_map(|fill| [6, 8, 13, 40, 200].map(|length| vec![fill; length]));
    [fetched(), b"r=nonce-of-both,s=c2FsdA==,i=4096".to_vec()].into_iter().chain(filled).collect()
}
