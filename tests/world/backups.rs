//! Backups that are taken under faults, and restored to a simulated disk after the run.

use std::{cell::RefCell, io::IoSlice, time::Duration};

use prkdb::storage::{
    self,
    clock::{SeededRng, SystemClock},
    dir::{DataDir, Kind, ReplicaDir, Wanted},
    disk::{
        Disk as _,
        sim::{Loss, SimDisk},
    },
};
use prkdb_client::{
    Client, ClientError, ClientOptions, Consistency, Get,
    wire::BackupRequest,
    wire::backup_reply::{Begin, Message},
};
use tokio::time::{sleep, timeout};

use crate::{
    chance,
    groups::{self, Groups, Offsets},
    hosts::{self, Hosts},
    kafka_transactions::{self, KafkaTransactions, Numbers},
    log,
    run::{Run, assert_soon, refuse_internal},
    streams::{self, Records, Streams},
    table::{self, Counters, Table},
    transfers,
};

/// A stale backup waits a second for each node that is silent, and for each replica that is behind.
const STALE_TIME_MAX: Duration = Duration::from_secs(6);

/// The clients whose acknowledged writes a backup must have.
pub(crate) struct Sources<'a> {
    pub(crate) streams: &'a Streams,
    pub(crate) groups: &'a Groups,
    pub(crate) transactions: &'a KafkaTransactions,
    pub(crate) table: &'a Table,
}

/// What they had been told when a backup began.
struct Promised {
    records: Records,
    offsets: Offsets,
    transactions: Numbers,
    /// The transactions whose commit was requested before the backup ended.
    requested: Numbers,
    counters: Counters,
}

pub(crate) struct Backup {
    begin: Begin,
    /// The shard, the name and the bytes of each file.
    files: Vec<(u32, String, Vec<u8>)>,
}

#[derive(Default)]
pub(crate) struct Backups {
    /// One of the backups, drawn evenly.
    drawn: RefCell<Option<(Backup, Promised)>>,
    stale: RefCell<Option<Backup>>,
}

pub(crate) async fn take(client: &Client, is_stale: bool) -> Result<Backup, ClientError> {
    let request = BackupRequest { is_stale, skips_lost_shards: false };
    let mut stream = client.backup_with(request).await?;
    let mut backup = Backup { begin: Begin::default(), files: Vec::new() };
    loop {
        match stream.next().await?.expect("a backup is cut short without an error") {
            Message::Begin(begin) => backup.begin = begin,
            Message::File(file) => backup.files.push((file.shard, file.name, Vec::new())),
            Message::Data(data) => backup.files.last_mut().unwrap().2.extend_from_slice(&data),
            Message::End(_) => return Ok(backup),
        }
    }
}

impl Backup {
    pub(crate) fn time_ms(&self) -> i64 {
        self.begin.created_ms
    }

    /// Writes a data directory for a host, as `backup restore` does.
    pub(crate) fn restore(&self, host: u8) -> SimDisk {
        let (disk, data_dir) = (SimDisk::new(), hosts::data_dir());
        let wanted = Wanted { kind: Kind::Node, node_id: host.into(), cluster_id: None };
        let mut rng = SeededRng::new(chance::below(u64::MAX));
        let dir = DataDir::open(&disk, &data_dir, &wanted, &SystemClock::new(), &mut rng).unwrap();
        let clusters =
            (self.begin.cluster_id.as_ref().try_into().unwrap(), dir.identity().cluster_id.0);
        for shard in self.begin.shards.iter().map(|it| it.shard) {
            let folder = ReplicaDir::first(&data_dir, shard);
            disk.create_dir(folder.path()).unwrap();
            for (_, name, bytes) in self.files.iter().filter(|file| file.0 == shard) {
                let path = folder.path().join(name);
                let file = disk.create(&path).unwrap();
                file.write_at(0, &[IoSlice::new(bytes)]).unwrap();
                file.sync_all().unwrap();
                storage::adopt(&disk, &path, shard, clusters).unwrap();
            }
            disk.sync_dir(folder.path()).unwrap();
        }
        disk.sync_dir(&data_dir).unwrap();
        disk.crash_image(Loss::All)
    }
}

async fn serves(host: u8) -> bool {
    let Some(client) = Hosts::try_client_of(host).await else { return false };
    client.get(Get::new("default", "health")).await.is_ok()
}

/// Waits until the nodes of a restored cluster serve, and connects to the first.
async fn await_restored(run: &Run, hosts: &[u8]) -> Client {
    for host in hosts {
        assert_soon("a restored node does not serve", async || {
            let end = hosts.iter().find_map(|host| run.hosts.end_of(*host));
            assert_eq!(end, None, "a node of a restored cluster has ended");
            serves(*host).await
        })
        .await;
    }
    let options = ClientOptions::at(&hosts::address(hosts[0])).unwrap();
    let client = Client::connect(ClientOptions { timeout: None, retries: u32::MAX, ..options })
        .await
        .unwrap();
    client.describe_collection(streams::COLLECTION).await.expect("a restored cluster is empty");
    client
}

/// Starts three nodes. The second has the backup, and opens it slowly.
async fn start_three(run: &Run, backup: &Backup) -> Vec<u8> {
    let first = run.hosts.next_number();
    let all = vec![first, first + 1, first + 2];
    for disk in [SimDisk::new(), backup.restore(all[1]), SimDisk::new()] {
        run.hosts.add_apart(disk, &all);
    }
    run.hosts.slow_syncs(all[1], Duration::from_secs(1)).await;
    all
}

fn start_one(run: &Run, backup: &Backup) -> Vec<u8> {
    vec![run.hosts.add_apart(backup.restore(run.hosts.next_number()), &[])]
}

/// Gives a single node a standby, and then an empty disk. It must not begin an empty cluster beside the standby's data.
async fn lose_beside_standby(run: &Run, client: &Client, host: u8) {
    let standby = run.hosts.add_standby();
    sleep(Duration::from_millis(200)).await;
    client.start_replication(&hosts::address(standby), false).await.unwrap();
    while !serves(standby).await {
        sleep(Duration::from_millis(100)).await;
    }
    log::note(&format!("node {host} gets an empty disk beside its standby"));
    run.hosts.kill(host, None);
    // The standby finds out that the node is down.
    sleep(Duration::from_secs(3)).await;
    run.hosts.wipe(host);
    sleep(Duration::from_secs(2)).await;
    assert!(!serves(host).await, "an empty cluster has begun beside a standby with data");
}

impl Backups {
    /// Takes backups until the run ends.
    pub(crate) async fn work(&self, run: &Run, sources: Sources<'_>) {
        let client = run.hosts.client(Some(Duration::from_secs(5))).await;
        while !run.is_ending() {
            sleep(chance::millis(1000..5000)).await;
            let mut promised = Promised {
                records: sources.streams.acknowledged(),
                offsets: sources.groups.committed(),
                transactions: sources.transactions.committed(),
                requested: Numbers::new(),
                counters: sources.table.acknowledged(),
            };
            if let Ok(backup) = take(&client, false).await.inspect_err(refuse_internal) {
                run.count("backups");
                promised.requested = sources.transactions.requested();
                if chance::one_in(run.counted("backups") as u64) {
                    log::note("this backup is kept");
                    self.drawn.replace(Some((backup, promised)));
                }
            }
        }
    }

    /// Takes a stale backup through a node that has just returned, as soon as the node gives one.
    pub(crate) async fn take_stale(&self, run: &Run, host: u8) {
        let taking = async {
            loop {
                if let Some(client) = Hosts::hasty_client_of(host, STALE_TIME_MAX).await
                    && let Ok(backup) = take(&client, true).await.inspect_err(refuse_internal)
                {
                    log::note(&format!("node {host} has given a stale backup"));
                    run.count("stale_backups");
                    return backup;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        self.stale.replace(timeout(STALE_TIME_MAX, Box::pin(taking)).await.ok());
    }

    /// Stops the cluster, and checks what nodes serve on the kept backups.
    pub(crate) async fn check(&self, run: &Run) {
        let stop = |hosts: &[u8]| hosts.iter().for_each(|host| run.hosts.kill(*host, None));
        stop(&run.hosts.all());
        if let Some((backup, promised)) = self.drawn.take() {
            log::note("a backup is restored");
            let hosts = if chance::one_in(2) {
                start_three(run, &backup).await
            } else {
                start_one(run, &backup)
            };
            let client = await_restored(run, &hosts).await;
            streams::check_restored(&client, &promised.records).await;
            groups::check_restored(&client, &promised.offsets).await;
            transfers::check_counts(&client).await;
            let found = kafka_transactions::read_all(&client, &promised.transactions).await;
            let uncommitted = found.difference(&promised.requested).next();
            assert_eq!(uncommitted, None, "a restored backup has an uncommitted transaction");
            table::scan(&client, Consistency::Linearizable, &promised.counters).await.unwrap();
            if let [host] = *hosts {
                lose_beside_standby(run, &client, host).await;
            }
            stop(&[hosts, run.hosts.all()].concat());
        }
        if let Some(backup) = self.stale.take() {
            log::note("the stale backup is restored");
            let client = await_restored(run, &start_one(run, &backup)).await;
            transfers::audit(&client).await.unwrap();
            table::scan(&client, Consistency::Linearizable, &Counters::new()).await.unwrap();
        }
    }
}
