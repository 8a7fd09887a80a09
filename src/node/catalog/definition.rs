//! Creates or changes a collection together with its properties, from any node.
//!
//! Kafka clients send some changes to any broker, so a node that does not lead the catalogue forwards them.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_proto::v1;
use prkdb_storage::kv::compaction::CLIENT_PARTITIONER;
use prkdb_types::{
    CollectionName, CollectionSettings,
    command::{CollectionProperties, CollectionPut},
};
use prost::Message as _;

use super::{Change, change};
use crate::{Node, forward, outcome::Failure, router::Route};

/// The requested state of a collection.
#[derive(Clone, Debug)]
pub struct Definition {
    /// Its name.
    pub name: CollectionName,
    /// Id and version of the row that the change was decided on; `None` creates the collection.
    pub replaces: Option<(u32, u64)>,
    /// Its settings. The caller has checked that they may follow those of the row.
    pub settings: CollectionSettings,
    /// All its properties.
    pub properties: BTreeMap<String, String>,
}

impl Definition {
    /// Returns the current definition of a collection.
    pub fn of(route: &Route) -> Self {
        let row = &route.collection;
        let (name, properties) = (row.name.clone(), route.properties.clone());
        Self { name, replaces: Some((row.id, row.version)), settings: row.settings, properties }
    }

    /// Lets producers choose the partition of a key. All partitions must be in one shard, which has one key index.
    #[must_use]
    pub fn with_client_partitioner(mut self) -> Self {
        let (name, value) = CLIENT_PARTITIONER;
        self.properties.insert(name.to_owned(), value.to_owned());
        self
    }

    fn into_message(self) -> v1::DefineRequest {
        let (collection, version) = self.replaces.unwrap_or_default();
        let (name, settings) = (self.name.to_string(), Some((&self.settings).into()));
        let row = CollectionPut { collection, name, settings, ..CollectionPut::default() };
        let properties = CollectionProperties { collection, properties: self.properties };
        v1::DefineRequest {
            row: row.encode_to_vec().into(),
            version,
            properties: properties.into_record(),
        }
    }

    pub(crate) fn from_message(message: v1::DefineRequest) -> Option<Self> {
        let row = CollectionPut::decode(message.row).ok()?;
        Some(Self {
            name: row.typed_name().ok()?,
            replaces: (message.version > 0).then_some((row.collection, message.version)),
            settings: row.typed_settings().ok()?,
            properties: CollectionProperties::parse_record(&message.properties)?.properties,
        })
    }
}

/// Writes a definition, and returns when this node has applied it.
///
/// # Errors
/// [`prkdb_types::ErrorCode::CollectionExists`]; [`prkdb_types::ErrorCode::VersionMismatch`] if the row has changed; the errors of a write.
pub async fn define(node: &Arc<Node>, definition: Definition) -> Result<(), Failure> {
    let metadata = node.shard(0)?;
    let Some(leader) = node.leader_elsewhere(0) else {
        return define_here(node, definition).await;
    };
    let defined = forward::catalog::definition(node, &leader, definition.into_message()).await;
    // The leader's answer is valid even if this node cannot catch up now.
    let _caught_up = metadata.read_barrier().await;
    defined
}

pub(crate) async fn define_here(node: &Arc<Node>, definition: Definition) -> Result<(), Failure> {
    change(node, definition.name.clone(), Change::Define(definition)).await.map(drop)
}
