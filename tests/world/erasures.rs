//! `prkdb clean` and the periodic sweep, among writes, faults, repairs, splits, moves and Kafka transactions. Each value has a text
//! of its own. After a success, no member's disk has a value that was removable when the command began.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use prkdb::{
    commands::clean::stages::{Cleaning, Member, is_clean},
    storage::disk::{Access, Disk as _, sim::SimDisk},
};
use prkdb_client::{Client, Delete, Get, Put, wire};
use tokio::time::{sleep, timeout};

use crate::{
    chance, faults,
    hosts::{self, Hosts},
    kafka_transactions::KafkaTransactions,
    keys, log, network,
    operator::{self, Operator},
    run::{HEALING_TIME_MAX, Run, assert_soon, refuse_internal},
    second_failure,
};

pub(crate) const SITUATIONS: [&str; 6] = [
    "cleanings_among_faults",
    "incomplete_cleanings",
    "erased_values",
    "late_followers",
    "periodic_sweeps",
    "standbys",
];

const MARK: &str = "private-";
const FAULTS_TIME: Duration = Duration::from_secs(15);
/// The command may wait for a minute in each stage and at each node.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(600);
const CLEAN_EVERY: Duration = Duration::from_secs(8);
/// A collection that the key index compacts. The operator splits and moves [`keys::COLLECTION`], whose records are marked then.
const PLAIN: &str = "plain";

#[derive(Default)]
struct Values {
    count: Cell<u64>,
    /// The value of each key whose last write was acknowledged.
    current: RefCell<BTreeMap<(&'static str, String), Option<u64>>>,
    /// The keys of which a write had an unknown outcome. They are not used again.
    unknown: RefCell<BTreeSet<(&'static str, String)>>,
    removable: RefCell<BTreeSet<u64>>,
}

fn text(number: u64) -> String {
    format!("{MARK}{number:06}")
}

/// Returns the values in the files below a path.
fn values_in(disk: &SimDisk, path: &Path) -> BTreeSet<u64> {
    if let Ok(names) = disk.list(path) {
        return names.iter().flat_map(|name| values_in(disk, &path.join(name))).collect();
    }
    let Ok(file) = disk.open(path, Access::Read) else { return BTreeSet::new() };
    let mut bytes = vec![0; file.len().unwrap().try_into().unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    // Most of a prepared segment is zero.
    let used = bytes.chunks(4096).rposition(|page| *page != [0; 4096]).map_or(0, |last| last + 1);
    bytes.truncate(used * 4096);
    let text = String::from_utf8_lossy(&bytes);
    text.split(MARK).skip(1).filter_map(|rest| rest.get(..6)?.parse().ok()).collect()
}

/// Deletes the files that a start after a power cut has set aside, as the command asks.
fn delete_quarantined(disk: &SimDisk, path: &Path) {
    if path.to_string_lossy().contains(".quarantine-") {
        disk.remove(path).ok();
    }
    for name in disk.list(path).unwrap_or_default() {
        delete_quarantined(disk, &path.join(name));
    }
}

fn left_on(run: &Run, host: u8, wanted: &BTreeSet<u64>) -> BTreeSet<u64> {
    &values_in(&run.hosts.disk(host).clone_image(), &hosts::data_dir()) & wanted
}

impl Values {
    fn next(&self) -> u64 {
        self.count.replace(self.count.get() + 1)
    }

    async fn write(&self, client: &Client, place: (&'static str, String), deletes: bool) {
        if self.unknown.borrow().contains(&place) {
            return;
        }
        let (name, key, value) = (place.0, place.1.clone(), (!deletes).then(|| self.next()));
        let written = match value {
            Some(number) => client.put(Put::new(name, key, text(number))).await.map(drop),
            None => client.delete(Delete::new(name, key)).await.map(drop),
        };
        if written.inspect_err(refuse_internal).is_ok() {
            let before = self.current.borrow_mut().insert(place, value);
            self.removable.borrow_mut().extend(before.flatten());
        } else {
            self.current.borrow_mut().remove(&place);
            self.unknown.borrow_mut().insert(place);
        }
    }

    async fn drop_collection(&self, client: &Client) {
        let number = self.next();
        let name = format!("dropped-{number}");
        let steps = async {
            client.ensure_collection(&name, 1).await?;
            client.put(Put::new(name.clone(), "key", text(number))).await?;
            client.drop_collection(&name).await
        };
        if steps.await.inspect_err(refuse_internal).is_ok() {
            self.removable.borrow_mut().insert(number);
        }
    }

    async fn work(&self, run: &Run) {
        let client = run.hosts.client(None).await;
        while !run.is_ending() {
            let key = format!("{}{}", chance::one_of(&keys::LETTERS), chance::below(6));
            let name = chance::one_of(&[PLAIN, keys::COLLECTION]);
            match chance::below(30) {
                0 => Box::pin(self.drop_collection(&client)).await,
                kind => Box::pin(self.write(&client, (name, key), kind < 8)).await,
            }
            sleep(chance::millis(0..120)).await;
        }
    }

    async fn check(&self, client: &Client) {
        let current = self.current.borrow().clone();
        for ((name, key), value) in current {
            let found = client.get(Get::new(name, key.clone())).await.unwrap().value;
            let found = found.map(|it| String::from_utf8(it.value.to_vec()).unwrap());
            assert_eq!(found, value.map(text), "the acknowledged value of {name} {key} is lost");
        }
    }

    /// Connects to the members, as the command does.
    async fn members(run: &Run) -> Option<Vec<Member>> {
        let mut members = Vec::new();
        for node in Hosts::try_client_of(run.hosts.any()).await?.status().await.ok()?.nodes {
            let client = Hosts::try_client_of(node.id.try_into().ok()?).await?;
            members.push(Member { id: node.id, address: node.address, client });
        }
        Some(members)
    }

    /// Runs the command, and checks the disks if it succeeds. Returns whether it has.
    async fn clean(&self, run: &Run, members: &[Member]) -> bool {
        let wanted = self.removable.borrow().clone();
        let (collections, time) =
            ([PLAIN.to_owned(), keys::COLLECTION.to_owned()], Duration::from_secs(10));
        let cleaning = Cleaning { members, collections: &collections, timeout: Some(time) };
        log::note("the operator runs: clean");
        let reports = timeout(COMMAND_TIME_MAX, Box::pin(cleaning.run(|_, _| {}))).await;
        let reports = reports.expect("waited in vain until clean ends");
        if !reports.iter().all(is_clean) {
            log::note(&format!("clean is incomplete: {reports:?}"));
            run.count("incomplete_cleanings");
            for host in run.hosts.all() {
                delete_quarantined(&run.hosts.disk(host), &hosts::data_dir());
            }
            return false;
        }
        for host in members.iter().map(|member| u8::try_from(member.id).unwrap()) {
            let left = left_on(run, host, &wanted);
            assert!(
                left.is_empty(),
                "clean has succeeded, and node {host} has the values {left:?}"
            );
        }
        run.count_up("erased_values", wanted.len());
        true
    }

    async fn clean_repeatedly(&self, run: &Run) {
        while !run.is_ending() {
            sleep(chance::millis(0..1500)).await;
            if let Some(members) = Self::members(run).await
                && self.clean(run, &members).await
            {
                run.count("cleanings_among_faults");
            }
        }
    }

    /// Cleans a healthy cluster. The node that is cleaned first has not received the last writes yet, unless it leads.
    async fn clean_with_late_follower(&self, run: &Run) {
        let (client, members) = (run.hosts.client(None).await, Self::members(run).await.unwrap());
        let others: Vec<u8> = run.hosts.all().into_iter().filter(|host| *host != 1).collect();
        if others.len() > 1 {
            operator::drain_for_a_while(run, 1).await.inspect_err(refuse_internal).ok();
            network::slow_down(
                others.iter().map(|other| ((*other, 1), Duration::from_millis(150))),
            );
            run.count("late_followers");
        }
        for deletes in [false, true] {
            self.write(&client, (PLAIN, "last".to_owned()), deletes).await;
        }
        let is_clean = self.clean(run, &members).await;
        network::slow_down([]);
        let repeated = async || self.clean(run, &members).await;
        if !is_clean {
            assert_soon("clean does not succeed in a healthy cluster", repeated).await;
        }
    }

    async fn await_periodic_sweep(&self, run: &Run) {
        let client = run.hosts.client(None).await;
        let wanted = BTreeSet::from([self.count.get()]);
        for deletes in [false, true] {
            self.write(&client, (PLAIN, "periodic".to_owned()), deletes).await;
        }
        sleep(CLEAN_EVERY + Duration::from_secs(3)).await;
        for host in run.hosts.all() {
            assert!(left_on(run, host, &wanted).is_empty(), "node {host} has not swept in time");
        }
        run.count("periodic_sweeps");
    }
}

async fn set_up(run: &Run, has_timer: bool) {
    run.hosts.configure(|host, config| {
        config.kafka.listen = vec![hosts::kafka_address(host)];
        config.clean_every = if has_timer { CLEAN_EVERY } else { config.clean_every };
    });
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    operator::await_healthy(run).await;
    operator::create_collections(run).await;
    let client = run.hosts.client(None).await;
    let cleanup = wire::Cleanup::Compact.into();
    let settings = wire::CollectionSettings { partitions: 2, cleanup, ..Default::default() };
    client.create_collection(PLAIN, settings).await.unwrap();
    KafkaTransactions::create(&client).await;
    if chance::one_in(4) {
        let standby = run.hosts.add_standby();
        sleep(Duration::from_millis(200)).await;
        client.start_replication(&hosts::address(standby), false).await.unwrap();
        run.count("standbys");
        operator::await_healthy(run).await;
    }
}

pub(crate) async fn live(run: &Run, seed: u64) {
    let has_timer = seed.is_multiple_of(2);
    let (values, operator) = (Values::default(), Operator::default());
    let transactions = KafkaTransactions::default();
    let story = async {
        Box::pin(set_up(run, has_timer)).await;
        let limit = async {
            sleep(FAULTS_TIME).await;
            run.end();
        };
        let faults = async {
            while !run.is_ending() {
                sleep(chance::millis(0..6000)).await;
                faults::cause_some(run, 1).await;
            }
            operator::await_healthy(run).await;
        };
        let kafka = async {
            if chance::one_in(2) {
                transactions.work(run).await;
            }
        };
        let (work, cleanings) =
            (Box::pin(values.work(run)), Box::pin(values.clean_repeatedly(run)));
        tokio::join!(
            limit,
            Box::pin(faults),
            Box::pin(operator.work(run)),
            work,
            cleanings,
            Box::pin(kafka)
        );
        operator::await_healthy(run).await;
        Box::pin(values.clean_with_late_follower(run)).await;
        if has_timer {
            operator::await_healthy(run).await;
            Box::pin(values.await_periodic_sweep(run)).await;
        }
    };
    tokio::select! {
        () = Box::pin(story) => {}
        () = operator.supervise(run) => {}
        () = sleep(2 * COMMAND_TIME_MAX) => panic!("waited in vain until the cleanings have ended"),
    }
    Box::pin(second_failure::check(run)).await;
    let checks = async {
        let client = run.hosts.client(None).await;
        values.check(&client).await;
        crate::kafka_transactions::read_all(&client, &transactions.committed()).await;
    };
    timeout(HEALING_TIME_MAX, Box::pin(checks)).await.expect("waited in vain until all is read");
}
