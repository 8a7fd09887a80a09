//! Readers of a node that writes directly: with `--direct-writes`, or by its own choice.
//!
//! The node writes large groups past the page cache, and reads through it. A page that was read ahead has zeros, and no
//! reader may get those in place of what was written since.

use std::{fs, io::Read as _, path::PathBuf};

use bytes::Bytes;
use prkdb_client::{
    BatchAnswer, BatchWriter, Client, Consumer, ConsumerOptions, Get, Purpose, Put, Transport,
    WriterOptions, wire,
};
use prkdb_testkit::{Rng, within_limit};
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};

use crate::{clients::client, ledger::value_of, server::Server, writers::send};

/// The option with which a node logs each group that it writes.
pub(crate) const LOG_GROUPS: &str = "--log-level=info,prkdb_driver=trace";
/// What it then logs for a group that went past the page cache.
pub(crate) const WRITTEN: &str = r#""direct":true"#;
/// What it logs if the file system has no direct writes.
pub(crate) const REFUSED: &str = "cannot write directly";

const COLLECTION: &str = "mixed";
/// The key of the record at which a reader stops.
const LAST: &str = "last";
/// More than the 64 MiB of newest entries that a node keeps in memory.
const BEYOND_TAIL_CACHE: u64 = 72 << 20;

/// Returns whether the file system of a node takes direct writes in blocks of 4 KiB.
pub(crate) fn is_possible(server: &Server) -> bool {
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let Ok(file) = rustix::fs::open(server.home().join("probe"), flags, Mode::RWXU) else {
        return false;
    };
    let found = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok();
    let reported = found.filter(|found| found.stx_mask & StatxFlags::DIOALIGN.bits() != 0);
    reported.is_none_or(|found| (1..=4096).contains(&found.stx_dio_offset_align))
}

/// Returns the size of all segments before the active one.
fn sealed_bytes(server: &Server) -> u64 {
    let files = fs::read_dir(server.data().join("shard-0000000001")).unwrap();
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "log"));
    paths.sort();
    let size_if_begun = |path| {
        let (mut file, mut magic) = (fs::File::open(path).ok()?, [0; 4]);
        file.read_exact(&mut magic).ok()?;
        (&magic == b"PrkS").then(|| file.metadata().unwrap().len())
    };
    paths.into_iter().filter_map(size_if_begun).rev().skip(1).sum()
}

/// Reads from the first record to [`LAST`], compares the values, and returns the keys.
async fn consume(client: Client) -> Vec<Bytes> {
    let opened = Consumer::open(&client, COLLECTION, ConsumerOptions::default()).await;
    let (mut consumer, mut keys) = (opened.unwrap(), Vec::new());
    while keys.last().is_none_or(|key| key != LAST) {
        let record = consumer.next().await.unwrap().unwrap();
        let key = Bytes::copy_from_slice(&record.key.unwrap());
        assert_eq!(record.offset, keys.len() as u64, "no gap, and nothing twice");
        assert!(record.value == Some(value_of(&key)), "the consumed value of {key:?}");
        keys.push(key);
    }
    keys
}

async fn get(client: &Client, key: &Bytes) {
    let read = within_limit("a get is answered", client.get(Get::new(COLLECTION, key.clone())))
        .await
        .unwrap();
    assert!(read.value.unwrap().value == value_of(key), "the value of {key:?}");
}

async fn put(client: &Client, key: &Bytes) {
    let put = client.put(Put::new(COLLECTION, key.clone(), value_of(key)));
    within_limit("a put is answered", put).await.unwrap();
}

/// Consumes all records, and gets some keys of every part of the log.
async fn read_again(client: &Client, keys: &[Bytes]) {
    let consumed = within_limit("all records are read", consume(client.clone())).await;
    assert!(consumed == keys, "a late reader finds another log");
    for key in keys.iter().step_by(37) {
        get(client, key).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_get_what_was_written_directly_also_after_a_restart_without_the_option() {
    let mut server = Server::start_with_options(&["--direct-writes", LOG_GROUPS]);
    let client = client(server.address, Transport::Stream).await;
    client.ensure_collection(COLLECTION, 1).await.unwrap();
    let follower = tokio::spawn(consume(client.clone()));
    let opened = BatchWriter::open(&client, COLLECTION, WriterOptions::default()).await;
    let (writer, mut answers) = opened.unwrap();
    let (mut rng, mut keys, mut bytes, mut batches) = (Rng::from_env(), Vec::new(), 0, 0);
    while bytes < sealed_bytes(&server) + BEYOND_TAIL_CACHE {
        assert!(bytes < 1 << 30, "no segment is larger than the tail cache");
        // The largest batches are more than the node writes with one call.
        let (large, small) = (1 + rng.below(10), rng.below(100));
        let names = (0..large).map(|_| "large").chain((0..small).map(|_| "small"));
        let batch: Vec<Bytes> =
            names.enumerate().map(|(at, name)| format!("{name}-{batches}-{at}").into()).collect();
        send(&writer, 0, &batch).await.unwrap();
        let answer = within_limit("a batch is answered", answers.next_ack()).await.unwrap();
        assert!(matches!(answer, BatchAnswer::Acked(_)), "{answer:?}");
        bytes += batch.iter().map(|key| value_of(key).len() as u64).sum::<u64>();
        // The first and the last value share their blocks with other groups.
        get(&client, batch.first().unwrap()).await;
        get(&client, batch.last().unwrap()).await;
        keys.extend(batch);

        let single = Bytes::from(format!("single-{batches}"));
        put(&client, &single).await;
        get(&client, &single).await;
        keys.push(single);
        get(&client, keys.get(rng.below(keys.len())).unwrap()).await;
        batches += 1;
    }
    keys.push(LAST.into());
    put(&client, &LAST.into()).await;
    let followed = within_limit("the follower is at the end", follower).await.unwrap();
    assert!(followed == keys, "the follower finds another log");
    read_again(&client, &keys).await;
    let expected = if is_possible(&server) { (batches, 0) } else { (0, 1) };
    let logged = |server: &Server| (server.times_logged(WRITTEN), server.times_logged(REFUSED));
    assert_eq!(logged(&server), expected);

    server.kill();
    server.set_options(&[LOG_GROUPS]);
    server.start_again();
    let cached = Bytes::from("large-without-the-option");
    put(&client, &cached).await;
    get(&client, &cached).await;
    read_again(&client, &keys).await;
    assert_eq!(logged(&server), expected);
}

/// Sends a batch of one large record, without waiting for its answer. Its key names its offset.
async fn send_large(writer: &BatchWriter, offset: usize) {
    send(writer, 0, &[format!("large-{offset}").into()]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_lose_nothing_while_a_node_changes_its_way_of_writing() {
    let mut server = Server::start_with_options(&[
        "--segment-bytes=1MiB",
        "--checkpoint-bytes=1MiB",
        LOG_GROUPS,
    ]);
    let (is_possible, mut rng) = (is_possible(&server), Rng::from_env());
    let settings = wire::CollectionSettings {
        partitions: 1,
        key_index: wire::KeyIndex::Off.into(),
        ..Default::default()
    };
    client(server.address, Transport::Stream)
        .await
        .create_collection(COLLECTION, settings)
        .await
        .unwrap();
    let mut stored = 0;
    for life in 0..prkdb_testkit::sweep(10) {
        let client = client(server.address, Transport::Stream).await;
        let options = WriterOptions { purpose: Purpose::Events, ..WriterOptions::default() };
        let (writer, mut answers) = BatchWriter::open(&client, COLLECTION, options).await.unwrap();
        let (before, mut acked) = (server.times_logged(WRITTEN), stored);
        let mut append = async || {
            send_large(&writer, acked).await;
            let answer = within_limit("a batch is answered", answers.next_ack()).await.unwrap();
            assert!(matches!(answer, BatchAnswer::Acked(_)), "{answer:?}");
            acked += 1;
            assert!(acked < stored + 1000, "no group is written directly");
        };
        // Eight segments have more than ten records.
        for _ in 0..10 {
            append().await;
        }
        assert_eq!(server.times_logged(WRITTEN), before, "a consumer may be a little late");
        while is_possible && server.times_logged(WRITTEN) == before {
            append().await;
        }
        if life % 2 == 1 {
            let opened = Consumer::open(&client, COLLECTION, ConsumerOptions::default()).await;
            opened.unwrap().next().await.unwrap().unwrap();
            let direct = server.times_logged(WRITTEN);
            append().await;
            assert_eq!(server.times_logged(WRITTEN), direct, "a consumer gets the page cache");
        }
        for unanswered in 0..=rng.below(4) {
            send_large(&writer, acked + unanswered).await;
        }
        tokio::task::yield_now().await;
        server.kill();
        // Its retries would add records while they are counted.
        drop((writer, answers, client));
        server.address.set_port(0);
        server.start_again();
        stored = count_large(&server).await;
        assert!(stored >= acked, "{acked} records were acknowledged, and {stored} are stored");
    }
    assert!(!server.has_logged(REFUSED));
}

/// Compares all records of [`send_large`], and returns their number.
async fn count_large(server: &Server) -> usize {
    let client = client(server.address, Transport::Stream).await;
    let described = client.describe_collection(COLLECTION).await.unwrap();
    let end = described.partitions.first().unwrap().log_end;
    let opened = Consumer::open(&client, COLLECTION, ConsumerOptions::default()).await;
    let mut consumer = opened.unwrap();
    for offset in 0..end {
        let record = within_limit("a record is read", consumer.next()).await.unwrap().unwrap();
        let key = Bytes::from(format!("large-{offset}"));
        assert!(record.value == Some(value_of(&key)), "the value at offset {offset}");
    }
    end.try_into().unwrap()
}
