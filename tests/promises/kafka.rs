//! A Kafka fetch of one partition. Like librdkafka by default, it verifies no checksum.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, FetchResponse, RequestHeader, ResponseHeader,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::{Decodable as _, Encodable as _, Request as _, StrBytes},
};
use prkdb_testkit::{TIME_LIMIT, model::Seen};
use prkdb_types::{Batch, BatchHeader, DecompressLimit};

use crate::readers::seen;

const VERSION: i16 = 11;

/// Returns the next records of a partition, and advances the offset.
pub(crate) fn fetch(
    node: SocketAddr,
    (topic, partition): (&str, u32),
    offset: &mut u64,
) -> Result<Vec<Seen>, ResponseError> {
    let asked = FetchPartition::default()
        .with_partition(partition.cast_signed())
        .with_fetch_offset(offset.cast_signed())
        .with_partition_max_bytes(100_000);
    let topic = FetchTopic::default().with_topic(StrBytes::from_string(topic.into()).into());
    let request = FetchRequest::default().with_topics(vec![topic.with_partitions(vec![asked])]);
    let data = exchange(node, &request).responses.remove(0).partitions.remove(0);
    if let Some(error) = ResponseError::try_from_code(data.error_code) {
        return Err(error);
    }
    let (mut rest, mut found) = (data.records.unwrap_or_default(), Vec::new());
    while let Some(header) = BatchHeader::peek(&rest) {
        let batch = rest.split_to(12 + usize::try_from(header.length).unwrap());
        // An empty batch carries a reader over offsets that compaction has removed.
        if header.count > 0 {
            let records =
                Batch::parse(batch).unwrap().records(DecompressLimit::new(1 << 24)).unwrap();
            let new = records.iter().map(Result::unwrap).filter(|record| record.offset >= *offset);
            found.extend(new.map(|record| seen(&record)));
        }
        *offset = header.base_offset.cast_unsigned() + u64::from(header.offset_count());
    }
    Ok(found)
}

fn exchange(node: SocketAddr, request: &FetchRequest) -> FetchResponse {
    let (mut socket, mut bytes) = (TcpStream::connect(node).unwrap(), BytesMut::new());
    socket.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    let header = RequestHeader::default().with_request_api_key(FetchRequest::KEY);
    header.with_request_api_version(VERSION).encode(&mut bytes, 1).unwrap();
    request.encode(&mut bytes, VERSION).unwrap();
    let mut length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    socket.write_all(&[&length, &*bytes].concat()).unwrap();
    socket.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut bytes).unwrap();
    let mut bytes = Bytes::from(bytes);
    ResponseHeader::decode(&mut bytes, 0).unwrap();
    FetchResponse::decode(&mut bytes, VERSION).unwrap()
}
