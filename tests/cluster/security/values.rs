//! A text has the same value, or the same error, in options, variables, files, queries and bodies.

use super::{NOBODY, Who};
use crate::nodes::Cluster;

const MONTH_MS: u64 = 2_630_016_000;
/// A duration, and its milliseconds unless it is ambiguous.
const TEXTS: [(&str, Option<u64>); 3] =
    [("30m", Some(1_800_000)), ("30months", Some(30 * MONTH_MS)), ("30M", None)];

#[test]
fn duration_has_the_same_value_or_error_at_every_entry() {
    let cluster = Cluster::configured(1, "").started();
    cluster.ok(NOBODY, "reset-offset g --topic default --to-earliest --allow-new");
    for (number, (text, ms)) in TEXTS.into_iter().enumerate() {
        let fill = |template: &str| template.replace("DUR", text).replace('#', &number.to_string());
        let command = |variables: Who<'_>, line: &str| {
            let (code, _, stderr) = cluster.run(variables, &fill(line), "");
            let is_refused = ms.is_none();
            assert_eq!(
                [code != 0, stderr.contains("30months")],
                [is_refused; 2],
                "{line}: {stderr}"
            );
        };
        cluster.write("client.toml", &fill("[defaults]\ntimeout = 'DUR'"));
        cluster.write("node.toml", &fill("scrub_every = 'DUR'"));
        cluster.write("apply.toml", &fill("[collections.file#]\nttl = 'DUR'"));
        for line in [
            "collection create option# --ttl DUR",
            "apply apply.toml",
            "put option v --ttl DUR",
            "consume default --from @-DUR --exit-at-end",
            "collection truncate default --before @-DUR --yes",
            "reset-offset g --topic default --to-datetime=-DUR --dry-run",
            "serve --check --data-dir new --scrub-every DUR",
            "serve --check --data-dir new --config node.toml",
        ] {
            command(NOBODY, line);
        }
        command(&[("PRKDB_TIMEOUT", text)], "get option");
        command(&[("PRKDB_TIMEOUT", "")], "get option --config client.toml");
        for (method, path, body) in [
            ("PUT", "collections/body#", r#"{"ttl": "DUR"}"#),
            ("PUT", "collections/default/keys/query?ttl=DUR", "v"),
            ("GET", "collections/default/records?from=-DUR", ""),
            ("GET", "collections/default/records?wait=DUR", ""),
            ("POST", "groups/g/reset", r#"{"collection": "default", "to": "-DUR"}"#),
        ] {
            let (status, document) =
                cluster.api(0, &fill(path), &["-X", method, "-d", &fill(body)]);
            let is_refused = status == 400 && document.to_string().contains("30months");
            assert!(if ms.is_some() { status < 300 } else { is_refused }, "{path}: {document}");
        }
        let Some(ms) = ms else { continue };

        for name in ["option", "file", "body"] {
            assert_eq!(cluster.api(0, &format!("collections/{name}{number}"), &[]).1["ttl_ms"], ms);
        }
        let (_, keys) = cluster.api(0, "collections/default/keys", &[]);
        for index in 0..2 {
            let left = keys["items"][index]["ttl_ms"].as_u64().unwrap();
            assert!((ms / 2..=ms).contains(&left), "{text}: {keys}");
        }
    }

    let (_, zero) = cluster.api(0, "collections/default/keys/k?ttl=0", &["-X", "PUT", "-d", "v"]);
    assert_eq!(zero["error"]["code"], "invalid_argument");
    cluster.refused(NOBODY, "put k v --ttl 0", 2, "expire");
    let (_, bare) =
        cluster.api(0, "collections/bare", &["-X", "PUT", "-d", r#"{"retention": "86400"}"#]);
    assert!(bare["error"].to_string().contains("86400B"), "{bare}");
    cluster.refused(NOBODY, "collection alter default --retention 86400", 2, "86400B");
    for line in [
        "collection create aged --retention 500m",
        "collection alter default --retention 500m --yes",
    ] {
        assert!(cluster.ok(NOBODY, line).ends_with("retention by age 8h 20m"), "{line}");
    }
}

#[test]
fn time_that_is_also_a_position_is_refused_at_every_entry_of_the_api() {
    let cluster = Cluster::configured(1, "").started();
    cluster.write("records", &"k,v\n".repeat(10));
    cluster.ok(NOBODY, "produce t records --create=1");
    cluster.ok(NOBODY, "reset-offset g --topic t --to-earliest --allow-new");
    for (time, is_position) in [("0:10", true), ("00:10", false), ("0:11", false), ("1:10", false)]
    {
        let body = format!(r#"{{"collection": "t", "to": "{time}"}}"#);
        for (_, document) in [
            cluster.api(0, &format!("collections/t/records?from={time}"), &[]),
            cluster.api(0, "groups/g/reset", &["-d", &body]),
        ] {
            assert_eq!(
                document["error"].to_string().contains("'after'"),
                is_position,
                "{time}: {document}"
            );
        }
    }
}
