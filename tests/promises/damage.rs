//! Bytes change on the disk under a running node, after it has written and read them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use prkdb_client::{Client, ClientError, Compression, ErrorCode, Expire, Get, Scan, Watch};
use prkdb_proto::v1::CollectionSettings;
use prkdb_testkit::{
    Rng,
    model::{Record, Seen},
    wait_until, wait_until_async,
};
use rustix::fs::OFlags;

use crate::{
    checks::export,
    kafka,
    node::{Node, metric},
    readers::{change, text},
    writes::send,
};

const PAGE: usize = 4096;
const KEYS: usize = 24;

/// Changes a byte on the disk. A direct write also drops its page from the cache, so the node reads it from the disk.
fn flip(path: &Path, at: usize, bits: u8) {
    let plain = File::options().read(true).write(true).open(path).unwrap();
    let mut buffer = vec![0; 2 * PAGE];
    let aligned = buffer.as_ptr().align_offset(PAGE);
    let (page, start) = (buffer.get_mut(aligned..aligned + PAGE).unwrap(), (at - at % PAGE) as u64);
    let (len, read) = (plain.metadata().unwrap().len(), plain.read_at(page, start).unwrap());
    *page.get_mut(at % PAGE).unwrap() ^= bits;
    let flags = OFlags::DIRECT.bits().cast_signed();
    // Some file systems have no direct writes.
    let direct = File::options().write(true).custom_flags(flags).open(path);
    direct.as_ref().unwrap_or(&plain).write_all_at(page, start).unwrap();
    if read < PAGE {
        plain.set_len(len).unwrap();
    }
}

/// A node with single records, large batches and compressed batches in its first segment, which is sealed.
struct Filled {
    node: Node,
    client: Client,
}

/// What a reader got, and whether it reached its end.
type Outcome = (Vec<String>, bool);

fn line(seen: &Seen) -> String {
    format!("{:?} {}", seen.id, text(seen.value.as_deref().unwrap_or_default()))
}

/// The node itself must find the damage, and name it so.
fn is_whole(result: Result<(), ClientError>) -> bool {
    result.inspect_err(|error| assert_eq!(error.code(), ErrorCode::Corrupt, "{error}")).is_ok()
}

impl Filled {
    async fn new(bug: Option<&str>) -> Self {
        let node = Node::new(bug);
        let client = node.client().await;
        let record = |number: usize, times| {
            let value = format!("value of {number};").repeat(times).into_bytes();
            Record::new((node.stamps.next(), format!("k{number}")), Some(value.into()))
        };
        for name in ["c", "filler"] {
            let settings = CollectionSettings { partitions: 1, ..CollectionSettings::default() };
            client.create_collection(name, settings).await.unwrap();
        }
        let batch =
            |keys: std::ops::Range<usize>, times| (0, keys.map(|it| record(it, times)).collect());
        let plain = vec![batch(0..1, 1), batch(1..2, 200), batch(2..5, 3), batch(5..16, 40)];
        send(&client, "c", &plain, Compression::None).await;
        send(&client, "c", &vec![batch(16..20, 9)], Compression::Snappy).await;
        send(&client, "c", &vec![batch(20..KEYS, 9)], Compression::Zstd).await;
        send(&client, "filler", &vec![batch(0..1, 5400); 3], Compression::None).await;
        Self { node, client }
    }

    /// Returns the first file of a kind in the collection's shard.
    fn file(&self, extension: &str) -> PathBuf {
        let first = || {
            let files = fs::read_dir(self.node.data().join("shard-0000000001")).unwrap();
            let paths = files.map(|file| file.unwrap().path());
            paths.filter(|path| path.extension().is_some_and(|it| it == extension)).min()
        };
        wait_until("the file exists", || first().is_some());
        first().unwrap()
    }

    fn damage_the_first_value(&self) {
        let bytes = fs::read(self.file("log")).unwrap();
        flip(&self.file("log"), bytes.windows(11).position(|it| it == b"value of 0;").unwrap(), 1);
    }

    fn http(&self, path: &str) -> Outcome {
        let (mut socket, mut answer) = (TcpStream::connect(self.node.http).unwrap(), Vec::new());
        let request =
            format!("GET /v1/collections/c/{path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.node.http);
        socket.write_all(request.as_bytes()).unwrap();
        socket.read_to_end(&mut answer).unwrap();
        let answer = text(&answer);
        let body: serde_json::Value =
            serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        let lists = body.as_object().unwrap().values().filter_map(|it| it.as_array());
        let rows = lists.flatten().filter(|row| row.get("value").is_some());
        let rows: Vec<String> = rows.map(ToString::to_string).collect();
        // A page may end early.
        let is_whole = rows.len() >= KEYS;
        (rows, is_whole)
    }

    fn kafka(&self) -> Outcome {
        let (mut lines, mut offset) = (Vec::new(), 0);
        while offset < KEYS as u64 {
            match kafka::fetch(self.node.kafka, ("c", 0), &mut offset) {
                Ok(records) => lines.extend(records.iter().map(line)),
                Err(_) => return (lines, false),
            }
        }
        (lines, true)
    }

    async fn read_in_every_way(&self) -> BTreeMap<&'static str, Outcome> {
        let (client, mut all) = (&self.client, BTreeMap::new());
        let (mut lines, mut has_all) = (Vec::new(), true);
        for number in 0..KEYS {
            let read = client.get(Get::new("c", format!("k{number}"))).await;
            has_all &= is_whole(read.map(|read| lines.push(format!("{number} {:?}", read.value))));
        }
        all.insert("get", (std::mem::take(&mut lines), has_all));
        let scan = async {
            let mut rows = client.scan(Scan::new("c")).await?;
            while let Some(row) = rows.next_row().await? {
                lines.push(format!("{row:?}"));
            }
            Ok(())
        };
        let has_all = is_whole(scan.await);
        all.insert("scan", (std::mem::take(&mut lines), has_all));
        let watch = async {
            let mut events = client.watch(Watch::new("c", "").initial()).await?;
            while !events.is_synced() {
                lines.extend(events.next_or_progress().await?.map(|event| line(&change(&event))));
            }
            Ok(())
        };
        let has_all = is_whole(watch.await);
        all.insert("watch", (lines, has_all));
        let mut log = Vec::new();
        let has_all = is_whole(export(client, "c", &mut log).await);
        all.insert("consume", (log.iter().map(line).collect(), has_all));
        all.extend(["keys", "records"].map(|path| (path, self.http(path))));
        all.insert("kafka", self.kafka());
        all
    }

    async fn wait_until_damage_is_known(&self) {
        let is_known = async || metric(&self.client, "prkdb_damaged").await > 0.0;
        wait_until_async("the node knows of the damage", is_known).await;
    }
}

#[tokio::test]
async fn no_protocol_returns_a_byte_that_changed_on_the_disk() {
    let (filled, mut rng) = (Filled::new(None).await, Rng::from_env());
    let sound = filled.read_in_every_way().await;
    assert!(sound.values().all(|(lines, is_whole)| *is_whole && lines.len() == KEYS), "{sound:?}");
    let path = filled.file("log");
    let used = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    let mut refusals = BTreeMap::<&str, usize>::new();
    for _ in 0..200 {
        let (at, bits) = (PAGE + rng.below(used - PAGE), 1 + u8::try_from(rng.below(255)).unwrap());
        flip(&path, at, bits);
        for (way, (lines, is_whole)) in filled.read_in_every_way().await {
            let wrong = lines.iter().find(|line| !sound[way].0.contains(line));
            assert_eq!(wrong, None, "{way}, byte {at}");
            assert!(!is_whole || lines.len() == KEYS, "{way} lacks records in silence, byte {at}");
            *refusals.entry(way).or_default() += usize::from(!is_whole);
        }
        flip(&path, at, bits);
    }
    writeln!(std::io::stdout(), "200 bytes changed, no wrong value; refused: {refusals:?}")
        .unwrap();
    assert!(refusals.values().all(|count| *count > 100), "most bytes belong to a record");
}

#[tokio::test]
async fn planted_reads_without_a_check_return_damage() {
    let filled = Filled::new(Some("ReadsNotChecked")).await;
    let sound = filled.kafka();
    filled.damage_the_first_value();
    assert!(filled.kafka().0.iter().any(|line| !sound.0.contains(line)));
}

#[tokio::test]
async fn a_sidecar_that_changes_on_the_disk_is_rebuilt() {
    let filled = Filled::new(None).await;
    let (sound, path) = (filled.kafka(), filled.file("index"));
    // A second sidecar is begun only when the first is in use.
    let second = PathBuf::from(path.to_str().unwrap().replace("1.index", "2.index"));
    wait_until("the sidecar is in use", || second.exists());
    let content = fs::read(&path).unwrap();
    for at in 0..content.len() {
        // Before and after a checkpoint, the log finds the entries of a segment in different ways.
        if at == content.len() / 2 {
            filled.client.create_snapshot(None).await.unwrap();
        }
        flip(&path, at, 1);
        wait_until("the sidecar is rebuilt", || {
            assert_eq!(filled.kafka(), sound, "byte {at}");
            fs::read(&path).unwrap() == content
        });
    }
}

#[tokio::test]
async fn the_node_learns_of_damage_from_a_kafka_fetch_a_renewal_and_a_backup() {
    for way in ["kafka", "renewal", "backup"] {
        let filled = Filled::new(None).await;
        filled.damage_the_first_value();
        match way {
            "kafka" => assert_eq!(filled.kafka(), (Vec::new(), false)),
            "renewal" => {
                let renewal = Expire::after("c", "k0", std::time::Duration::from_secs(60));
                assert!(!is_whole(filled.client.expire(renewal).await.map(drop)));
            }
            _ => drop(filled.node.must("backup create backup --skip-damaged").await),
        }
        filled.wait_until_damage_is_known().await;
    }
}

#[tokio::test]
async fn a_damaged_checkpoint_is_not_backed_up_but_written_again() {
    let filled = Filled::new(None).await;
    filled.client.create_snapshot(None).await.unwrap();
    let path = filled.file("checkpoint");
    flip(&path, fs::read(&path).unwrap().len() - 30, 1);
    let backup = async {
        let mut parts = filled.client.backup().await?;
        while parts.next().await?.is_some() {}
        Ok(())
    };
    assert!(!is_whole(backup.await) || !path.exists());
    filled.node.must("backup create backup").await;
    filled.node.must("backup restore backup --data-dir restored").await;
    assert!(!path.exists());
}
