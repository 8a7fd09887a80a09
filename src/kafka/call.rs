//! One request: its context and version, and how it finds topics and partitions.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use kafka_protocol::{messages::TopicName, protocol::StrBytes};
use prkdb_node::{
    Node,
    context::Context,
    outcome::Failure,
    router::Route,
    security::{Action, Resource},
    timeouts::PeerTimeout,
};
use prkdb_types::{ErrorCode, command::PartitionPlace};
use tokio::{sync::OnceCell, time::timeout};
use uuid::Uuid;

use super::{
    connection::Session,
    errors::{Closed, Code, Error, Result, Role},
};

/// How long a request waits for the current catalogue.
const CATALOG_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);

/// The context of a handler.
pub(super) struct Call {
    pub(super) context: Context,
    pub(super) session: Arc<Session>,
    pub(super) version: i16,
    pub(super) client_id: StrBytes,
    pub(super) role: Role,
    /// The first failure, for the metrics.
    pub(super) failure: OnceLock<Failure>,
    pub(super) catalog_is_current: OnceCell<bool>,
    /// The connection is closed instead of the response being sent.
    pub(super) closes_connection: AtomicBool,
}

impl Call {
    pub(super) fn node(&self) -> &Arc<Node> {
        &self.context.node
    }

    /// Fails if the handler has decided to close the connection.
    pub(super) fn check_open(&self) -> Result<(), Closed> {
        if self.closes_connection.load(Ordering::Relaxed) {
            return Err(io::Error::other("the client must look for another coordinator").into());
        }
        Ok(())
    }

    /// Returns the error code of a result; 0 for success.
    pub(super) fn code<T>(&self, result: &Result<T>) -> i16 {
        let Err(error) = result else { return 0 };
        if let Error::Node(failure) = error {
            self.failure.get_or_init(|| Failure::clone(failure));
        }
        error.code(self.role).code()
    }

    /// As [`Call::code`], for the change of one object. It also writes the result to the audit log.
    pub(super) fn audited_code<T>(&self, result: &Result<T>) -> i16 {
        self.audit(result);
        self.code(result)
    }

    /// Writes the result of the noted change to the audit log. The other objects of the request have their own results.
    pub(super) fn audit<T>(&self, result: &Result<T>) {
        self.context.audit(result.as_ref().err().map(Error::failure).as_ref());
    }

    /// Waits, once for each request, until this node has the current catalogue. Returns whether it has.
    pub(super) async fn refresh_catalog(&self) -> bool {
        let refresh = async || {
            matches!(
                timeout(
                    self.node().timeouts().of(CATALOG_TIME_MAX),
                    self.node().catch_up_catalog()
                )
                .await,
                Ok(Ok(()))
            )
        };
        *self.catalog_is_current.get_or_init(refresh).await
    }

    /// Checks the caller's right to a topic.
    pub(super) fn authorise(&self, action: Action, name: &str) -> Result<()> {
        self.context.authorise(action, Resource::Collection(name)).map_err(|failure| {
            if failure.code != ErrorCode::PermissionDenied {
                return failure.into();
            }
            self.failure.get_or_init(|| failure.clone());
            Error::Kafka(Code::TopicAuthorizationFailed, failure.to_string())
        })
    }

    /// Returns a topic that the caller has a right to. Unlike in PrkDB, the case of the name matters.
    pub(super) async fn topic(&self, action: Action, name: &str) -> Result<Arc<Route>> {
        self.authorise(action, name)?;
        let exact =
            || self.node().route(name).ok().filter(|route| route.collection.name.as_str() == name);
        let missing = || {
            Failure::new(ErrorCode::CollectionNotFound, format!("topic '{name}' does not exist"))
        };
        let route = self.look_up(exact).await?.ok_or_else(missing)?;
        if route.collection.name.is_system() && matches!(action, Action::Write | Action::Manage) {
            return Err(Error::Kafka(
                Code::InvalidTopicException,
                format!("topic '{name}' is internal"),
            ));
        }
        Ok(route)
    }

    /// As [`Call::topic`], by the id unless that is nil.
    pub(super) async fn topic_of(
        &self,
        action: Action,
        name: &str,
        id: Uuid,
    ) -> Result<Arc<Route>> {
        if id.is_nil() {
            return self.topic(action, name).await;
        }
        let number = collection_of(id);
        let name = || self.node().catalog().collections.get(&number).map(|row| row.name.clone());
        let route =
            || self.node().route(name()?.as_str()).ok().filter(|route| self.topic_id(route) == id);
        let route = self.look_up(route).await?.ok_or(Code::UnknownTopicId)?;
        self.topic(action, route.collection.name.as_str()).await?;
        Ok(route)
    }

    /// Returns `None` only if the current catalogue lacks the item.
    async fn look_up<T>(&self, find: impl Fn() -> Option<T>) -> Result<Option<T>> {
        if matches!(self.role, Role::Coordinator) && !self.refresh_catalog().await {
            // No shard of the topic is asked, which would show that the name is outdated.
            return Err(Failure::new(ErrorCode::NoLeader, "the catalogue has no leader").into());
        }
        match find() {
            Some(found) => Ok(Some(found)),
            None if self.refresh_catalog().await => Ok(find()),
            None => Err(Failure::new(ErrorCode::NoLeader, "the catalogue has no leader").into()),
        }
    }

    /// Returns all topics that the caller may see.
    pub(super) fn visible_topics(&self) -> Vec<Arc<Route>> {
        let catalog = self.node().catalog();
        let names = catalog.live().map(|row| row.name.as_str());
        let visible = names.filter(|name| self.context.lists(Resource::Collection(name)));
        visible.filter_map(|name| self.node().route(name).ok()).collect()
    }

    /// Returns the id of a topic: 12 bytes of the cluster's id, and the collection's, which is never reused. A rename
    /// changes it, so that clients ask again which topic has the name.
    pub(super) fn topic_id(&self, route: &Route) -> Uuid {
        let cluster = u128::from_be_bytes(self.node().cluster_id()) ^ u128::from(route.renames);
        Uuid::from_u128(cluster << 32 | u128::from(route.collection.id))
    }

    /// Returns a partition that this node leads. `epoch` is the leader epoch that the client knows, or negative.
    pub(super) fn led(&self, route: &Route, index: i32, epoch: i32) -> Result<PartitionPlace> {
        let place = route.place(index.cast_unsigned())?;
        let base = route.collection.epoch_base(place.number);
        let term = int32(self.node().check_leads(place.shard)? + u64::from(base));
        if !self.node().shard(place.shard)?.shard.hosts(place.partition) {
            // It is being created, moved or dropped: new metadata tells the client which.
            return Err(Code::NotLeaderOrFollower.into());
        }
        match epoch {
            0.. if epoch < term => Err(Code::FencedLeaderEpoch.into()),
            0.. if epoch > term => Err(Code::UnknownLeaderEpoch.into()),
            _ => Ok(place),
        }
    }
}

impl Drop for Call {
    /// A change whose connection closes before the response may still be applied.
    fn drop(&mut self) {
        self.context.audit(Some(&Failure::unknown("the connection was closed")));
    }
}

/// The shards of which one request has confirmed that this node has every acknowledged write.
#[derive(Default)]
pub(super) struct Confirmed(BTreeMap<u32, Result<(), Failure>>);

impl Confirmed {
    /// Also refuses a route that the shard shows to be outdated.
    pub(super) async fn confirm(
        &mut self,
        node: &Node,
        route: &Route,
        shard: u32,
    ) -> Result<(), Failure> {
        let confirmed = match self.0.entry(shard) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(node.shard(shard)?.read_barrier().await),
        };
        confirmed.clone().and_then(|()| node.check_route(route, shard))
    }
}

/// Returns the id of the collection in the id of a topic.
pub(super) fn collection_of(topic_id: Uuid) -> u32 {
    let [.., a, b, c, d] = topic_id.into_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Returns the error message of a result.
pub(super) fn message<T>(result: &Result<T>) -> Option<StrBytes> {
    result.as_ref().err()?.message().map(StrBytes::from)
}

pub(super) fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

pub(super) fn topic_name(route: &Route) -> TopicName {
    text(route.collection.name.as_str()).into()
}

pub(super) fn int32(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

/// Removes repeated items, with which a short request could ask for a huge answer.
pub(super) fn distinct<T, K: Ord>(mut items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(key(item)));
    items
}

pub(super) fn random() -> Result<u64> {
    getrandom::u64().map_err(|error| {
        Failure::new(ErrorCode::Internal, format!("generate an ID: {error}")).into()
    })
}
