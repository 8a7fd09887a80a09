//! A shard's leader releases its hold, and uploads committed entries up to the cut.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use prkdb_archive::{Folder, LogObject, Mark, OBJECT_BYTES, blocking, entries};
use prkdb_storage::{
    Shard, StorageError,
    log::entry::{Entry, Payload},
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    LOGS_IN_MEMORY,
    compare::{Led, applied, confirm},
    steps::{End, Upload, Uploaded},
    unavailable,
};
use crate::{Node, outcome::Failure, proposer::no_leader, raft::hold::Cut, shards::ShardHandle};

/// After so many bytes or so much time, an upload begins no further object. The next round follows at once.
const ROUND_BYTES_MAX: u64 = 1 << 30;
const ROUND_TIME_MAX: Duration = Duration::from_secs(30);
/// How long the last proposal may take until it is applied, and the pause between two checks.
const APPLY_TIME_MAX: Duration = Duration::from_secs(5);
const APPLY_PAUSE: Duration = Duration::from_millis(1);
/// Bytes that are read from the log at once.
const READ_BYTES: u64 = 1 << 20;

/// The entries that an upload takes: those after a mark, up to an index and to a cut.
#[derive(Clone, Copy)]
struct Stretch {
    after: Mark,
    last: u64,
    cut: Option<Cut>,
    /// The time of the first write that was packed.
    first_write_ms: Option<i64>,
}

impl Stretch {
    fn is_empty(&self) -> bool {
        self.after.index >= self.last
    }

    /// Returns whether an entry was proposed after the hold. A void one may be of an earlier sequencer.
    fn is_beyond_cut(&self, entry: &Entry) -> bool {
        let (Some(cut), Payload::Normal(write)) = (self.cut, &entry.payload) else { return false };
        !entry.is_void && entry.id.term == cut.term && write.sequence > cut.sequence
    }

    /// Takes the content of the next object from the front.
    fn pack(&mut self, shard: &Shard) -> Result<Vec<u8>, StorageError> {
        let mut content = Vec::new();
        while content.len() < OBJECT_BYTES && !self.is_empty() {
            let index = self.after.index + 1;
            let read = shard.read(index..self.last + 1, READ_BYTES)?;
            if read.first().is_none_or(|first| first.id.index != index) {
                return Err(StorageError::Discontinuous {
                    index,
                    reason: "it is purged".to_owned(),
                });
            }
            for entry in read {
                if self.is_beyond_cut(&entry) {
                    self.last = self.after.index;
                    break;
                }
                if let (Payload::Normal(write), false) = (&entry.payload, entry.is_void) {
                    self.first_write_ms.get_or_insert(write.append_time_ms);
                }
                entries::encode(&entry, &mut content);
                let (term, index) = (entry.id.term, entry.id.index);
                let witness = entries::checksum(&entry).map(|checksum| (index, checksum));
                self.after = Mark { term, index, witness: witness.or(self.after.witness) };
            }
        }
        Ok(content)
    }
}

pub(super) async fn run(node: &Arc<Node>, upload: Upload) -> Result<Uploaded, Failure> {
    let Upload { shard, term, target, after, cut } = upload;
    let handle = node.shard(shard)?;
    let released = handle.group.hold.release();
    let cut = cut.filter(|cut| *cut == released && cut.term == term);
    if let Some(cut) = cut {
        await_applied(&handle, cut).await?;
        // No other leader has taken a write while all shards were held.
        confirm(&handle, term).await?;
    }
    let stretch = Stretch { after, last: applied(&handle.shard).index, cut, first_write_ms: None };
    if handle.term() != term
        || cut.is_some_and(|it| it.sequencer != handle.group.hold.last().sequencer)
    {
        return Err(no_leader());
    }
    if !stretch.is_empty() {
        target.check_before_upload(node).await?;
    }
    let folder = target.folder(node).await?;
    let end = if cut.is_some() { End::Cut } else { End::Applied };
    let mut done =
        Uploaded { logs: Vec::new(), mark: after, end, first_write_ms: None, hint: String::new() };
    let sent = send(node, (&handle, &folder, target.page), stretch, &mut done).await;
    Led::with(node, (shard, term), &target.folder_id, |led| {
        led.verified = Some(done.mark);
        let is_unreadable = sent.as_ref().is_err_and(|failure| failure.damaged_file.is_some());
        led.unreadable = is_unreadable.then_some(done.mark);
    });
    if let Err(failure) = sent {
        (done.end, done.hint) = (End::Failed(failure.to_string()), failure.hint.into_owned());
    }
    Ok(done)
}

/// Waits until the last proposal before a hold is applied. A write that depends on it may be in another shard's cut.
async fn await_applied(handle: &ShardHandle, cut: Cut) -> Result<(), Failure> {
    let (shard, deadline) = (&handle.shard, Instant::now() + APPLY_TIME_MAX);
    let mut index = None;
    loop {
        if index.is_none() && shard.last_sequence(cut.term) >= cut.sequence {
            index = shard.log_state().last.map(|last| last.index);
        }
        if index.is_some_and(|index| applied(shard).index >= index) {
            return Ok(());
        }
        if handle.term() != cut.term {
            return Err(no_leader());
        }
        if Instant::now() >= deadline {
            return Err(unavailable("its last write is not committed".to_owned()));
        }
        sleep(APPLY_PAUSE).await;
    }
}

type Put = (AbortOnDropHandle<prkdb_archive::Result<LogObject>>, Mark);

/// Uploads a stretch. `done` gets the objects up to the first that fails.
async fn send(
    node: &Node,
    (handle, folder, page): (&ShardHandle, &Folder, u64),
    mut stretch: Stretch,
    done: &mut Uploaded,
) -> Result<(), Failure> {
    let (began, mut bytes, mut puts) = (Instant::now(), 0, VecDeque::<Put>::new());
    let mut unreadable = None;
    while !stretch.is_empty() {
        if bytes >= ROUND_BYTES_MAX || began.elapsed() >= ROUND_TIME_MAX {
            done.end = End::Limit;
            break;
        }
        let permit = Arc::clone(&node.archive.log_room).acquire_owned().await;
        let (shard, first) = (Arc::clone(&handle.shard), stretch.after.index + 1);
        let content;
        (content, stretch) = blocking(move || (stretch.pack(&shard), stretch)).await?;
        let content = match content {
            Ok(content) if content.is_empty() => break,
            Ok(content) => content,
            Err(error) => {
                unreadable = Some(Failure::from(&error));
                break;
            }
        };
        bytes += content.len() as u64;
        done.first_write_ms = stretch.first_write_ms;
        let (folder, place, last) = (folder.clone(), (handle.number, page), stretch.after.index);
        let put = tokio::spawn(async move {
            let _permit = permit;
            folder.put_log(place, (first, last), content).await
        });
        puts.push_back((AbortOnDropHandle::new(put), stretch.after));
        if puts.len() >= LOGS_IN_MEMORY {
            finish(puts.pop_front(), done).await?;
        }
    }
    finish(puts, done).await?;
    unreadable.map_or(Ok(()), Err)
}

async fn finish(puts: impl IntoIterator<Item = Put>, done: &mut Uploaded) -> Result<(), Failure> {
    for (put, mark) in puts {
        let ended = put.await.map_err(|error| Failure::new(ErrorCode::Stopping, error.to_string()));
        done.logs.push(ended??);
        done.mark = mark;
    }
    Ok(())
}
