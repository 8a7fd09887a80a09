//! Reads the repository and holds it to its own rules: layers, file sizes, `unsafe`, licences, links.

mod imports;
mod layers;
mod licences;
mod links;
mod manual;
mod wording;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the root of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns every Rust file of ours below `dir`, generated ones left out, in order.
fn rust_files(dir: &str) -> Vec<PathBuf> {
    files_in(dir, "rs")
}

fn files_in(dir: &str, wanted: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut dirs = vec![root().join(dir)];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir()
                && !name.starts_with('.')
                && !["gen", "node_modules", "target"].contains(&&*name)
            {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == wanted) {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// Returns a path as it stands in the repository.
fn shown(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

fn all_files() -> Vec<PathBuf> {
    ["src", "crates", "edge", "tests"].into_iter().flat_map(rust_files).collect()
}

const LINES_MAX: usize = 800;

#[test]
fn no_file_is_longer_than_it_can_be_read() {
    let long: Vec<String> = all_files()
        .iter()
        .filter_map(|path| {
            let lines = fs::read_to_string(path).unwrap().lines().count();
            (lines > LINES_MAX).then(|| format!("{} has {lines} lines", shown(path)))
        })
        .collect();
    assert!(long.is_empty(), "split by path (write, read, recover): {long:#?}");
}

#[test]
fn every_file_of_the_sources_says_what_it_owns() {
    let silent: Vec<String> = ["src", "crates", "edge"]
        .into_iter()
        .flat_map(rust_files)
        .filter(|path| !fs::read_to_string(path).unwrap().starts_with("//!"))
        .map(|path| shown(&path))
        .collect();
    assert!(silent.is_empty(), "begin with //!: {silent:#?}");
}

/// The one file of the product with `unsafe`, and the one with which the simulation replaces C functions.
const UNSAFE_FILES: [&str; 2] = ["src/storage/log/mmap.rs", "tests/world/os.rs"];

#[test]
fn unsafe_stands_in_one_file() {
    let keyword = concat!("un", "safe ");
    let found: Vec<String> = all_files()
        .iter()
        .filter(|path| {
            fs::read_to_string(path).unwrap().lines().any(|line| {
                let code = line.split("//").next().unwrap_or_default();
                code.contains(&format!("{keyword}{{")) || code.contains(&format!("{keyword}fn"))
            })
        })
        .map(|path| shown(path))
        .collect();
    assert_eq!(found, UNSAFE_FILES);
}

#[test]
fn openraft_is_named_in_one_folder() {
    let elsewhere: Vec<String> = rust_files("src")
        .iter()
        .filter(|path| {
            fs::read_to_string(path).unwrap().lines().any(|line| {
                let code = line.split("//").next().unwrap_or_default();
                code.contains("openraft")
            })
        })
        .map(|path| shown(path))
        .filter(|path| !path.starts_with("src/node/raft/"))
        .collect();
    assert!(elsewhere.is_empty(), "{elsewhere:#?}");
}

#[test]
fn programs_of_the_guide_need_few_crates() {
    const KNOWN: [&str; 6] = ["anyhow", "prkdb", "prkdb_client", "serde", "std", "tokio"];
    let files = [
        "docs/guide/embedded.md",
        "docs/guide/rust-service.md",
        "docs/guide/typed.md",
        "examples/index_example.rs",
        "examples/transaction_example.rs",
        "examples/ttl_example.rs",
    ];
    for file in files {
        let text = fs::read_to_string(root().join(file)).unwrap();
        let code = text.lines().filter(|line| line.ends_with([';', '{']));
        let used = code.filter_map(|line| line.strip_prefix("use "));
        let crates: Vec<&str> = used.map(|used| used.split([':', ';']).next().unwrap()).collect();
        assert!(!crates.is_empty(), "{file} has no program");
        assert!(crates.iter().all(|name| KNOWN.contains(name)), "{file} uses {crates:?}");
    }
}

#[test]
fn tests_sleep_only_in_wait_until() {
    let sleep = concat!("thread::", "sleep");
    let sleepers: Vec<String> = ["tests", "src/storage/tests", "crates/prkdb-testkit"]
        .into_iter()
        .flat_map(rust_files)
        .filter(|path| fs::read_to_string(path).unwrap().contains(sleep))
        .map(|path| shown(&path))
        .collect();
    // A stall is a fault with a fixed duration, and waits for nothing.
    let allowed = ["crates/prkdb-testkit/src/stalls.rs", "crates/prkdb-testkit/src/wait.rs"];
    assert_eq!(sleepers, allowed, "call wait_until instead");
}
