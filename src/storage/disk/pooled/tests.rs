//! The pool on the real disk, whose descriptors can be counted.

use std::fs;

use super::*;
use crate::disk::RealDisk;

/// Creates resting files, each with its number as its only byte.
fn files(disk: &dyn Disk, dir: &Path, count: u8) -> Vec<Arc<dyn DiskFile>> {
    let one = |number: u8| {
        let file = disk.create(&dir.join(number.to_string())).unwrap();
        file.write_at(0, &[IoSlice::new(&[number])]).unwrap();
        file.rest(None);
        file
    };
    (0..count).map(one).collect()
}

/// Counts the descriptors of this process for files in a directory, removed ones too.
fn descriptors(dir: &Path) -> usize {
    let links = fs::read_dir("/proc/self/fd").unwrap().flatten();
    links.filter(|link| fs::read_link(link.path()).is_ok_and(|to| to.starts_with(dir))).count()
}

fn check_content(files: &[Arc<dyn DiskFile>]) {
    for (number, file) in (0..).zip(files) {
        let mut bytes = [0; 2];
        assert_eq!((file.read_at(0, &mut bytes).unwrap(), file.len().unwrap()), (1, 1));
        assert_eq!((bytes[0], file.map(1).unwrap()[0]), (number, number));
    }
}

#[test]
fn resting_files_are_closed_and_a_written_one_stays_open() {
    let (home, pool) = (tempfile::tempdir().unwrap(), FilePool::new(3, 100));
    let files = files(&*pool.disk(Arc::new(RealDisk)), home.path(), 20);
    check_content(&files);
    assert_eq!((descriptors(home.path()), pool.open_segments()), (3, (3, 3)));
    files[0].write_at(0, &[IoSlice::new(&[0])]).unwrap();
    check_content(&files);
    assert_eq!(descriptors(home.path()), 4);
    drop(files);
    assert_eq!((descriptors(home.path()), pool.open_segments().0, pool.maps().0), (0, 0, 0));
    assert!(lock(&pool.named).is_empty());
}

#[test]
fn a_closed_file_keeps_its_content_when_it_loses_its_name() {
    let (home, pool) = (tempfile::tempdir().unwrap(), FilePool::new(2, 100));
    let (disk, dir) = (pool.disk(Arc::new(RealDisk)), home.path().join("log"));
    disk.create_dir(&dir).unwrap();
    let files = files(&*disk, &dir, 20);
    disk.remove(&dir.join("0")).unwrap();
    disk.create(&dir.join("0")).unwrap().write_at(0, &[IoSlice::new(b"new")]).unwrap();
    disk.rename(&dir.join("1"), &dir.join("2")).unwrap();
    check_content(&files);
    disk.rename(&dir, &home.path().join("removed")).unwrap();
    disk.remove_dir_all(&home.path().join("removed")).unwrap();
    check_content(&files);
    assert_eq!(descriptors(home.path()), 2);
}

#[test]
fn beyond_the_limit_a_file_is_not_mapped() {
    let (home, pool) = (tempfile::tempdir().unwrap(), FilePool::new(2, 3));
    let files = files(&*pool.disk(Arc::new(RealDisk)), home.path(), 5);
    let maps: Vec<_> = files.iter().filter_map(|file| file.map(1)).collect();
    assert_eq!((maps.len(), pool.maps()), (3, (3, 3)));
    drop(maps);
    check_content(&files);
}
