//! The paths that a file names.

/// Returns the paths in the code of a file, each with its line: those of grouped imports are written out.
pub(super) fn paths(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    // The paths before the groups that are open.
    let mut groups: Vec<String> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let code = line.split("//").next().unwrap_or_default();
        let mut path = String::new();
        for c in code.chars().chain([' ']) {
            if c.is_alphanumeric() || c == '_' || c == ':' {
                path.push(c);
                continue;
            }
            if path.is_empty() && c != '}' {
                continue;
            }
            let group = groups.last().map_or("", String::as_str);
            let whole = format!("{group}{}", std::mem::take(&mut path));
            if c == '{' && whole.ends_with("::") {
                groups.push(whole);
                continue;
            }
            if whole.len() > group.len() {
                found.push((index + 1, whole));
            }
            if c == '}' {
                groups.pop();
            }
        }
    }
    found
}

#[test]
fn grouped_imports_are_written_out() {
    let text = "use std::io;\nuse crate::{\n    admin::{Operators, plane::run}, // crate::db\n    node,\n};\n\
        fn open() { prkdb_types::check(1) }\n";
    let named: Vec<(usize, String)> =
        paths(text).into_iter().filter(|(_, path)| path.contains("::")).collect();
    let expected = [
        (1, "std::io"),
        (3, "crate::admin::Operators"),
        (3, "crate::admin::plane::run"),
        (4, "crate::node"),
        (6, "prkdb_types::check"),
    ];
    assert_eq!(named, expected.map(|(line, path)| (line, path.to_owned())));
}
