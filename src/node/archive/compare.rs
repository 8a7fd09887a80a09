//! A shard's leader compares the archive with its log, and says whether it can continue.

use std::sync::Arc;

use prkdb_archive::{Mark, blocking, entries};
use prkdb_driver::signal::lock;
use prkdb_storage::{Shard, StorageError, log::entry::LogId};
use prkdb_types::ErrorCode;

use super::{
    bases::{self, Job},
    steps::{Ask, Asked, Leads},
};
use crate::{Node, outcome::Failure, proposer::no_leader, shards::ShardHandle};

/// Entries that are searched for the last one with records.
const WITNESS_DISTANCE_MAX: u64 = 256;

/// What the leader of a shard remembers between the rounds of one term.
#[derive(Debug, Default)]
pub(super) struct Led {
    term: u64,
    folder_id: String,
    /// A mark that is known to be of this log.
    pub(super) verified: Option<Mark>,
    /// The log after this mark could not be read.
    pub(super) unreadable: Option<Mark>,
    pub(super) job: Option<Job>,
}

impl Led {
    /// Changes the memory of a term. That of an earlier term or another folder is dropped first, which ends its base.
    pub(super) fn with<T>(
        node: &Node,
        (shard, term): (u32, u64),
        folder_id: &str,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let mut all = lock(&node.archive.led);
        let led = all.entry(shard).or_default();
        if term < led.term {
            return change(&mut Self::default());
        }
        if (led.term, led.folder_id.as_str()) != (term, folder_id) {
            *led = Self { term, folder_id: folder_id.to_owned(), ..Self::default() };
        }
        change(led)
    }
}

enum Comparison {
    Same,
    /// The entries that would show it are purged or damaged.
    Unknown,
    Differs(String),
}

/// Fails unless a majority confirms that this replica leads in a term.
pub(super) async fn confirm(handle: &ShardHandle, term: u64) -> Result<(), Failure> {
    if !handle.group.is_alone() {
        let confirmed = handle.group.confirm_term(term).await;
        confirmed.map_err(|reason| Failure::new(ErrorCode::NoLeader, reason))?;
    }
    if handle.term() == term { Ok(()) } else { Err(no_leader()) }
}

pub(super) fn applied(shard: &Shard) -> LogId {
    shard.applied().0.unwrap_or_default()
}

pub(super) fn purged(shard: &Shard) -> u64 {
    shard.log_state().purged.map_or(0, |mark| mark.index)
}

pub(super) async fn ask(node: &Arc<Node>, ask: Ask) -> Result<Asked, Failure> {
    let (term, handle) = (node.check_leads(ask.shard)?, node.shard(ask.shard)?);
    let folder = ask.target.folder(node).await?;
    // The writer has read its page before this call, so a confirmed leader has applied all that the page names.
    confirm(&handle, term).await?;
    let (key, folder_id) = ((ask.shard, term), ask.target.folder_id.as_str());
    let (verified, unreadable) = Led::with(node, key, folder_id, |it| (it.verified, it.unreadable));
    let comparison = match ask.row.mark {
        Some(mark) if Some(mark) == unreadable || mark.index < purged(&handle.shard) => {
            Comparison::Unknown
        }
        Some(mark) if Some(mark) == verified => Comparison::Same,
        Some(mark) => {
            let shard = Arc::clone(&handle.shard);
            blocking(move || compare(&shard, mark)).await?
        }
        None => Comparison::Unknown,
    };
    let continues = match comparison {
        Comparison::Same => true,
        Comparison::Unknown => false,
        Comparison::Differs(how) => return Ok(Asked::Differs(how)),
    };
    let offer = Led::with(node, key, folder_id, |led| {
        led.verified = ask.row.mark.filter(|_| continues);
        bases::tend(node, (&handle, &folder), (&ask, continues), &mut led.job)
    });
    let restart = match offer.from.filter(|_| !continues) {
        Some(from) => {
            let shard = Arc::clone(&handle.shard);
            let witness = blocking(move || witness(&shard, from.index)).await?;
            Some(Mark { term: from.term, index: from.index, witness })
        }
        None => None,
    };
    assert!(continues || restart.is_some(), "a log that begins again has a base under way");
    let applied = applied(&handle.shard).index;
    Ok(Asked::Leads(Leads {
        term,
        applied,
        restart,
        base: offer.base,
        base_failure: offer.failure.as_ref().map(|failing| failing.cause.clone()),
        base_failing: offer.failure,
    }))
}

fn compare(shard: &Shard, mark: Mark) -> Comparison {
    let (Mark { term, index, witness }, applied) = (mark, applied(shard).index);
    if index > applied {
        return Comparison::Differs(format!(
            "has entry {index}, but the last entry of the cluster is {applied}"
        ));
    }
    let differs = |index| Comparison::Differs(format!("differs from the cluster at entry {index}"));
    match shard.log_id_at(index) {
        Some(id) if id.term != term => return differs(index),
        Some(_) => {}
        None => return Comparison::Unknown,
    }
    let Some((index, archived)) = witness else { return Comparison::Same };
    match checksum_at(shard, index) {
        Ok(Some(own)) if own == Some(archived) => Comparison::Same,
        Ok(Some(_)) => differs(index),
        Ok(None) | Err(_) => Comparison::Unknown,
    }
}

/// Returns the checksum of an entry, if the log has it, and if it has records.
fn checksum_at(shard: &Shard, index: u64) -> Result<Option<Option<u32>>, StorageError> {
    let read = shard.read(index..index + 1, 1)?;
    Ok(read.first().filter(|entry| entry.id.index == index).map(entries::checksum))
}

/// Finds the last entry with records up to an index.
fn witness(shard: &Shard, last: u64) -> Option<(u64, u32)> {
    let indexes = (last.saturating_sub(WITNESS_DISTANCE_MAX)..=last).rev();
    let mut read = indexes.map_while(|index| Some((index, checksum_at(shard, index).ok()??)));
    read.find_map(|(index, checksum)| Some((index, checksum?)))
}
