//! Puts that share a batch, because many writes are pending.

use std::{
    path::Path,
    pin::pin,
    sync::{Arc, Barrier, Mutex},
    task::{Context, Wake, Waker},
    time::Duration,
};

use prkdb::{
    db::{Durability, PrkDb},
    storage::disk::{
        Disk as _,
        sim::{Loss, SimDisk},
    },
};

use crate::{fresh, open};

/// Blocks the thread that wakes it while its mutex is locked.
struct Gate {
    reached: Barrier,
    closed: Mutex<()>,
}

impl Wake for Gate {
    fn wake(self: Arc<Self>) {
        self.reached.wait();
        drop(self.closed.lock());
    }
}

/// Makes calls while the thread that applies entries is blocked, so that their writes remain pending.
fn while_busy<T>(db: &PrkDb, calls: impl FnOnce() -> T) -> T {
    let gate = Arc::new(Gate { reached: Barrier::new(2), closed: Mutex::new(()) });
    let _closed = gate.closed.lock().unwrap();
    let waker = Waker::from(Arc::clone(&gate));
    while pin!(db.kv().put("gate", "")).poll(&mut Context::from_waker(&waker)).is_ready() {}
    gate.reached.wait();
    calls()
}

#[test]
fn puts_of_a_run_have_their_own_versions_and_times_to_live() {
    let (_dir, db) = fresh();
    let kv = db.kv();
    let mut watch = db.watch_keys("k").unwrap();
    let put = |number: u8| match vec![b'k', number / 2] {
        key if number % 4 == 1 => kv.put_with_ttl(key, vec![number], Duration::from_secs(3600)),
        key => kv.put(key, vec![number]),
    };
    let replies: Vec<_> = while_busy(&db, || (0..200).map(put).collect());
    let written: Vec<_> = replies.into_iter().map(|reply| reply.wait().unwrap()).collect();
    assert!(written[199].revision - written[0].revision < 20, "the puts share entries");
    for (number, written) in (0_u8..).zip(&written) {
        assert_eq!(written.existed, number % 2 == 1);
        let event = watch.try_recv().unwrap().unwrap();
        assert_eq!((event.value.unwrap()[0], event.version), (number, written.offset));
        let stored = kv.get(event.key).wait().unwrap().unwrap();
        assert_eq!(stored.value[0], number | 1);
        assert_eq!(stored.expires_ms.is_some(), number % 4 < 2);
    }
}

#[test]
fn later_writes_do_not_overtake_a_run() {
    let (dir, db) = fresh();
    let kv = db.kv();
    let (conditional, deletion) = while_busy(&db, || {
        (0..20).for_each(|key| drop(kv.put(vec![key], "")));
        let conditional = kv.put_if_absent(vec![19], "");
        drop(kv.put("deleted", ""));
        let deletion = kv.delete("deleted");
        drop(kv.put("last", ""));
        (conditional, deletion)
    });
    drop(kv);
    db.close().unwrap();
    assert_eq!(conditional.wait().unwrap_err().code().name(), "version_mismatch");
    assert!(deletion.wait().unwrap().existed);
    assert!(open(&dir).kv().get("last").wait().unwrap().is_some());
}

#[test]
fn refused_put_does_not_fail_the_other_puts_of_its_run() {
    let dir = tempfile::tempdir().unwrap();
    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    let db = builder.with_index_memory(64 << 10).build().unwrap();
    let kv = db.kv();
    kv.put("gate", "").wait().unwrap();
    assert!((0..10_000).any(|number| kv.put(format!("{number:<900}"), "").wait().is_err()));
    let keys = ["gate", "new"].repeat(30);
    let replies: Vec<_> = while_busy(&db, || keys.iter().map(|key| kv.put(*key, "")).collect());
    for (key, reply) in keys.into_iter().zip(replies) {
        let refusal = reply.wait().err().map(|error| error.code().name());
        assert_eq!(refusal, (key == "new").then_some("index_memory"));
    }
}

#[test]
fn sync_includes_the_puts_of_an_incomplete_run() {
    let open_on = |disk: &SimDisk| {
        let builder = PrkDb::builder().with_data_dir("/data").with_durability(Durability::Relaxed);
        builder.with_segment_bytes(4 << 20).on_disk(Arc::new(disk.clone())).build().unwrap()
    };
    let disk = SimDisk::new();
    disk.sync_dir(Path::new("/")).unwrap();
    let db = open_on(&disk);
    let image = while_busy(&db, || {
        (0..20).for_each(|key| drop(db.kv().put(vec![key], "")));
        db.sync().wait().unwrap();
        disk.crash_image(Loss::All)
    });
    assert!(open_on(&image).kv().get([19]).wait().unwrap().is_some());
}
