//! Random untyped calls that are not awaited, through current, dropped and foreign handles. Each call fails, or matches a
//! plain map in the order of the calls.

use std::{collections::BTreeMap, time::Duration};

use prkdb::{
    db::{Collection, DbError, Event, FeedSnapshot, Reply},
    prelude::*,
};
use prkdb_testkit::Rng;
use prkdb_types::{CollectionSettings, ErrorCode};

use crate::fresh;

const KEYS: [&str; 3] = ["a", "b", "c"];
const HOUR: Duration = Duration::from_hours(1);

/// The value of each key, and whether it expires.
type Keys = BTreeMap<&'static str, (u8, bool)>;
type Waiting = Box<dyn FnOnce() -> Result<bool, ErrorCode>>;

#[derive(Clone, Copy, Debug)]
enum Call {
    Put,
    PutWithTtl,
    PutIfAbsent,
    Append,
    Delete,
    Expire,
    ExpireNow,
    Persist,
    Truncate,
}

fn waiting<R: 'static>(reply: Reply<R>, result: fn(R) -> bool) -> Waiting {
    Box::new(move || reply.wait().map(result).map_err(|error| error.code()))
}

impl Call {
    fn random(random: &mut Rng) -> Self {
        let writes = [Self::Put, Self::PutWithTtl, Self::PutIfAbsent, Self::Append, Self::Delete];
        let changes = [Self::Expire, Self::Expire, Self::ExpireNow, Self::Persist, Self::Truncate];
        let calls = random.pick(&[writes, writes, changes]);
        random.pick(&calls)
    }

    fn start(self, db: &PrkDb, handle: &Collection, key: &'static str, value: u8) -> Waiting {
        let kv = db.kv_in(handle);
        let stream = db.stream_in(handle);
        match self {
            Self::Put => waiting(kv.put(key, vec![value]), |_| true),
            Self::PutWithTtl => waiting(kv.put_with_ttl(key, vec![value], HOUR), |_| true),
            Self::PutIfAbsent => waiting(kv.put_if_absent(key, vec![value]), |_| true),
            Self::Append => {
                waiting(stream.append(0, &[Event::new(vec![value]).with_key(key)]), |_| true)
            }
            Self::Delete => waiting(kv.delete(key), |written| written.existed),
            Self::Expire => waiting(kv.expire(key, HOUR), |found| found),
            Self::ExpireNow => waiting(kv.expire(key, Duration::ZERO), |found| found),
            Self::Persist => waiting(kv.persist(key), |had_ttl| had_ttl),
            Self::Truncate => waiting(stream.truncate(0, u64::MAX), |_| true),
        }
    }

    fn apply(self, keys: &mut Keys, key: &'static str, value: u8) -> Result<bool, ErrorCode> {
        match self {
            Self::PutIfAbsent if keys.contains_key(key) => return Err(ErrorCode::VersionMismatch),
            Self::Put | Self::PutIfAbsent | Self::Append => keys.extend([(key, (value, false))]),
            Self::PutWithTtl => keys.extend([(key, (value, true))]),
            Self::Delete | Self::ExpireNow => return Ok(keys.remove(key).is_some()),
            Self::Expire => return Ok(keys.get_mut(key).map(|it| it.1 = true).is_some()),
            Self::Persist => {
                return Ok(keys.get_mut(key).is_some_and(|it| std::mem::take(&mut it.1)));
            }
            Self::Truncate => keys.clear(),
        }
        Ok(true)
    }
}

fn create(db: &PrkDb, name: &str) -> Collection {
    db.create_collection(name, CollectionSettings::with_partitions(1)).wait().unwrap()
}

fn count(snapshot: &FeedSnapshot, handle: &Collection) -> Result<usize, DbError> {
    snapshot.scan_prefix(handle, b"").map(|row| row.map(|_| 1)).sum()
}

fn assert_reads_fail(db: &PrkDb, kv: &prkdb::db::Kv, code: ErrorCode) {
    for read in [
        kv.get("a").wait().map(drop),
        kv.ttl("a").wait().map(drop),
        kv.scan_prefix("").map(drop),
        db.begin().get_in(kv.collection(), "a").map(drop),
        count(&db.feed_snapshot(), kv.collection()).map(drop),
    ] {
        assert_eq!(read.map_err(|error| error.code()), Err(code));
    }
}

fn run(seed: u64, foreign: &Collection) {
    let mut random = Rng::new(seed);
    let (_dir, db) = fresh();
    let mut kv = db.kv_in(&create(&db, "keys"));
    assert_reads_fail(&db, &db.kv_in(foreign), ErrorCode::InvalidArgument);
    let mut invalid = vec![foreign.clone()];
    let mut keys = Keys::new();
    for _ in 0..8 {
        let mut pending = Vec::new();
        for value in 0..random.pick(&[3, 10, 40]) {
            let call = Call::random(&mut random);
            let key = random.pick(&KEYS);
            pending.push((
                call,
                call.start(&db, kv.collection(), key, value),
                call.apply(&mut keys, key, value),
            ));
            if random.below(20) == 0 {
                call.start(&db, &invalid[random.below(invalid.len())], key, u8::MAX)().unwrap_err();
            }
        }
        // Half of the replies are dropped.
        for (call, reply, expected) in pending.into_iter().rev().step_by(2) {
            assert_eq!(reply(), expected, "seed {seed}: {call:?}");
        }
        db.kv().put("after", "all earlier writes").wait().unwrap();
        for key in KEYS {
            let found =
                kv.get(key).wait().unwrap().map(|it| (it.value[0], it.expires_ms.is_some()));
            assert_eq!(found.as_ref(), keys.get(key), "seed {seed}: {key}");
        }
        if random.below(3) == 0 {
            let snapshot = db.feed_snapshot();
            let mut transaction = db.begin();
            let old = kv.collection().clone();
            drop(db.drop_collection("keys"));
            let late = Call::random(&mut random).start(&db, &old, "a", 0);
            assert_eq!(late(), Err(ErrorCode::PartitionNotFound), "seed {seed}");
            let new = create(&db, "keys");
            assert_reads_fail(&db, &kv, ErrorCode::CollectionNotFound);
            assert_eq!([&old, &new].map(|it| count(&snapshot, it).unwrap()), [keys.len(), 0]);
            assert_eq!(transaction.get_in(&old, "a").unwrap().is_some(), keys.contains_key("a"));
            invalid.push(old);
            keys.clear();
            kv = db.kv_in(&new);
            assert_eq!(kv.get("a").wait().unwrap(), None);
        }
    }
}

#[test]
fn untyped_calls_take_effect_in_order_and_only_through_a_valid_handle() {
    let (_dir, other) = fresh();
    let foreign = create(&other, "foreign");
    super::seeds(8).for_each(|seed| run(seed, &foreign));
}
