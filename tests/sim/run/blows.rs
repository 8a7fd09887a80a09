//! What happens to the replicas while clients call them.

use std::time::Duration;

use prkdb::{
    node::outcome::{Outcome, WrittenKind},
    storage::{disk::sim::Loss, sequencer::Condition},
};
use tokio::time::{sleep, timeout};

use super::{COLLECTION, Cluster, PATIENCE, REPLICAS, delete, written};
use crate::history::Did;

impl Cluster {
    /// Does something bad to the replicas, and mends it.
    pub(super) async fn strike(&self) -> Result<(), String> {
        let pause = self.world.within(Duration::from_millis(1500));
        let place = usize::try_from(self.world.below(3)).unwrap();
        let others = REPLICAS.into_iter().filter(|id| *id != REPLICAS[place]);
        let own = REPLICAS[place];
        match self.world.below(6) {
            0 | 1 => {
                self.end(place);
                sleep(pause).await;
                self.start(place).await?;
            }
            2 => {
                (0..3).for_each(|place| self.end(place));
                for place in 0..3 {
                    self.start(place).await?;
                }
            }
            3 => self.world.cut(others.flat_map(|other| [(own, other), (other, own)])),
            4 => self.world.cut(others.map(|other| (own, other))),
            _ => self.world.cut(others.map(|other| (other, own))),
        }
        sleep(self.world.within(Duration::from_millis(2500))).await;
        self.world.cut([]);
        sleep(pause).await;
        Ok(())
    }

    /// Cuts the power of all replicas, and restarts all but one. The two must accept a write, whatever they have been through.
    pub(super) async fn restart_without(&self, down: usize) -> Result<(), String> {
        let has_doubt =
            || self.running.lock().unwrap().iter().flatten().any(|replica| replica.is_in_doubt());
        let all_vote = async {
            while has_doubt() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, all_vote).await.map_err(|_| "a replica never votes again")?;
        (0..3).for_each(|place| self.end_with(place, Loss::All));
        for place in (0..3).filter(|place| *place != down) {
            self.start(place).await?;
        }
        let result = self.write(written("restarted", 1, None, Condition::None)).await;
        result.map_err(|error| format!("after a restart without node {}: {error}", REPLICAS[down]))
    }

    /// Transfers the leadership while the leader receives nothing, and reads from that replica after its successor's write.
    pub(super) async fn read_from_former_leader(&self) -> Result<(), String> {
        let key = "transferred";
        self.write(written(key, 1, None, Condition::None)).await?;
        let Some(old) = self.leader()? else { return Ok(()) };
        let running: Vec<_> = self.running.lock().unwrap().iter().flatten().cloned().collect();
        let new = running.iter().find(|replica| replica.id != old.id).unwrap();
        self.world.cut(REPLICAS.map(|other| (other, old.id)));
        old.transfer_to(new).await?;
        sleep(Duration::from_millis(100)).await;
        let write = new.write(written(key, 2, None, Condition::None));
        let is_written = matches!(timeout(Duration::from_secs(1), write).await, Ok(Ok(_)));
        self.world.cut([]);
        match old.read((COLLECTION, key.as_bytes()), false).await {
            Ok(value) if is_written && value.as_deref() != Some(b"2".as_slice()) => {
                Err("a former leader has served a stale read".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Cuts the leader off until another replica has taken a write, and asks it before it can know.
    pub(super) async fn ask_one_that_was_replaced(&self) -> Result<(), String> {
        let Some(old) = self.leader()? else { return Ok(()) };
        let others = REPLICAS.into_iter().filter(|id| *id != old.id);
        self.world.cut(others.flat_map(|other| [(old.id, other), (other, old.id)]));
        let key = "replaced".to_owned();
        let replaced = async {
            loop {
                let running: Vec<_> =
                    self.running.lock().unwrap().iter().flatten().cloned().collect();
                let mut leaders = running.iter().filter(|replica| replica.id != old.id);
                if let Some(new) = leaders.find(|replica| replica.leads_in().is_some()) {
                    let begun = self.history.begin();
                    if new.write(written(&key, 1, None, Condition::None)).await.is_ok() {
                        self.history.answered(&key, begun, Did::Put(1));
                        return;
                    }
                    self.history.unknown(&key, begun, Did::Put(1));
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, replaced).await.map_err(|_| "nobody follows a leader that is cut off")?;
        let begun = self.history.begin();
        let asked = old.write(delete(&key, None));
        let healed = async {
            sleep(self.world.within(Duration::from_millis(300))).await;
            self.world.cut([]);
        };
        let (answer, ()) = tokio::join!(asked, healed);
        match answer {
            Ok(answer) => {
                let existed = answer.kind != WrittenKind::Absent;
                self.history.answered(&key, begun, Did::Deleted(Some(existed)));
            }
            Err(failure) if failure.outcome == Outcome::NotApplied => {}
            Err(_) => self.history.unknown(&key, begun, Did::Deleted(None)),
        }
        Ok(())
    }
}
