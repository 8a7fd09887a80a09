//! One simulation: clients call, replicas die and come back, and what was promised is checked.

mod blows;
pub(crate) mod damage;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use prkdb::{
    node::{
        outcome::{Outcome, WrittenKind},
        simulation::{self, Home, Replica, Wires},
    },
    storage::{
        bug::{self, Bug},
        disk::sim::{Loss, SimDisk},
        sequencer::{Condition, WriteRequest},
    },
};
use prkdb_types::{
    ErrorCode, ProducerStamp, ShardCommand,
    command::{PartitionPut, ShardChange},
    headers::Ttl,
};
use tokio::{
    runtime::{Builder, RngSeed},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    history::{Did, History},
    world::{World, WrongClock},
};

const PARTITION: u32 = 1;
const COLLECTION: u32 = 1;
const REPLICAS: [u64; 3] = [1, 2, 3];
/// How far the clock of each replica is ahead.
const AHEAD_MS: [i64; 3] = [0, 86_400_000, -5_000];
const CLIENTS: usize = 4;
/// A key is called so often, then comes the next one.
const CALLS_PER_KEY: usize = 30;
/// Values that begin so are in void entries: nobody may find them.
const VOID: u64 = 999_999;
/// Blows that replicas take.
const BLOWS: usize = 5;
/// With everything whole, writes go on within this time.
const PATIENCE: Duration = Duration::from_secs(20);
/// Without faults, a call ends within this time, although lost messages may cause an election.
const CALL_TIME_MAX: Duration = Duration::from_secs(4);
/// More than a replica's tail cache can hold.
const LARGE_VALUE_BYTES: usize = 20 << 10;

/// A defect of the product, which the checks must see.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Defect {
    /// A disk says that it has synced what it has not.
    AcknowledgesEarly,
    /// A leader answers reads without asking whether it still leads.
    ReadsUnconfirmed,
    /// One that is planted in the code.
    Planted(Bug),
}

/// What a simulation was.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Told {
    pub(crate) calls: usize,
    trace: u64,
}

/// Runs a simulation.
///
/// # Errors
/// The promise that was broken.
pub(crate) fn run(seed: u64, defect: Option<Defect>) -> Result<Told, String> {
    with_cluster(seed, defect, Cluster::simulate)
}

fn with_cluster<T>(
    seed: u64,
    defect: Option<Defect>,
    story: impl AsyncFnOnce(Arc<Cluster>) -> T,
) -> T {
    simulation::seed(seed);
    let _planted = match defect {
        Some(Defect::Planted(bug)) => Some(bug::plant(bug)),
        _ => None,
    };
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .unwrap();
    runtime.block_on(async { story(Arc::new(Cluster::new(seed, defect))).await })
}

fn written(
    key: &str,
    value: u64,
    producer: Option<ProducerStamp>,
    condition: Condition,
) -> WriteRequest {
    let mut request = Cluster::put(key, value.to_string(), None);
    if let WriteRequest::Put { producer: to, condition: on, .. } = &mut request {
        (*to, *on) = (producer, condition);
    }
    request
}

fn delete(key: &str, producer: Option<ProducerStamp>) -> WriteRequest {
    WriteRequest::Delete {
        partition: PARTITION,
        collection: COLLECTION,
        key: Bytes::copy_from_slice(key.as_bytes()),
        timestamp_ms: 1,
        producer,
        condition: Condition::None,
    }
}

/// The replicas, their disks, and their clients.
struct Cluster {
    world: Arc<World>,
    wires: Arc<Wires>,
    defect: Option<Defect>,
    began: Instant,
    disks: Mutex<Vec<SimDisk>>,
    running: Mutex<Vec<Option<Arc<Replica>>>>,
    lives: Mutex<u64>,
    /// Who led in each term.
    leaders: Mutex<std::collections::BTreeMap<u64, u64>>,
    history: History,
    /// Writes that were answered, and that the network delivers once more.
    late: Mutex<Vec<WriteRequest>>,
    calls: Mutex<usize>,
    is_over: AtomicBool,
}

impl Cluster {
    fn new(seed: u64, defect: Option<Defect>) -> Self {
        let world = Arc::new(World::new(seed));
        Self {
            wires: Wires::new(Arc::clone(&world) as _),
            world,
            defect,
            began: Instant::now(),
            disks: Mutex::new(REPLICAS.map(|_| SimDisk::new()).into()),
            running: Mutex::new(vec![None, None, None]),
            lives: Mutex::default(),
            leaders: Mutex::default(),
            history: History::default(),
            late: Mutex::default(),
            calls: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }

    async fn start(&self, place: usize) -> Result<(), String> {
        match self.start_all(place).await?.1.as_slice() {
            [only] if !only.is_successor => Ok(()),
            _ => Err("a log does not open".to_owned()),
        }
    }

    /// Starts a node with every replica that may run; the first one serves.
    async fn start_all(&self, place: usize) -> Result<(Home, Vec<Arc<Replica>>), String> {
        let life = {
            let mut lives = self.lives.lock().unwrap();
            *lives += 1;
            *lives
        };
        let clock = Arc::new(WrongClock::new(self.began, AHEAD_MS[place]));
        let (id, disk) = (REPLICAS[place], self.disks.lock().unwrap()[place].clone());
        let opened = Home::open(&disk, (id, life), clock);
        let (home, opened) =
            opened.map_err(|error| format!("node {id} does not start: {error}"))?;
        let early = matches!(self.defect, Some(Defect::AcknowledgesEarly));
        let mut replicas = Vec::new();
        for one in opened {
            let replica = Replica::start(&self.wires, (&home, AHEAD_MS[place]), one, early).await?;
            replicas.push(Arc::new(replica));
        }
        self.running.lock().unwrap()[place] = replicas.first().cloned();
        self.world.note(&format!("{id} starts"));
        Ok((home, replicas))
    }

    /// Takes a replica's power away.
    fn end(&self, place: usize) {
        let loss = match self.world.below(3) {
            0 => Loss::All,
            1 => Loss::None,
            _ => Loss::Coins(self.world.below(1000)),
        };
        self.end_with(place, loss);
    }

    /// As [`Cluster::end`]; `loss` says what becomes of the writes that were not synced.
    fn end_with(&self, place: usize, loss: Loss) {
        let Some(replica) = self.running.lock().unwrap()[place].take() else { return };
        replica.kill();
        let mut disks = self.disks.lock().unwrap();
        disks[place] = disks[place].crash_image(loss);
        self.world.note(&format!("{} ends: {loss:?}", REPLICAS[place]));
    }

    /// Returns a replica that believes that it leads; one of several by chance.
    fn leader(&self) -> Result<Option<Arc<Replica>>, String> {
        let running = self.running.lock().unwrap();
        let mut leading = Vec::new();
        for (id, replica) in REPLICAS.into_iter().zip(&*running) {
            let Some(replica) = replica else { continue };
            if let Some(reason) = replica.stopped() {
                return Err(format!("replica {id} stopped: {reason}"));
            }
            let Some(term) = replica.leads_in() else { continue };
            let first = *self.leaders.lock().unwrap().entry(term).or_insert(id);
            if first != id {
                return Err(format!("{first} and {id} led in term {term}"));
            }
            leading.push(Arc::clone(replica));
        }
        if leading.is_empty() {
            return Ok(None);
        }
        let chosen = self.world.below(u64::try_from(leading.len()).unwrap());
        Ok(Some(leading.swap_remove(usize::try_from(chosen).unwrap())))
    }

    fn put(key: &str, value: String, ttl: Option<Ttl>) -> WriteRequest {
        WriteRequest::Put {
            partition: PARTITION,
            collection: COLLECTION,
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::from(value),
            timestamp_ms: 1,
            producer: None,
            condition: Condition::None,
            ttl,
            headers: Vec::new(),
        }
    }

    /// Writes until it is acknowledged.
    async fn write(&self, request: WriteRequest) -> Result<(), String> {
        let writing = async {
            loop {
                if let Some(leader) = self.leader()?
                    && leader.write(request.clone()).await.is_ok()
                {
                    return Ok(());
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, writing).await.unwrap_or_else(|_| Err("no write goes on".to_owned()))
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, String> {
        let reading = async {
            loop {
                if let Some(leader) = self.leader()?
                    && let Ok(found) = leader.read((COLLECTION, key.as_bytes()), false).await
                {
                    return Ok(found);
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, reading).await.unwrap_or_else(|_| Err("no read goes on".to_owned()))
    }

    /// Puts, creates or deletes a key, and notes the answer. Some of these writes arrive once more later.
    async fn write_and_note(&self, leader: &Replica, key: &str, value: u64, begun: u64) {
        let producer = Some(ProducerStamp { id: value.cast_signed(), epoch: 0, base_sequence: 0 });
        let (request, did) = match self.world.below(4) {
            0 => (delete(key, producer), Did::Deleted(None)),
            1 => (written(key, value, producer, Condition::IfAbsent), Did::Created(value)),
            _ => (written(key, value, producer, Condition::None), Did::Put(value)),
        };
        let did = match leader.write(request.clone()).await {
            Ok(answer) => match did {
                Did::Deleted(_) => Did::Deleted(match answer.kind {
                    WrittenKind::Absent => Some(false),
                    WrittenKind::Appended => Some(true),
                    WrittenKind::Duplicate => None,
                }),
                did => did,
            },
            Err(failure) if failure.code == ErrorCode::VersionMismatch => Did::FoundTaken,
            Err(failure) if failure.outcome == Outcome::NotApplied => return,
            Err(_) => return self.history.unknown(key, begun, did),
        };
        self.history.answered(key, begun, did);
        self.late.lock().unwrap().push(request);
    }

    /// One client: it writes and reads, and notes what it was told.
    async fn call(self: Arc<Self>) -> Result<(), String> {
        let unconfirmed = matches!(self.defect, Some(Defect::ReadsUnconfirmed));
        while !self.is_over.load(Ordering::Relaxed) {
            sleep(self.world.within(Duration::from_millis(30))).await;
            let Some(leader) = self.leader()? else { continue };
            let call = {
                let mut calls = self.calls.lock().unwrap();
                *calls += 1;
                *calls
            };
            let key = format!("k{}", call / CALLS_PER_KEY);
            if self.world.below(40) == 0 {
                let value = format!("{VOID}{call}");
                leader.propose_void(&Self::put(&key, value, None)).await;
            }
            let late = || self.late.lock().unwrap().pop();
            if self.world.below(4) == 0
                && let Some(late) = late()
            {
                // The first attempt of a write whose repeat was answered: it must change nothing.
                let _answer = leader.write(late).await;
            }
            let begun = self.history.begin();
            if self.world.below(2) == 0 {
                self.write_and_note(&leader, &key, u64::try_from(call).unwrap(), begun).await;
            } else if let Ok(found) = leader.read((COLLECTION, key.as_bytes()), unconfirmed).await {
                let value = |found: Bytes| std::str::from_utf8(&found).unwrap().parse().unwrap();
                self.history.answered(&key, begun, Did::Got(found.map(value)));
            }
            self.world.note(&format!("call {call}"));
        }
        Ok(())
    }

    /// Starts a new shard with one partition.
    async fn found(&self) -> Result<(), String> {
        for place in 0..3 {
            self.start(place).await?;
        }
        let all: Vec<_> = self.running.lock().unwrap().iter().flatten().cloned().collect();
        timeout(PATIENCE, all[0].found(&all[1..])).await.map_err(|_| "it is not founded")??;
        let partition = PartitionPut {
            partition: PARTITION,
            collection: COLLECTION,
            key_index: true,
            ..PartitionPut::default()
        };
        let change = Some(ShardChange::PartitionPut(partition));
        let command = ShardCommand { id: PARTITION.into(), version: 1, change };
        self.write(WriteRequest::Control { commands: vec![command], timestamp_ms: 0 }).await
    }

    async fn simulate(self: Arc<Self>) -> Result<Told, String> {
        self.found().await?;
        self.write(Self::put("an hour", "there".to_owned(), Some(Ttl::Ms(3_600_000)))).await?;
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn(Arc::clone(&self).call());
        }
        self.ask_one_that_was_replaced().await?;
        for _ in 0..BLOWS {
            self.strike().await?;
        }
        self.is_over.store(true, Ordering::Relaxed);
        let ended = timeout(PATIENCE, async {
            while let Some(client) = clients.join_next().await {
                client.map_err(|error| error.to_string())??;
            }
            Ok::<(), String>(())
        });
        ended.await.map_err(|_| "a client never hears an answer")??;
        self.read_from_former_leader().await?;
        // Whole again, the cluster goes on, and all replicas come to have the same.
        self.write(Self::put("last", "there".to_owned(), None)).await?;
        if self.read("an hour").await?.is_none() {
            return Err("a key that lasts an hour is gone".to_owned());
        }
        self.check_deadlines().await?;
        self.history.check()?;
        self.compare().await?;
        self.restart_without(usize::try_from(self.world.below(3)).unwrap()).await?;
        if self.read("last").await?.is_none() {
            return Err("a write is lost in the last restart".to_owned());
        }
        let calls = *self.calls.lock().unwrap();
        Ok(Told { calls, trace: self.world.trace() })
    }

    /// Writes and reads large values in a healthy cluster. A stall must not pass because a retry ends it.
    async fn check_deadlines(&self) -> Result<(), String> {
        for letter in ["a", "b", "c"] {
            let value = letter.repeat(LARGE_VALUE_BYTES);
            let write = self.write(Self::put("large", value.clone(), None));
            timeout(CALL_TIME_MAX, write).await.map_err(|_| "a write stalls without a fault")??;
            let read = timeout(CALL_TIME_MAX, self.read("large")).await;
            if read.map_err(|_| "a read stalls without a fault")?? != Some(Bytes::from(value)) {
                return Err("a large value is lost".to_owned());
            }
        }
        Ok(())
    }

    /// Checks that all replicas have the same.
    async fn compare(&self) -> Result<(), String> {
        let replicas: Vec<_> = self.running.lock().unwrap().iter().flatten().cloned().collect();
        assert_eq!(replicas.len(), REPLICAS.len());
        let are_equal = async {
            let revision = |replica: &Arc<Replica>| replica.shard.revision();
            while replicas.iter().any(|replica| revision(replica) != revision(&replicas[0])) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, are_equal).await.map_err(|_| "a replica does not catch up")?;
        let calls = *self.calls.lock().unwrap();
        for key in (0..=calls / CALLS_PER_KEY).map(|number| format!("k{number}")) {
            let mut found = replicas.iter().map(|replica| {
                let found = replica.shard.get(COLLECTION, key.as_bytes()).unwrap();
                found.map(|found| (found.value, found.version))
            });
            let first = found.next().flatten();
            if found.any(|other| other != first) {
                return Err(format!("the replicas have different values of {key}"));
            }
        }
        Ok(())
    }
}
