//! A Kafka fetch of one partition. Like librdkafka by default, it verifies no checksum.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, RequestHeader, ResponseHeader,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request, StrBytes},
};
use prkdb_testkit::{TIME_LIMIT, model::Seen};
use prkdb_types::{Batch, BatchHeader, DecompressLimit};

use crate::readers::seen;

const FETCH_VERSION: i16 = 11;
const READ_COMMITTED: i8 = 1;
/// The attribute of a batch that marks the end of a transaction.
const CONTROL: i16 = 0x20;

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
    let request = FetchRequest::default()
        .with_isolation_level(READ_COMMITTED)
        .with_topics(vec![topic.with_partitions(vec![asked])]);
    let data = exchange(node, FETCH_VERSION, &request).responses.remove(0).partitions.remove(0);
    if let Some(error) = ResponseError::try_from_code(data.error_code) {
        return Err(error);
    }
    let (mut rest, mut found) = (data.records.unwrap_or_default(), Vec::new());
    while let Some(header) = BatchHeader::peek(&rest) {
        let batch = rest.split_to(12 + usize::try_from(header.length).unwrap());
        // An empty batch carries a reader over offsets that compaction has removed.
        if header.count > 0 && header.attributes & CONTROL == 0 {
            let records =
                Batch::parse(batch).unwrap().records(DecompressLimit::new(1 << 24)).unwrap();
            let new = records.iter().map(Result::unwrap).filter(|record| record.offset >= *offset);
            found.extend(new.map(|record| seen(partition, &record)));
        }
        *offset = header.base_offset.cast_unsigned() + u64::from(header.offset_count());
    }
    Ok(found)
}

/// Sends a request on a new connection.
pub(crate) fn exchange<R: Request>(node: SocketAddr, version: i16, request: &R) -> R::Response {
    let (mut socket, mut bytes) = (TcpStream::connect(node).unwrap(), BytesMut::new());
    socket.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    let header = RequestHeader::default().with_request_api_key(R::KEY);
    header
        .with_request_api_version(version)
        .encode(&mut bytes, R::header_version(version))
        .unwrap();
    request.encode(&mut bytes, version).unwrap();
    let mut length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    socket.write_all(&[&length, &*bytes].concat()).unwrap();
    socket.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut bytes).unwrap();
    let mut bytes = Bytes::from(bytes);
    ResponseHeader::decode(&mut bytes, R::Response::header_version(version)).unwrap();
    R::Response::decode(&mut bytes, version).unwrap()
}
