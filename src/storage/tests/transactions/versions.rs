//! What the node keeps for itself rests on versions: a commit of a consumer group on the row that says who owns the
//! partition.

use bytes::Bytes;
use prkdb_storage::sequencer::{Basis, KeyChange, KeyVersion, Transaction, WriteRequest};
use prkdb_types::{ErrorCode, Isolation};

use super::rig::{COLLECTION, Engine, Outcome, Pace, partition_of};

/// The row of a group, and the commit of a partition.
const OWNER: u8 = 0;
const COMMIT: u8 = 3;

/// A write of one key that rests on the version of the owner's row.
fn resting(version: Option<u64>, key: u8, value: u32) -> WriteRequest {
    let bytes = |key: u8| Bytes::copy_from_slice(&[key]);
    let owner = KeyVersion {
        partition: partition_of(COLLECTION, &[OWNER]),
        collection: COLLECTION,
        key: bytes(OWNER),
        version,
    };
    let change = KeyChange {
        partition: partition_of(COLLECTION, &[key]),
        collection: COLLECTION,
        key: bytes(key),
        value: Some(Bytes::copy_from_slice(&value.to_be_bytes())),
        ttl: None,
    };
    let transaction = Transaction {
        attached: None,
        basis: Basis::Versions(vec![owner]),
        isolation: Isolation::Snapshot,
        changes: vec![change],
        reads: Vec::new(),
        ranges: Vec::new(),
        timestamp_ms: 0,
        producers: std::collections::BTreeMap::new(),
    };
    WriteRequest::Transaction(transaction.into())
}

/// Lets a partition get another owner before the commit of the former one is decided; says what went wrong.
pub(crate) fn check_former_owner() -> Result<(), String> {
    for pace in [Pace::Early, Pace::Late] {
        let mut engine = Engine::new(pace);
        let first = engine.submit(&resting(None, OWNER, 1));
        assert!(matches!(first, Outcome::Accepted(_)), "{first:?}");
        engine.settle();
        let version = engine.shard.snapshot().version(COLLECTION, &[OWNER]);
        let committed = engine.submit(&resting(version, COMMIT, 10));
        assert!(matches!(committed, Outcome::Accepted(_)), "the owner commits: {committed:?}");
        let taken = engine.submit(&resting(version, OWNER, 2));
        assert!(matches!(taken, Outcome::Accepted(_)), "{taken:?}");
        match engine.submit(&resting(version, COMMIT, 20)) {
            Outcome::Refused(refusal) if refusal.code == ErrorCode::VersionMismatch => {}
            other => return Err(format!("{pace:?}: the former owner's commit is {other:?}")),
        }
        engine.settle();
        assert_eq!(engine.get(COMMIT), Some(10));
    }
    Ok(())
}

#[test]
fn a_former_owner_commits_nothing() {
    check_former_owner().unwrap();
}
