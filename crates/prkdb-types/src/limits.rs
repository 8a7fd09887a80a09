//! The limits that client and server agree on, each with its reason.
//!
//! A node enforces a default unless it is configured otherwise. No configuration may exceed a ceiling.

/// One KiB in bytes.
const KIB: usize = 1024;

/// One MiB in bytes.
const MIB: usize = 1024 * KIB;

/// The longest key a node takes by default: keys are held in memory, inline in the index.
pub const MAX_KEY_DEFAULT: usize = 4 * KIB;

/// The highest setting for the longest key: a node of the index must still fit some keys.
pub const MAX_KEY_CEILING: usize = 64 * KIB;

/// The longest value a node takes by default. Larger things belong into an object store.
pub const MAX_VALUE_DEFAULT: usize = MIB;

/// The highest setting for the longest value.
pub const MAX_VALUE_CEILING: usize = 16 * MIB;

/// The longest message, and so the largest entry of the log, by default. Never below the limit for values + 1 MiB, so
/// that every allowed value fits into an entry.
pub const MAX_MESSAGE_DEFAULT: usize = 8 * MIB;

/// How large a batch may be when decompressed: the largest message there can be. Every reader takes that much.
pub const MAX_DECOMPRESSED_BATCH: usize = 64 * MIB;

/// How many records a batch of keyed records may hold, unless a Kafka client sends it: reading one value of a
/// compressed batch decompresses all of it.
pub const MAX_KEYED_BATCH_RECORDS: u32 = 4096;

/// How many batches per producer and partition are remembered, and so may be in flight: a repeat of
/// any of them gets its original answer.
pub const PRODUCER_WINDOW_BATCHES: usize = 16;

/// How many keys a transaction may write: its batches of one partition are all remembered, so that a
/// repeat of the commit gets its original answer.
pub const MAX_TRANSACTION_WRITES: usize = 65_536;

/// How many keys a serializable transaction may read one by one: each is checked again at the commit, while the shard
/// decides nothing else.
pub const MAX_TRANSACTION_READS: usize = 65_536;

/// How many ranges a serializable transaction may read, for the same reason.
pub const MAX_TRANSACTION_RANGES: usize = 1024;

/// How many savepoints a transaction may have at once.
pub const MAX_SAVEPOINTS: usize = 1024;

/// How many lanes, and so single writes at once, a client keeps on its connection.
pub const EXCHANGE_LANES_MAX: usize = 256;

/// The maximum number of puts that share a batch (`run-puts`).
pub const RUN_PUTS_MAX: usize = 256;

/// The maximum number of conditional puts and deletions that share a batch (`run-changes`).
pub const RUN_CHANGES_MAX: usize = 1000;

/// The maximum number of gets that share a request (`run-gets`).
pub const RUN_GETS_MAX: usize = 256;

/// No more puts are added to a shared batch that has reached this size.
pub const RUN_BYTES_MAX: usize = 64 * 1024;

/// A larger put gets a batch of its own.
pub const RUN_PUT_BYTES_MAX: usize = 4 * 1024;

/// How many bytes of batches a stream may have unacknowledged: the width of the HTTP/2 window.
pub const STREAM_CREDIT_BYTES: usize = 16 * MIB;

/// How many partitions a collection may have: each costs a counter and a row of the catalogue.
pub const MAX_PARTITIONS: u32 = 100_000;

/// How many partitions a ring may have: its table holds 150 points for each, 1.2 MB at this count.
pub const MAX_RING_PARTITIONS: u32 = 1024;

/// The longest name of a collection in bytes, as in Kafka.
pub const MAX_COLLECTION_NAME: usize = 249;

/// The longest time to live: 100 years of 365 days. A value that must last longer needs no time to live.
pub const MAX_TTL_MS: u64 = 100 * 365 * 24 * 60 * 60 * 1000;

/// Returns the longest key that a request may have. The configured limit applies only to puts, so that longer keys can
/// still be read and deleted after the limit was lowered.
#[doc(hidden)]
#[inline]
pub fn key_limit(configured: usize, is_put: bool) -> usize {
    if is_put { configured } else { configured.max(MAX_KEY_CEILING) }
}

/// Signals within this time count as one, because `timeout` signals both its child and its process group.
#[doc(hidden)]
pub const SAME_SIGNAL: std::time::Duration = std::time::Duration::from_millis(500);

const _: () = assert!(MAX_KEY_DEFAULT <= MAX_KEY_CEILING);
const _: () = assert!(MAX_VALUE_DEFAULT <= MAX_VALUE_CEILING);
const _: () = assert!(MAX_MESSAGE_DEFAULT >= MAX_VALUE_DEFAULT + MIB);
const _: () =
    assert!(MAX_TRANSACTION_WRITES <= PRODUCER_WINDOW_BATCHES * MAX_KEYED_BATCH_RECORDS as usize);

/// How many replicas of a shard vote at most. Further ones only follow, since each vote slows a write.
pub const MAX_VOTERS: usize = 5;

/// How far the time of a reset may be ahead of the clock, so that a client's "now" still selects the end of a partition.
pub const CLOCK_LEAD_MAX_MS: i64 = 60_000;
