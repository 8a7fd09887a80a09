//! Every request of every protocol, and what the audit log must record for it.

/// A request; the steps before it; the step that sends it; its lines; the command that shows what it can change.
///
/// Steps are separated by `;`. Each is a command line, or begins with `http`, `kafka` or `@`. An expected line is
/// `RESULT OBJECT`, and a final `*` stands for any text. The lines of a row are separated by `|`.
pub(super) type Row = (&'static str, &'static str, &'static str, &'static str, &'static str);

const COLLECTIONS: &str = "export";
const RECORDS: &str = "collection describe t --columns partition,log-start";
const OFFSETS: &str = "consumer describe g --columns partition,committed";
const OF_KAFKA: &str = "consumer describe k --columns partition,committed";
const USERS: &str = "user list";
const TOKENS: &str = "token list";
const QUOTAS: &str = "quota list --columns user,write-rate";
const TRANSACTIONS: &str = "transaction list --columns id,owner";
const MIRRORS: &str = "mirror list --columns collection,state";
const MEMBERS: &str = "member list --columns node,role";
const LEADERS: &str = "shard list --columns shard,leader";
/// The request changes nothing that a command shows.
pub(super) const UNSEEN: &str = "";

#[rustfmt::skip]
pub(super) const OF_GRPC: &[Row] = &[
    ("Collections/Create", "", "collection create u", "ok collection 'u'", COLLECTIONS),
    ("Collections/Create", "", "collection create u", "ok collection 'u', unchanged", COLLECTIONS),
    ("Collections/Create", "", "--token-file ann collection create hr", "permission_denied collection 'hr'", COLLECTIONS),
    ("Collections/Create", "", "collection create c --cleanup compact --compaction-lag 1s", "ok collection 'c', cleanup compact, min.compaction.lag.ms 1000", COLLECTIONS),
    ("Collections/Rename", "collection create shop.x", "--token-file ann collection rename shop.x hr", "permission_denied collection 'hr'", COLLECTIONS),
    ("Collections/Rename", "", "--token-file ann collection rename T shop.y", "permission_denied collection 't'", COLLECTIONS),
    ("Collections/Drop", "", "collection drop SHOP.X --confirm SHOP.X", "ok collection 'shop.x'", COLLECTIONS),
    ("Collections/Alter", "", "collection alter u --ttl 1h", "ok collection 'u', ttl_ms 3600000", COLLECTIONS),
    ("Collections/Create", "", "collection create e --no-index --retention 1h", "ok collection 'e', retention_ms 3600000", COLLECTIONS),
    ("Collections/Alter", "collection create w --partitioner range --colocate", "collection alter w --movable --yes", "ok collection 'w', movable true", UNSEEN),
    ("Collections/Define", "", "apply settings.toml --dry-run", "ok collection 'd', partitions 2, ttl_ms 3600000, cleanup keep, dry run", COLLECTIONS),
    ("Collections/Define", "@written", "apply settings.toml", "ok collection 'd', partitions 2, ttl_ms 3600000, cleanup keep, dry run|ok collection 'd', partitions 2, ttl_ms 3600000, cleanup keep", COLLECTIONS),
    ("Collections/Rename", "", "collection rename u v", "ok collection 'u', collection 'v'", COLLECTIONS),
    ("Collections/Drop", "", "collection drop v --confirm v", "ok collection 'v'", COLLECTIONS),
    ("Collections/Split", "collection create r --partitioner range --colocate", "partition split r:0 --at m --yes", "ok collection 'r', partition 0", "collection describe r --columns partition"),
    ("Collections/Move", "collection create m --partitioner range", "partition move m:0 --to-shard 1", "ok collection 'm', partition 0 to shard 1*", UNSEEN),
    ("Collections/Alter", "collection create o --partitions 1", "collection alter o --colocate --yes", "ok collection 'o', colocate true", UNSEEN),
    ("Mirrors/Define", "", "@mirror", "ok collection 'copy', mirror of cluster paris", MIRRORS),
    ("Mirrors/Promote", "", "mirror promote copy --source-lost --yes", "ok collection 'copy', with a gap", MIRRORS),
    ("Groups/CommitOffsets", "", "@commit", "ok group 'g', t/0 offset 3", OFFSETS),
    ("Admin/ResetConsumerOffset", "", "reset-offset g --topic t --to-offset 5 --yes", "ok group 'g', t/0 offset 5", OFFSETS),
    ("Groups/DeleteOffsets", "", "consumer delete-offsets g --topic t --yes", "ok group 'g', t/0 offset none", OFFSETS),
    ("Groups/RemoveMember", "@reader", "consumer remove-member g pod", "ok group 'g', member 'pod'", "consumer members g --columns member"),
    ("Admin/ResetConsumerOffset", "@reader", "reset-offset g --topic t --to-offset 6 --force-active --confirm g", "ok group 'g', removed members 1, t/0 offset 6", OFFSETS),
    ("Txn/CommitEvents", "reset-offset g --topic t --to-offset 1 --allow-new --yes", "@commit-in-transaction", "ok group 'g', t/0 offset 2", OFFSETS),
    ("Groups/DeleteGroup", "", "consumer delete g --yes", "ok group 'g'", OFFSETS),
    ("Collections/Truncate", "", "collection truncate T --before 2 --partition 0 --yes", "ok collection 't', t/0 offset 2", RECORDS),
    ("Collections/Truncate", "", "collection truncate t --before 2 --partition 0 --yes", "ok collection 't', unchanged", RECORDS),
    ("Admin/CreateSnapshot", "", "snapshot create", "ok the cluster", UNSEEN),
    ("Admin/Clean", "", "clean --removable", "ok the cluster", UNSEEN),
    ("Admin/Clean", "", "clean E", "ok collection 'e'", UNSEEN),
    ("Admin/Backup", "", "backup create first", "ok the cluster", UNSEEN),
    ("Admin/ConfirmBackup", "@written", "backup create second", "ok the cluster", UNSEEN),
    ("Admin/SyncArchive", "", "archive sync", "archive_refused the cluster", UNSEEN),
    ("Admin/Diagnose", "", "debug bundle bundle.tar.gz", "ok the cluster", UNSEEN),
    ("Admin/SetLogLevel", "", "debug log-level info", "ok log level info", UNSEEN),
    ("Txn/Release", "kafka root Begin", "transaction release id", "ok transactional id id", TRANSACTIONS),
    ("Txn/Abort", "", "transaction abort id --yes", "ok transaction id", TRANSACTIONS),
    ("Access/CreateUser", "", "user create bob --role monitor --no-token", "ok user 'bob', grant monitor", USERS),
    ("Access/AlterUser", "", "user grant bob admin", "ok user 'bob', grant admin", USERS),
    ("Access/AlterUser", "", "user grant bob admin", "ok user 'bob', grant admin, unchanged", USERS),
    ("Access/ListUsers", "@written", "user list", "ok the cluster", UNSEEN),
    ("Access/CreateToken", "", "token create --user bob", "ok user 'bob', token *", TOKENS),
    ("Access/ListTokens", "@written", "token list --user bob", "ok the cluster", UNSEEN),
    ("Access/RevokeToken", "", "@revoke", "ok user 'bob', token *", TOKENS),
    ("Access/CreateSession", "", "@session", "ok user 'root', token *", TOKENS),
    ("Access/SetQuota", "", "quota set --user bob --write-rate 1KiB", "ok quota 'bob', write rate 1024", QUOTAS),
    ("Access/DropUser", "", "user drop bob --yes", "ok user 'bob'", USERS),
];

/// The API sends the request before the arrow as the call after it.
#[rustfmt::skip]
pub(super) const OF_HTTP: &[Row] = &[
    ("PUT /v1/collections/{collection} -> Collections/Create", "", "http PUT collections/h", "ok collection 'h'", COLLECTIONS),
    ("POST /v1/collections/{collection}/records -> Collections/Create", "", "http POST collections/i/records?create=1 v", "ok collection 'i'", COLLECTIONS),
    ("DELETE /v1/collections/{collection} -> Collections/Drop", "", "http DELETE collections/h?confirm=h", "ok collection 'h'", COLLECTIONS),
    ("DELETE /v1/collections/{collection} -> Collections/Drop", "", "http DELETE collections/h?confirm=h", "collection_not_found collection 'h'", COLLECTIONS),
    ("POST /v1/groups/{group}/offsets -> Groups/CommitOffsets", "", r#"http POST groups/g/offsets {"collection":"t","after":"0:4"}"#, "ok group 'g', t/0 offset 4", OFFSETS),
    ("POST /v1/groups/{group}/reset -> Admin/ResetConsumerOffset", "", "@http-reset", "ok group 'g', t/0 offset 10", OFFSETS),
    ("POST /v1/session -> Access/CreateSession", "", "http POST session", "ok user 'root', token *", TOKENS),
    ("GET /v1/session", "", "@wrong-password ann", "unauthenticated user 'ann', the user or the password is wrong", USERS),
    ("GET /v1/session", "", "@wrong-password secret", "unauthenticated the user or the password is wrong", USERS),
    ("DELETE /v1/session -> Access/RevokeToken", "@http-sign-in", "@http-sign-out", "ok user 'root', token *", TOKENS),
];

/// The user `ann` owns `shop.*` and `k`, and may read `t`.
#[rustfmt::skip]
pub(super) const OF_KAFKA_CLIENTS: &[Row] = &[
    ("Kafka/CreateTopics", "", "kafka ann CreateTopics validate shop.a", "ok collection 'shop.a', dry run", COLLECTIONS),
    ("Kafka/CreateTopics", "", "kafka ann CreateTopics hr shop.a shop.b", "permission_denied collection 'hr'|ok collection 'shop.a'|ok collection 'shop.b'", COLLECTIONS),
    ("Kafka/CreateTopics", "", "kafka ann CreateTopics shop.a", "collection_exists collection 'shop.a'", COLLECTIONS),
    ("Kafka/Metadata", "", "kafka ann Metadata shop.c shop.d", "ok collection 'shop.c'|ok collection 'shop.d'", COLLECTIONS),
    ("Kafka/CreatePartitions", "", "kafka ann CreatePartitions validate shop.a", "ok collection 'shop.a', partitions 2, dry run", COLLECTIONS),
    ("Kafka/CreatePartitions", "", "kafka ann CreatePartitions shop.none shop.a", "collection_not_found collection 'shop.none'|ok collection 'shop.a', partitions 2", COLLECTIONS),
    ("Kafka/CreatePartitions", "", "kafka ann CreatePartitions shop.a", "invalid_argument collection 'shop.a'", COLLECTIONS),
    ("Kafka/IncrementalAlterConfigs", "", "kafka ann IncrementalAlterConfigs validate shop.a", "ok collection 'shop.a', retention.ms 7200000, dry run", COLLECTIONS),
    ("Kafka/IncrementalAlterConfigs", "", "kafka ann IncrementalAlterConfigs t shop.a", "permission_denied collection 't'|ok collection 'shop.a', retention.ms 7200000", COLLECTIONS),
    ("Kafka/AlterConfigs", "", "kafka ann AlterConfigs shop.a shop.b", "ok collection 'shop.a', retention.ms default|ok collection 'shop.b', unchanged", COLLECTIONS),
    ("Kafka/DeleteTopics", "", "kafka ann DeleteTopics t shop.a shop.none shop.b", "permission_denied collection 't'|ok collection 'shop.a'|collection_not_found collection 'shop.none'|ok collection 'shop.b'", COLLECTIONS),
    ("Kafka/DeleteRecords", "", "kafka root DeleteRecords shop.c t", "offset_out_of_range collection 'shop.c', shop.c/0 offset 4|ok collection 't', t/0 offset 4", RECORDS),
    ("Kafka/DeleteRecords", "", "kafka root DeleteRecords t", "ok collection 't', t/0 offset 4, unchanged", RECORDS),
    ("Kafka/OffsetCommit", "", "kafka ann OffsetCommit default t", "permission_denied collection 'default'|ok group 'k', t/0 offset 7", OF_KAFKA),
    ("Kafka/OffsetDelete", "", "kafka ann OffsetDelete default", "permission_denied collection 'default'|permission_denied group 'k', unchanged", OF_KAFKA),
    ("Kafka/OffsetDelete", "", "kafka ann OffsetDelete t", "ok group 'k', t/0 offset none", OF_KAFKA),
    ("Kafka/TxnOffsetCommit", "", "kafka root TxnOffsetCommit t", "ok group 'k', pending, t/0 offset 8", OF_KAFKA),
    ("Kafka/TxnOffsetCommit", "", "kafka root TxnRewind t", "ok group 'k', pending, t/0 offset 5", OF_KAFKA),
    ("Kafka/DeleteGroups", "", "kafka ann DeleteGroups other k", "permission_denied group 'other'|ok group 'k'", OF_KAFKA),
    ("Kafka/AlterClientQuotas", "", "kafka root AlterClientQuotas validate ann", "ok quota 'ann', write rate 4096, dry run", QUOTAS),
    ("Kafka/AlterClientQuotas", "", "kafka root AlterClientQuotas nobody ann", "user_not_found quota 'nobody', write rate 4096|ok quota 'ann', write rate 4096", QUOTAS),
    ("Kafka/DescribeAcls", "", "kafka root DescribeAcls", "ok the cluster", UNSEEN),
    ("Kafka/DescribeUserScramCredentials", "", "kafka root DescribeUserScramCredentials", "ok the cluster", UNSEEN),
];

/// The second node waits for a cluster after `@standby`. The first node leads until it transfers its leadership.
#[rustfmt::skip]
pub(super) const OF_MEMBERS: &[Row] = &[
    ("Admin/StartReplication", "@standby", "replication add SECOND --dry-run", "ok SECOND, dry run", MEMBERS),
    ("Admin/StartReplication", "", "replication add SECOND --wait", "ok SECOND", MEMBERS),
    ("Members/ReplaceMember", "@kill", "member replace 2 --dry-run", "ok node 2 (dry run)", MEMBERS),
    ("Admin/StopReplication", "", "replication remove 2 --yes", "ok 2", MEMBERS),
    ("Members/AddMember", "@standby", "member add SECOND --dry-run", "ok node 2 (dry run)", MEMBERS),
    ("Members/SwitchRoles", "replication add SECOND --wait", "member promote 2 --demote 1 --dry-run", "member_refused node 2, demoted nodes [1] (dry run)", MEMBERS),
    ("Members/PromoteMember", "", "member promote 2", "ok node 2", MEMBERS),
    ("Members/RemoveMember", "", "member remove 2 --dry-run", "ok node 2 (dry run)", MEMBERS),
    ("Members/Rebalance", "", "rebalance --replicas 1 --dry-run", "ok the cluster, replicas 1, dry run", MEMBERS),
    ("Members/MoveShard", "", "shard move 1 --from 1 --to 9", "node_not_found shard 1 from node 1 to node 9", MEMBERS),
    ("Members/Drain", "", "drain 1 --undo", "ok node 1, undo", UNSEEN),
    ("Members/Recover", "", "recover --lost 2 --dry-run", "member_refused lost nodes [2], shards given up [] (dry run)", MEMBERS),
    ("Members/TransferLeader", "", "leader transfer --to 2", "ok node 2", LEADERS),
];

/// The requests that are recorded only if they are denied: reads, writes of records, the requests of group members and
/// producers, and the Kafka requests that PrkDB always refuses.
#[rustfmt::skip]
pub(super) const ONLY_IF_DENIED: &[&str] = &[
    "Access/WhoAmI", "Access/ListQuotas", "Access/ListClients", "Admin/Metadata", "Admin/Status", "Admin/Metrics",
    "Admin/Version", "Admin/History", "Admin/ListSnapshots", "Admin/PlanOffsetReset", "Collections/List",
    "Collections/Describe", "Groups/ListGroups", "Groups/DescribeGroups", "Groups/FetchOffsets", "Groups/ListResets",
    "Groups/Join", "Kv/Get", "Kv/MultiGet", "Kv/Scan", "Kv/Put", "Kv/Delete", "Kv/Expire", "Kv/Exchange", "Kv/BatchPut",
    "Members/ListMembers", "Members/ListShards", "Stream/Produce", "Stream/Fetch", "Stream/ListOffsets", "Txn/Begin",
    "Txn/Read", "Txn/Scan", "Txn/Commit", "Txn/Rollback", "Txn/List", "Watch/Watch", "Members/ListVoters",
    "Mirrors/List", "Mirrors/Ends", "Mirrors/Append", "Mirrors/ReadGroup", "Mirrors/Commit", "Mirrors/Report",

    "GET /v1/status", "GET /v1/shards", "GET /v1/transactions", "GET /v1/history", "GET /v1/clients", "GET /v1/collections",
    "GET /v1/mirrors", "GET /v1/groups", "GET /v1/groups/{group}", "GET /v1/collections/{collection}", "GET /v1/collections/{collection}/records",
    "GET /v1/collections/{collection}/keys", "PUT /v1/collections/{collection}/keys", "DELETE /v1/collections/{collection}/keys",
    "GET /v1/collections/{collection}/keys/{key}", "PUT /v1/collections/{collection}/keys/{key}",
    "DELETE /v1/collections/{collection}/keys/{key}",

    "Kafka/Produce", "Kafka/Fetch", "Kafka/ListOffsets", "Kafka/OffsetFetch", "Kafka/FindCoordinator", "Kafka/JoinGroup",
    "Kafka/Heartbeat", "Kafka/LeaveGroup", "Kafka/SyncGroup", "Kafka/DescribeGroups", "Kafka/ListGroups", "Kafka/SaslHandshake",
    "Kafka/ApiVersions", "Kafka/InitProducerId", "Kafka/OffsetForLeaderEpoch", "Kafka/AddPartitionsToTxn",
    "Kafka/AddOffsetsToTxn", "Kafka/EndTxn", "Kafka/CreateAcls", "Kafka/DeleteAcls", "Kafka/DescribeConfigs",
    "Kafka/DescribeLogDirs", "Kafka/SaslAuthenticate", "Kafka/ElectLeaders", "Kafka/AlterPartitionReassignments",
    "Kafka/ListPartitionReassignments", "Kafka/DescribeClientQuotas", "Kafka/AlterUserScramCredentials", "Kafka/DescribeQuorum",
    "Kafka/DescribeCluster", "Kafka/DescribeProducers", "Kafka/DescribeTransactions", "Kafka/ListTransactions",
    "Kafka/ConsumerGroupHeartbeat", "Kafka/ConsumerGroupDescribe",
];
