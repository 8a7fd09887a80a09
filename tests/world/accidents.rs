//! The accidents that the safe defaults of a server guard against: reused names, restores, copied directories, emptied nodes
//! and wrong clocks. No acknowledged write may be lost, and no offset under one name may be reused.

use std::{collections::BTreeMap, time::Duration};

use prkdb::storage::{
    dir::{BIRTH, LastRun, StartRequest},
    disk::{
        Disk as _,
        sim::{Loss, SimDisk},
    },
};
use prkdb_client::{Client, ErrorCode, Get, Put, wire};
use tokio::time::{sleep, timeout};

use crate::{
    backups, chance,
    hosts::{self, Hosts},
    log, network, operator,
    run::{Run, assert_soon, refuse_internal},
    second_failure,
};

pub(crate) const SITUATIONS: [&str; 11] = [
    "dropped_names",
    "renamed_names",
    "reset_names",
    "restores",
    "restores_behind_the_backup",
    "old_copies_of_a_member",
    "old_copies_of_an_only_voter",
    "moved_directories",
    "emptied_first_nodes",
    "wrong_clocks_of_all",
    "wrong_clocks_of_one",
];

const KINDS: u64 = 5;
const ACCIDENTS: u64 = 5;
const TIME_MAX: Duration = Duration::from_secs(120);
/// Longer than an election and a first pass of the retention.
const HARM_TIME: Duration = Duration::from_secs(6);
const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
/// A collection whose values last ten days, and the names that collections take in turn.
const AGEING: &str = "ageing";
const NAMES: [&str; 3] = ["first", "second", "third"];

struct Model<'a> {
    run: &'a Run,
    /// The host whose options name no other node.
    first: u8,
    /// How far the correct time is ahead of the simulation's, because of the outages.
    ahead_ms: i64,
    /// The keys of [`AGEING`] that must exist.
    keys: Vec<String>,
    /// The highest offset that each partition has had under each name, in any branch of the history.
    highest: BTreeMap<(&'static str, u32), u64>,
}

pub(crate) async fn live(run: &Run, seed: u64) {
    run.hosts.configure(|_, config| config.shards = 2);
    let mut model =
        Model { run, first: 1, ahead_ms: 0, keys: Vec::new(), highest: BTreeMap::new() };
    model.join_first();
    model.start_all();
    operator::await_healthy(run).await;
    let age_ms = (10 * DAY_MS).cast_unsigned();
    let settings = wire::CollectionSettings {
        partitions: 2,
        ttl_ms: age_ms,
        retention_ms: age_ms,
        ..Default::default()
    };
    model.client().await.create_collection(AGEING, settings).await.unwrap();
    model.write(&NAMES[..2]).await;
    for step in 0..ACCIDENTS {
        let accident = async {
            // The first accident depends on the seed, so that a few seeds have every kind.
            match if step == 0 { seed % KINDS } else { chance::below(KINDS) } {
                0 => Box::pin(model.reuse_name()).await,
                1 => Box::pin(model.restore()).await,
                2 => Box::pin(model.copy()).await,
                3 => Box::pin(model.empty_first_node()).await,
                _ => Box::pin(model.start_with_wrong_clock()).await,
            }
            model.check_keys().await;
            operator::await_healthy(run).await;
            model.write(&NAMES[..2]).await;
        };
        timeout(TIME_MAX, Box::pin(accident)).await.expect("waited in vain until an accident ends");
    }
    second_failure::check(run).await;
}

/// Cuts all links between a host and the other nodes and clients.
fn isolate(host: u8) {
    network::cut((0..=3).flat_map(|other| [(host, other), (other, host)]));
}

impl Model<'_> {
    async fn client(&self) -> Client {
        self.run.hosts.client(None).await
    }

    fn is_alone(&self) -> bool {
        self.run.hosts.all().len() == 1
    }

    fn join_first(&self) {
        self.run.hosts.configure(|host, config| {
            config.peers.clear();
            config.join = (host != self.first).then(|| hosts::address(self.first));
        });
    }

    fn start_all(&self) {
        self.run.hosts.all().into_iter().for_each(|host| self.run.hosts.start(host, false));
    }

    fn set_clocks(&self, error_ms: i64) {
        let hosts = &self.run.hosts;
        hosts.all().into_iter().for_each(|host| hosts.set_clock(host, self.ahead_ms + error_ms));
    }

    /// Stops all nodes for ten minutes.
    fn stop_all(&mut self) {
        self.run.hosts.all().into_iter().for_each(|host| self.run.hosts.kill(host, None));
        self.ahead_ms += 10 * MINUTE_MS;
        self.set_clocks(0);
    }

    /// Writes to [`AGEING`] and to some collections, which it creates if necessary.
    async fn write(&mut self, names: &[&'static str]) {
        let client = self.client().await;
        for name in [AGEING].iter().chain(names) {
            client.ensure_collection(name, chance::one_of(&[1, 2, 3])).await.unwrap();
            for _ in 0..4 {
                let key = chance::below(u64::MAX).to_string();
                let written = client.put(Put::new(*name, key.clone(), "value")).await.unwrap();
                let (partition, offset) = (written.partition, written.offset);
                let before = self.highest.insert((name, partition), offset);
                assert!(
                    before < Some(offset),
                    "an offset is reused in {name}:{partition}: {offset} after {before:?}"
                );
                self.keys.extend((*name == AGEING).then_some(key));
            }
        }
    }

    async fn check_keys(&self) {
        let client = self.client().await;
        for key in &self.keys {
            let read = client.get(Get::new(AGEING, key.clone())).await.unwrap();
            assert!(read.value.is_some(), "the acknowledged key {key} is lost");
        }
    }

    async fn reuse_name(&mut self) {
        let (client, hosts) = (self.client().await, &self.run.hosts);
        let [name, other] = chance::one_of(&[[NAMES[0], NAMES[1]], [NAMES[1], NAMES[0]]]);
        self.write(&[name]).await;
        let kind = chance::one_of(&["dropped_names", "renamed_names", "reset_names"]);
        log::note(&format!("the name {name} is used again: {kind}"));
        self.run.count(kind);
        if kind == "renamed_names" {
            let new_name = format!("renamed-{}", chance::below(u64::MAX));
            client.rename_collection(name, &new_name).await.unwrap();
        } else {
            let reuse_offsets = kind == "reset_names";
            let request = wire::DropCollectionRequest { name: name.into(), reuse_offsets };
            client.drop_collection_with(request).await.unwrap();
            self.highest.retain(|(it, _), _| !reuse_offsets || *it != name);
        }
        if chance::one_in(2) {
            let host = hosts.any();
            hosts.kill(host, Some(Loss::All));
            hosts.start(host, false);
            operator::await_healthy(self.run).await;
        }
        if chance::one_in(3) {
            self.client().await.rename_collection(other, name).await.unwrap();
        }
        self.write(&[name]).await;
    }

    /// Restores a backup without a later collection and some writes, perhaps on machines whose clocks are behind it.
    async fn restore(&mut self) {
        let (client, hosts) = (self.client().await, &self.run.hosts);
        if let Err(error) = client.drop_collection(NAMES[2]).await {
            assert_eq!(error.code(), ErrorCode::CollectionNotFound, "{error}");
        }
        let backup = loop {
            match backups::take(&client, false).await.inspect_err(refuse_internal) {
                Ok(backup) => break backup,
                Err(_) => sleep(Duration::from_millis(200)).await,
            }
        };
        let kept = self.keys.len();
        self.write(&NAMES).await;
        self.keys.truncate(kept);
        self.stop_all();
        self.first = hosts.any();
        self.join_first();
        log::note(&format!("node {} gets a restored backup", self.first));
        self.run.count("restores");
        let (disk, path) = (backup.restore(self.first), hosts::data_dir());
        LastRun { time_ms: backup.time_ms(), is_restored: true }.write(&disk, &path).unwrap();
        StartRequest::Gap.set(&disk, &path, true).unwrap();
        hosts.all().into_iter().for_each(|host| hosts.set_disk(host, SimDisk::new()));
        hosts.set_disk(self.first, disk);
        if chance::one_in(2) {
            self.run.count("restores_behind_the_backup");
            self.set_clocks(-DAY_MS);
            hosts.start(self.first, false);
            sleep(HARM_TIME).await;
            self.set_clocks(0);
        }
        self.start_all();
        operator::await_healthy(self.run).await;
        self.write(&NAMES).await;
    }

    /// Moves all directories, or starts one node on an earlier copy of its own.
    async fn copy(&mut self) {
        let hosts = &self.run.hosts;
        if chance::one_in(4) {
            log::note("all directories are moved, without the file BIRTH");
            self.run.count("moved_directories");
            self.stop_all();
            for host in hosts.all() {
                let moved = hosts.disk(host).copy_files();
                moved.remove(&hosts::data_dir().join(BIRTH)).unwrap();
                hosts.set_disk(host, moved);
            }
            return self.start_all();
        }
        let (host, kept) = (hosts.any(), self.keys.len());
        let copy = hosts.disk(host).copy_files();
        let behind = hosts.all().into_iter().find(|it| *it != host);
        behind.into_iter().for_each(isolate);
        self.write(&[]).await;
        log::note(&format!("node {host} starts on an earlier copy; behind: {behind:?}"));
        self.stop_all();
        network::cut([]);
        hosts.set_disk(host, copy);
        // The copy and the node that has missed the writes are a majority.
        behind.into_iter().chain([host]).for_each(|it| hosts.start(it, false));
        sleep(HARM_TIME).await;
        if let Some(end) = hosts.end_of(host) {
            assert!(self.is_alone() && end.contains("is a copy"), "{end}");
            self.run.count("old_copies_of_an_only_voter");
            self.keys.truncate(kept);
            hosts.kill(host, None);
            hosts.start(host, true);
        } else {
            self.run.count("old_copies_of_a_member");
            self.start_all();
        }
    }

    /// Starts the first node on an empty disk and with a network address, while no member reaches it.
    async fn empty_first_node(&self) {
        let (hosts, first) = (&self.run.hosts, self.first);
        log::note(&format!("node {first} starts on an empty disk"));
        self.run.count("emptied_first_nodes");
        hosts.kill(first, None);
        let disk = hosts.disk(first);
        network::cut(hosts.all().into_iter().map(|host| (host, first)));
        hosts.set_disk(first, SimDisk::new());
        // All hosts of the simulation have loopback addresses, at which an empty node does not wait.
        hosts.configure(|_, config| config.advertise = Some("192.0.2.1:9090".to_owned()));
        hosts.start(first, false);
        hosts.configure(|_, config| config.advertise = None);
        sleep(HARM_TIME).await;
        if let Some(client) = Hosts::try_client_of(first).await {
            let written = client.put(Put::new("default", "key", "value")).await;
            assert!(written.is_err(), "a second cluster has acknowledged a write");
        }
        hosts.kill(first, None);
        network::cut([]);
        if self.is_alone() {
            hosts.set_disk(first, disk);
            return hosts.start(first, false);
        }
        hosts.renew(first);
        operator::await_healthy(self.run).await;
        self.join_first();
    }

    /// Starts one node or all of them with a clock that is far ahead, and corrects it later.
    async fn start_with_wrong_clock(&mut self) {
        let (hosts, error_ms) = (&self.run.hosts, chance::one_of(&[31, 400]) * DAY_MS);
        let wrong = if self.is_alone() || chance::one_in(2) {
            self.run.count("wrong_clocks_of_all");
            self.stop_all();
            hosts.all()
        } else {
            self.run.count("wrong_clocks_of_one");
            vec![hosts.any()]
        };
        log::note(&format!("nodes {wrong:?} start with clocks that are {error_ms} ms ahead"));
        for host in &wrong {
            hosts.kill(*host, None);
            hosts.set_clock(*host, self.ahead_ms + error_ms);
            hosts.start(*host, false);
        }
        sleep(HARM_TIME).await;
        if wrong.len() < hosts.all().len() {
            let takes_over =
                async || self.client().await.transfer_leader(Some(wrong[0].into())).await.is_ok();
            assert_soon("a running member does not confirm the time", takes_over).await;
            self.check_keys().await;
        }
        self.set_clocks(0);
    }
}
