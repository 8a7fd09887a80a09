//! Periodic work of the coordinator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{Coordinator, Live, balance, lock, store, term};
use crate::{Node, outcome::Failure};

/// Interval of checks for added partitions and new leaders.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a failed write is tried again.
const AGAIN: Duration = Duration::from_millis(500);

impl Coordinator {
    /// Removes members whose deadline has passed, and assigns added partitions. Takes over groups that this node
    /// coordinates now, and drops those that another node coordinates. Never returns.
    pub async fn watch(&self, node: &Arc<Node>) {
        let (mut seen, mut led) = (node.catalog(), BTreeMap::new());
        loop {
            let now = Instant::now();
            let mut next = now + CHECK_INTERVAL;
            let terms = store::terms(node);
            if terms != led {
                match self.take_over(node).await {
                    Ok(()) => led = terms,
                    Err(failure) => tracing::debug!(%failure, "cannot load groups yet"),
                }
            }
            let groups: Vec<(String, Arc<Live>)> = lock(&self.groups)
                .iter()
                .map(|(name, live)| (name.clone(), Arc::clone(live)))
                .collect();
            let catalog = node.catalog();
            let is_changed = !Arc::ptr_eq(&catalog, &seen);
            seen = catalog;
            for (name, live) in groups {
                let term = term(node, &name).unwrap_or_default();
                if term == 0 {
                    // Another node leads the shard: end the streams, so that the members join there.
                    lock(&self.groups).retain(|_, known| !Arc::ptr_eq(known, &live));
                    continue;
                }
                let (known, lapse) = {
                    let present = lock(&live.present);
                    (present.term, present.attendance.next_lapse())
                };
                let is_same = known == term && !is_changed;
                if let Some(lapse) = lapse.filter(|lapse| is_same && *lapse > now) {
                    next = next.min(lapse);
                    continue;
                }
                if let Err(failure) = self.tend(node, &name).await {
                    tracing::debug!(group = name, %failure, "cannot check the members of a group yet");
                    next = next.min(now + AGAIN);
                }
            }
            tokio::select! {
                () = sleep_until(next) => {}
                () = self.is_sooner.notified() => {}
            }
        }
    }

    /// Starts a session for the members of all groups that this node coordinates now.
    async fn take_over(&self, node: &Arc<Node>) -> Result<(), Failure> {
        for name in store::active(node).await? {
            self.enter(node, &name).await?;
        }
        Ok(())
    }

    async fn tend(&self, node: &Arc<Node>, group: &str) -> Result<(), Failure> {
        let (live, _turn) = self.enter(node, group).await?;
        let balanced = balance(node, group, &live, |_| {}).await;
        // A group without members needs no upkeep.
        if lock(&live.present).attendance.next_lapse().is_none() {
            lock(&self.groups).remove(group);
            return Ok(());
        }
        balanced
    }
}
