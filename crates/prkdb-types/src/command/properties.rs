//! The metadata record with the properties of a collection.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::answered::with_extension;

/// Names and values that belong to a collection, such as Kafka's topic settings. The last record applies.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CollectionProperties {
    /// Id of the collection.
    #[prost(uint32, tag = "1")]
    pub collection: u32,
    /// All its properties.
    #[prost(btree_map = "string, string", tag = "2")]
    pub properties: BTreeMap<String, String>,
}

/// The field of a metadata record that older nodes skip.
#[derive(Clone, PartialEq, Eq, Message)]
struct Extension {
    #[prost(message, optional, tag = "12")]
    properties: Option<CollectionProperties>,
}

impl CollectionProperties {
    /// Encodes it as the value of a metadata record. Older nodes read one that changes nothing.
    pub fn into_record(self) -> Bytes {
        with_extension(0, &Extension { properties: Some(self) })
    }

    /// Decodes the value of a metadata record; `None` for every other kind of record.
    pub fn parse_record(value: &[u8]) -> Option<Self> {
        Extension::decode(value).ok()?.properties
    }
}
