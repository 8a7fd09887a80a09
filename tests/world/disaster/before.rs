//! What happens before the loss: writes, splits and moves, during which the later survivors fall behind.

use std::time::Duration;

use prkdb::storage::disk::Disk as _;
use tokio::time::{sleep, timeout};

use super::{Disaster, Fates};
use crate::{chance, hosts, keys, log, network, run::refuse_internal, streams};

impl Disaster<'_> {
    /// Writes, splits and moves, while the later survivors may fall behind. Returns who is to survive.
    pub(super) async fn work_and_lose(&self, replicas: u32) -> Fates {
        let (hosts, mut fates) = (&self.run.hosts, Fates::default());
        let mut all = hosts.all();
        let left = chance::one_of(&[1, 1, 2, 2, all.len() - 2]).min(all.len() - 2);
        let left = if self.lags_first.is_some() { 2 } else { left };
        if hosts.has_standby() && chance::one_in(2) {
            fates.survivors.extend(all.pop());
        }
        while fates.survivors.len() < left {
            fates.survivors.push(all.remove(chance::below(all.len() as u64).try_into().unwrap()));
        }
        (fates.emptied, fates.lost) = all.into_iter().partition(|_| chance::one_in(6));
        fates.is_standby_emptied = fates.emptied.iter().any(|host| hosts.is_standby(*host));
        fates.are_up_to_date = replicas == 0 && self.lags_first.is_none() && chance::one_in(3);
        fates.are_lost_running =
            !fates.lost.is_empty() && !fates.are_up_to_date && chance::one_in(3);
        let (all, mut links) = (hosts.all(), Vec::new());
        if let Some(index) = self.lags_first {
            fates.survivors.sort_unstable();
            self.isolate(fates.survivors[index], &mut links);
            self.write_some(&hosts.client(None).await).await;
            self.run.count("different_logs");
        }
        let late = async {
            sleep(chance::millis(0..2500)).await;
            let client = hosts.client(Some(Duration::from_secs(1))).await;
            let _failed = self.write_late(&client).await.inspect_err(refuse_internal);
        };
        let working = async {
            tokio::join!(
                self.ledger.work(self.run, &all),
                self.ledger.work(self.run, &all),
                self.transactions.work(self.run),
                self.reshape(),
                late,
                self.run.write_chains(0),
                self.fall_behind(if fates.are_up_to_date { &[] } else { &fates.survivors }, links)
            )
        };
        let _over = timeout(chance::millis(500..4000), Box::pin(working)).await;
        all.iter().for_each(|host| hosts.disk(*host).set_capacity(None));
        if fates.are_up_to_date {
            sleep(Duration::from_secs(3)).await;
        }
        fates
    }

    /// Stops the logs of some hosts at different moments, by a network partition or a full disk.
    async fn fall_behind(&self, survivors: &[u8], mut links: Vec<(u8, u8)>) {
        let hosts = &self.run.hosts;
        for host in survivors.iter().copied() {
            sleep(chance::millis(0..2000)).await;
            if chance::one_in(4) {
                log::note(&format!("the operator fills the disk of node {host}"));
                self.run.count("full_disks");
                // The second time takes the reserve that the node has released.
                for _ in 0..2 {
                    let space = hosts.disk(host).space(&hosts::data_dir()).unwrap();
                    hosts.disk(host).set_capacity(Some(space.total - space.free));
                    sleep(chance::millis(0..600)).await;
                }
            } else {
                self.isolate(host, &mut links);
            }
        }
    }

    /// Partitions a host from all others and from the clients. `links` has the links that are cut.
    fn isolate(&self, host: u8, links: &mut Vec<(u8, u8)>) {
        log::note(&format!("node {host} falls behind"));
        let others = self.run.hosts.all().into_iter().chain([0]);
        links.extend(others.flat_map(|other| [(host, other), (other, host)]));
        network::cut(links.iter().copied());
    }

    /// Splits the first range, and moves each other partition at most once.
    async fn reshape(&self) {
        let client = self.run.hosts.client(Some(Duration::from_secs(1))).await;
        let Ok(list) = client.describe_shards().await else { return };
        let shards: Vec<u32> = list.shards.iter().skip(1).map(|it| it.shard).collect();
        for name in [keys::COLLECTION, streams::COLLECTION] {
            let Ok(described) = client.describe_collection(name).await else { return };
            let places = described.partitions.iter().filter_map(|it| it.place.as_ref());
            self.sources
                .borrow_mut()
                .extend((0..).zip(places).map(|(number, place)| ((name, number), place.shard)));
        }
        let of_parent = self.sources.borrow()[&(keys::COLLECTION, 0)];
        self.sources.borrow_mut().insert((keys::COLLECTION, 2), of_parent);
        let mut steps = vec![
            (keys::COLLECTION, 0),
            (keys::COLLECTION, 1),
            (streams::COLLECTION, 0),
            (streams::COLLECTION, 1),
        ];
        while !steps.is_empty() {
            sleep(chance::millis(0..700)).await;
            let done = match steps.remove(chance::below(steps.len() as u64).try_into().unwrap()) {
                (keys::COLLECTION, 0) => {
                    client.split_partition(keys::COLLECTION, 0, Some(b"b")).await.map(drop)
                }
                (name, number) => {
                    client.move_partition(name, number, chance::one_of(&shards)).await.map(drop)
                }
            };
            let _refused = done.inspect_err(refuse_internal);
        }
    }
}
