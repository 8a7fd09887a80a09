//! What a database costs that has little in it: a test suite opens many at once.

use std::{fs, path::Path};

use prkdb::PrkDb;

/// Returns the bytes that the files of a folder take on the disk.
fn size(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let sizes = entries.map(|entry| {
        let is_dir = entry.file_type().unwrap().is_dir();
        if is_dir { size(&entry.path()) } else { entry.metadata().unwrap().blocks() * 512 }
    });
    sizes.sum()
}

fn open_files() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

#[test]
#[ignore = "slow"]
fn a_hundred_small_databases_can_be_open_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let before = open_files();
    let open = |number: u32| {
        let db = PrkDb::open(dir.path().join(number.to_string())).unwrap();
        db.kv().put("key", "value").wait().unwrap();
        db
    };
    let all: Vec<PrkDb> = (0..100).map(open).collect();
    // Tests that run beside this one open a few, too.
    let files = open_files() - before;
    assert!(files <= 1_000, "{files} files are open");
    let bytes = size(&dir.path().join("0"));
    assert!(bytes <= 16 << 20, "one takes {bytes} bytes");
    drop(all);
}
