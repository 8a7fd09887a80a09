//! Every link between the pages leads to a file, and to a heading if it names one.

use std::{fs, path::Path};

use super::{files_in, root, shown};

/// Returns a page without its blocks of code.
fn prose(path: &Path) -> String {
    fs::read_to_string(path).unwrap().split("```").step_by(2).collect()
}

fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

fn leads_somewhere(page: &Path, link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let is_meant = |line: &str| line.starts_with('#') && anchor(line) == heading;
    target.exists() && (heading.is_empty() || prose(&target).lines().any(is_meant))
}

#[test]
fn every_link_leads_somewhere() {
    let (mut count, mut broken) = (0, Vec::new());
    for page in files_in("", "md") {
        let text = prose(&page);
        let starts = text.split("](").skip(1).chain(text.split("src=\"").skip(1));
        for link in starts.filter_map(|rest| rest.split([')', '"']).next()) {
            count += 1;
            if !link.contains("://") && !leads_somewhere(&page, link) {
                broken.push(format!("{}: {link}", shown(&page)));
            }
        }
    }
    assert!(count > 100 && broken.is_empty(), "of {count} links: {broken:#?}");
}

#[test]
fn planted_links_lead_nowhere() {
    for link in ["docs/missing.md", "#missing", "docs/TESTING.md#missing"] {
        assert!(!leads_somewhere(&root().join("README.md"), link), "{link}");
    }
}

#[test]
fn every_promise_names_a_test_that_exists() {
    let page = prose(&root().join("docs/internals/test-suites.md"));
    let parts: Vec<&str> = page.split('`').collect();
    let named = parts.windows(3).filter_map(|three| match three {
        [file, " ", test] if file.ends_with(".rs") => Some((file, test)),
        _ => None,
    });
    let checked = named.inspect(|(file, test)| {
        let source = fs::read_to_string(root().join(file)).unwrap();
        assert!(source.contains(&format!("fn {test}(")), "{file} has no {test}");
    });
    assert!(checked.count() > 20);
}
