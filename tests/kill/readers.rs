//! A consumer group at work: reading processes that come, go, die and freeze while records arrive.
//!
//! Longer: `PRKDB_GROUP_SECONDS=60 PRKDB_GROUP_RECORDS=300000` before it; other events: `PRKDB_SEED=N`.

use std::{
    collections::BTreeMap,
    env, fs,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use prkdb_client::{Client, Producer, ProducerOptions, Record, Transport, wire};
use prkdb_testkit::{Process, Rng, TIME_LIMIT};
use tokio::time::{Instant, interval, timeout};

use crate::clients::client_of;

pub(crate) const TOPIC: &str = "numbers";
pub(crate) const GROUP: &str = "readers";
pub(crate) const PARTITIONS: u32 = 12;
/// Short, so that frozen members are out soon.
const SESSION: Duration = Duration::from_secs(2);

fn from_env(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |number| number.parse().unwrap())
}

/// A reading process; what it printed is in a file.
pub(crate) struct Reader {
    process: Process,
    frozen: Option<Instant>,
}

impl Reader {
    pub(crate) fn start(servers: &[SocketAddr], output: &Path) -> Self {
        let servers: Vec<String> = servers.iter().map(SocketAddr::to_string).collect();
        let session = format!("{}s", SESSION.as_secs());
        let home = output.parent().unwrap();
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), home);
        command
            .args([
                "consume",
                TOPIC,
                "--commit-on-write",
                "--group",
                GROUP,
                "--session-timeout",
                &session,
            ])
            .args(["--no-headers", "--columns", "partition,offset"])
            .env("PRKDB_SERVER", servers.join(","))
            .stdout(fs::File::create(output).unwrap())
            .stderr(fs::File::create(output.with_extension("err")).unwrap());
        Self { process: Process::spawn(&mut command), frozen: None }
    }

    pub(crate) fn end(mut self, signal: &str) {
        self.process.signal(signal);
        if self.frozen.is_some() {
            self.process.signal("-CONT");
        }
        self.process.wait();
    }
}

/// What a run met.
#[derive(Debug, Default)]
struct Met {
    joined: usize,
    stopped: usize,
    killed: usize,
    frozen: usize,
    /// Records that came more than once.
    again: u64,
}

/// A group at work.
struct Churn {
    servers: Vec<SocketAddr>,
    home: PathBuf,
    client: Client,
    readers: Vec<Reader>,
    outputs: Vec<PathBuf>,
    commits: BTreeMap<u32, u64>,
    met: Met,
}

impl Churn {
    fn join(&mut self) {
        let output = self.home.join(format!("read-{}", self.outputs.len()));
        self.readers.push(Reader::start(&self.servers, &output));
        self.outputs.push(output);
        self.met.joined += 1;
    }

    /// Lets something happen to one of 3 to 8 readers.
    fn act(&mut self, rng: &mut Rng) {
        for reader in &mut self.readers {
            // Its session is long over when it wakes.
            if reader.frozen.is_some_and(|since| since.elapsed() > 2 * SESSION) {
                reader.process.signal("-CONT");
                reader.frozen = None;
            }
        }
        let at = rng.below(self.readers.len());
        match rng.below(4) {
            _ if self.readers.len() <= 3 => self.join(),
            0 if self.readers.len() < 8 => self.join(),
            1 => {
                self.readers.swap_remove(at).end("-TERM");
                self.met.stopped += 1;
            }
            2 => {
                self.readers.swap_remove(at).end("-KILL");
                self.met.killed += 1;
            }
            _ => {
                let awake = self.readers.get_mut(at).filter(|reader| reader.frozen.is_none());
                if let Some(reader) = awake {
                    reader.process.signal("-STOP");
                    reader.frozen = Some(Instant::now());
                    self.met.frozen += 1;
                }
            }
        }
    }

    /// Looks how far the group is; no commit may go back.
    async fn look(&mut self) -> u64 {
        let reply = self.client.fetch_offsets(GROUP, TOPIC).await.unwrap();
        for wire::CommittedOffset { partition, offset, .. } in reply.offsets {
            let before = self.commits.insert(partition, offset).unwrap_or_default();
            assert!(offset >= before, "partition {partition} went back from {before} to {offset}");
        }
        self.commits.values().sum()
    }

    /// Says how far the group is, which readers ended by themselves, and what they complained about.
    fn describe(&mut self) -> String {
        let ended = self
            .readers
            .iter_mut()
            .filter_map(|reader| reader.process.has_ended().then(|| reader.process.wait()));
        let ended: Vec<_> = ended.collect();
        let complaints = self.outputs.iter().map(|output| output.with_extension("err"));
        let complaints: Vec<_> = complaints.map(|file| fs::read_to_string(file).unwrap()).collect();
        format!("{:?}, ended: {ended:?} of {}\n{complaints:#?}", self.commits, self.readers.len())
    }

    /// Ends all readers and counts what they printed: every record at least once.
    async fn judge(mut self) -> Met {
        for reader in self.readers.drain(..) {
            reader.end("-TERM");
        }
        let mut seen: BTreeMap<(u32, u64), u64> = BTreeMap::new();
        for output in &self.outputs {
            let text = fs::read_to_string(output).unwrap();
            // One that was killed may have ended inside of a line.
            for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                let (partition, offset) = line.trim_end().split_once('\t').unwrap();
                let place = (partition.parse().unwrap(), offset.parse().unwrap());
                *seen.entry(place).or_default() += 1;
            }
        }
        for bound in self.client.list_offsets(TOPIC, Vec::new()).await.unwrap() {
            for offset in 0..bound.log_end {
                assert!(seen.contains_key(&(bound.partition, offset)), "{offset} was left out");
            }
        }
        self.met.again = seen.values().map(|times| times - 1).sum();
        self.met
    }
}

pub(crate) fn say(figures: &str) {
    std::io::stdout().write_all(format!("{figures}\n").as_bytes()).unwrap();
}

pub(crate) fn settings() -> wire::CollectionSettings {
    wire::CollectionSettings {
        partitions: PARTITIONS,
        key_index: wire::KeyIndex::Off.into(),
        ..wire::CollectionSettings::default()
    }
}

pub(crate) async fn produce(client: Client, count: u64, during: Duration) {
    let producer = Producer::open(&client, TOPIC, ProducerOptions::default()).await.unwrap();
    let mut ticks = interval(Duration::from_millis(20));
    let (began, mut sent) = (Instant::now(), 0);
    while sent < count {
        ticks.tick().await;
        let due = began.elapsed().as_secs_f64() / during.as_secs_f64();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a share of it"
        )]
        #[expect(clippy::cast_precision_loss, reason = "as even as it goes")]
        let due = ((count as f64 * due) as u64).min(count);
        for number in sent..due {
            let key = number.to_le_bytes();
            let _delivery = producer.enqueue(Record::new(b"x").key(&key)).await.unwrap();
        }
        sent = due;
    }
    producer.close().await.unwrap();
}

/// Lets 3 to 8 members come, go, die and freeze, and calls `disturb` twice meanwhile. Every record must be printed, and no
/// commit may go back.
pub(crate) async fn churn(servers: &[SocketAddr], home: PathBuf, mut disturb: impl AsyncFnMut()) {
    let seconds = from_env("PRKDB_GROUP_SECONDS", 12);
    let records = from_env("PRKDB_GROUP_RECORDS", 40_000);
    let mut rng = Rng::from_env();
    let client = client_of(servers, Transport::Stream, u32::MAX).await;
    client.create_collection(TOPIC, settings()).await.unwrap();
    let during = Duration::from_secs(seconds);
    let producing = tokio::spawn(produce(client.clone(), records, during));
    let mut churn = Churn {
        servers: servers.to_vec(),
        home,
        client,
        readers: Vec::new(),
        outputs: Vec::new(),
        commits: BTreeMap::new(),
        met: Met::default(),
    };
    for _ in 0..3 {
        churn.join();
    }
    let (began, mut disturbed) = (Instant::now(), 0);
    let mut steps = interval(Duration::from_millis(500));
    while !producing.is_finished() || disturbed < 2 {
        steps.tick().await;
        churn.act(&mut rng);
        if began.elapsed() > during / 3 * (disturbed + 1) && disturbed < 2 {
            disturbed += 1;
            disturb().await;
        }
        churn.look().await;
    }
    producing.await.unwrap();
    let all_read = async {
        loop {
            steps.tick().await;
            for reader in churn.readers.iter_mut().filter(|reader| reader.frozen.is_some()) {
                reader.process.signal("-CONT");
                reader.frozen = None;
            }
            if churn.look().await == records {
                break;
            }
        }
    };
    let in_time = timeout(TIME_LIMIT, all_read).await;
    assert!(in_time.is_ok(), "the group does not come to the end: {}", churn.describe());
    let met = churn.judge().await;
    say(&format!("{records} records in {seconds} s, 0 left out, 0 commits went back: {met:?}"));
}
