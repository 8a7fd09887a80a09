//! Documentation and help use the field's standard terms, and their tables stay readable.

use std::{fs, path::PathBuf};

use super::{files_in, root, shown};

/// Phrases that readers have not understood, each with the term to use instead. `0` stands for any number.
const REJECTED: &[(&[&str], &str)] = &[
    (&["mend", "mends", "mended", "mending"], "fix, repair"),
    (&["for good"], "permanently"),
    (&["go on", "goes on", "went on", "going on"], "continue"),
    (&["by itself", "by themselves"], "automatically, separately"),
    (&["end with exit code", "ends with exit code", "ends with 0"], "exits with code"),
    (&["whoever"], "anyone who"),
    (&["lacks"], "is missing, does not have"),
    (&["rights"], "permissions"),
    (&["is no member"], "is not a member"),
    (&["hand over", "hands over"], "transfers leadership"),
    (&["weekly check"], "scrub"),
];
const CELL_WORDS_MAX: usize = 40;
/// The pages of `docs/reference` that are generated. `cli.md` has the help of every command.
const GENERATED: [&str; 5] = ["cli.md", "errors.md", "kafka.md", "metrics.md", "server-file.md"];

fn pages() -> Vec<PathBuf> {
    let top = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md"];
    files_in("docs", "md").into_iter().chain(top.map(|name| root().join(name))).collect()
}

/// Returns the rejected phrases of a text, even if they span a line break.
fn rejected_phrases(text: &str) -> Vec<String> {
    let words =
        text.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|it| !it.is_empty());
    let words: Vec<&str> =
        words.map(|it| if it.parse::<u8>().is_ok() { "0" } else { it }).collect();
    let text = format!(" {} ", words.join(" ").to_lowercase());
    let all = REJECTED.iter().flat_map(|(phrases, term)| phrases.iter().map(move |it| (it, term)));
    all.filter(|(phrase, _)| text.contains(&format!(" {phrase} ")))
        .map(|(phrase, term)| format!("instead of '{phrase}', write: {term}"))
        .collect()
}

fn long_cells(text: &str) -> Vec<String> {
    let rows = text.lines().filter(|line| line.trim_start().starts_with('|'));
    let cells = rows.flat_map(|row| row.split('|'));
    cells
        .filter(|cell| cell.split_whitespace().count() > CELL_WORDS_MAX)
        .map(str::to_owned)
        .collect()
}

fn assert_nothing_found(files: impl Iterator<Item = PathBuf>, find: fn(&str) -> Vec<String>) {
    let findings = files.map(|file| (shown(&file), find(&fs::read_to_string(&file).unwrap())));
    let findings: Vec<_> = findings.filter(|(_, found)| !found.is_empty()).collect();
    assert!(findings.is_empty(), "{findings:#?}");
}

#[test]
fn docs_and_help_use_standard_terms() {
    let others = files_in("man", "1").into_iter().chain([root().join("docker/alerts.yml")]);
    assert_nothing_found(pages().into_iter().chain(others), rejected_phrases);
}

#[test]
fn table_cells_are_short_outside_generated_pages() {
    let generated = GENERATED.map(|name| root().join("docs/reference").join(name));
    assert_nothing_found(pages().into_iter().filter(|page| !generated.contains(page)), long_cells);
}

#[test]
fn planted_phrases_and_long_cells_are_found() {
    for text in ["Mend the link.", "It is gone for\ngood.", "The node ends with 7."] {
        assert_eq!(rejected_phrases(text).len(), 1, "{text}");
    }
    assert!(rejected_phrases("We recommend cargo on Linux, and `goes_on`.").is_empty());
    let row = |words| format!("| name | {}|", "word ".repeat(words));
    assert!(long_cells(&row(CELL_WORDS_MAX)).is_empty());
    assert_eq!(long_cells(&row(CELL_WORDS_MAX + 1)).len(), 1);
}
