//! The layout of each request, in the order of Kafka's message definitions. A test compares them with the decoder.

use prkdb_types::kafka_shape::Field::{
    self, Blob, Fixed, List, Since, Structs, Tagged, TaggedStruct, Text, Until,
};

const I8: Field = Fixed(1);
const I16: Field = Fixed(2);
const I32: Field = Fixed(4);
const I64: Field = Fixed(8);
const UUID: Field = Fixed(16);
const TEXTS: Field = List(&Text);
/// Topics with the numbers of partitions.
const PARTITIONS: Field = Structs(&[Text, List(&I32)]);
const NAMED_BLOBS: Field = Structs(&[Text, Blob]);
const SETTINGS: Field = Structs(&[Text, Text]);

type Shape = &'static [Field];

pub(super) const PRODUCE: Shape =
    &[Text, I16, I32, Structs(&[Until(12, &Text), Since(13, &UUID), Structs(&[I32, Blob])])];
const FETCH_PARTITION: Shape =
    &[I32, Since(9, &I32), I64, Since(12, &I32), Since(5, &I64), I32, Tagged(0, 16), Tagged(1, 8)];
pub(super) const FETCH: Shape = &[
    Until(14, &I32),
    I32,
    I32,
    I32,
    I8,
    Since(7, &I32),
    Since(7, &I32),
    Structs(&[Until(12, &Text), Since(13, &UUID), Structs(FETCH_PARTITION)]),
    Since(7, &Structs(&[Until(12, &Text), Since(13, &UUID), List(&I32)])),
    Since(11, &Text),
    TaggedStruct(1, 13),
];
pub(super) const LIST_OFFSETS: Shape =
    &[I32, Since(2, &I8), Structs(&[Text, Structs(&[I32, Since(4, &I32), I64])]), Since(10, &I32)];
pub(super) const METADATA: Shape =
    &[Structs(&[Since(10, &UUID), Text]), Since(4, &I8), Since(8, &Until(10, &I8)), Since(8, &I8)];
pub(super) const OFFSET_COMMIT: Shape = &[
    Text,
    I32,
    Text,
    Since(7, &Text),
    Until(4, &I64),
    Structs(&[Text, Structs(&[I32, I64, Since(6, &I32), Text])]),
];
pub(super) const OFFSET_FETCH: Shape = &[
    Until(7, &Text),
    Until(7, &PARTITIONS),
    Since(8, &Structs(&[Text, Since(9, &Text), Since(9, &I32), PARTITIONS])),
    Since(7, &I8),
];
pub(super) const FIND_COORDINATOR: Shape = &[Until(3, &Text), Since(1, &I8), Since(4, &TEXTS)];
pub(super) const JOIN_GROUP: Shape =
    &[Text, I32, Since(1, &I32), Text, Since(5, &Text), Text, NAMED_BLOBS, Since(8, &Text)];
pub(super) const HEARTBEAT: Shape = &[Text, I32, Text, Since(3, &Text)];
pub(super) const LEAVE_GROUP: Shape =
    &[Text, Until(2, &Text), Since(3, &Structs(&[Text, Text, Since(5, &Text)]))];
pub(super) const SYNC_GROUP: Shape =
    &[Text, I32, Text, Since(3, &Text), Since(5, &Text), Since(5, &Text), NAMED_BLOBS];
pub(super) const DESCRIBE_GROUPS: Shape = &[TEXTS, Since(3, &I8)];
pub(super) const LIST_GROUPS: Shape = &[Since(4, &TEXTS), Since(5, &TEXTS)];
pub(super) const API_VERSIONS: Shape = &[Since(3, &Text), Since(3, &Text)];
pub(super) const CREATE_TOPICS: Shape =
    &[Structs(&[Text, I32, I16, Structs(&[I32, List(&I32)]), SETTINGS]), I32, I8];
pub(super) const DELETE_TOPICS: Shape = &[Since(6, &Structs(&[Text, UUID])), Until(5, &TEXTS), I32];
pub(super) const DELETE_RECORDS: Shape = &[Structs(&[Text, Structs(&[I32, I64])]), I32];
pub(super) const INIT_PRODUCER_ID: Shape = &[Text, I32, Since(3, &I64), Since(3, &I16)];
pub(super) const EPOCH_END: Shape = &[Since(3, &I32), Structs(&[Text, Structs(&[I32, I32, I32])])];
pub(super) const DESCRIBE_CONFIGS: Shape = &[Structs(&[I8, Text, TEXTS]), I8, Since(3, &I8)];
pub(super) const ALTER_CONFIGS: Shape = &[Structs(&[I8, Text, SETTINGS]), I8];
pub(super) const DESCRIBE_LOG_DIRS: Shape = &[PARTITIONS];
pub(super) const CREATE_PARTITIONS: Shape =
    &[Structs(&[Text, I32, Structs(&[List(&I32)])]), I32, I8];
pub(super) const DELETE_GROUPS: Shape = &[TEXTS];
pub(super) const CHANGE_CONFIGS: Shape = &[Structs(&[I8, Text, Structs(&[Text, I8, Text])]), I8];
pub(super) const OFFSET_DELETE: Shape = &[Text, PARTITIONS];
pub(super) const DESCRIBE_QUORUM: Shape = &[Structs(&[Text, Structs(&[I32])])];
pub(super) const DESCRIBE_CLUSTER: Shape = &[I8, Since(1, &I8), Since(2, &I8)];
pub(super) const SASL_HANDSHAKE: Shape = &[Text];
pub(super) const SASL_AUTHENTICATE: Shape = &[Blob];
pub(super) const ACL: Shape = &[I8, Text, I8, Text, Text, I8, I8];
pub(super) const ACLS: Shape = &[Structs(ACL)];
pub(super) const SCRAM_USERS: Shape = &[Structs(&[Text])];
pub(super) const SET_SCRAM_USERS: Shape =
    &[Structs(&[Text, I8]), Structs(&[Text, I8, I32, Blob, Blob])];
pub(super) const ELECT_LEADERS: Shape = &[Since(1, &I8), PARTITIONS, I32];
pub(super) const REASSIGN: Shape =
    &[I32, Since(1, &I8), Structs(&[Text, Structs(&[I32, List(&I32)])])];
pub(super) const REASSIGNMENTS: Shape = &[I32, PARTITIONS];
pub(super) const QUOTAS: Shape = &[Structs(&[Text, I8, Text]), I8];
pub(super) const SET_QUOTAS: Shape = &[Structs(&[SETTINGS, Structs(&[Text, I64, I8])]), I8];
pub(super) const POLL: Shape =
    &[Text, Text, I32, Text, Text, I32, TEXTS, Since(1, &Text), Text, Structs(&[UUID, List(&I32)])];
pub(super) const DESCRIBE_POLLED: Shape = &[TEXTS, I8];
pub(super) const ADD_PARTITIONS: Shape = &[Text, I64, I16, PARTITIONS];
pub(super) const ADD_OFFSETS: Shape = &[Text, I64, I16, Text];
pub(super) const END_TRANSACTION: Shape = &[Text, I64, I16, I8];
pub(super) const PENDING_OFFSETS: Shape = &[
    Text,
    Text,
    I64,
    I16,
    Since(3, &I32),
    Since(3, &Text),
    Since(3, &Text),
    Structs(&[Text, Structs(&[I32, I64, Since(2, &I32), Text])]),
];
pub(super) const DESCRIBE_PRODUCERS: Shape = &[PARTITIONS];
pub(super) const DESCRIBE_TRANSACTIONS: Shape = &[TEXTS];
pub(super) const LIST_TRANSACTIONS: Shape = &[TEXTS, List(&I64), Since(1, &I64)];
