//! A read returns no deleted record, and never continues from a position of another order.

use prkdb::{prelude::*, typed::Store};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh, open};

#[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
struct Member {
    id: u64,
    #[index(unique)]
    email: String,
    #[index]
    score: u64,
}

fn insert_four(store: &Store) {
    store
        .insert_batch(&[1, 2, 3, 4].map(|id| Member { id, email: format!("m{id}"), score: id % 2 }))
        .wait()
        .unwrap();
}

#[test]
fn softly_deleted_record_is_seen_only_by_backups_and_on_request() {
    let ((_dir, db), adapter) = (fresh(), IndexedStorage::new(MemoryStorage::new()));
    for store in [&*db, &*adapter] {
        insert_four(store);
        store.create_text_index::<Member, _>("words", |it| &it.email).wait().unwrap();
        let by_email = || store.query_unique_by::<Member>("email", "m1").wait().unwrap();
        assert!(by_email().is_some() && store.count::<Member>().wait().unwrap() == 4);
        store.soft_delete::<Member>(&1).wait().unwrap();
        assert_eq!((by_email(), store.get::<Member>(&1).wait().unwrap()), (None, None));
        assert_eq!(store.transaction().get::<Member>(&1).unwrap(), None);
        assert_eq!(store.get_many::<Member>(&[1]).wait().unwrap(), [None]);
        assert_eq!(store.search::<Member>("words", "m1").wait().unwrap(), []);
        assert_eq!(store.query_by::<Member>("score", &1).wait().unwrap().len(), 1);
        assert_eq!(store.sum(|it: &Member| it.id).wait().unwrap(), 9);
        assert_eq!(store.update_where(|_: &Member| true, |_| {}).wait().unwrap(), 3);
        let first = || store.query::<Member>().take(1);
        assert_eq!(first().collect_with_one::<Member, _>(|_| 1).wait().unwrap()[0].1, None);
        assert_eq!(
            first().collect_with::<Member, _, _>(|_| 1, |it| it.id).wait().unwrap()[0].1,
            []
        );
        let (_copy_dir, copy) = fresh();
        assert_eq!(store.clone_to::<Member>(&copy).wait().unwrap(), 4);
        for store in [store, &copy] {
            let counts = [
                store.count::<Member>(),
                store.query::<Member>().count(),
                store.query::<Member>().with_deleted().count(),
            ];
            assert_eq!(counts.map(|it| it.wait().unwrap()), [3, 3, 4]);
            assert_eq!(store.snapshot::<Member>().wait().unwrap().len(), 4);
            assert_clean(store);
        }
    }
}

#[test]
fn count_omits_the_records_that_an_earlier_process_has_softly_deleted() {
    let (dir, db) = fresh();
    insert_four(&db);
    db.soft_delete::<Member>(&1).wait().unwrap();
    drop(db);
    let db = open(&dir);
    assert_eq!(db.count::<Member>().wait().unwrap(), 3);
    db.delete::<Member>(&1).wait().unwrap();
    assert_eq!(db.count::<Member>().wait().unwrap(), 3);
    assert_clean(&db);
}

#[test]
fn after_is_refused_unless_the_results_are_in_the_order_of_their_keys() {
    let (_dir, db) = fresh();
    insert_four(&db);
    let all = || db.query::<Member>().after(&2);
    for query in [all(), all().order_by_id(), all().order_by(|it| it.id)] {
        assert_eq!(query.pluck(|it| it.id).wait().unwrap(), [3, 4]);
    }
    for query in [all().order_by_id_desc(), all().order_by_score(), all().order_by(|it| it.score)] {
        let error = query.collect().wait().unwrap_err();
        assert!(error.to_string().contains("paginate"), "{error}");
    }
}

#[test]
fn saved_indexes_are_private() {
    use std::os::unix::fs::PermissionsExt as _;
    let (dir, store) = (tempfile::tempdir().unwrap(), IndexedStorage::new(MemoryStorage::new()));
    insert_four(&store);
    let file = dir.path().join("indexes.db");
    store.save_indexes(&file).wait().unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}
