//! The names under which the rejections by limits are counted.

/// Connections of the node.
pub const CONNECTIONS: &str = "max-connections";
/// Bytes in flight of the node.
pub const NODE_BYTES: &str = "node-in-flight-bytes";
/// Bytes of answers in flight of the node.
pub const NODE_ANSWERS: &str = "node-answer-bytes";
/// Bytes of answers in flight of a connection.
pub const CONNECTION_ANSWERS: &str = "connection-answer-bytes";
/// Unsent pages of gRPC scans, watches and fetches.
pub const READ_STREAM_BYTES: &str = "read-stream-bytes";
/// Bytes in flight of a connection.
pub const CONNECTION_BYTES: &str = "connection-in-flight-bytes";
/// Connections to the HTTP port.
pub const HTTP_CONNECTIONS: &str = "http-connections";
/// Event streams of the HTTP API.
pub const HTTP_STREAMS: &str = "http-streams";
/// Bytes of requests and unread answers of the HTTP API.
pub const HTTP_BYTES: &str = "http-bytes";
/// Key, value or message sizes.
pub const SIZE: &str = "request-size";
/// Writes that wait for a shard's proposer.
pub const SHARD_QUEUE: &str = "shard-queue-writes";
/// Snapshots kept for transactions.
pub const TXN_SNAPSHOTS: &str = "transaction-snapshots";
/// Passwords that are checked at the same time.
pub const PASSWORD_CHECKS: &str = "password-checks";
/// Size of a Kafka request.
pub const KAFKA_REQUEST_BYTES: &str = "kafka-request-bytes";
/// Members of a group of Kafka clients.
pub const KAFKA_GROUP_MEMBERS: &str = "kafka-group-members";
/// Size of a Kafka consumer's subscription or assignment.
pub const KAFKA_MEMBER_BYTES: &str = "kafka-member-bytes";
/// Memory of the transactional ids of Kafka clients.
pub const TRANSACTIONAL_ID_MEMORY: &str = "transactional-id-memory";
/// The rate of a user, if a request would wait for it beyond its deadline.
pub const USER_RATE: &str = "user-rate";
/// Memory of the requests that wait for a user's rate.
pub const USER_WAITING_BYTES: &str = "user-waiting-bytes";
/// All of them.
pub const ALL: [&str; 19] = [
    CONNECTIONS,
    NODE_BYTES,
    CONNECTION_BYTES,
    NODE_ANSWERS,
    CONNECTION_ANSWERS,
    READ_STREAM_BYTES,
    HTTP_CONNECTIONS,
    HTTP_STREAMS,
    HTTP_BYTES,
    SIZE,
    SHARD_QUEUE,
    TXN_SNAPSHOTS,
    PASSWORD_CHECKS,
    KAFKA_REQUEST_BYTES,
    KAFKA_GROUP_MEMBERS,
    KAFKA_MEMBER_BYTES,
    TRANSACTIONAL_ID_MEMORY,
    USER_RATE,
    USER_WAITING_BYTES,
];
