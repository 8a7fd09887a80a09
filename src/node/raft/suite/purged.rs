//! Replication that reads while the log is purged.

use openraft::{
    RaftLogReader as _,
    storage::{IOFlushed, RaftLogStorage as _},
};
use prkdb_storage::log::entry::LogId;

use super::TestDirectory;
use crate::raft::types::to_log_id;

#[tokio::test]
async fn a_stream_that_the_purge_mark_has_passed_gets_no_entries_after_a_gap() {
    let opened = TestDirectory::new_sim().open();
    let (mut store, id) = (opened.store.clone(), |index| LogId { term: 1, index });
    let blank = |index| openraft::Entry {
        log_id: to_log_id(id(index)),
        payload: openraft::EntryPayload::Blank,
    };
    store.append((0..10).map(blank), IOFlushed::noop()).await.unwrap();
    opened.shard.purge(id(5)).unwrap();
    assert_eq!(store.limited_get_log_entries(2, 10).await.unwrap().len(), 0);
    assert_eq!(store.limited_get_log_entries(6, 10).await.unwrap().len(), 4);
}
