//! Pages of a query, with writes between one and the next.

use std::cmp::Reverse;

use prkdb::{prelude::*, typed::Store};
use serde::{Deserialize, Serialize};

use super::fresh;

#[derive(Collection, Serialize, Deserialize)]
struct Item {
    id: u32,
    #[index]
    rank: u32,
}

const IDS: std::ops::Range<u32> = 0..200;

fn rank(id: u32) -> u32 {
    id * 7 % 20
}

/// Changes, adds and removes items with odd ids. The others stay as they are.
fn write_some(db: &Store, round: u32) {
    for id in IDS.filter(|id| id % 2 == 1) {
        match (id + round) % 3 {
            0 => drop(db.delete::<Item>(&id).wait().unwrap()),
            1 => db.put(&Item { id, rank: (id + round) % 20 }).wait().unwrap(),
            _ => {}
        }
    }
}

type Ask = fn(&Store) -> <Item as Collection>::Query<'_>;

/// Returns the even ids of all pages.
fn seen(db: &Store, ask: Ask) -> Vec<u32> {
    let (mut seen, mut cursor) = (Vec::new(), None);
    for round in 0.. {
        let (page, next) = ask(db).paginate(7, cursor).wait().unwrap();
        seen.extend(page.iter().map(|item| item.id).filter(|id| id % 2 == 0));
        cursor = next;
        if cursor.is_none() {
            break;
        }
        write_some(db, round);
    }
    seen
}

#[test]
#[ignore = "slow"]
fn what_stays_is_seen_once_whatever_is_written_between_pages() {
    let (_dir, db) = fresh();
    db.insert_batch(&IDS.map(|id| Item { id, rank: rank(id) }).collect::<Vec<_>>()).wait().unwrap();
    let mut stays: Vec<u32> = IDS.filter(|id| id % 2 == 0).collect();
    assert_eq!(seen(&db, |db| db.query::<Item>()), stays);
    stays.sort_by_key(|id| (rank(*id), *id));
    assert_eq!(seen(&db, |db| db.query::<Item>().order_by_rank()), stays);
    stays.retain(|id| rank(*id) < 10);
    stays.sort_by_key(|id| (Reverse(rank(*id)), *id));
    assert_eq!(seen(&db, |db| db.query::<Item>().where_rank_lt(10).order_by_rank_desc()), stays);
}
