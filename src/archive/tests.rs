//! The journal in a real directory: searches, plans and sweeps over random histories, and writers that race.

use std::{collections::BTreeSet, fs};

use prkdb_storage::{
    clock::{Rng as _, SeededRng},
    dir::ClusterId,
    log::entry::{Entry, LogId, Payload},
};
use prkdb_types::ErrorCode;
use tempfile::TempDir;

use crate::{Archive, Base, Folder, Mark, Page, Point, Row, entries, moment::Doubt, names};

async fn folder() -> (TempDir, Folder) {
    let dir = tempfile::tempdir().unwrap();
    let folder = Archive::in_directory(&dir.path().join("a")).folder(ClusterId([7; 16]));
    folder.begin().await.unwrap();
    (dir, folder)
}

fn mark(index: u64) -> Mark {
    Mark { term: 1, index, witness: None }
}

/// Lets a shard write, take a base or lose entries. `taken` is its base that no page names yet.
async fn live(
    folder: &Folder,
    (shard, page): (u32, u64),
    (row, taken): (&mut Row, &mut Option<Base>),
    rng: &mut SeededRng,
) {
    if row.mark.is_none() || rng.next_u64().is_multiple_of(15) {
        row.restart(page, mark(row.mark.map_or(0, |mark| mark.index) + 5));
    }
    let last = row.mark.unwrap().index;
    let offered = taken.take_if(|_| rng.next_u64().is_multiple_of(2));
    if taken.is_none() && (row.base.is_none() || rng.next_u64().is_multiple_of(6)) {
        let index = last + rng.next_u64() % 2;
        let name = names::of_shard(names::BASE, shard, index, page).unwrap();
        folder.put(&names::files(&name), Vec::new()).await.unwrap();
        *taken = Some(Base { name, index, page, time_ms: 0, generation: 0, parts: 0, bytes: 0 });
    }
    if rng.next_u64().is_multiple_of(u64::from(shard) * 3 + 1) {
        let mut content = Vec::new();
        for index in last + 1..=last + 3 {
            let id = LogId { term: 1, index };
            entries::encode(&Entry { id, is_void: false, payload: Payload::Blank }, &mut content);
        }
        let object = folder.put_log((shard, page), (last + 1, last + 3), content).await.unwrap();
        row.extend(vec![object], mark(last + 3));
    }
    offered.into_iter().for_each(|base| row.adopt(base));
}

/// Writes a journal of two shards, and returns its newest page and its points.
async fn history(folder: &Folder, seed: u64) -> (Page, Vec<Point>) {
    let (mut rng, mut points, mut taken) = (SeededRng::new(seed), Vec::new(), [None, None]);
    let mut page = Page { shards: vec![Some(Row::new(1)); 2], ..Page::default() };
    for _ in 0..40 {
        page = page.next();
        page.time_ms += 9;
        for (shard, (row, taken)) in (0..).zip(page.shards.iter_mut().flatten().zip(&mut taken)) {
            live(folder, (shard, page.number), (row, taken), &mut rng).await;
        }
        if page.rows().all(|(_, row)| row.base.is_some()) && !rng.next_u64().is_multiple_of(3) {
            page.make_point(None, i64::MAX);
            points.extend(page.newest);
        }
        folder.add_page(&page).await.unwrap();
    }
    assert!(points.len() > 3, "seed {seed}");
    (page, points)
}

/// Reads all objects of a point, and returns their names.
async fn read(folder: &Folder, point: Point) -> BTreeSet<String> {
    let (plan, page) = (folder.plan(point).await.unwrap(), folder.page(point.page).await.unwrap());
    let mut objects = BTreeSet::new();
    for (part, (_, row)) in plan.shards.into_iter().flatten().zip(page.rows()) {
        folder.check_base(&part.base).await.unwrap();
        objects.insert(names::files(&part.base.name));
        let mut indexes = Vec::new();
        for object in part.logs {
            objects.insert(object.name.clone());
            indexes.extend(folder.read_log(object).await.unwrap().iter().map(|it| it.id.index));
        }
        indexes.retain(|index| *index > part.base.index);
        assert!(indexes.into_iter().eq(part.base.index + 1..=row.mark.unwrap().index));
    }
    objects
}

#[tokio::test]
async fn each_time_finds_its_point_and_the_next() {
    let (_dir, folder) = folder().await;
    let (newest, points) = history(&folder, 1).await;
    assert_eq!(folder.newest_page().await.unwrap(), newest);
    let early = folder.point_at(&newest, points[0].time_ms - 1, 0).await.unwrap_err();
    assert_eq!(early.code, ErrorCode::ArchiveNotFound);
    for (at, point) in points.iter().enumerate() {
        let next = points.get(at + 1).copied();
        for time_ms in [point.time_ms, next.map_or(i64::MAX, |next| next.time_ms - 1)] {
            let found = folder.point_at(&newest, time_ms, 0).await.unwrap();
            assert_eq!((found.point, found.next), (*point, next));
        }
    }
}

#[tokio::test]
async fn a_missing_page_never_gives_an_older_point() {
    let (dir, folder) = folder().await;
    let (newest, points) = history(&folder, 2).await;
    let lost = points[points.len() / 2];
    fs::remove_file(dir.path().join("a").join(folder.path(&names::page(lost.page)))).unwrap();
    let mut found = 0;
    for point in &points {
        match folder.point_at(&newest, point.time_ms, 0).await {
            Ok(at) => assert_eq!(at.point, *point),
            Err(error) => {
                assert!(error.message.contains(&names::page(lost.page)), "{error}");
                continue;
            }
        }
        found += 1;
    }
    assert!(found + 2 >= points.len(), "only its neighbours are hidden");
    assert!(folder.plan(lost).await.unwrap_err().is_damage());
}

#[tokio::test]
async fn a_sweep_keeps_what_later_points_need() {
    for seed in 3..7 {
        let (_dir, folder) = folder().await;
        let (newest, points) = history(&folder, seed).await;
        let first = read(&folder, points[0]).await;
        let mut deleted = 0;
        for at in (0..points.len()).step_by(3).chain([points.len() - 1]) {
            deleted += folder
                .sweep_before(&folder.page(points[at].page).await.unwrap(), &newest)
                .await
                .unwrap();
            for point in &points[at..] {
                read(&folder, *point).await;
            }
        }
        let last = read(&folder, points[points.len() - 1]).await;
        assert!(deleted > 20, "seed {seed}: {deleted}");
        for name in first.difference(&last) {
            assert!(folder.read(name).await.is_err(), "seed {seed}: {name} is left");
        }
    }
}

#[tokio::test]
async fn one_of_many_writers_adds_a_page() {
    let (_dir, folder) = folder().await;
    let pages: Vec<Page> =
        (0..8).map(|time_ms| Page { number: 1, time_ms, ..Page::default() }).collect();
    let added = futures_util::future::join_all(pages.iter().map(|it| folder.add_page(it))).await;
    let winners: Vec<_> = pages.iter().zip(added).filter(|(_, added)| added.is_ok()).collect();
    assert_eq!(winners.len(), 1);
    assert_eq!(folder.newest_page().await.unwrap(), *winners[0].0);
    assert_eq!(
        folder.list(names::JOURNAL, None, 9).await.unwrap().len(),
        1,
        "no file is left over"
    );
}

#[tokio::test]
async fn a_folder_that_has_vanished_takes_no_page() {
    let (dir, folder) = folder().await;
    let id = folder.begin().await.unwrap();
    assert_eq!(folder.begin().await.unwrap(), id);
    fs::remove_dir_all(dir.path().join("a")).unwrap();
    folder.add_page(&Page::default().next()).await.unwrap_err();
    assert_ne!(folder.begin().await.unwrap(), id);
}

/// Writes one point for each time of the logs, offset of the clock, and time of the first write since the point before.
async fn timeline(folder: &Folder, times: &[(i64, i64, i64)]) -> Page {
    let name = String::new();
    let base = Base { name, index: 0, page: 1, time_ms: 0, generation: 0, parts: 0, bytes: 0 };
    let mut page = Page::default();
    for &(time_ms, clock_offset_ms, first_write_ms) in times {
        let row =
            Row { base: Some(base.clone()), first_write_ms: Some(first_write_ms), ..Row::new(1) };
        page = Page { time_ms, clock_offset_ms, shards: vec![Some(row)], ..page.next() };
        page.make_point(None, 6000);
        folder.add_page(&page).await.unwrap();
    }
    page
}

#[tokio::test]
async fn search_reports_a_gap_but_not_an_idle_period() {
    let (_dir, folder) = folder().await;
    let newest = timeline(&folder, &[(0, 0, 0), (60_000, 0, 58_000), (120_000, 0, 70_000)]).await;
    let [gap] = newest.gaps[..] else { panic!("{:?}", newest.gaps) };
    assert_eq!((gap.from_ms, gap.end.clock_ms()), (70_000, 120_000));
    for (at, page, doubts) in [
        (59_000, 1, vec![]),
        (65_000, 2, vec![]),
        (80_000, 2, vec![Doubt::Gap(gap)]),
        (120_000, 3, vec![]),
    ] {
        let found = folder.point_at(&newest, at, 200_000).await.unwrap();
        assert_eq!((found.point.page, found.doubts), (page, doubts), "at {at}");
    }
}

#[tokio::test]
async fn search_follows_a_clock_that_was_set_and_reports_it() {
    let (_dir, folder) = folder().await;
    // The clock is a day ahead for one point, then right again, and then 22 s behind.
    let offsets = [0, 0, 86_400_000, 0, 0, 0, -22_000, -22_000];
    let times: Vec<_> = (1..).zip(offsets).map(|(n, ms)| (n * 10_000, ms, n * 10_000)).collect();
    let newest = timeline(&folder, &times).await;
    for (at, page, is_doubtful) in [
        (15_000, 1, false),
        (45_000, 4, false),
        (86_430_000, 3, true),
        (35_000, 2, true),
        (50_000, 5, false),
        (55_000, 7, true),
        (59_000, 8, true),
    ] {
        let found = folder.point_at(&newest, at, 59_500).await.unwrap();
        assert_eq!((found.point.page, !found.doubts.is_empty()), (page, is_doubtful), "at {at}");
    }
}

/// A search gave up in the middle of more than 32 missing pages, and hid the intact points around them.
#[tokio::test]
async fn search_finds_the_points_around_a_large_hole() {
    let (dir, folder) = folder().await;
    let times: Vec<_> = (1..=100).map(|page| (page * 10, 0, page * 10)).collect();
    let newest = timeline(&folder, &times).await;
    for page in 8..=90 {
        fs::remove_file(dir.path().join("a").join(folder.path(&names::page(page)))).unwrap();
    }
    for page in 1..=100_u64 {
        let found = folder.point_at(&newest, page.cast_signed() * 10 + 5, 2000).await;
        match found {
            Ok(found) => assert_eq!(found.point.page, page),
            Err(error) => assert!(error.is_damage() && (7..=90).contains(&page), "{page}: {error}"),
        }
    }
}

#[tokio::test]
async fn sweep_deletes_more_objects_than_one_listing_has() {
    let (dir, folder) = folder().await;
    let (newest, points) = history(&folder, 3).await;
    let log = dir.path().join("a").join(folder.path("log/0"));
    // The second kind is left by a log that a recovery has shortened.
    for (index, count) in [(0, crate::folder::LISTED_AT_ONCE + 10), (9999, 10)] {
        for number in 0..count {
            fs::write(log.join(format!("{index:020}-0-{number:016x}")), "").unwrap();
        }
    }
    let last = points[points.len() - 1];
    folder.sweep_before(&folder.page(last.page).await.unwrap(), &newest).await.unwrap();
    let left = folder.list("log/0", None, usize::MAX).await.unwrap();
    assert!(!left.iter().any(|name| name.contains("-0-")), "{} objects are left", left.len());
    read(&folder, last).await;
}
