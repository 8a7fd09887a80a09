//! Metrics by collection and group, as an operator reads them.

use crate::serve::Node;

#[test]
fn a_collection_and_its_groups_have_series_until_it_is_dropped() {
    let node = Node::start();
    let run = |line: &str| {
        let said = node.run(line);
        assert_eq!(said.code, 0, "{line}: {}", said.stderr);
        said.text()
    };
    std::fs::write(node.home.dir.path().join("three.log"), "a\nb\nc\n").unwrap();
    run("produce events three.log --create=1");
    run(r#"consume events --group a"\b --commit-on-write --exit-at-end"#);
    run("produce events three.log");
    run("produce __bench_1 three.log --create=1");

    let text = run("metrics -o prometheus");
    let value = |series: &str| {
        let found = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        found.unwrap_or_else(|| panic!("no {series} in\n{text}"))
    };
    let of_events = |name| value(&format!(r#"prkdb_collection_{name}{{collection="events"}}"#));
    assert_eq!(of_events("records_total"), "6");
    assert_eq!(of_events("append_bytes_total"), of_events("size_bytes"));
    assert_ne!(of_events("fetch_bytes_total"), "0");
    assert_eq!(value(r#"prkdb_group_collection_lag{group="a\"\\b",collection="events"}"#), "3");
    let age: f64 = value(r#"prkdb_group_lag_seconds{group="a\"\\b"}"#).parse().unwrap();
    assert!(age > 0.0 && age < 3600.0, "{age}");
    assert_eq!(value(r#"prkdb_problem{code="node_down",severity="degraded"}"#), "0");
    assert_eq!(value(r#"prkdb_collection_records_total{collection="__bench_1"}"#), "3");
    assert_eq!(value("prkdb_ready"), "1");

    run("collection drop events --confirm events");
    assert!(!run("metrics -o prometheus").contains("\"events\""));
}
