//! Reads of a key index that is large enough for prefetching.

use std::{fs, os::unix::fs::FileExt as _};

use futures_util::future::join_all;
use prkdb_client::{Client, ClientOptions, Get, MultiGet, Read, Scan};

use crate::{
    serve::Node,
    support::{Home, lines},
};

const KEYS: u32 = 36_000;

/// Some keys are long, and some ranges have only such keys, so that either half of a page may reach its limit first.
fn key(number: u32) -> String {
    let is_long = number % 500 < 2 || (number > 20_000 && number % 3700 < 500);
    format!("{number:05}{}", "x".repeat(if is_long { 900 } else { 0 }))
}

fn number(value: &[u8]) -> u32 {
    str::from_utf8(value).unwrap().parse().unwrap()
}

#[tokio::test]
async fn scans_and_runs_of_gets_return_the_right_values_from_a_large_index() {
    let node = Node::start();
    let scattered = |at| at * 7919 % KEYS;
    node.write("keys.csv", lines(KEYS, |at| format!("{},{}", key(scattered(at)), scattered(at))));
    node.done("batch-put keys.csv");
    let client = Client::connect(ClientOptions::at(&node.address).unwrap()).await.unwrap();

    let scan = async |scan| {
        let mut rows = client.scan(scan).await.unwrap();
        let mut numbers = Vec::new();
        while let Some(row) = rows.next_row().await.unwrap() {
            assert_eq!(row.key, key(number(&row.value)));
            numbers.push(number(&row.value));
        }
        numbers.into_iter()
    };
    assert!(scan(Scan::new("default").from(key(17_777))).await.eq(17_777..KEYS));
    assert!(scan(Scan::new("default").reverse().limit(9017)).await.eq((0..KEYS).rev().take(9017)));

    // Half of these keys do not exist.
    let wanted = || (0..100).map(|at| 2 * scattered(at));
    let expected = || wanted().map(|number| (number < KEYS).then_some(number));
    let found = |read: Read| read.value.map(|value| number(&value.value));
    let get = MultiGet::new("default", wanted().map(|number| key(number).into()).collect());
    assert!(client.multi_get(get).await.unwrap().into_iter().map(found).eq(expected()));
    let gets = wanted().map(|number| client.get(Get::new("default", key(number))));
    assert!(join_all(gets).await.into_iter().map(Result::unwrap).map(found).eq(expected()));
}

#[test]
#[ignore = "slow"]
fn scan_fails_after_the_earlier_rows_if_its_second_thread_finds_damage() {
    let node = Node::start();
    let rows = lines(KEYS, |number| format!("{number:05},value-{number:05}"));
    node.write("keys.csv", &rows);
    node.done("batch-put keys.csv");
    let scan = || node.run("scan --no-headers --columns key,value -o csv");
    // From now on, a read verifies only the blocks of its own record.
    assert_eq!(scan().text(), rows);
    // This row is in the second half of the second page.
    let value = b"value-02700";
    for entry in fs::read_dir(node.home.dir.path().join("d/shard-0000000001")).unwrap() {
        let path = entry.unwrap().path();
        let is_log = path.extension().is_some_and(|it| it == "log");
        let Ok(file) = fs::File::options().read(true).write(true).open(&path) else { continue };
        let mut start = vec![0; 4 << 20];
        let len = file.read_at(&mut start, 0).unwrap();
        if is_log && let Some(at) = start[..len].windows(value.len()).position(|it| it == value) {
            file.write_all_at(b"V", at as u64).unwrap();
        }
    }
    let said = scan();
    assert_eq!(said.code, 12, "{}", said.stderr);
    assert!(rows.starts_with(&said.text()));
    assert!((2000..=2700).contains(&said.text().lines().count()));
}

#[test]
#[ignore = "slow"]
fn scan_has_each_row_and_its_partition_while_the_values_grow_and_shrink() {
    let node = Node::start();
    node.done("collection create c --partitions 3");
    let width = |number| [1, 1, 1, 40, 1, 1500][number as usize / 1100 % 6];
    node.write(
        "keys.csv",
        lines(KEYS, |number| format!("{number:05},{}", "v".repeat(width(number)))),
    );
    node.done("batch-put -c c keys.csv");
    let consumed = node.done("consume c --exit-at-end -f %k,%p,%v\\n");
    let mut expected: Vec<&str> = consumed.lines().collect();
    expected.sort_unstable();
    let scanned = node.done("scan -c c --no-headers --columns key,partition,value -o csv");
    assert!(expected.len() == KEYS as usize && scanned.lines().eq(expected));
}

/// Each read by key decompressed a whole batch, so these scans took minutes.
#[test]
#[ignore = "slow"]
fn compressed_keys_beyond_the_cache_are_scanned_watched_and_read() {
    // The values have 29 MB, and the cache has 16 MiB.
    let node = Node::start_with(Home::new(), &["--memory", "256MiB", "--shards", "2"]);
    let row = |number: u32| format!("{number:05},{}", format!("{:08x}", number * 7919).repeat(100));
    node.write("keys.csv", lines(KEYS, |at| row(at * 7919 % KEYS)));
    node.done("collection create c --partitions 4");
    node.done(
        "produce c keys.csv --format delimited --separator , --compression lz4 --batch-size 200",
    );
    let rows = lines(KEYS, row);
    assert_eq!(node.done("scan -c c -f %k,%v\\n"), rows);
    assert!(node.done("scan -c c --reverse -f %k,%v\\n").lines().eq(rows.lines().rev()));
    assert_eq!(node.done("watch -c c --initial --exit-at-end -f %k,%v\\n"), rows);
    assert_eq!(format!("00007,{}", node.done("get -c c 00007").trim()), row(7));
}
