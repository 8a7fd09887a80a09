//! The manual stays short, and its lists of pages and limits are complete.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{files_in, root, rust_files, shown};

const PAGE_WORDS_MAX: usize = 1_200;
const GUIDES_WORDS_MAX: usize = 38_000;
/// The pages that have their own limit.
const OTHER_WORDS_MAX: [(&str, usize); 3] =
    [("README.md", 850), ("CHANGELOG.md", 3_400), ("docs/guide/runbooks.md", 2_400)];

/// Counts as `wc -w` does.
fn words(page: &Path) -> usize {
    fs::read_to_string(page).unwrap().split_whitespace().count()
}

fn guides_and_concepts() -> impl Iterator<Item = PathBuf> {
    ["docs/guide", "docs/concepts"].into_iter().flat_map(|dir| files_in(dir, "md"))
}

#[test]
fn each_page_is_within_its_word_limit() {
    for page in guides_and_concepts().chain(OTHER_WORDS_MAX.map(|(name, _)| root().join(name))) {
        let (name, count) = (shown(&page), words(&page));
        let own = OTHER_WORDS_MAX.iter().find(|(other, _)| *other == name);
        let limit = own.map_or(PAGE_WORDS_MAX, |(_, limit)| *limit);
        assert!(count <= limit, "{name} has {count} words, and may have {limit}: move rare cases");
    }
}

#[test]
fn guides_and_concepts_are_within_their_total_word_limit() {
    let count: usize = guides_and_concepts().map(|page| words(&page)).sum();
    assert!(count <= GUIDES_WORDS_MAX, "they have {count} words, and may have {GUIDES_WORDS_MAX}");
}

/// The step `guides` of CI finds the guides through the summary, so it would skip an unlisted guide.
#[test]
fn summary_lists_every_page() {
    let summary = fs::read_to_string(root().join("docs/SUMMARY.md")).unwrap();
    for page in files_in("docs", "md") {
        let name = shown(&page).replacen("docs/", "", 1);
        assert!(
            name == "SUMMARY.md" || summary.contains(&format!("({name})")),
            "{name} is missing"
        );
    }
}

/// Returns the names such as `max-key` that a text has between two marks.
fn limit_names<'a>(text: &'a str, open: &'a str, close: char) -> impl Iterator<Item = &'a str> {
    let is_word = |word: &str| word.len() > 1 && word.bytes().all(|it| it.is_ascii_lowercase());
    let enclosed = text.split(open).filter_map(move |rest| rest.split_once(close));
    let names = enclosed.map(|(name, _)| name.trim_matches('`'));
    names.filter(move |name| name.contains('-') && name.split('-').all(is_word))
}

/// Messages and comments have a limit's name in parentheses, and the metrics have it in a constant.
#[test]
fn limits_page_lists_each_limit_that_the_source_names() {
    let read = |path: PathBuf| fs::read_to_string(path).unwrap();
    let page = read(root().join("docs/reference/limits.md"));
    let source: String = ["src", "crates"].into_iter().flat_map(rust_files).map(read).collect();
    let counted = read(root().join("src/node/metrics/limit_names.rs"));
    let mut names: BTreeSet<&str> =
        limit_names(&source, "(", ')').chain(limit_names(&counted, "= \"", '"')).collect();
    assert!(names.contains("max-ttl") && names.contains("user-rate"), "{names:?}");
    names.retain(|name| !page.contains(&format!("`{name}`")));
    assert!(names.is_empty(), "add to docs/reference/limits.md: {names:?}");
}
