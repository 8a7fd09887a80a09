//! The operator runs `prkdb recover`, and compares its dry runs with what is lost.

use std::{collections::BTreeSet, time::Duration};

use prkdb_client::{ErrorCode, wire};
use tokio::time::sleep;

use super::{Disaster, Fates, STEPS, await_step};
use crate::{
    chance, faults,
    hosts::{self, Hosts},
    kafka_transactions, keys,
    ledger::{self, Place},
    log,
    run::refuse_internal,
    streams,
};

/// Returns whether a warning of a recovery reports the loss of records that are older than the last write of their shard.
fn is_loss(change: &str) -> bool {
    change.contains("begins empty") || change.contains("may be missing")
}

impl Disaster<'_> {
    /// Runs the command until it has succeeded after the last fault, sometimes beside a second operator.
    pub(super) async fn recover_despite_faults(&self, fates: &Fates, seen: usize) {
        let hosts = &self.run.hosts;
        let interrupt = async || {
            let (words, name, _) = chance::one_of(&STEPS);
            let host = await_step(words, seen).await;
            self.run.count(name);
            let struck = match chance::below(4) {
                0 => Vec::new(),
                1 => fates.survivors.clone(),
                _ => vec![chance::one_of(&[host, chance::one_of(&fates.survivors)])],
            };
            log::note(&format!("the command is stopped, and nodes {struck:?} restart"));
            struck
                .iter()
                .for_each(|host| hosts.kill(*host, chance::one_in(2).then(faults::draw_loss)));
            struck
        };
        let second = async {
            if chance::one_in(3) {
                self.recover(fates).await;
            }
            std::future::pending::<()>().await;
        };
        let struck = tokio::select! {
            biased;
            struck = interrupt() => struck,
            () = self.recover(fates) => return,
            () = second => return,
        };
        sleep(chance::millis(0..1000)).await;
        struck.into_iter().for_each(|host| hosts.start(host, false));
        self.recover(fates).await;
    }

    /// Runs the command at one survivor after the other, and follows its hints, until it succeeds.
    async fn recover(&self, fates: &Fates) {
        let lost = fates.lost.iter().map(|host| u64::from(*host)).collect();
        let mut asks = wire::RecoverRequest { lost, dry_run: true, ..Default::default() };
        loop {
            let host = chance::one_of(&fates.survivors);
            let Some(client) = Hosts::hasty_client_of(host, Duration::from_secs(10)).await else {
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            match client.recover(asks.clone()).await {
                Ok(plan) if asks.dry_run => {
                    (asks.dry_run, asks.cluster_id) = (false, plan.cluster_id.clone());
                    self.check_sources(&plan);
                    if let Some(archived) = &self.run.archived {
                        archived.check_advice(&plan.changes).await;
                    }
                    self.plans.borrow_mut().push(plan);
                }
                Ok(done) => {
                    self.run.count_up("changes", done.changes.len());
                    let plans = self.plans.borrow();
                    for loss in done.changes.iter().filter(|it| is_loss(it)) {
                        assert!(
                            plans.iter().any(|plan| plan.changes.contains(loss)),
                            "no dry run has reported this loss: {loss}"
                        );
                    }
                    return log::note(&format!("the recovery has ended: {done:?}"));
                }
                Err(error) => {
                    let said = error.to_string();
                    log::note(&format!("the operator is told: {said}"));
                    refuse_internal(&error);
                    let shard = error.hint().and_then(|hint| hint.rsplit_once("--give-up "));
                    if let Some((_, shard)) = shard {
                        assert_eq!(error.code(), ErrorCode::MemberRefused);
                        asks.give_up.push(shard.parse().unwrap());
                        asks.dry_run = true;
                    }
                    if error.hint().is_some_and(|hint| hint.contains("--ignore-archive")) {
                        self.run.count("refused_for_the_archive");
                        assert!(!fates.are_up_to_date, "the survivors were up to date: {said}");
                        (asks.ignore_archive, asks.dry_run) = (true, true);
                    }
                    self.renew_strays(fates);
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }

    /// Checks that the first plan continues each shard from a survivor that has all writes that any survivor has.
    fn check_sources(&self, plan: &wire::RecoverReply) {
        if self.lags_first.is_none() || !self.plans.borrow().is_empty() {
            return;
        }
        let held = self.held.borrow();
        for shard in plan.shards.iter().filter(|it| !it.is_given_up) {
            let disk = self.run.hosts.disk(shard.from.try_into().unwrap()).clone_image();
            let present = ledger::writes_on(&disk, &hosts::data_dir());
            let missing = held.difference(&present).find(|(of, _)| *of == shard.shard);
            assert_eq!(missing, None, "the plan does not choose the newest log: {shard:?}");
        }
    }

    /// An empty node can join the lost nodes when they return, and is then shut out with them. Its hint is to empty it again.
    fn renew_strays(&self, fates: &Fates) {
        let hosts = &self.run.hosts;
        for host in &fates.emptied {
            if let Some(end) = hosts.end_of(*host).filter(|end| end.contains("was declared lost")) {
                log::note(&format!("node {host} gets an empty disk: {end}"));
                hosts.renew_beside(*host, fates.survivors[0]);
            }
        }
    }

    /// Checks that a dry run has reported the partition of each acknowledged write and Kafka transaction that is lost.
    pub(super) fn check_losses(&self, fates: &Fates, found: &BTreeSet<u64>, torn: &BTreeSet<i32>) {
        let (acknowledged, plans) = (self.ledger.acknowledged.borrow(), self.plans.borrow());
        let lost =
            acknowledged.iter().filter(|(it, _)| !found.contains(it)).map(
                |(_, place)| match place {
                    Place::Event { partition, .. } => {
                        format!("{}:{partition}", streams::COLLECTION)
                    }
                    // A lost split may have changed the partition of a key.
                    Place::Key(_) => format!("{}:", keys::COLLECTION),
                },
            );
        let torn =
            torn.iter().map(|partition| format!("{}:{partition}", kafka_transactions::TOPIC));
        for name in lost.chain(torn) {
            let mut reported = plans.iter().flat_map(|plan| {
                plan.shards.iter().flat_map(|shard| &shard.partitions).chain(&plan.changes)
            });
            assert!(
                reported.any(|text| text.contains(&name)),
                "a write to {name} is lost, and no dry run has reported that: {plans:?}"
            );
            assert!(!fates.are_up_to_date, "a write to {name} is lost, which the survivors had");
            self.run.count("lost");
        }
        let mut losses = plans.iter().flat_map(|plan| &plan.changes).filter(|it| is_loss(it));
        if fates.are_up_to_date {
            assert_eq!(losses.next(), None, "the survivors were up to date");
            self.run.count("up_to_date");
        }
    }
}
