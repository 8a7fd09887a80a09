//! The machines of a cluster. Each has a disk and a clock, and runs a real node.

use std::{
    cell::RefCell,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, AtomicU16, Ordering},
    },
    time::Duration,
};

use prkdb::{
    node::{
        self, Config, Machine,
        config::{ArchiveConfig, HttpListen, LocalUsers, SecurityConfig},
    },
    storage::{
        clock::{Clock, SystemClock},
        disk::{
            Disk as _,
            sim::{Calls, Failure, Fault, Loss, Repeat, SimDisk},
        },
    },
};
use prkdb_client::{Client, ClientOptions};
use tokio::time::sleep;

use crate::{
    chance, deadlines, disks, log, membership, network,
    scheduler::{self, Process},
};

/// A clock whose time of day can be set.
#[derive(Debug, Default)]
struct HostClock {
    ahead_ms: AtomicI64,
}

impl Clock for HostClock {
    fn wall_ms(&self) -> i64 {
        SystemClock::new().wall_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        scheduler::now()
    }
}

struct Host {
    config: Config,
    disk: SimDisk,
    clock: Arc<HostClock>,
    starts: u32,
    /// It is no part of the cluster at present.
    is_apart: bool,
    /// It is a standby that has got a vote. Its options still say `--standby`.
    is_promoted: bool,
    /// Its next start has no `--node-id`, if it has `--join`.
    omits_id: bool,
    /// It has started on an empty disk while its clock was wrong.
    has_guessed_time: bool,
    /// Its process, and why the node has ended by itself.
    running: Option<(Process, Arc<OnceLock<String>>)>,
}

impl Host {
    fn new(config: Config, disk: SimDisk) -> Self {
        let clock = Arc::default();
        Self {
            config,
            disk,
            clock,
            starts: 0,
            is_apart: false,
            is_promoted: false,
            omits_id: false,
            has_guessed_time: false,
            running: None,
        }
    }
}

/// All hosts. Their numbers begin at 1, and are the ids of their nodes.
pub(crate) struct Hosts(RefCell<Vec<Host>>);

/// The gRPC port of each host.
static PORTS: [AtomicU16; 256] = [const { AtomicU16::new(9090) }; 256];

pub(crate) fn address(host: u8) -> String {
    network::address(host, PORTS[usize::from(host)].load(Ordering::Relaxed)).to_string()
}

pub(crate) fn kafka_address(host: u8) -> SocketAddr {
    network::address(host, 9092).into()
}

pub(crate) fn http_address(host: u8) -> SocketAddr {
    network::address(host, 9091).into()
}

/// Returns the data directory of every node. No real machine has it.
pub(crate) fn data_dir() -> PathBuf {
    "/simulated".into()
}

/// Returns settings with small limits, so that a short run meets checkpoints, cleaning and snapshots.
fn draw_config() -> Config {
    Config {
        http: HttpListen::Off,
        shards: chance::one_of(&[1, 1, 2]),
        segment_bytes: chance::one_of(&[64 << 10, 256 << 10]),
        checkpoint_bytes: 64 << 10,
        catch_up_bytes: chance::one_of(&[Some(4 << 10), Some(64 << 10), None]),
        replace_after: Duration::from_secs(chance::one_of(&[0, 6, 900])),
        repairs_per_day: 100,
        // The kernel does not know the owners of simulated connections.
        security: SecurityConfig { local_users: LocalUsers::All, ..SecurityConfig::default() },
        ..Config::new(data_dir(), 1 << 30)
    }
}

/// Sets the limits on memory, files and messages to the smallest values that a node accepts.
pub(crate) fn set_smallest_limits(config: &mut Config) {
    config.memory = 32 << 20;
    config.segment_bytes = 64 << 10;
    config.checkpoint_bytes = 64 << 10;
    config.open_segments = Some(1);
    config.max_message = config.max_value + (1 << 20);
}

pub(crate) fn wait_for_sync() {
    scheduler::pause(chance::millis(if chance::one_in(100) { 0..200 } else { 0..4 }));
}

impl Hosts {
    /// Draws a cluster, whose nodes all know each other, or join the first one.
    pub(crate) fn draw(counts: &[u8], archive: Option<ArchiveConfig>) -> Self {
        let (count, mut config) = (chance::one_of(counts), draw_config());
        if let Some(archive) = archive {
            // A point is wrong only if its shards do not fit together.
            (config.shards, config.archive) = (config.shards + 1, archive);
        }
        // With more than five nodes, it matters which of them vote in shard 0.
        let layouts = [if count > 5 { "aaabbcc" } else { "" }, "abcabca", "aaabbcc"];
        let (has_peers, racks) = (chance::one_in(2), chance::one_of(&layouts));
        let peers: Vec<_> = (1..=count).map(|host| (host.into(), address(host))).collect();
        let host = |number: u8| {
            let config = Config {
                node_id: number.into(),
                listen: network::address(number, 9090).into(),
                peers: if has_peers { peers.clone() } else { Vec::new() },
                join: (!has_peers && number > 1).then(|| address(1)),
                rack: racks.chars().skip(usize::from(number) - 1).take(1).collect(),
                ..config.clone()
            };
            Host::new(config, SimDisk::new())
        };
        let Config { shards, replace_after, .. } = config;
        log::note(&format!(
            "{count} nodes, racks '{racks}', {shards} shards, peers: {has_peers}, replaced after {replace_after:?}"
        ));
        Self(RefCell::new((1..=count).map(host).collect()))
    }

    pub(crate) fn all(&self) -> Vec<u8> {
        (1..)
            .zip(self.0.borrow().iter())
            .filter(|(_, host)| !host.is_apart)
            .map(|(number, _)| number)
            .collect()
    }

    /// Leaves these hosts out of [`Hosts::all`], and no others.
    pub(crate) fn set_apart(&self, numbers: &[u8]) {
        (1..)
            .zip(self.0.borrow_mut().iter_mut())
            .for_each(|(number, host)| host.is_apart = numbers.contains(&number));
    }

    /// Starts one more node, which waits for a cluster. Returns its number.
    pub(crate) fn add_standby(&self) -> u8 {
        self.add_node(None)
    }

    /// Starts one more node, which joins through the first one. Returns its number.
    pub(crate) fn add_member(&self) -> u8 {
        self.add_node(Some(address(1)))
    }

    /// Restarts a node at another port.
    pub(crate) fn change_address(&self, number: u8) {
        self.kill(number, None);
        PORTS[usize::from(number)].fetch_add(10, Ordering::Relaxed);
        self.with(number, |host| host.config.listen = address(number).parse().unwrap());
        self.start(number, false);
    }

    /// Starts one more node with `--join`, or else with `--standby`. Returns its number.
    pub(crate) fn add_node(&self, join: Option<String>) -> u8 {
        let number = self.next_number();
        let mut first = self.config(1);
        first.kafka.listen.iter_mut().for_each(|at| *at = kafka_address(number));
        if first.http != HttpListen::Off {
            first.http = HttpListen::At(http_address(number));
        }
        let listen = network::address(number, 9090).into();
        let config = Config {
            node_id: number.into(),
            listen,
            is_standby: join.is_none(),
            peers: Vec::new(),
            join,
            ..first
        };
        self.0.borrow_mut().push(Host::new(config, SimDisk::new()));
        self.start(number, false);
        number
    }

    /// Starts a cluster of one node on a restored disk. Returns the number of its host, which stays apart.
    pub(crate) fn add_restored(&self, disk: SimDisk, node_id: u64) -> u8 {
        let number = self.next_number();
        let config =
            Config { node_id, listen: network::address(number, 9090).into(), ..draw_config() };
        self.0.borrow_mut().push(Host { is_apart: true, ..Host::new(config, disk) });
        self.start(number, false);
        number
    }

    /// Starts a node with the options of another one, on a copy of its disk. Its host stays apart.
    pub(crate) fn add_copy(&self, original: u8, disk: SimDisk) -> u8 {
        let number = self.next_number();
        let config =
            Config { listen: network::address(number, 9090).into(), ..self.config(original) };
        self.0.borrow_mut().push(Host { is_apart: true, ..Host::new(config, disk) });
        self.start(number, false);
        number
    }

    /// Leaves one more host out of [`Hosts::all`].
    pub(crate) fn retire(&self, number: u8) {
        self.with(number, |host| host.is_apart = true);
    }

    /// Returns the number that the next new host gets.
    pub(crate) fn next_number(&self) -> u8 {
        u8::try_from(self.0.borrow().len()).unwrap() + 1
    }

    /// Starts a node of another cluster, with these hosts as `--peers`. Its host stays apart.
    pub(crate) fn add_apart(&self, disk: SimDisk, peers: &[u8]) -> u8 {
        let number = self.next_number();
        let config = Config {
            node_id: number.into(),
            listen: network::address(number, 9090).into(),
            peers: peers.iter().map(|host| ((*host).into(), address(*host))).collect(),
            ..draw_config()
        };
        self.0.borrow_mut().push(Host { is_apart: true, ..Host::new(config, disk) });
        self.start(number, false);
        number
    }

    /// Makes the syncs of a running node slow for some time.
    pub(crate) async fn slow_syncs(&self, number: u8, time: Duration) {
        let disk = self.disk(number);
        disk.before_each_sync(|| scheduler::pause(Duration::from_millis(200)));
        sleep(time).await;
        disk.before_each_sync(wait_for_sync);
    }

    /// Starts a node again on an empty disk, with the options that it had.
    pub(crate) fn wipe(&self, number: u8) {
        self.kill(number, None);
        self.with(number, |host| host.disk = SimDisk::new());
        self.start(number, false);
    }

    /// Changes the options of every node, from its next start on.
    pub(crate) fn configure(&self, change: impl Fn(u8, &mut Config)) {
        (1..)
            .zip(self.0.borrow_mut().iter_mut())
            .for_each(|(number, host)| change(number, &mut host.config));
    }

    /// Returns the disk of a host. This counts as a fault, because the caller may slow, fill or damage it.
    pub(crate) fn disk(&self, number: u8) -> SimDisk {
        deadlines::note_fault();
        self.with(number, |host| host.disk.clone())
    }

    /// Reads the disk of a host, including the changes that are not synced.
    pub(crate) fn read_disk<T>(&self, number: u8, read: impl FnOnce(&SimDisk) -> T) -> T {
        self.with(number, |host| read(&host.disk))
    }

    /// Returns how often a host has started its node.
    pub(crate) fn starts(&self, number: u8) -> u32 {
        self.with(number, |host| host.starts)
    }

    /// Gives a stopped node another disk.
    pub(crate) fn set_disk(&self, number: u8, disk: SimDisk) {
        self.with(number, |host| host.disk = disk);
    }

    /// Returns whether a node has had only a wrong clock to take its time from.
    pub(crate) fn has_guessed_time(&self) -> bool {
        self.0.borrow().iter().any(|host| host.has_guessed_time)
    }

    pub(crate) fn wrong_clocks(&self) -> usize {
        let hosts = self.0.borrow();
        hosts.iter().filter(|host| host.clock.ahead_ms.load(Ordering::Relaxed) != 0).count()
    }

    pub(crate) fn config(&self, number: u8) -> Config {
        self.with(number, |host| host.config.clone())
    }

    pub(crate) fn is_standby(&self, number: u8) -> bool {
        self.with(number, |host| host.config.is_standby && !host.is_promoted)
    }

    pub(crate) fn note_promotion(&self, number: u8) {
        self.with(number, |host| host.is_promoted = true);
    }

    pub(crate) fn has_standby(&self) -> bool {
        self.all().into_iter().any(|host| self.is_standby(host))
    }

    /// Returns what a host has synced.
    pub(crate) fn synced(&self, number: u8) -> SimDisk {
        self.with(number, |host| host.disk.crash_image(Loss::All))
    }

    pub(crate) fn any(&self) -> u8 {
        chance::one_of(&self.all())
    }

    fn with<T>(&self, host: u8, change: impl FnOnce(&mut Host) -> T) -> T {
        change(&mut self.0.borrow_mut()[usize::from(host) - 1])
    }

    /// Starts a node unless it runs. `trusts_log` is `serve --trust-log`.
    pub(crate) fn start(&self, number: u8, trusts_log: bool) {
        self.with(number, |host| {
            if host.running.is_some() {
                return;
            }
            host.starts += 1;
            host.has_guessed_time |= host.clock.ahead_ms.load(Ordering::Relaxed) != 0
                && !host.disk.exists(&data_dir()).unwrap();
            let (process, end) = (Process { host: number, start: host.starts }, Arc::default());
            host.running = Some((process, Arc::clone(&end)));
            network::set_power(number, true);
            host.disk.before_each_sync(wait_for_sync);
            let mut config = Config { trusts_log, ..host.config.clone() };
            if std::mem::take(&mut host.omits_id) && config.join.is_some() {
                config.node_id = 0;
            }
            let machine = Machine { clock: host.clock.clone(), disk: Arc::new(host.disk.clone()) };
            scheduler::spawn(process, move || {
                let process = node::Process::new(|_| Ok(())).on_machine(machine);
                let api = prkdb_http::Settings { is_on: Some(true), names: Vec::new() };
                let ended = prkdb::serve::run_with_api(config, process, |port| {
                    Some(prkdb_http::start(api, port))
                });
                deadlines::note_fault();
                end.set(ended.unwrap_err().to_string()).unwrap();
            });
        });
    }

    /// Kills a node. With a loss, its host loses power, and the disk that much of what was not synced.
    pub(crate) fn kill(&self, number: u8, loss: Option<Loss>) {
        self.with(number, |host| {
            if let Some((process, _)) = host.running.take() {
                scheduler::kill(process);
                membership::note_kill(number);
                network::set_power(number, loss.is_none());
                network::close_all(process);
            }
            host.disk =
                loss.map_or_else(|| host.disk.clone_image(), |loss| host.disk.crash_image(loss));
            disks::check_votes(number, &host.disk);
        });
    }

    /// Starts a node again on an empty disk.
    pub(crate) fn renew(&self, number: u8) {
        self.renew_beside(number, self.all().into_iter().find(|it| *it != number).unwrap());
    }

    /// Leaves `--node-id` out of the next start of a node, which then depends on its address to find its place.
    pub(crate) fn omit_id(&self, number: u8) {
        self.with(number, |host| host.omits_id = true);
    }

    /// As [`Hosts::renew`]. The node joins another one, unless that is among its peers.
    pub(crate) fn renew_beside(&self, number: u8, other: u8) {
        self.kill(number, None);
        self.with(number, |host| {
            (host.disk, host.config.is_standby) = (SimDisk::new(), false);
            if host.config.peers.iter().all(|(id, _)| *id != u64::from(other)) {
                (host.config.peers, host.config.join) = (Vec::new(), Some(address(other)));
            }
        });
        self.start(number, false);
    }

    /// A planted defect: all nodes are killed after some time, and their disks forget everything since now.
    pub(crate) async fn go_back(&self, time: Duration) {
        let earlier: Vec<_> = self.0.borrow().iter().map(|host| host.disk.clone_image()).collect();
        sleep(time).await;
        for (number, disk) in (1..).zip(earlier) {
            self.kill(number, None);
            self.with(number, |host| host.disk = disk);
            self.start(number, false);
        }
    }

    /// Lets one of the next syncs of a host fail.
    pub(crate) fn fail_sync(&self, number: u8) {
        deadlines::note_fault();
        let (calls, nth) = (Calls::DataSyncs, 1 + chance::below(5));
        let fault = Fault { calls, nth, failure: Failure::Io, repeat: Repeat::Once };
        self.with(number, |host| host.disk.fail(fault));
    }

    pub(crate) fn has_failed_sync(&self, number: u8) -> bool {
        self.with(number, |host| host.disk.struck_count() > 0)
    }

    pub(crate) fn freeze(&self, number: u8, time: Duration) {
        if let Some((process, _)) = self.with(number, |host| host.running.clone()) {
            deadlines::note_delay(time);
            scheduler::freeze(process, time);
        }
    }

    pub(crate) fn set_clock(&self, number: u8, ahead_ms: i64) {
        self.with(number, |host| host.clock.ahead_ms.store(ahead_ms, Ordering::Relaxed));
    }

    /// Returns why a node has ended by itself, if it has.
    pub(crate) fn end_of(&self, number: u8) -> Option<String> {
        self.with(number, |host| host.running.as_ref()?.1.get().cloned())
    }

    /// Connects to a node, once.
    pub(crate) async fn try_client_of(host: u8) -> Option<Client> {
        Self::hasty_client_of(host, Duration::from_secs(2)).await
    }

    /// Connects to a node, once. The client repeats no call.
    pub(crate) async fn hasty_client_of(host: u8, timeout: Duration) -> Option<Client> {
        let (options, timeout) = (ClientOptions::at(&address(host)).unwrap(), Some(timeout));
        Client::connect(ClientOptions { retries: 0, timeout, ..options }).await.ok()
    }

    /// Returns a client that knows all nodes, and repeats a call for some time or for ever.
    pub(crate) async fn client(&self, timeout: Option<Duration>) -> Client {
        loop {
            let mut servers: Vec<String> = self.all().into_iter().map(address).collect();
            let first = chance::below(servers.len() as u64);
            servers.rotate_left(first.try_into().unwrap());
            let options = ClientOptions::at(&servers.join(",")).unwrap();
            match Client::connect(ClientOptions { timeout, retries: u32::MAX, ..options }).await {
                Ok(client) => return client,
                Err(_) => sleep(Duration::from_millis(200)).await,
            }
        }
    }
}
