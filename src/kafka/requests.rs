//! The table of supported requests. `ApiVersions`, the dispatch and the reference page are all made from it.

use std::{
    fmt::Write as _,
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
};

use bytes::{Buf as _, Bytes};
use futures_util::future::{BoxFuture, ready};
use kafka_protocol::{
    messages::{
        self, ApiKey, ApiVersionsRequest, ApiVersionsResponse, api_versions_response::ApiVersion,
    },
    protocol::{Decodable, StrBytes},
};
use prkdb_node::{
    metrics::Method,
    quotas::{Direction, REQUEST_BYTES_MIN},
    security::Principal,
};
use prkdb_types::kafka_shape::{Field, ItemLimit, Walk};
use tokio::sync::OnceCell;

use super::{
    access,
    call::Call,
    commits, configs,
    connection::Session,
    errors::{Closed, Code, Role},
    fetch,
    frame::{Body as _, Frame},
    groups, list_offsets, login, members, metadata, operations, polled, produce, quorum, quotas,
    records, settings, shapes, topics, transactions,
};

/// Elements of all lists of one request.
const ITEMS_MAX: ItemLimit = (250_000, "kafka-request-items");

/// A row of the table.
pub(super) struct Api {
    pub(super) key: ApiKey,
    pub(super) versions: RangeInclusive<i16>,
    pub(super) shape: &'static [Field],
    /// Its name in the audit log.
    name: &'static str,
    role: Role,
    method: Method,
    decode: fn(&mut Bytes, i16) -> Result<Message, Closed>,
}

macro_rules! requests {
    ($($key:ident($request:ident) $versions:expr, $shape:ident, $role:ident, $method:ident => $handler:path;)+) => {
        pub(super) const APIS: &[Api] = &[$(Api {
            key: ApiKey::$key,
            versions: $versions,
            shape: shapes::$shape,
            name: concat!("Kafka/", stringify!($key)),
            role: Role::$role,
            method: Method::$method,
            decode: |bytes, version| decode(bytes, version).map(Message::$key),
        },)+];

        enum Message {
            $($key(Box<messages::$request>),)+
        }

        impl Message {
            async fn answer(self, call: &Call, frame: &mut Frame) -> Result<(), Closed> {
                match self {
                    $(Self::$key(request) => Box::pin($handler(call, *request)).await.write(call.version, frame),)+
                }
            }
        }
    };
}

requests! {
    Produce(ProduceRequest) 3..=13, PRODUCE, Leader, KafkaProduce => produce::produce;
    Fetch(FetchRequest) 4..=18, FETCH, Leader, KafkaFetch => fetch::fetch;
    ListOffsets(ListOffsetsRequest) 1..=10, LIST_OFFSETS, Leader, KafkaListOffsets => list_offsets::list;
    Metadata(MetadataRequest) 0..=13, METADATA, Any, KafkaMetadata => metadata::metadata;
    OffsetCommit(OffsetCommitRequest) 2..=9, OFFSET_COMMIT, Coordinator, KafkaOffsetCommit => commits::commit;
    OffsetFetch(OffsetFetchRequest) 1..=9, OFFSET_FETCH, Coordinator, KafkaOffsetFetch => commits::fetch;
    FindCoordinator(FindCoordinatorRequest) 0..=6, FIND_COORDINATOR, Coordinator, KafkaMetadata => metadata::coordinator;
    JoinGroup(JoinGroupRequest) 0..=9, JOIN_GROUP, Coordinator, KafkaRebalance => members::join;
    Heartbeat(HeartbeatRequest) 0..=4, HEARTBEAT, Coordinator, KafkaHeartbeat => members::heartbeat;
    LeaveGroup(LeaveGroupRequest) 0..=5, LEAVE_GROUP, Coordinator, KafkaRebalance => members::leave;
    SyncGroup(SyncGroupRequest) 0..=5, SYNC_GROUP, Coordinator, KafkaRebalance => members::sync;
    DescribeGroups(DescribeGroupsRequest) 0..=6, DESCRIBE_GROUPS, Coordinator, KafkaAdmin => groups::describe;
    ListGroups(ListGroupsRequest) 0..=5, LIST_GROUPS, Coordinator, KafkaAdmin => groups::list;
    SaslHandshake(SaslHandshakeRequest) 0..=1, SASL_HANDSHAKE, Any, KafkaHandshake => login::handshake;
    ApiVersions(ApiVersionsRequest) 0..=4, API_VERSIONS, Any, KafkaHandshake => api_versions;
    CreateTopics(CreateTopicsRequest) 2..=7, CREATE_TOPICS, Controller, KafkaAdmin => topics::create;
    DeleteTopics(DeleteTopicsRequest) 1..=6, DELETE_TOPICS, Controller, KafkaAdmin => topics::delete;
    DeleteRecords(DeleteRecordsRequest) 0..=2, DELETE_RECORDS, Leader, KafkaAdmin => records::delete;
    InitProducerId(InitProducerIdRequest) 0..=5, INIT_PRODUCER_ID, Transactions, KafkaHandshake => transactions::init_producer;
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest) 2..=4, EPOCH_END, Leader, KafkaListOffsets => list_offsets::epoch_end;
    AddPartitionsToTxn(AddPartitionsToTxnRequest) 0..=3, ADD_PARTITIONS, Transactions, KafkaTransaction => transactions::add_partitions;
    AddOffsetsToTxn(AddOffsetsToTxnRequest) 0..=4, ADD_OFFSETS, Transactions, KafkaTransaction => transactions::add_offsets;
    EndTxn(EndTxnRequest) 0..=4, END_TRANSACTION, Transactions, KafkaTransaction => transactions::end;
    TxnOffsetCommit(TxnOffsetCommitRequest) 0..=4, PENDING_OFFSETS, Coordinator, KafkaTransaction => transactions::commit_offsets;
    DescribeAcls(DescribeAclsRequest) 1..=3, ACL, Any, KafkaAdmin => access::describe_acls;
    CreateAcls(CreateAclsRequest) 1..=3, ACLS, Any, KafkaAdmin => access::create_acls;
    DeleteAcls(DeleteAclsRequest) 1..=3, ACLS, Any, KafkaAdmin => access::delete_acls;
    DescribeConfigs(DescribeConfigsRequest) 1..=4, DESCRIBE_CONFIGS, Any, KafkaAdmin => configs::describe;
    AlterConfigs(AlterConfigsRequest) 0..=2, ALTER_CONFIGS, Controller, KafkaAdmin => configs::replace;
    DescribeLogDirs(DescribeLogDirsRequest) 1..=4, DESCRIBE_LOG_DIRS, Any, KafkaAdmin => records::log_dirs;
    SaslAuthenticate(SaslAuthenticateRequest) 0..=2, SASL_AUTHENTICATE, Any, KafkaHandshake => login::authenticate;
    CreatePartitions(CreatePartitionsRequest) 0..=3, CREATE_PARTITIONS, Controller, KafkaAdmin => topics::add_partitions;
    DeleteGroups(DeleteGroupsRequest) 0..=2, DELETE_GROUPS, Coordinator, KafkaAdmin => groups::delete;
    ElectLeaders(ElectLeadersRequest) 0..=2, ELECT_LEADERS, Any, KafkaAdmin => operations::elect;
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) 0..=1, CHANGE_CONFIGS, Controller, KafkaAdmin => configs::change;
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest) 0..=1, REASSIGN, Any, KafkaAdmin => operations::reassign;
    ListPartitionReassignments(ListPartitionReassignmentsRequest) 0..=0, REASSIGNMENTS, Any, KafkaAdmin => operations::reassignments;
    OffsetDelete(OffsetDeleteRequest) 0..=0, OFFSET_DELETE, Coordinator, KafkaAdmin => commits::delete;
    DescribeClientQuotas(DescribeClientQuotasRequest) 0..=1, QUOTAS, Any, KafkaAdmin => quotas::describe;
    AlterClientQuotas(AlterClientQuotasRequest) 0..=1, SET_QUOTAS, Any, KafkaAdmin => quotas::alter;
    DescribeUserScramCredentials(DescribeUserScramCredentialsRequest) 0..=0, SCRAM_USERS, Any, KafkaAdmin => access::describe_passwords;
    AlterUserScramCredentials(AlterUserScramCredentialsRequest) 0..=0, SET_SCRAM_USERS, Any, KafkaAdmin => access::alter_passwords;
    DescribeQuorum(DescribeQuorumRequest) 0..=2, DESCRIBE_QUORUM, Any, KafkaAdmin => quorum::describe;
    DescribeCluster(DescribeClusterRequest) 0..=2, DESCRIBE_CLUSTER, Any, KafkaMetadata => metadata::cluster;
    DescribeProducers(DescribeProducersRequest) 0..=0, DESCRIBE_PRODUCERS, Leader, KafkaAdmin => transactions::producers;
    DescribeTransactions(DescribeTransactionsRequest) 0..=0, DESCRIBE_TRANSACTIONS, Transactions, KafkaAdmin => transactions::describe;
    ListTransactions(ListTransactionsRequest) 0..=1, LIST_TRANSACTIONS, Transactions, KafkaAdmin => transactions::list;
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest) 0..=1, POLL, Coordinator, KafkaHeartbeat => polled::heartbeat;
    ConsumerGroupDescribe(ConsumerGroupDescribeRequest) 0..=1, DESCRIBE_POLLED, Coordinator, KafkaAdmin => polled::describe;
}

fn decode<T: Decodable>(bytes: &mut Bytes, version: i16) -> Result<Box<T>, Closed> {
    T::decode(bytes, version).map(Box::new).map_err(|error| Closed::new(error.to_string()))
}

/// A request that was read.
pub(super) struct Request {
    api: &'static Api,
    version: i16,
    correlation_id: i32,
    client_id: StrBytes,
    /// Its size in bytes.
    size: usize,
    /// `None`: `ApiVersions` in a version that is not supported.
    message: Option<Message>,
}

/// The rest of the work for a request, which starts when the answers before it are sent. `None`: it has no answer.
pub(super) type Pending = BoxFuture<'static, Result<Option<Frame>, Closed>>;

impl Request {
    /// Reads a request without its length. Like Kafka, it ignores bytes after the end.
    pub(super) fn read(bytes: &mut Bytes) -> Result<Self, Closed> {
        let size = bytes.len();
        let (key, version, correlation_id) =
            (bytes.try_get_i16()?, bytes.try_get_i16()?, bytes.try_get_i32()?);
        let api = APIS.iter().find(|api| api.key as i16 == key);
        let api = api.ok_or_else(|| Closed::new(format!("API key {key} is not supported")))?;
        let mut request =
            Self { api, version, correlation_id, client_id: StrBytes::new(), size, message: None };
        let read = match api.key {
            _ if api.versions.contains(&version) => request.read_rest(bytes),
            ApiKey::ApiVersions => Ok(()),
            _ => Err(Closed::new(format!("only versions {:?} are supported", api.versions))),
        };
        read.map_err(|reason| Closed::new(format!("{:?} version {version}: {reason}", api.key)))?;
        Ok(request)
    }

    fn read_rest(&mut self, bytes: &mut Bytes) -> Result<(), Closed> {
        let length = usize::try_from(bytes.try_get_i16()?).unwrap_or(0);
        bytes.get(..length).ok_or_else(Closed::truncated)?;
        self.client_id = StrBytes::from_utf8(bytes.split_to(length)).unwrap_or_default();
        let is_flexible = self.api.key.request_header_version(self.version) >= 2;
        let mut walk = Walk::new(bytes, self.version, is_flexible, ITEMS_MAX);
        walk.structure(&[])?;
        let header_tags = bytes.len() - walk.rest.len();
        walk.structure(self.api.shape)?;
        bytes.advance(header_tags);
        self.message = Some((self.api.decode)(bytes, self.version)?);
        Ok(())
    }

    /// Begins a request. Batches and commits are submitted now, so that those of several requests share a sync.
    pub(super) async fn begin(self, session: &Arc<Session>) -> Result<Pending, Closed> {
        let Self { api, version, correlation_id, client_id, size, message } = self;
        let mut frame = Frame::new(correlation_id, api.key.response_header_version(version) >= 1);
        let Some(message) = message else {
            versions().with_error_code(Code::UnsupportedVersion.code()).write(0, &mut frame)?;
            return Ok(Box::pin(ready(Ok(Some(frame)))));
        };
        if !keeps_commits_open(api.key) {
            session.commits.close();
        }
        let is_login = is_login(api.key);
        let anonymous = || session.context(Principal::Anonymous.into());
        let call = Call {
            context: if is_login { anonymous() } else { session.admit(api.name).await? },
            session: Arc::clone(session),
            version,
            client_id,
            role: api.role,
            failure: OnceLock::new(),
            catalog_is_current: OnceCell::new(),
            closes_connection: false.into(),
        };
        if let Some(client) = call.context.client().filter(|_| !is_login) {
            client.set_name(call.client_id.as_bytes());
        }
        let began = call.context.now();
        let count = move |call: &Call| {
            call.context.count(api.method, began, call.failure.get());
            call.context.audit(call.failure.get());
        };
        if is_login {
            // The login decides how the next request is read.
            message.answer(&call, &mut frame).await?;
            count(&call);
            session.login.check_decided()?;
            return Ok(Box::pin(ready(Ok(Some(frame)))));
        }
        if is_late(api, &message, session) {
            return Ok(discard(&call, api.key, size));
        }
        if let Message::OffsetCommit(request) = message {
            let submitted = commits::submit(&call, *request).await;
            return Ok(Box::pin(async move {
                let response = submitted.finish(&call).await;
                count(&call);
                response.write(version, &mut frame).map(|()| Some(frame))
            }));
        }
        let Message::Produce(request) = message else {
            return Ok(Box::pin(async move {
                // The request may have waited behind others.
                if is_late(api, &message, &call.session) {
                    return Ok(None);
                }
                message.answer(&call, &mut frame).await?;
                count(&call);
                call.check_open().map(|()| Some(frame))
            }));
        };
        let wants_answer = request.acks != 0;
        let submitted = produce::submit(&call, *request).await;
        Ok(Box::pin(async move {
            let response = submitted.finish(&call).await;
            count(&call);
            if !wants_answer {
                return produce::check_unanswered(&response).map(|()| None);
            }
            response.write(version, &mut frame).map(|()| Some(frame))
        }))
    }
}

/// Discards a late request. The connection has charged a `Produce` request before it has read it, so that charge is returned.
fn discard(call: &Call, key: ApiKey, size: usize) -> Pending {
    if let (ApiKey::Produce, Some(client)) = (key, call.context.client()) {
        client.refund(Direction::Write, size.max(REQUEST_BYTES_MIN));
    }
    Box::pin(ready(Ok(None)))
}

fn is_login(key: ApiKey) -> bool {
    matches!(key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

/// Returns whether the commits before and after a request may share a write.
fn keeps_commits_open(key: ApiKey) -> bool {
    matches!(key, ApiKey::OffsetCommit | ApiKey::Heartbeat | ApiKey::ConsumerGroupHeartbeat)
}

/// Returns whether a request is discarded because its client has given it up, and may have retried it already.
///
/// Clients may close without waiting when they commit offsets, leave a group or produce with `acks=0`, so those requests
/// are applied.
fn is_late(api: &Api, message: &Message, session: &Session) -> bool {
    let may_be_retried = match message {
        Message::Produce(request) => request.acks != 0,
        // A late join would declare that the member reads nothing, so its partitions could move without a revocation.
        Message::ConsumerGroupHeartbeat(request) => request.member_epoch == 0,
        Message::InitProducerId(_) | Message::TxnOffsetCommit(_) => true,
        _ => matches!(api.method, Method::KafkaAdmin),
    };
    let is_late = may_be_retried && session.origin.is_abandoned();
    if is_late {
        tracing::info!(client = %session.host, request = api.name, "discarded a request whose client has closed the connection");
    }
    is_late
}

fn api_versions(_: &Call, _: ApiVersionsRequest) -> impl Future<Output = ApiVersionsResponse> {
    ready(versions())
}

fn versions() -> ApiVersionsResponse {
    let advertised = APIS.iter().map(|api| {
        // librdkafka 2.0 does not compress unless Produce starts at version 0. Kafka advertises the same.
        let first = if api.key == ApiKey::Produce { 0 } else { *api.versions.start() };
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(first)
            .with_max_version(*api.versions.end())
    });
    ApiVersionsResponse::default().with_api_keys(advertised.collect())
}

/// Returns the reference page of the supported requests.
pub fn reference_page() -> String {
    let mut page = "# Kafka requests and settings\n\nThe requests that the [Kafka listener](../guide/kafka.md) serves. This page is \
                    generated from its code.\n\n| key | request | versions | `method` in metrics |\n|---|---|---|---|\n"
        .to_owned();
    for Api { key, versions, method, .. } in APIS {
        let (first, last, label) = (versions.start(), versions.end(), method.label());
        // Writing to a string cannot fail.
        let _ = writeln!(page, "| {} | {key:?} | {first} to {last} | `{label}` |", *key as i16);
    }
    page + &settings::reference()
}
