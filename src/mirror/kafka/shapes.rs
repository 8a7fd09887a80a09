//! The requests that the mirror sends, each with its version and the layout of its response.

use bytes::{Buf as _, Bytes};
use kafka_protocol::{
    messages::{
        ApiVersionsRequest, DescribeConfigsRequest, FetchRequest, ListGroupsRequest,
        ListOffsetsRequest, MetadataRequest, OffsetFetchRequest, SaslAuthenticateRequest,
        SaslHandshakeRequest,
    },
    protocol::{Decodable as _, HeaderVersion as _, Request},
};
use prkdb_types::kafka_shape::{
    Field::{self, Blob, Fixed, List, Structs, TaggedStruct, Text},
    ItemLimit, Walk,
};

use crate::{Result, errors::invalid_response};

/// Elements of all lists of one response. A partition with three replicas takes seven in a list of topics.
const ITEMS_MAX: ItemLimit = (2_000_000, "kafka-response-items");

const I8: Field = Fixed(1);
const I16: Field = Fixed(2);
const I32: Field = Fixed(4);
const I64: Field = Fixed(8);
const UUID: Field = Fixed(16);
const BROKERS: Field = List(&I32);

/// A request that the mirror sends.
pub(super) trait Sent: Request {
    const VERSION: i16;
    const RESPONSE: &'static [Field];

    /// Returns how long the broker wants the connection to be idle after a response.
    fn throttle_ms(_response: &Self::Response) -> i32 {
        0
    }
}

macro_rules! requests {
    ($($request:ty, $version:literal, $($throttle:ident)?, $response:expr;)+) => {
        $(impl Sent for $request {
            const VERSION: i16 = $version;
            const RESPONSE: &'static [Field] = $response;
            $(fn throttle_ms(response: &Self::Response) -> i32 {
                response.$throttle
            })?
        })+

        /// Decodes bytes as the response to each request, and returns how many of them they are.
        pub(super) fn decode_as_each(bytes: &Bytes) -> usize {
            [$(decode::<$request>(bytes.clone()).is_ok()),+].into_iter().filter(|is_ok| *is_ok).count()
        }
    };
}

const FETCHED: &[Field] = &[
    I32,
    I16,
    I64,
    I64,
    I64,
    Structs(&[I64, I64]),
    I32,
    Blob,
    TaggedStruct(0, 13),
    TaggedStruct(1, 9),
    TaggedStruct(2, 13),
];
const PARTITIONS: Field = Structs(&[I16, I32, I32, I32, BROKERS, BROKERS, BROKERS]);
const SETTINGS: Field = Structs(&[Text, Text, I8, I8, I8, Structs(&[Text, Text, I8]), I8, Text]);

requests! {
    ApiVersionsRequest, 0, , &[I16, Structs(&[I16, I16, I16])];
    SaslHandshakeRequest, 1, , &[I16, List(&Text)];
    SaslAuthenticateRequest, 1, , &[I16, Text, Blob, I64];
    MetadataRequest, 12, throttle_time_ms, &[I32, Structs(&[I32, Text, I32, Text]), Text, I32, Structs(&[I16, Text, UUID, I8, PARTITIONS, I32])];
    FetchRequest, 13, throttle_time_ms, &[I32, I16, I32, Structs(&[UUID, Structs(FETCHED)])];
    ListOffsetsRequest, 4, throttle_time_ms, &[I32, Structs(&[Text, Structs(&[I32, I16, I64, I64, I32])])];
    DescribeConfigsRequest, 4, throttle_time_ms, &[I32, Structs(&[I16, Text, I8, Text, SETTINGS])];
    ListGroupsRequest, 4, throttle_time_ms, &[I32, I16, Structs(&[Text, Text, Text])];
    OffsetFetchRequest, 7, throttle_time_ms, &[I32, Structs(&[Text, Structs(&[I32, I64, I32, Text, I16])]), I16];
}

/// Decodes the bytes of a response after its correlation ID.
pub(super) fn decode<R: Sent>(mut bytes: Bytes) -> Result<R::Response> {
    let is_flexible = R::Response::header_version(R::VERSION) >= 1;
    let mut walk = Walk::new(&bytes, R::VERSION, is_flexible, ITEMS_MAX);
    walk.structure(&[]).map_err(invalid_response)?;
    let header_tags = bytes.len() - walk.rest.len();
    walk.structure(R::RESPONSE).map_err(invalid_response)?;
    if !walk.rest.is_empty() {
        return Err(invalid_response("bytes follow its last field"));
    }
    bytes.advance(header_tags);
    R::Response::decode(&mut bytes, R::VERSION).map_err(invalid_response)
}
