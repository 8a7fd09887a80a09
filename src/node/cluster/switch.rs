//! A planned switch to a standby: it gets a vote, and then the old voters become standbys.
//!
//! The command only changes the roles in shard 0. The reconciler then takes the votes, and transfers the leaderships.

use std::collections::BTreeSet;

use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::{
    Cluster, Survey, Voters,
    changes::refused,
    join::former::{Former, cluster_size},
    lead::eligibility::{check_report, refusal},
};
use crate::{
    Config, archive,
    health::{PROBES_POLL_INTERVAL, PROBES_TIME_MAX},
    outcome::Failure,
    raft::{Change, Member, Replica},
};

fn kafka_listeners(report: &v1::Introduction) -> usize {
    usize::from(!report.kafka_address.is_empty()) + report.further_kafka_addresses.len()
}

/// Refuses if a remaining voter does not reach another voter that is running. The leader itself may reach both.
fn check_links(
    survey: &Survey<'_>,
    rest: &BTreeSet<u64>,
    old: &BTreeSet<u64>,
) -> Result<(), Failure> {
    let is_needed =
        |id: &&u64| (rest.contains(id) || old.contains(id)) && survey.of(**id).is_some();
    for report in rest.iter().filter_map(|id| survey.of(*id)) {
        if let Some(other) = report.links.iter().flat_map(|links| &links.down).find(is_needed) {
            let message = format!("node {} does not reach node {other}", report.node_id);
            return Err(refused(message)
                .with_hint("fix the network between them, and run the command again"));
        }
    }
    Ok(())
}

/// Returns the options of a node that take effect only while it leads.
pub(super) fn write_options(config: &Config) -> v1::WriteOptions {
    v1::WriteOptions {
        max_key: config.max_key as u64,
        max_value: config.max_value as u64,
        max_message: config.max_message as u64,
        kafka_auto_create: config.kafka.auto_create,
        group_expiry_ms: config.group_expiry.as_millis().try_into().unwrap_or(u64::MAX),
    }
}

/// Returns the name and the value of each option, as `serve` accepts them.
fn spell_out(options: v1::WriteOptions) -> [(&'static str, String); 5] {
    [
        ("--max-key", options.max_key.to_string()),
        ("--max-value", options.max_value.to_string()),
        ("--max-message", options.max_message.to_string()),
        ("--kafka-auto-create", if options.kafka_auto_create { "on" } else { "off" }.to_owned()),
        ("--group-expiry", format!("{}s", options.group_expiry_ms / 1000)),
    ]
}

impl Cluster<'_> {
    /// Returns a warning for each option in which a new voter differs from an old one, so that it would treat clients differently.
    pub fn other_write_options(self, new: u64, old: &BTreeSet<u64>) -> Vec<String> {
        let options = |id: u64| self.introduction_of(id)?.write_options.map(spell_out);
        let warnings = options(new).into_iter().flatten().filter_map(|(name, value)| {
            old.iter().find_map(|id| {
                let (_, other) = options(*id)?.into_iter().find(|it| it.0 == name && it.1 != value)?;
                Some(format!(
                    "{name} is {value} on node {new}, but {other} on node {id}: to keep the old behaviour, restart node {new} with that value"
                ))
            })
        });
        warnings.collect()
    }

    /// Promotes a node, and marks others as standbys. It returns before these have lost their votes.
    ///
    /// # Errors
    /// Those of [`Cluster::promote_member`];
    /// [`ErrorCode::MemberRefused`] if the remaining voters could not do the work of the demoted ones.
    pub async fn switch_roles(
        self,
        new: u64,
        old: &BTreeSet<u64>,
        is_dry_run: bool,
    ) -> Result<Voters, Failure> {
        if old.is_empty() || old.contains(&new) {
            let message = format!("a switch to node {new} needs other nodes to demote");
            return Err(Failure::new(ErrorCode::InvalidArgument, message));
        }
        self.node.check_leads(0)?;
        self.check_disks()?;
        // A deposed leader has outdated roles.
        self.node.shard(0)?.read_barrier().await?;
        old.iter().chain([&new]).try_for_each(|id| self.replicas_of(*id).map(drop))?;
        let before = self.voters();
        let mut rest: BTreeSet<u64> = before.iter().copied().chain([new]).collect();
        rest.retain(|id| !old.contains(id) && (*id == new || !self.is_standby(*id)));
        let after = self.with_free_votes(rest.clone(), &(&self.possible_voters() - old));
        let voters = Voters { before, after: after.into_iter().collect() };
        if old.iter().all(|id| self.is_standby(*id)) {
            if voters.before.contains(&new) && !self.is_standby(new) {
                return Ok(voters);
            }
            let message = format!("node {new} would replace no voter: only standbys are demoted");
            return Err(refused(message).with_hint("prkdb member list"));
        }
        self.check_switch(new, old, &rest).await?;
        archive::check_shared(self.node, new).await?;
        self.promote_member(new, is_dry_run).await?;
        if !is_dry_run {
            self.mark_standbys(new, old, &rest).await.map_err(|failure| {
                let message =
                    format!("node {new} votes, but the switch is unfinished: {}", failure.message);
                Failure { message: message.into(), ..failure }
            })?;
        }
        Ok(voters)
    }

    async fn mark_standbys(
        self,
        new: u64,
        old: &BTreeSet<u64>,
        rest: &BTreeSet<u64>,
    ) -> Result<(), Failure> {
        // The catalogue's lock is always taken before `member_changes`.
        let catalog_turn = Former::lock(self.node).await?;
        let _turn = self.take_turn().await?;
        self.check_switch(new, old, rest).await?;
        let voters = self.node.voters_of_shard(0);
        if rest.iter().any(|id| !voters.contains(id) || self.is_standby(*id)) {
            let message = "another command has changed the members".to_owned();
            return Err(refused(message).with_hint("prkdb member list"));
        }
        // Before the mark: in a smaller cluster, replaced voters that have a successor would be expected again.
        let (catalog_turn, members) =
            (catalog_turn.ok_or_else(crate::fence::recovering)?, cluster_size(self.node));
        Former::change(self.node, catalog_turn, |it| it.forget_succeeded(members)).await?;
        info!(nodes = ?old, "nodes are demoted to standbys");
        let marked = |it: &Replica| (it.id, Member { is_standby: true, ..it.member.clone() });
        self.change_record(old, |own| vec![Change::Rename(own.into_iter().map(marked).collect())])
            .await
    }

    /// Refuses a switch after which `rest`, the remaining voters, could not do what the old ones do.
    async fn check_switch(
        self,
        new: u64,
        old: &BTreeSet<u64>,
        rest: &BTreeSet<u64>,
    ) -> Result<(), Failure> {
        if self.node.is_recovering() {
            return Err(crate::fence::recovering());
        }
        if self.node.shards().is_placed() {
            let message = "cannot switch to a standby, because the shards are placed".to_owned();
            return Err(refused(message).with_hint(format!(
                "run prkdb member promote {new}, add a node for each further old one, run prkdb rebalance, and then remove the old nodes"
            )));
        }
        let mut survey = self.survey().await;
        // A node that has just restarted counts as down until its next probe.
        let deadline = Instant::now() + self.node.timeouts().of(PROBES_TIME_MAX);
        while check_links(&survey, rest, old).is_err() && Instant::now() < deadline {
            sleep(PROBES_POLL_INTERVAL).await;
            survey = self.survey().await;
        }
        let Some(report) = survey.of(new) else {
            let message = format!("node {new} does not respond");
            return Err(Failure::new(ErrorCode::NodeUnreachable, message).with_hint(
                "start the node, or repair its links, and run the command again: prkdb status",
            ));
        };
        self.check_successor(report, old)?;
        check_links(&survey, rest, old)?;
        self.check_remaining(&survey, new, rest)
    }

    /// Checks that the new voter can lead, and has the options that clients and the archive depend on.
    fn check_successor(
        self,
        report: &v1::Introduction,
        old: &BTreeSet<u64>,
    ) -> Result<(), Failure> {
        let new = report.node_id;
        let mut shards = self.node.shards().numbers();
        shards
            .try_for_each(|shard| check_report(report, shard, self.node.timeouts()))
            .map_err(|it| refusal(new, it))?;
        if report.disk_total_bytes > 0 && report.disk_free_bytes < self.node.config().segment_bytes
        {
            let message = format!("node {new} does not have the disk space for another segment");
            return Err(refused(message).with_hint(format!("free disk space on node {new}")));
        }
        let has_more = |id: &u64| {
            self.introduction_of(*id)
                .is_some_and(|it| kafka_listeners(&it) > kafka_listeners(report))
        };
        if let Some(id) = old.iter().copied().chain(self.voters()).find(has_more) {
            let message = format!("node {new} lacks a Kafka listener that node {id} has");
            return Err(refused(message).with_hint(format!("restart node {new} with --kafka")));
        }
        archive::check_options(self.node, new, &report.archive.clone().unwrap_or_default()).map_err(
            |message| {
                refused(message).with_hint(format!(
                    "restart node {new} with the archive options of the cluster"
                ))
            },
        )
    }

    /// Checks that most of the remaining voters are available in every shard. The promotion checks the new one.
    fn check_remaining(
        self,
        survey: &Survey<'_>,
        new: u64,
        rest: &BTreeSet<u64>,
    ) -> Result<(), Failure> {
        for mut shard in self.shard_voters(survey) {
            let voting: BTreeSet<u64> = shard.voters.iter().map(|it| it.node).collect();
            shard.voters.extend(rest.difference(&voting).map(|node| v1::ShardVoter {
                node: *node,
                fault: if *node == new { "" } else { "does not vote yet" }.to_owned(),
                unlinked: survey.unlinked(*node),
                ..Default::default()
            }));
            let tally = shard.tally(rest.len(), |node| rest.contains(&node));
            if let Some(shortfall) = tally.shortfall(&format!("of shard {} would be", shard.shard))
                && !bug!(SwitchWithoutQuorum)
            {
                return Err(
                    refused(format!("after the switch, {shortfall}")).with_hint("prkdb status")
                );
            }
        }
        Ok(())
    }
}
