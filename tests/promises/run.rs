//! Carries out the plan of a seed.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use prkdb_client::{Client, Clock as _, Partitions, Put, SystemClock};
use prkdb_proto::v1::{Cleanup, CollectionSettings, CreateCollectionRequest, KeyIndex, Placement};
use prkdb_testkit::{
    Rng, TIME_LIMIT,
    model::{Id, Model, Reading, Rules, Verdict},
};

use crate::{
    bounds::TIGHT,
    checks::SlowScan,
    kafka_writes::{Mode, Producer},
    node::{BEGAN, Node},
    plan::{DAY, KINDS, Keys, Kind, Options, Plan, Reset, Step},
    readers::Reader,
    restores::Saved,
    script::Script,
};

/// A collection with a partition in each data shard, which keeps only its newest batches. It shows when the node has
/// checked retentions.
pub(crate) const PROBE: &str = "probe";
/// The output of the worker.
pub(crate) const OUTPUT: &str = "output";

/// What the node must have stored, and so what a backup must bring back.
#[derive(Clone, Default)]
pub(crate) struct Expected {
    pub(crate) name: String,
    pub(crate) model: Model,
    pub(crate) readings: BTreeMap<Kind, Reading>,
    /// The inputs of the worker's commits.
    pub(crate) processed: Vec<Id>,
}

pub(crate) struct Run {
    pub(crate) node: Node,
    pub(crate) client: Client,
    pub(crate) rng: Rng,
    pub(crate) is_keyed: bool,
    /// Where keys are written. It ignores added partitions of a hashed collection, which would end the order of keys.
    pub(crate) partitions: Arc<Partitions>,
    pub(crate) expected: Expected,
    pub(crate) options: Options,
    pub(crate) backup: Option<Saved>,
    pub(crate) producers: BTreeMap<Mode, Producer>,
    pub(crate) readers: BTreeMap<Kind, Reader>,
    pub(crate) scan: Option<SlowScan>,
    /// The state of a run whose steps also go through the command line and HTTP.
    pub(crate) script: Script,
    /// How long a promise may take to come true.
    pub(crate) patience: Duration,
}

#[track_caller]
pub(crate) fn hold(reader: impl std::fmt::Debug, verdict: Verdict) {
    verdict.unwrap_or_else(|broken| panic!("{reader:?}: {broken}"));
}

/// Runs the basic plan of a seed, on a node with a planted defect if one is named. A failure lists the steps that led to it.
pub(crate) fn seed(seed: u64, bug: Option<&str>) -> Result<(), String> {
    follow(Plan::of(seed), seed, bug)
}

/// As [`seed`], with the wide plan.
pub(crate) fn wide_seed(seed: u64, bug: Option<&str>) -> Result<(), String> {
    follow(Plan::wide(seed), seed, bug)
}

fn follow(plan: Plan, seed: u64, bug: Option<&str>) -> Result<(), String> {
    let Plan { create, steps, options } = plan;
    let has_script = options.has_script;
    let mut done = format!("  {create:?}\n  {options:?}\n");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let all = Box::pin(async {
        let mut run = Run::begin(seed, create, options, bug).await;
        if has_script {
            run.begin_script().await;
        }
        for step in steps {
            writeln!(done, "  after {}: {step:?}", run.node.stamps.now_ms()).unwrap();
            if !(has_script && Box::pin(run.step_by_script(&step)).await) {
                run.step(step).await;
            }
            if has_script {
                Box::pin(run.extra_step()).await;
            }
            done.extend(run.script.take_trace());
        }
        done.push_str("  all readers read to the end\n");
        Box::pin(run.end()).await;
    });
    catch_unwind(AssertUnwindSafe(|| runtime.block_on(all))).map_err(|panic| {
        let fault = panic.downcast_ref::<String>().map_or("see its panic above", String::as_str);
        format!("PRKDB_SEED={seed} PRKDB_SEEDS=1: {fault}\n{done}")
    })
}

/// Starts a node whose logs stay in the past.
async fn start(bug: Option<&str>, arguments: &'static str, options: Options) -> (Node, Client) {
    loop {
        let node = Node::with_options(bug, arguments, options);
        let client = node.client().await;
        let probe = CollectionSettings {
            partitions: 2,
            key_index: KeyIndex::Off.into(),
            retention_ms: BEGAN,
            retention_bytes: 1,
            ..CollectionSettings::default()
        };
        client.create_collection(PROBE, probe).await.unwrap();
        // Until it has a retention by age, a node lets its logs jump to the clock after a second.
        let written = client.put(Put::new("default", "time", "")).await.unwrap();
        if written.append_time_ms.abs_diff(SystemClock.now_ms()) > DAY {
            return (node, client);
        }
    }
}

impl Run {
    async fn begin(
        seed: u64,
        create: CreateCollectionRequest,
        options: Options,
        bug: Option<&str>,
    ) -> Self {
        let (node, client) = start(bug, if seed % 2 == 1 { TIGHT } else { "" }, options).await;
        let mut output = CollectionSettings { partitions: 1, ..CollectionSettings::default() };
        output.set_placement(Placement::Colocated);
        client.create_collection(OUTPUT, output).await.unwrap();
        let (settings, times) = (create.settings.unwrap(), create.compaction.unwrap_or_default());
        let mut expected = Expected { name: create.name.clone(), ..Expected::default() };
        expected.model.set_rules(Rules {
            age: limit(settings.retention_ms),
            bytes: limit(settings.retention_bytes),
            ttl: limit(settings.ttl_ms),
            compacts: settings.cleanup() == Cleanup::Compact,
            lag: times.lag_ms.unwrap_or(0),
            tombstone_retention: times.tombstone_retention_ms.unwrap_or(DAY),
        });
        client.create_collection_with(create).await.unwrap();
        // With a planted defect, the wait is meant to be in vain.
        let seconds = if bug.is_some() { 10 } else { TIME_LIMIT.as_secs() };
        let mut run = Self {
            partitions: client.partitions(&expected.name).await.unwrap(),
            node,
            client,
            rng: Rng::new(seed),
            is_keyed: settings.key_index() == KeyIndex::On,
            expected,
            options,
            backup: None,
            producers: BTreeMap::new(),
            readers: BTreeMap::new(),
            scan: None,
            script: Script::new(seed),
            patience: Duration::from_secs(crate::number("PRKDB_PATIENCE", seconds)),
        };
        run.reset(Kind::Group, Reset::Earliest).await;
        run.reset(Kind::Worker, Reset::Earliest).await;
        run
    }

    /// The future is boxed, because some steps contain another step.
    pub(crate) fn step(&mut self, step: Step) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.dispatch(step))
    }

    async fn dispatch(&mut self, step: Step) {
        match step {
            Step::Puts(keys) if keys.count > 1 && keys.deletions == 0 => {
                self.put_runs(keys, None).await;
            }
            Step::Puts(keys) => self.puts(keys).await,
            Step::Batches { keys, each, compression, has_keys } => {
                self.batches(keys, each, compression, has_keys).await;
            }
            Step::Transaction(keys) => self.transaction(keys).await,
            Step::Get(first) => self.get(first).await,
            Step::Alter(request) => self.alter(request).await,
            Step::Split { at, waits } => self.split(at, waits).await,
            Step::Move { of_key, waits } => self.move_partition(of_key, waits).await,
            Step::Truncate { of_key, percent } => self.truncate(of_key, percent).await,
            Step::Rename => self.rename().await,
            Step::Reset(to) => self.reset(Kind::Group, to).await,
            Step::Clean => self.clean().await,
            Step::Erase => self.erase().await,
            Step::Restart { kills, pause } => self.restart(kills, pause).await,
            Step::Backup => self.back_up().await,
            Step::RestoreNode => self.restore_node().await,
            Step::RestoreCollection => self.restore_collection().await,
            Step::Read(kind, count) => self.read(kind, count).await,
            Step::Scan(rows) => self.scan_on(rows).await,
            Step::Settle => self.settle().await,
            Step::KafkaTransaction { keys, commits, meanwhile } => {
                self.kafka_transaction(keys, commits, *meanwhile).await;
            }
            Step::KafkaRetry { keys, meanwhile } => self.kafka_retry(keys, *meanwhile).await,
            Step::BatchRetry { keys, meanwhile } => self.batch_retry(keys, *meanwhile).await,
            Step::PutRetry { keys, meanwhile } if keys.first % 2 == 0 => {
                self.put_runs(Keys { count: 8, ..keys }, Some(*meanwhile)).await;
            }
            Step::PutRetry { keys, meanwhile } => self.put_retry(keys, *meanwhile).await,
            Step::IdleProducer { keys, kills, pause } => {
                self.idle_producer(keys, kills, pause).await;
            }
            Step::KillDuringWrite(keys) => self.kill_during_write(keys).await,
            Step::LargeValues(first) => self.large_values(first).await,
            Step::Compact(key) => self.compact(key).await,
            Step::TruncateAtOffset => self.truncate_at_offset().await,
            Step::Seek(to) => self.seek(to).await,
            Step::Reach(limit) => self.reach(limit).await,
        }
    }

    async fn end(mut self) {
        // A reader stops when it lacks nothing. A last record in each partition makes it pass whatever is surplus.
        self.write_to_each_partition().await;
        for kind in KINDS {
            if self.expected.readings.contains_key(&kind) {
                self.read(kind, usize::MAX).await;
            }
        }
        if self.expected.readings.contains_key(&Kind::Script) {
            self.consume_as_group(None).await;
        }
        if self.scan.is_some() {
            self.scan_on(usize::MAX).await;
        }
        self.check_output().await;
        self.check_kafka_log().await;
        if self.node.has_written_directly() {
            crate::paths::Path::DirectWrite.enter();
        }
        self.check_bounds().await;
    }
}

/// In the protocol, 0 is no limit.
pub(crate) fn limit(number: u64) -> Option<u64> {
    (number > 0).then_some(number)
}
