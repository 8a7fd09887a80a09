//! The requests behind each call of [`Source`].

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::future::join_all;
use kafka_protocol::{
    ResponseError,
    messages::{
        DescribeConfigsRequest, FetchRequest, ListGroupsRequest, ListOffsetsRequest,
        MetadataRequest, MetadataResponse, OffsetFetchRequest, TopicName,
        describe_configs_request::DescribeConfigsResource,
        describe_configs_response::DescribeConfigsResult,
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        metadata_response::MetadataResponseTopic,
    },
    protocol::StrBytes,
};
use prkdb_client::wire::{
    define_mirror_request::{self, Original},
    mirror_append::Expiry,
};
use prkdb_documents::failure::Failure;
use prkdb_types::{
    ErrorCode,
    topic::{EFFECTS, KEY_INDEX, RETENTION_BYTES, RETENTION_MS, TOMBSTONE_RETENTION_MS},
};
use uuid::Uuid;

use super::{Config, committed, connection::Pool, shapes::Sent};
use crate::{
    Call, Calls, Result, Source,
    errors::{invalid_response, is_passing, outdated, unavailable},
    source::{Bounds, Catalog, FetchLimits, Fetched, Group, Groups, Leader, Offsets, Place, Topic},
};

const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const TOPIC_RESOURCE: i8 = 2;
/// The most topics of one request for settings.
const SETTINGS_AT_ONCE: usize = 1000;
/// A fetch reads at least this many partitions, if they have records, so that several shards of the target work at once.
const PARTITIONS_PER_FETCH_MIN: usize = 4;

/// The shortest wait of a fetch. Kafka 3.6 and 3.7 interrupt a read of tiered storage after it (KAFKA-15776).
const FETCH_WAIT_MIN: Duration = Duration::from_millis(500);

/// What the last metadata has shown.
#[derive(Debug, Default)]
struct Known {
    /// The address of each running broker.
    brokers: BTreeMap<i32, String>,
    /// The address that has responded.
    contact: Option<String>,
    /// A partition of `__consumer_offsets` has no leader, so no broker lists its groups.
    lacks_coordinator: bool,
}

/// A Kafka cluster.
pub struct KafkaSource {
    bootstrap: Vec<String>,
    pool: Pool,
    known: RefCell<Rc<Known>>,
}

impl std::fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaSource").field("bootstrap", &self.bootstrap).finish_non_exhaustive()
    }
}

/// Converts an error code of a response about `what`.
fn check(code: i16, what: impl std::fmt::Display) -> Result<()> {
    use ResponseError as E;
    let Some(error) = E::try_from_code(code) else { return Ok(()) };
    let message = format!("Kafka has responded with {error:?} for {what}");
    let failure = match error {
        E::TopicAuthorizationFailed | E::GroupAuthorizationFailed | E::ClusterAuthorizationFailed => {
            Failure::of(ErrorCode::PermissionDenied, message)
                .hint("the Kafka user needs Describe, DescribeConfigs and Read for the topics, and Describe for the groups")
        }
        E::CorruptMessage => Failure::of(ErrorCode::BatchCorrupt, message).hint("read the broker's log"),
        _ if error.is_retriable() => unavailable(message).hint("check the brokers of the source"),
        _ => Failure::of(ErrorCode::InvalidArgument, message).hint("read the broker's log"),
    };
    Err(failure.asking_nodes(false))
}

/// As [`check`], for a partition of a fetch. Like the Java consumer, it retries an unknown error.
fn check_fetched(code: i16, place: &Place) -> Result<()> {
    check(code, described(place)).map_err(|failure| {
        if code == ResponseError::UnknownServerError.code() {
            unavailable(failure.message()).hint("read the broker's log").asking_nodes(false)
        } else {
            failure
        }
    })
}

fn omitted(what: impl std::fmt::Display) -> Failure {
    unavailable(format!("Kafka has not responded for {what}"))
}

/// Returns a topic ID as Kafka's tools print it.
fn id_text(id: Uuid) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(id)
}

fn parse_id(text: &str) -> Uuid {
    BASE64_URL_SAFE_NO_PAD
        .decode(text)
        .ok()
        .and_then(|bytes| Uuid::from_slice(&bytes).ok())
        .unwrap_or_default()
}

fn topic_name(name: &str) -> TopicName {
    StrBytes::from(name.to_owned()).into()
}

fn number(place: &Place) -> i32 {
    place.number.cast_signed()
}

fn epoch(place: &Place) -> i32 {
    place.leader().epoch.try_into().unwrap_or(-1)
}

fn described(place: &Place) -> String {
    format!("partition {}", place.number)
}

fn topic(mut found: MetadataResponseTopic) -> Result<Topic> {
    let name = found.name.as_ref().map_or_default(|name| name.to_string());
    if found.topic_id.is_nil() && found.error_code == 0 {
        return Err(Failure::of(ErrorCode::Unsupported, format!("topic '{name}' has no ID"))
            .hint("raise inter.broker.protocol.version of the source to 3.1 or later"));
    }
    found.partitions.sort_by_key(|partition| partition.partition_index);
    let is_complete = found
        .partitions
        .iter()
        .zip(0..)
        .all(|(partition, number)| partition.partition_index == number);
    let leaders = found
        .partitions
        .iter()
        .map(|it| Leader { broker: it.leader_id.0, epoch: it.leader_epoch.into() });
    // Without partitions, the topic waits for the next metadata.
    let leaders = leaders.filter(|_| is_complete && found.error_code == 0).collect();
    Ok(Topic { name, id: id_text(found.topic_id), deletes_keys: false, leaders })
}

fn original(topic: &Topic, result: Option<DescribeConfigsResult>) -> Result<Original> {
    let result =
        result.filter(|_| !topic.leaders.is_empty()).ok_or_else(|| omitted("the topic"))?;
    check(result.error_code, "the settings of the topic")?;
    let setting = |(name, value): (StrBytes, Option<StrBytes>)| {
        let value = value.filter(|_| copied_settings().any(|copied| copied == name.as_str()))?;
        // Kafka reads every negative retention as none, and Redpanda does so for tombstones too.
        let value = match name.as_str() {
            RETENTION_MS | RETENTION_BYTES if value.starts_with('-') => "-1".to_owned(),
            TOMBSTONE_RETENTION_MS if value.starts_with('-') => i64::MAX.to_string(),
            _ => value.to_string(),
        };
        Some((name.to_string(), value))
    };
    let settings = result
        .configs
        .into_iter()
        .map(|config| (config.name, config.value))
        .filter_map(setting)
        .collect();
    Ok(Original::Topic(define_mirror_request::Topic {
        partitions: topic.leaders.len().try_into().unwrap_or(u32::MAX),
        settings,
    }))
}

fn copied_settings() -> impl Iterator<Item = &'static str> {
    EFFECTS.iter().map(|(name, _)| *name).filter(|name| *name != KEY_INDEX)
}

impl KafkaSource {
    /// `bootstrap` has addresses as `HOST:PORT`. A request fails if it makes no progress for the time `patience`.
    pub fn new(bootstrap: Vec<String>, config: Config, patience: Duration) -> Self {
        Self { bootstrap, pool: Pool::new(config, patience), known: RefCell::default() }
    }

    fn known(&self) -> Rc<Known> {
        Rc::clone(&self.known.borrow())
    }

    async fn call<R: Sent>(&self, broker: i32, request: &R, wait: Duration) -> Result<R::Response> {
        let address = self.known().brokers.get(&broker).cloned();
        let leaderless = || {
            unavailable("a partition has no leader at the source")
                .hint("check the brokers of the source")
        };
        self.pool.call(&address.ok_or_else(leaderless)?, request, wait).await
    }

    /// Requests the metadata from the first broker that responds, and returns that broker's address too.
    async fn metadata(&self) -> Result<(MetadataResponse, String)> {
        let (known, mut tried, mut first) = (self.known(), BTreeSet::new(), None);
        let request =
            MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        for address in known
            .contact
            .iter()
            .chain(&self.bootstrap)
            .chain(known.brokers.values())
            .filter(|it| tried.insert(*it))
        {
            match self.pool.call(address, &request, Duration::ZERO).await {
                Ok(response) => return Ok((response, address.clone())),
                Err(failure) if is_passing(&failure) => first = first.or(Some(failure)),
                Err(failure) => return Err(failure),
            }
        }
        Err(first.unwrap_or_else(|| Failure::usage("the source has no address")))
    }

    /// Returns one offset of each partition of a broker.
    async fn list_offsets(
        &self,
        broker: i32,
        places: &[&Place],
        timestamp: i64,
        isolation: i8,
    ) -> Vec<Result<u64>> {
        let mut topics = BTreeMap::<&str, Vec<_>>::new();
        for place in places {
            let asked = ListOffsetsPartition::default()
                .with_partition_index(number(place))
                .with_current_leader_epoch(epoch(place));
            topics.entry(&place.topic.name).or_default().push(asked.with_timestamp(timestamp));
        }
        let topics = topics.into_iter().map(|(name, asked)| {
            ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(asked)
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(isolation)
            .with_topics(topics.collect());
        let response = self.call(broker, &request, Duration::ZERO).await;
        let topics = response.iter().flat_map(|response| &response.topics);
        let found: BTreeMap<_, _> = topics
            .flat_map(|topic| {
                topic.partitions.iter().map(|it| ((topic.name.as_str(), it.partition_index), it))
            })
            .collect();
        let offset = |place: &&Place| {
            response.as_ref().map_err(Failure::clone)?;
            let found = found
                .get(&(place.topic.name.as_str(), number(place)))
                .ok_or_else(|| omitted(described(place)))?;
            check(found.error_code, described(place))?;
            u64::try_from(found.offset).map_err(|_| omitted(described(place)))
        };
        places.iter().map(offset).collect()
    }

    async fn bounds_at(&self, broker: i32, places: &[&Place]) -> Vec<Result<Bounds>> {
        // In this order, the end includes the tombstones of a trim, and the stable end is below it only if a transaction is open.
        let starts = self.list_offsets(broker, places, EARLIEST, READ_UNCOMMITTED).await;
        if starts.iter().all(Result::is_err) {
            return starts.into_iter().map(|failed| failed.map(|_| Bounds::default())).collect();
        }
        let ends = self.list_offsets(broker, places, LATEST, READ_UNCOMMITTED).await;
        let stable_ends = self.list_offsets(broker, places, LATEST, READ_COMMITTED).await;
        let bounds = |((end, stable_end), log_start): ((Result<u64>, Result<u64>), Result<u64>)| {
            let (end, stable_end, log_start) = (end?, stable_end?, log_start?);
            Ok(Bounds { log_start, stable_end, end: end.max(stable_end).max(log_start) })
        };
        ends.into_iter().zip(stable_ends).zip(starts).map(bounds).collect()
    }

    async fn groups_at(&self, broker: i32) -> Result<Vec<Group>> {
        let response = self.call(broker, &ListGroupsRequest::default(), Duration::ZERO).await?;
        check(response.error_code, format_args!("the groups of broker {broker}"))?;
        let groups = response.groups.into_iter().map(|listed| Group {
            name: listed.group_id.to_string(),
            has_members: !["Empty", "Dead"].contains(&listed.group_state.as_str()),
            is_share_group: listed.protocol_type.as_str() == "share",
            broker,
        });
        Ok(groups.collect())
    }
}

fn fetch_request(cursors: &[(Place, u64)], limits: FetchLimits) -> FetchRequest {
    let size = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
    let partition_bytes = size(limits.bytes / cursors.len().clamp(1, PARTITIONS_PER_FETCH_MIN));
    // A topic appears again if its partitions are not neighbours, because their order decides which are served.
    let topics =
        cursors.chunk_by(|(one, _), (other, _)| one.topic.id == other.topic.id).map(|run| {
            let partition = |(place, from): &(Place, u64)| {
                FetchPartition::default()
                    .with_partition(number(place))
                    .with_current_leader_epoch(epoch(place))
                    .with_fetch_offset(from.cast_signed())
                    .with_partition_max_bytes(partition_bytes)
            };
            let id = run.first().map_or_default(|(place, _)| parse_id(&place.topic.id));
            FetchTopic::default()
                .with_topic_id(id)
                .with_partitions(run.iter().map(partition).collect())
        });
    FetchRequest::default()
        .with_max_wait_ms(limits.wait.as_millis().try_into().unwrap_or(0))
        .with_min_bytes(1)
        .with_max_bytes(size(limits.bytes))
        .with_isolation_level(READ_COMMITTED)
        .with_topics(topics.collect())
}

impl Source for KafkaSource {
    fn connections(&self) -> u64 {
        // The pool does not retry, so a call on a closed connection fails.
        0
    }

    fn catalog(&self) -> Call<'_, Catalog> {
        Box::pin(async {
            let (response, contact) = self.metadata().await?;
            let cluster_id = response
                .cluster_id
                .ok_or_else(|| invalid_response("it has no cluster ID"))?
                .to_string();
            let address = |host: &str, port| {
                if host.contains(':') {
                    format!("[{host}]:{port}")
                } else {
                    format!("{host}:{port}")
                }
            };
            let brokers: BTreeMap<_, _> = response
                .brokers
                .iter()
                .map(|it| (it.node_id.0, address(&it.host, it.port)))
                .collect();
            let topics: Vec<_> = response
                .topics
                .into_iter()
                .map(|found| topic(found).map(Rc::new))
                .collect::<Result<_>>()?;
            let mut coordinators = topics
                .iter()
                .filter(|it| it.name == "__consumer_offsets")
                .flat_map(|it| &it.leaders);
            let lacks_coordinator =
                coordinators.any(|leader| !brokers.contains_key(&leader.broker));
            self.known.replace(Rc::new(Known {
                brokers,
                contact: Some(contact),
                lacks_coordinator,
            }));
            Ok(Catalog { cluster_id, topics })
        })
    }

    fn confirm_deleted<'a>(&'a self, _name: &'a str, id: &'a str) -> Call<'a, ()> {
        Box::pin(async move {
            let asked = MetadataRequestTopic::default().with_name(None).with_topic_id(parse_id(id));
            let request = MetadataRequest::default()
                .with_topics(Some(vec![asked]))
                .with_allow_auto_topic_creation(false);
            let known = self.known();
            let responses = join_all(
                known.brokers.keys().map(|broker| self.call(*broker, &request, Duration::ZERO)),
            )
            .await;
            if responses.is_empty() {
                return Err(omitted("its brokers"));
            }
            for response in responses {
                let code = response?.topics.first().ok_or_else(|| omitted("the topic"))?.error_code;
                if code != ResponseError::UnknownTopicId.code() {
                    check(code, "the topic")?;
                    return Err(outdated(
                        "the brokers of the source disagree on whether the topic exists",
                    ));
                }
            }
            Ok(())
        })
    }

    fn settings<'a>(&'a self, topics: &'a [Rc<Topic>]) -> Calls<'a, Original> {
        Box::pin(async move {
            let (contact, mut originals) =
                (self.known().contact.clone().unwrap_or_default(), Vec::new());
            for some in topics.chunks(SETTINGS_AT_ONCE) {
                let resource = |topic: &Rc<Topic>| {
                    DescribeConfigsResource::default()
                        .with_resource_type(TOPIC_RESOURCE)
                        .with_resource_name(topic.name.clone().into())
                        .with_configuration_keys(Some(
                            copied_settings().map(StrBytes::from).collect(),
                        ))
                };
                let request = DescribeConfigsRequest::default()
                    .with_resources(some.iter().map(resource).collect());
                let response = self.pool.call(&contact, &request, Duration::ZERO).await;
                let mut results = response.map(|it| {
                    it.results
                        .into_iter()
                        .map(|it| (it.resource_name.to_string(), it))
                        .collect::<BTreeMap<_, _>>()
                });
                for topic in some {
                    let result = results
                        .as_mut()
                        .map(|results| results.remove(&topic.name))
                        .map_err(|failure| failure.clone());
                    originals.push(result.and_then(|result| original(topic, result)));
                }
            }
            originals
        })
    }

    fn bounds<'a>(&'a self, places: &'a [Place]) -> Calls<'a, Bounds> {
        Box::pin(async move {
            let mut by_broker = BTreeMap::<i32, (Vec<usize>, Vec<&Place>)>::new();
            for (index, place) in places.iter().enumerate() {
                by_broker.entry(place.leader().broker).or_default().extend([(index, place)]);
            }
            let at_broker =
                async |(broker, (indexes, places)): (i32, (Vec<usize>, Vec<&Place>))| {
                    indexes.into_iter().zip(self.bounds_at(broker, &places).await)
                };
            let found = join_all(by_broker.into_iter().map(at_broker)).await;
            found.into_iter().flatten().collect::<BTreeMap<_, _>>().into_values().collect()
        })
    }

    fn fetch<'a>(&'a self, cursors: &'a [(Place, u64)], limits: FetchLimits) -> Calls<'a, Fetched> {
        Box::pin(async move {
            let broker = cursors.first().map_or(-1, |(place, _)| place.leader().broker);
            let limits = FetchLimits { wait: limits.wait.max(FETCH_WAIT_MIN), ..limits };
            let response = self.call(broker, &fetch_request(cursors, limits), limits.wait).await;
            let response = response
                .and_then(|response| check(response.error_code, "a fetch").map(|()| response));
            let is_throttled =
                response.as_ref().is_ok_and(|response| response.throttle_time_ms > 0);
            let mut found = response.map(|response| {
                let topics = response.responses.into_iter();
                let partitions = topics.flat_map(|topic| {
                    topic
                        .partitions
                        .into_iter()
                        .map(move |it| ((topic.topic_id, it.partition_index), it))
                });
                partitions.collect::<BTreeMap<_, _>>()
            });
            let fetched = |(place, from): &(Place, u64)| {
                match found
                    .as_mut()
                    .map_err(|failure| failure.clone())?
                    .remove(&(parse_id(&place.topic.id), number(place)))
                {
                    // A broker responds without partitions while the user's quota is exceeded.
                    None if is_throttled => Ok(Fetched::Unread),
                    None => Err(omitted(described(place))),
                    Some(data) if data.error_code == ResponseError::OffsetOutOfRange.code() => {
                        Ok(Fetched::OutOfRange)
                    }
                    Some(data) => check_fetched(data.error_code, place)
                        .and_then(|()| committed::piece(data, *from))
                        .map(Fetched::Piece),
                }
            };
            cursors.iter().map(fetched).collect()
        })
    }

    fn expiries<'a>(
        &'a self,
        _place: &'a Place,
        _batches: &'a [Bytes],
    ) -> Call<'a, Option<Vec<Expiry>>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    fn groups(&self) -> Call<'_, Groups> {
        Box::pin(async {
            let (known, mut all) = (self.known(), Groups::default());
            for listed in join_all(known.brokers.keys().map(|broker| self.groups_at(*broker))).await
            {
                match listed {
                    Ok(groups) => all.groups.extend(groups),
                    Err(failure) => all.failure = Some(failure),
                }
            }
            if known.lacks_coordinator {
                all.failure = Some(unavailable(
                    "a partition of __consumer_offsets has no leader at the source",
                ));
            }
            Ok(all)
        })
    }

    fn offsets<'a>(&'a self, group: &'a Group) -> Call<'a, Offsets> {
        Box::pin(async {
            let name = StrBytes::from(group.name.clone());
            let request = OffsetFetchRequest::default()
                .with_group_id(name.into())
                .with_topics(None)
                .with_require_stable(true);
            let (response, mut offsets) =
                (self.call(group.broker, &request, Duration::ZERO).await?, Offsets::new());
            let what = format!("group '{}'", group.name);
            check(response.error_code, &what)?;
            for topic in response.topics {
                for partition in topic.partitions {
                    let key = (topic.name.to_string(), partition.partition_index.cast_unsigned());
                    if partition.error_code == ResponseError::UnstableOffsetCommit.code() {
                        offsets.insert(key, None);
                        continue;
                    }
                    check(partition.error_code, &what)?;
                    let metadata = partition.metadata.map_or_default(|text| text.to_string());
                    offsets.extend(
                        u64::try_from(partition.committed_offset)
                            .ok()
                            .map(|offset| (key, Some((offset, metadata)))),
                    );
                }
            }
            Ok(offsets)
        })
    }
}
