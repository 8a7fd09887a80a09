//! The corpora: what libFuzzer found worth keeping. The seeds of a target come from its `seeds()`.

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use prkdb_testkit::Rng;

use super::{
    harness::{Target, check},
    mutate::Mutator,
    targets,
};

/// Each corpus is this small, since every entry is a file of the repository: `fuzz/README.md` says which stay.
const ENTRIES_MAX: usize = 30;
/// All corpora together; the repository is no place for more.
const BYTES_MAX: u64 = 2 << 20;

/// Returns how many mutations a target gets: fewer where one run costs more, so that each takes about as long.
fn mutations(target: &Target) -> usize {
    match target.name {
        "shard_operations" | "arguments" => 150,
        "recovery" | "log_operations" | "service_kv" => 400,
        "segments" | "manifest" | "checkpoint" | "sidecar" | "archive" => 800,
        "service_stream" | "service_control" | "lines" | "table" | "json" => 1000,
        _ => 3000,
    }
}

/// Keeps the other tests waiting: the harness counts the memory of the whole process.
pub(crate) fn alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn corpus_dir(target: &Target) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target.name)
}

/// Returns the corpus of a target in the order of names; empty where there is none.
fn corpus(target: &Target) -> Vec<Vec<u8>> {
    let Ok(dir) = fs::read_dir(corpus_dir(target)) else { return Vec::new() };
    let mut paths: Vec<PathBuf> = dir.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Does something for every target, and fails at the end for all that failed.
fn each(run: impl Fn(&'static Target)) {
    let _alone = alone();
    let failed: Vec<&str> = targets::ALL
        .iter()
        .filter(|target| catch_unwind(AssertUnwindSafe(|| run(target))).is_err())
        .map(|target| target.name)
        .collect();
    assert!(failed.is_empty(), "{failed:?}: what each panicked with stands above");
}

/// With `PRKDB_FUZZ_SEEDS=DIR`, also writes them to `DIR/TARGET/`, where libFuzzer reads them.
#[test]
fn seeds_are_read() {
    let out = std::env::var_os("PRKDB_FUZZ_SEEDS").map(PathBuf::from);
    each(|target| {
        for (number, seed) in (target.seeds)().iter().enumerate() {
            if let Some(dir) = out.as_ref().map(|out| out.join(target.name)) {
                fs::create_dir_all(&dir).unwrap();
                fs::write(dir.join(format!("seed-{number:02}")), seed).unwrap();
            }
            check(target, seed);
        }
    });
}

#[test]
fn every_corpus_is_replayed() {
    each(|target| corpus(target).iter().for_each(|entry| check(target, entry)));
}

#[test]
fn every_corpus_is_small_and_has_a_target() {
    let _alone = alone();
    let mut bytes = 0;
    for target in targets::ALL {
        let corpus = corpus(target);
        let count = corpus.len();
        assert!(count <= ENTRIES_MAX, "{} has {count} entries: see fuzz/README.md", target.name);
        bytes += corpus.iter().map(|entry| entry.len() as u64).sum::<u64>();
    }
    assert!(bytes <= BYTES_MAX, "the corpora have {bytes} bytes: merge them");
    let dir = corpus_dir(&targets::ALL[0]);
    for entry in fs::read_dir(dir.parent().unwrap()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(targets::named(&name).is_some(), "a corpus of no target: {name}");
    }
}

/// Gives a target mutations of its corpus and its seeds.
pub(crate) fn mutate(target: &Target, count: usize) {
    let mut corpus = corpus(target);
    corpus.extend((target.seeds)());
    let mut mutator = Mutator::new(Rng::from_env());
    for _ in 0..count {
        check(target, &mutator.draw(&corpus));
    }
}

#[test]
fn mutations_of_every_corpus_do_no_harm() {
    each(|target| mutate(target, prkdb_testkit::sweep(mutations(target))));
}
