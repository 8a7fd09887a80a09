//! Durability of votes and entries after a power cut or a failed sync.

use std::sync::Arc;

use openraft::{
    storage::{IOFlushed, RaftLogStorage as _},
    type_config::TypeConfigExt as _,
};
use prkdb_storage::{
    disk::{
        Disk as _,
        sim::{Calls, Failure, Fault, Loss, Repeat, SimDisk},
    },
    log::entry::{LogId, Vote},
};

use super::{Opened, TestDirectory, TypeConfig};
use crate::raft::types::{to_log_id, to_vote};

/// How a store saves a vote: as it does, or with a defect.
type SaveVote = fn(&Opened, Vote);

/// Returns the vote that is left when the power fails right after one was saved.
async fn vote_after_a_power_cut(save: SaveVote) -> Option<Vote> {
    let disk = SimDisk::new();
    let place = TestDirectory::sim(disk.clone());
    disk.create_dir(&place.dir).unwrap();
    disk.sync_dir("/".as_ref()).unwrap();
    let opened = Arc::new(place.open());
    let saving = Arc::clone(&opened);
    let vote = Vote { term: 7, replica: 1, is_committed: false };
    tokio::task::spawn_blocking(move || save(&saving, vote)).await.unwrap();
    let left = disk.crash_image(Loss::All);
    let vote = TestDirectory::sim(left).open().shard.vote();
    drop(opened);
    vote
}

fn durably(opened: &Opened, vote: Vote) {
    let mut store = opened.store.clone();
    let vote = to_vote(vote);
    tokio::runtime::Handle::current().block_on(store.save_vote(&vote)).unwrap();
}

/// The defect: it returns when the vote is in memory.
fn in_memory(opened: &Opened, vote: Vote) {
    opened.shard.save_vote(vote).unwrap();
}

#[tokio::test]
async fn a_saved_vote_survives_a_power_cut() {
    assert_eq!(vote_after_a_power_cut(durably).await.map(|vote| vote.term), Some(7));
}

#[tokio::test]
async fn planted_vote_without_sync_is_caught() {
    // The flusher may be awake for another reason, and write it after all: not every time.
    for _ in 0..20 {
        if vote_after_a_power_cut(in_memory).await.is_none() {
            return;
        }
    }
    panic!("a vote that was not synced was never lost");
}

#[tokio::test]
async fn after_a_failed_sync_nobody_hears_of_success_and_the_node_ends_with_13() {
    let disk = SimDisk::new();
    let place = TestDirectory::sim(disk.clone());
    disk.create_dir(&place.dir).unwrap();
    let opened = place.open();
    let mut store = opened.store.clone();
    let vote = |term| to_vote(Vote { term, replica: 1, is_committed: true });
    store.save_vote(&vote(1)).await.unwrap();

    let (calls, failure, repeat) = (Calls::DataSyncs, Failure::Io, Repeat::Sticky);
    disk.fail(Fault { calls, nth: 1, failure, repeat });
    let id = to_log_id(LogId { term: 1, index: 0 });
    let blank = openraft::Entry { log_id: id, payload: openraft::EntryPayload::Blank };
    let (flushed, told) = TypeConfig::oneshot();
    store.append([blank], IOFlushed::signal(flushed)).await.unwrap();
    assert!(told.await.is_err(), "whoever waits is told nothing: the outcome is unknown");
    let error = opened.fatal.raised().await;
    assert_eq!(error.exit_code(), 13);
    assert!(error.to_string().contains(".log"), "{error}");
    // Nothing is tried again.
    disk.heal();
    assert!(store.save_vote(&vote(2)).await.is_err());
}
