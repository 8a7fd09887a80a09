//! The methods, as metrics name them.

macro_rules! methods {
    ($($(#[doc = $doc:literal])+ $variant:ident = $label:literal;)+) => {
        /// A call, or an operation inside a stream.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Method {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Method {
            /// Every method, in the order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns its name in labels.
            pub fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)+ }
            }
        }
    };
}

methods! {
    /// A put.
    Put = "Kv/Put";
    /// A get.
    Get = "Kv/Get";
    /// A delete.
    Delete = "Kv/Delete";
    /// A get of many keys.
    MultiGet = "Kv/MultiGet";
    /// A put inside a stream.
    ExchangePut = "Kv/Exchange.Put";
    /// A get inside a stream.
    ExchangeGet = "Kv/Exchange.Get";
    /// Another time to live for a key.
    Expire = "Kv/Expire";
    /// A delete inside a stream.
    ExchangeDelete = "Kv/Exchange.Delete";
    /// A get of many keys inside a stream.
    ExchangeMultiGet = "Kv/Exchange.MultiGet";
    /// The opening of a stream of operations, or one that asks for none.
    Exchange = "Kv/Exchange";
    /// A batch, or the opening of a stream of them.
    BatchPut = "Kv/BatchPut";
    /// A scan, up to its first page.
    Scan = "Kv/Scan";
    /// The opening of a watch.
    Watch = "Watch/Watch";
    /// A batch of a stream, or the opening of one.
    Produce = "Stream/Produce";
    /// The opening of a stream of batches to be read.
    Fetch = "Stream/Fetch";
    /// A question for offsets.
    ListOffsets = "Stream/ListOffsets";
    /// A Kafka request with batches.
    KafkaProduce = "Kafka/Produce";
    /// A Kafka fetch, including its wait for records.
    KafkaFetch = "Kafka/Fetch";
    /// A Kafka request for offsets of partitions.
    KafkaListOffsets = "Kafka/ListOffsets";
    /// A Kafka request for brokers, topics or coordinators.
    KafkaMetadata = "Kafka/Metadata";
    /// A commit of a Kafka consumer.
    KafkaOffsetCommit = "Kafka/OffsetCommit";
    /// A Kafka request for committed offsets.
    KafkaOffsetFetch = "Kafka/OffsetFetch";
    /// A Kafka request that adds to a transaction, or ends it.
    KafkaTransaction = "Kafka/Transaction";
    /// A Kafka consumer that joins, syncs or leaves.
    KafkaRebalance = "Kafka/Rebalance";
    /// A heartbeat of a Kafka consumer.
    KafkaHeartbeat = "Kafka/Heartbeat";
    /// A Kafka request for versions, a login or a producer id.
    KafkaHandshake = "Kafka/Handshake";
    /// A request of Kafka's admin client.
    KafkaAdmin = "Kafka/Admin";
    /// The list of consumer groups.
    ListGroups = "Groups/ListGroups";
    /// The description of consumer groups.
    DescribeGroups = "Groups/DescribeGroups";
    /// A read of committed offsets.
    FetchOffsets = "Groups/FetchOffsets";
    /// A commit of offsets.
    CommitOffsets = "Groups/CommitOffsets";
    /// The opening of a membership.
    JoinGroup = "Groups/Join";
    /// The deletion of a consumer group.
    DeleteGroup = "Groups/DeleteGroup";
    /// The deletion of some of a consumer group's commits.
    DeleteOffsets = "Groups/DeleteOffsets";
    /// The resets of a consumer group.
    ListResets = "Groups/ListResets";
    /// The removal of a group's member.
    RemoveGroupMember = "Groups/RemoveMember";
    /// The plan of an offset reset.
    PlanOffsetReset = "Admin/PlanOffsetReset";
    /// A reset of offsets.
    ResetConsumerOffset = "Admin/ResetConsumerOffset";
    /// The beginning of a transaction.
    BeginTxn = "Txn/Begin";
    /// A read of keys in a transaction.
    ReadTxn = "Txn/Read";
    /// A page of a range in a transaction.
    ScanTxn = "Txn/Scan";
    /// The commit of a transaction.
    CommitTxn = "Txn/Commit";
    /// The commit of a transaction with events or offsets.
    CommitEvents = "Txn/CommitEvents";
    /// The end of a transaction that is not committed.
    RollbackTxn = "Txn/Rollback";
    /// The list of open Kafka transactions.
    ListTransactions = "Txn/List";
    /// An operator's abort of a Kafka transaction.
    AbortTransaction = "Txn/Abort";
    /// An operator's release of a transactional id.
    ReleaseTransactionalId = "Txn/Release";
    /// The list of collections.
    ListCollections = "Collections/List";
    /// The creation of a collection.
    CreateCollection = "Collections/Create";
    /// The description of a collection.
    DescribeCollection = "Collections/Describe";
    /// A change of a collection.
    AlterCollection = "Collections/Alter";
    /// The creation or change of a collection with all its settings, or a dry run of it.
    DefineCollection = "Collections/Define";
    /// Another name for a collection.
    RenameCollection = "Collections/Rename";
    /// The split of a range.
    SplitPartition = "Collections/Split";
    /// Another shard for a partition.
    MovePartition = "Collections/Move";
    /// The removal of a collection's oldest records.
    TruncateCollection = "Collections/Truncate";
    /// The removal of a collection.
    DropCollection = "Collections/Drop";
    /// The list of mirrors.
    ListMirrors = "Mirrors/List";
    /// The creation of a mirror, or a change of its settings.
    DefineMirror = "Mirrors/Define";
    /// A request for the ends of a mirror's partitions.
    MirrorEnds = "Mirrors/Ends";
    /// Records of a mirror's source.
    AppendMirror = "Mirrors/Append";
    /// A read of a group's offsets in mirrors.
    ReadMirrorGroup = "Mirrors/ReadGroup";
    /// Offsets that a group has at a mirror's source.
    CommitMirrorGroup = "Mirrors/Commit";
    /// The progress of mirrors.
    ReportMirrors = "Mirrors/Report";
    /// The promotion of a mirror.
    PromoteMirror = "Mirrors/Promote";
    /// A request for nodes, leaders and partitions.
    Metadata = "Admin/Metadata";
    /// The status of the node.
    Status = "Admin/Status";
    /// These metrics.
    Metrics = "Admin/Metrics";
    /// The rates of the last hour.
    History = "Admin/History";
    /// The version.
    Version = "Admin/Version";
    /// The opening of a backup.
    Backup = "Admin/Backup";
    /// The note that a backup is stored.
    ConfirmBackup = "Admin/ConfirmBackup";
    /// A wait for a point of the archive.
    SyncArchive = "Admin/SyncArchive";
    /// The taking of snapshots.
    CreateSnapshot = "Admin/CreateSnapshot";
    /// The opening of a stage of `clean`.
    Clean = "Admin/Clean";
    /// The list of snapshots.
    ListSnapshots = "Admin/ListSnapshots";
    /// A standby that begins to follow.
    StartReplication = "Admin/StartReplication";
    /// A standby that follows no longer.
    StopReplication = "Admin/StopReplication";
    /// The log, metrics, options and files of a node.
    Diagnose = "Admin/Diagnose";
    /// Another log level for a time.
    SetLogLevel = "Admin/SetLogLevel";
    /// A recovery after a lost majority.
    Recover = "Members/Recover";
    /// The list of nodes.
    ListMembers = "Members/ListMembers";
    /// A node that joins.
    AddMember = "Members/AddMember";
    /// A standby that gets a vote.
    PromoteMember = "Members/PromoteMember";
    /// A standby that takes the place of voters.
    SwitchRoles = "Members/SwitchRoles";
    /// The removal of a node.
    RemoveMember = "Members/RemoveMember";
    /// The replacement of a node.
    ReplaceMember = "Members/ReplaceMember";
    /// A change of the leader.
    TransferLeader = "Members/TransferLeader";
    /// Shards that get other leaders.
    Rebalance = "Members/Rebalance";
    /// The move of a replica.
    MoveShard = "Members/MoveShard";
    /// A node that hands its leaderships over.
    Drain = "Members/Drain";
    /// The list of shards.
    ListShards = "Members/ListShards";
    /// The voters of all shards.
    ListVoters = "Members/ListVoters";
    /// The caller's name and roles.
    WhoAmI = "Access/WhoAmI";
    /// The list of users.
    ListUsers = "Access/ListUsers";
    /// A new user.
    CreateUser = "Access/CreateUser";
    /// A change of a user's roles or password.
    AlterUser = "Access/AlterUser";
    /// The removal of a user.
    DropUser = "Access/DropUser";
    /// The list of tokens.
    ListTokens = "Access/ListTokens";
    /// A new token.
    CreateToken = "Access/CreateToken";
    /// The revocation of a token.
    RevokeToken = "Access/RevokeToken";
    /// Creates a session.
    CreateSession = "Access/CreateSession";
    /// A change of a quota.
    SetQuota = "Access/SetQuota";
    /// The list of quotas.
    ListQuotas = "Access/ListQuotas";
    /// The list of clients.
    ListClients = "Access/ListClients";
}
