//! The layers of the node's modules: imports point downwards.

use std::{collections::BTreeSet, fs};

use super::{root, rust_files, shown};

/// The lowest layer first. A module imports only from its own layer and from those below, so a cycle stays in one layer.
const LAYERS: &[&[&str]] = &[
    &["append_notifier", "error", "layout", "log_time", "machine", "metrics", "outcome", "wake"],
    &["config", "fatal", "health", "peers", "router", "tasks", "threads", "timeouts"],
    &["budget", "cold", "fence", "read_memory", "rows"],
    &["raft"],
    &["proposer"],
    &["shards"],
    &["clock_offset", "condition", "placement", "scrub"],
    &["read", "watch"],
    &["catalog", "context", "forward", "limits", "quotas", "repeats", "security"],
    &["groups", "transactions"],
    &["archive", "batches", "last_backup", "mirrors", "reshape"],
    &["cluster", "janitor", "sweep"],
    &["problems", "service"],
    &["monitoring"],
    &["server"],
];
const LAYER_MODULES_MAX: usize = 8;

/// `core` has `Node`, which holds the state of all modules and is passed to all of them. The others are no layers.
const OUTSIDE: [&str; 5] = ["core", "lib", "fuzz", "testing", "tests"];

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty())
}

/// Returns the first name of the path at the start of `text`, or of each path in its braces.
fn first_names(text: &str) -> Vec<&str> {
    let (mut names, mut depth) = (Vec::new(), 0);
    if !text.starts_with('{') {
        return words(text).take(1).collect();
    }
    for (at, character) in text.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        let rest = text[at + character.len_utf8()..].trim_start();
        match (depth, character) {
            (0, _) => break,
            (1, '{' | ',') if !rest.starts_with('}') => names.extend(words(rest).next()),
            _ => {}
        }
    }
    names
}

/// Returns the module that has a name of the crate's root.
fn module_of<'a>(lib: &'a str, name: &'a str) -> &'a str {
    let exports = lib.split("pub use ").skip(1).filter_map(|it| it.split(';').next());
    let mut exports = exports.filter(|export| words(export).any(|word| word == name));
    exports.find_map(|export| words(export).next()).unwrap_or(name)
}

#[test]
fn the_modules_of_the_node_import_only_from_below() {
    assert!(LAYERS.iter().all(|layer| layer.len() <= LAYER_MODULES_MAX));
    let layer_of = |module: &str| LAYERS.iter().position(|layer| layer.contains(&module));
    let lib = fs::read_to_string(root().join("src/node/lib.rs")).unwrap();
    let mut upwards = BTreeSet::new();
    for path in rust_files("src/node") {
        let name = shown(&path);
        let steps = name.trim_end_matches(".rs").trim_end_matches("/mod").split('/');
        let steps: Vec<&str> = steps.skip(2).collect();
        let is_test = |step: &&str| ["tests", "suite", "simulation", "model"].contains(step);
        if OUTSIDE.contains(&steps[0]) || steps.iter().any(is_test) {
            continue;
        }
        let own = layer_of(steps[0]);
        assert!(own.is_some(), "{name} is in no layer");
        let text = fs::read_to_string(&path).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code: String = product.lines().filter_map(|line| line.split("//").next()).collect();
        let code = code.replace(&"super::".repeat(steps.len()), "crate::");
        for used in code.split("crate::").skip(1).flat_map(first_names) {
            let used = module_of(&lib, used);
            if layer_of(used) > own {
                upwards.insert((steps[0].to_owned(), used.to_owned()));
            }
        }
    }
    assert!(upwards.is_empty(), "move what both modules need to a lower layer: {upwards:?}");
}
