//! Creates or changes a collection together with its properties, from any node.
//!
//! Kafka clients send some changes to any broker, so a node that does not lead the catalogue forwards them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prkdb_proto::v1;
use prkdb_storage::sequencer::WriteRequest;
use prkdb_types::{
    CollectionName, CollectionSettings, ErrorCode,
    command::{CollectionProperties, CollectionPut},
};
use prost::Message as _;
use tokio::time::timeout;

use super::{
    Node,
    collections::{new_row, outlive, resized_row, update_shards},
    outcome::Failure,
    proposer::no_leader,
    raft::Purpose,
    router::{CLIENT_PARTITIONER, Route},
};

/// How long the leader may take for a forwarded change.
const FORWARD_TIME_MAX: Duration = Duration::from_secs(15);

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

    pub(super) fn from_message(message: v1::DefineRequest) -> Option<Self> {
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
/// [`ErrorCode::CollectionExists`]; [`ErrorCode::VersionMismatch`] if the row has changed; the errors of a write.
pub async fn define(node: &Arc<Node>, definition: Definition) -> Result<(), Failure> {
    let metadata = node.shard(0)?;
    let Some(leader) = metadata.leader_elsewhere() else {
        return define_here(node, definition).await;
    };
    let mut client =
        node.connections().at(&leader.address, Purpose::Control).map_err(|_| no_leader())?;
    let reply = timeout(FORWARD_TIME_MAX, Box::pin(client.define(definition.into_message()))).await;
    let lost = || {
        Failure::unknown(format!("node {} leads the catalogue and did not answer", leader.node_id))
    };
    let reply = reply.ok().and_then(Result::ok).ok_or_else(lost)?.into_inner();
    // The leader's answer is valid even if this node cannot catch up now.
    let _caught_up = metadata.read_barrier().await;
    match reply.code.as_str() {
        "" => Ok(()),
        code => Err(Failure::new(
            ErrorCode::from_name(code).unwrap_or(ErrorCode::Internal),
            reply.message,
        )),
    }
}

pub(super) async fn define_here(node: &Arc<Node>, definition: Definition) -> Result<(), Failure> {
    let (node, Definition { name, replaces, settings, properties }) =
        (Arc::clone(node), definition);
    outlive(async move {
        let _one_at_a_time = node.lead_catalog().await?;
        let row = match (node.catalog().by_name(&name), replaces) {
            (None, None) => new_row(&node, name, settings)?,
            (Some(known), Some(decided_on)) if (known.id, known.version) == decided_on => {
                resized_row(&node, known, settings)?
            }
            (Some(_), None) => {
                return Err(Failure::new(
                    ErrorCode::CollectionExists,
                    format!("collection '{name}' exists"),
                ));
            }
            _ => {
                return Err(Failure::new(
                    ErrorCode::VersionMismatch,
                    format!("collection '{name}' was changed meanwhile"),
                ));
            }
        };
        // An older node would skip the properties, and lack them after its upgrade too.
        if !properties.is_empty() && node.catalog().properties.is_empty() {
            Box::pin(node.check_upgraded("this setting")).await?;
        }
        let properties = CollectionProperties { collection: row.id, properties };
        let records = vec![row.command().to_record(), properties.into_record()];
        node.write_catalog(WriteRequest::Catalog { records, timestamp_ms: node.clock().wall_ms() })
            .await?;
        update_shards(&node, &row).await
    })
    .await
}
