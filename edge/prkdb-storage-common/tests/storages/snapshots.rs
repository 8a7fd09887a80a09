//! Old snapshots, a second handle of one store, and files that cannot be opened.

use std::ops::Bound::{Excluded, Included, Unbounded};

use prkdb_types::{
    ErrorCode,
    adapter::{MemoryStorage, ReadSet, StorageAdapter, WriteBatch},
    transaction::Order,
};

use crate::each::open;

#[tokio::test]
async fn old_snapshots_scan_like_those_of_the_reference() -> anyhow::Result<()> {
    for name in ["sqlite", "sled"] {
        let dir = tempfile::tempdir()?;
        let (storage, reference, mut held) =
            (open(name, dir.path())?, MemoryStorage::new(), Vec::new());
        for round in 1..30_u8 {
            let batch = (0..60_u8).fold(WriteBatch::new(), |batch, step| {
                let key = vec![step.wrapping_mul(round)];
                if round % 3 == 0 { batch.delete(key) } else { batch.put(key, vec![round]) }
            });
            storage.apply(batch.clone()).await?;
            reference.apply(batch).await?;
            held.push((storage.snapshot()?, reference.snapshot()?));
            if round % 4 == 0 {
                held.remove(0);
            }
        }
        for (ours, theirs) in held {
            for range in
                [(Unbounded, Unbounded), (Excluded(vec![8].into()), Included(vec![200].into()))]
            {
                for order in [Order::Forward, Order::Reverse] {
                    let [ours, theirs] = [&ours, &theirs]
                        .map(|it| it.scan(range.clone(), order).collect::<Result<Vec<_>, _>>());
                    assert_eq!(ours?, theirs?, "{name}");
                }
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_write_through_another_sqlite_handle_ends_open_transactions() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (one, other) = (open("sqlite", dir.path())?, open("sqlite", dir.path())?);
    let put = |revision| {
        WriteBatch::new().put("k", "one").resting_on(ReadSet { revision, ..ReadSet::default() })
    };
    let before = one.snapshot()?;
    other.apply(WriteBatch::new().put("k", "other")).await?;
    assert_eq!(
        one.apply(put(before.revision())).await.unwrap_err().code(),
        ErrorCode::SnapshotGone
    );
    let after = one.snapshot()?;
    assert_eq!(after.get(b"k")?, Some("other".into()));
    one.apply(put(after.revision())).await?;
    Ok(())
}

#[test]
fn sled_opens_with_a_half_written_snapshot() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    drop(open("sled", dir.path())?);
    std::fs::write(dir.path().join("sled/snap.00000000FFFFFFFF.generating"), "half")?;
    open("sled", dir.path()).map(drop)
}

#[test]
fn another_file_is_refused_by_name_and_kept() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    for name in ["sqlite", "sled"] {
        let path = dir.path().join(name);
        std::fs::write(&path, "a letter")?;
        let error = open(name, dir.path()).unwrap_err().to_string();
        assert!(error.contains(&*path.to_string_lossy()), "{error}");
        assert_eq!(std::fs::read_to_string(path)?, "a letter");
    }
    Ok(())
}
