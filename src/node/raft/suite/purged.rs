//! Replication that reads while the log is purged.

use std::sync::Arc;

use openraft::{
    RaftLogReader as _,
    storage::{IOFlushed, RaftLogStorage as _},
};
use prkdb_storage::log::entry::LogId;

use super::{LogStore, TestDirectory};
use crate::raft::{damage::Damage, types::to_log_id};

#[tokio::test]
async fn a_stream_that_the_purge_mark_has_passed_gets_no_entries_and_ends() {
    let opened = TestDirectory::new_sim().open();
    let (damage, id) = (Arc::<Damage>::default(), |index| LogId { term: 1, index });
    let flusher = opened.driver.as_ref().unwrap().flusher();
    let mut store = LogStore::new(Arc::clone(&opened.shard), flusher, Arc::clone(&damage));
    let blank = |index| openraft::Entry {
        log_id: to_log_id(id(index)),
        payload: openraft::EntryPayload::Blank,
    };
    store.append((0..10).map(blank), IOFlushed::noop()).await.unwrap();
    opened.shard.purge(id(5)).unwrap();
    assert_eq!(store.limited_get_log_entries(2, 10).await.unwrap().len(), 0);
    assert_eq!(store.limited_get_log_entries(6, 10).await.unwrap().len(), 4);
    assert!(damage.check_stream(Some(&to_log_id(id(1)))).is_err(), "it would wait for ever");
    damage.check_stream(Some(&to_log_id(id(5)))).unwrap();
}
