//! Takes all members through the stages of a cleaning, and decides whether each of them is clean.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{
    Client, ClientError,
    wire::{CleanReport, CleanRequest, CleanStage},
};
use tokio::time::Instant;

/// The leaders are asked this often to prepare their shards, because a leader may change while they are asked.
const PREPARATIONS_MAX: usize = 3;

/// A member or a standby.
#[derive(Debug)]
pub struct Member {
    /// Its ID.
    pub id: u64,
    /// Its address; empty for the server of the client.
    pub address: String,
    /// Its client.
    pub client: Client,
}

/// The members of a cluster, and the collections that must be erased.
#[derive(Debug)]
pub struct Cleaning<'a> {
    /// All members, by ID.
    pub members: &'a [Member],
    /// The names of the collections.
    pub collections: &'a [String],
    /// The time limit for the first response to each request.
    pub timeout: Option<Duration>,
}

/// Returns whether a report says that all removable records, and all old values of the named collections, are erased.
pub fn is_clean(report: &CleanReport) -> bool {
    report.obstacles.is_empty() && !report.kept.iter().any(|kept| kept.is_named)
}

impl Cleaning<'_> {
    async fn ask(
        &self,
        member: &Member,
        stage: CleanStage,
        progress: impl FnMut(u64),
    ) -> Result<CleanReport, ClientError> {
        let collections = self.collections.to_vec();
        let request = CleanRequest { stage: stage.into(), collections, node: member.id };
        let client = member.client.with_deadline(self.timeout.map(|time| Instant::now() + time));
        Box::pin(client.clean(&member.address, request, progress)).await
    }

    async fn ask_all(&self, stage: CleanStage) -> Vec<Result<CleanReport, ClientError>> {
        join_all(self.members.iter().map(|member| self.ask(member, stage, |_| {}))).await
    }

    /// Returns for each member the most that it would rewrite. It changes nothing.
    pub async fn estimate(&self) -> Vec<Result<CleanReport, ClientError>> {
        self.ask_all(CleanStage::Unspecified).await
    }

    /// Cleans one member after the other, and returns the report of each. `progress` gets the position of a member, and the
    /// bytes that it has rewritten.
    pub async fn run(&self, progress: impl Fn(usize, u64)) -> Vec<CleanReport> {
        let mut results = self.prepare().await;
        // What a leader finds holds for its followers too.
        let mut kept = Vec::new();
        for found in results.iter().flatten().flat_map(|report| &report.kept) {
            if !kept.contains(found) {
                kept.push(found.clone());
            }
        }
        results.iter_mut().flatten().for_each(|report| report.kept.clone_from(&kept));
        for (position, (member, result)) in self.members.iter().zip(&mut results).enumerate() {
            let Ok(prepared) = result else { continue };
            let swept =
                self.ask(member, CleanStage::Sweep, |bytes| progress(position, bytes)).await;
            *result = swept.map(|swept| combined(std::mem::take(prepared), swept));
        }
        // A member that was cleaned early may have received a copy from one that was cleaned later.
        let checked = results.into_iter().zip(self.estimate().await).map(|(result, now)| {
            let mut report = result.unwrap_or_else(|error| failed(&error));
            if report.obstacles.is_empty() {
                let changed =
                    now.map_or_else(|error| Some(reason(&error)), |now| self.change(&report, &now));
                report.obstacles.extend(changed);
            }
            report
        });
        checked.collect()
    }

    /// Prepares all members, until the leader of each shard has taken part.
    async fn prepare(&self) -> Vec<Result<CleanReport, ClientError>> {
        let mut results = Vec::new();
        for _ in 0..PREPARATIONS_MAX {
            results = self.ask_all(CleanStage::Prepare).await;
            let reports: Vec<_> =
                results.iter().flatten().filter(|it| it.obstacles.is_empty()).collect();
            let prepared: BTreeSet<_> = reports.iter().flat_map(|it| &it.prepared_shards).collect();
            let is_complete =
                reports.iter().all(|it| (0..it.shards).all(|shard| prepared.contains(&shard)));
            // A member that has failed makes the whole command incomplete.
            if is_complete || reports.len() < self.members.len() {
                return results;
            }
        }
        for report in results.iter_mut().flatten() {
            report.obstacles.push("the leader of a shard keeps changing".to_owned());
        }
        results
    }

    /// Returns why the records that a member has erased may be back.
    fn change(&self, before: &CleanReport, now: &CleanReport) -> Option<String> {
        let reason = if !now.members.iter().eq(self.members.iter().map(|member| &member.id)) {
            "the members have changed meanwhile"
        } else if now.state != before.state {
            "the node has restarted, or a replica, a partition or a named collection has changed meanwhile"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }
}

/// Returns the figures of a sweep with the findings of both stages, and the state from before the sweep.
fn combined(prepared: CleanReport, mut swept: CleanReport) -> CleanReport {
    let CleanReport { mut obstacles, mut kept, state, .. } = prepared;
    swept.obstacles.retain(|obstacle| !obstacles.contains(obstacle));
    swept.kept.retain(|collection| !kept.contains(collection));
    obstacles.append(&mut swept.obstacles);
    kept.append(&mut swept.kept);
    CleanReport { obstacles, kept, state, ..swept }
}

fn failed(error: &ClientError) -> CleanReport {
    CleanReport { obstacles: vec![reason(error)], ..CleanReport::default() }
}

/// Says why a node has sent no report. The text must not begin with "clean", as the errors of the client can.
fn reason(error: &ClientError) -> String {
    format!("the request has failed: {error}")
}
