//! The values of the label `limit`, for the reference.

use super::limit_names as names;

/// The name of each limit, what it limits, and what to do when it rejects requests.
#[rustfmt::skip]
pub const LIMIT_REMEDIES: &[[&str; 3]] = &[
    [names::CONNECTIONS, "client connections", "share clients, or raise `serve --max-connections`"],
    [names::NODE_BYTES, "bytes of unanswered requests on the node", "check the sync latency; slow the producers down"],
    [names::CONNECTION_BYTES, "bytes of unanswered requests on one connection", "send fewer requests at once"],
    [names::NODE_ANSWERS, "bytes of unread responses on the node", "find the clients that have stopped reading"],
    [names::CONNECTION_ANSWERS, "bytes of unread responses on one connection", "read responses before sending more requests"],
    [names::READ_STREAM_BYTES, "bytes of unread gRPC scans, watches and fetches; stalled streams are cancelled", "find the stalled clients with `prkdb client list`, or raise `serve --memory`"],
    [names::HTTP_CONNECTIONS, "connections to the HTTP port", "close idle connections"],
    [names::HTTP_STREAMS, "event streams over HTTP", "spread them over the nodes, or use gRPC"],
    [names::HTTP_BYTES, "bytes of HTTP bodies and unread responses", "find the clients that have stopped reading"],
    [names::SIZE, "size of a key, value or message", "raise `serve --max-key`, `--max-value` or `--max-message`"],
    [names::SHARD_QUEUE, "writes that wait for one shard", "write in batches; check the sync latency and the replicas"],
    [names::TXN_SNAPSHOTS, "open transactions", "commit or roll back sooner"],
    [names::PASSWORD_CHECKS, "passwords that are checked at once", "find the caller in the audit log; give programs tokens"],
    [names::KAFKA_REQUEST_BYTES, "size of a Kafka request", "lower the client's `max.request.size`; the log names the client"],
    [names::KAFKA_GROUP_MEMBERS, "Kafka consumers in one group", "split the group"],
    [names::KAFKA_MEMBER_BYTES, "size of a Kafka consumer's subscription or assignment", "subscribe to fewer topics"],
    [names::TRANSACTIONAL_ID_MEMORY, "memory of Kafka's transactional IDs; idle IDs are removed early", "raise `serve --transactional-id-memory`"],
    [names::USER_RATE, "a user's rate, for a request that cannot wait long enough", "find the user with `prkdb client list`; allow more time, or raise the rate with `prkdb quota set`"],
    [names::USER_WAITING_BYTES, "bytes of requests that wait for a user's rate", "send fewer requests at once"],
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_has_a_remedy() {
        for name in names::ALL {
            assert!(LIMIT_REMEDIES.iter().any(|[known, ..]| *known == name), "{name}");
        }
    }
}
