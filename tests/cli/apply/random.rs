//! Random settings survive the way through a file. The other commands make them, and `describe` compares them.

use prkdb_testkit::Rng;
use serde_json::Value;

use crate::serve::Node;

/// Few, because each takes ten commands. `PRKDB_SEED` chooses other settings.
const COLLECTIONS: u32 = 6;
/// Split keys: texts that mean something to TOML or a terminal, and bytes that are no text.
const KEYS: &[&[u8]] = &[
    b"m",
    b"none",
    b"a,b",
    b"\"]\n[users.x]",
    b"\\u0041'",
    b" # ",
    b"\x1b[2J",
    b"\r\n",
    b"\0\x7f",
    b"\xff\xfe",
    "grün\u{202e}\u{85}\u{1f600}\u{fffd}".as_bytes(),
];
const ROLES: &[&str] = &[
    "admin",
    "monitor",
    "backup",
    "owner:shop.*",
    "reader:*",
    "writer:\"]#\\",
    "reader:é'\u{202e}",
];
const KAFKA: &[&str] = &[
    "max.message.bytes = 2000000",
    "message.timestamp.type = 'LogAppendTime'",
    "min.cleanable.dirty.ratio = 0.25",
    "preallocate = false",
    "leader.replication.throttled.replicas = \"0:1,\\\"\\n\\u001b\"",
    "follower.replication.throttled.replicas = ''",
];

fn duration(rng: &mut Rng) -> String {
    format!("{}{}", 1 + rng.below(3000), rng.pick(&["ms", "s", "m", "h", "d"]))
}

/// Returns some of the options that `collection create` and `collection alter` share.
fn limits(rng: &mut Rng) -> Vec<String> {
    let size = format!("{}{}", 1 + rng.below(5000), rng.pick(&["", "KiB", "MB", "GiB", "TB"]));
    let mut options = vec![
        format!("--cleanup {}", rng.pick(&["compact", "compact", "keep", "expire"])),
        format!("--retention {}", duration(rng)),
        format!("--retention {}", rng.pick(&[&size, &size, "9223372036854775807"])),
        format!("--ttl {}", duration(rng)),
        format!("--compaction-lag {}", duration(rng)),
        format!("--tombstone-retention {}", rng.pick(&["0", "36h", "999999999999d"])),
    ];
    options.retain(|_| rng.below(3) == 0);
    options
}

fn create(node: &Node, name: &str, rng: &mut Rng) {
    // Some options contradict each other.
    for _ in 0..20 {
        let mut options =
            vec!["--colocate".to_owned(), "--movable".to_owned(), "--no-index".to_owned()];
        options.retain(|_| rng.below(4) == 0);
        options.extend(limits(rng));
        if rng.below(3) == 0 {
            options.push("--partitioner range".to_owned());
            for key in KEYS.iter().filter(|_| rng.below(4) == 0) {
                let digits: Vec<_> = key.iter().map(|byte| format!("\\x{byte:02x}")).collect();
                options.push(format!("--split-keys {}", digits.concat()));
            }
            if options.last().unwrap().starts_with("--split-keys") {
                options.push("--key-encoding escape".to_owned());
            }
        } else {
            let partitioner = rng.pick(&["ring", "kafka"]);
            options.push(format!("--partitions {} --partitioner {partitioner}", 1 + rng.below(5)));
        }
        if node.admin(&format!("collection create {name} {}", options.join(" "))).code == 0 {
            return;
        }
    }
    panic!("no options were accepted for {name}");
}

/// Tries a change; the node refuses many.
fn alter(node: &Node, name: &str, rng: &mut Rng) {
    let others = [
        "--partitioner client",
        "--movable",
        "--colocate",
        "--partitions 7",
        "--ttl none",
        "--retention none",
    ];
    let options =
        if rng.below(3) == 0 { limits(rng).join(" ") } else { rng.pick(&others).to_owned() };
    node.admin(&format!("collection alter {name} {options} --yes"));
}

/// Sets some rates and spaces. Only rates are removed, since a file does not name a space that is gone.
fn set_quotas(node: &Node, rng: &mut Rng) {
    let mut size = |may_end| match rng.below(5) {
        0 if may_end => "none".to_owned(),
        1 => "18446744073709551615B".to_owned(),
        _ => format!("{}{}", 1 + rng.below(5000), rng.pick(&["", "KiB", "MB", "GiB", "TB"])),
    };
    for user in ["*", "ci@shop.example"] {
        let rates = format!("--write-rate {} --read-rate {}", size(true), size(true));
        node.must(&format!("quota set --user {user} {rates}"));
    }
    for pattern in ["*", "Shop.*"] {
        node.must(&format!("quota set --collections {pattern} --space {}", size(false)));
    }
}

/// Returns the settings and the ranges of a collection.
fn described(node: &Node, name: &str) -> Value {
    let text = node.must(&format!("collection describe {name} -o json"));
    let mut document: Value = serde_json::from_str(&text).unwrap();
    let members = document.as_object_mut().unwrap();
    members.retain(|member, _| !["id", "created"].contains(&member.as_str()));
    for partition in members["partitions"].as_array_mut().unwrap() {
        partition.as_object_mut().unwrap().retain(|member, _| member.starts_with("from"));
    }
    document
}

#[test]
#[ignore = "slow"]
fn an_export_applied_to_another_cluster_exports_the_same_text_and_leaves_no_plan() {
    let rng = &mut Rng::from_env();
    let (first, second) = (Node::secured(), Node::secured());
    let names = (0..COLLECTIONS).map(|number| {
        format!("{}{number}", rng.pick(&["c", "shop.orders.", "A-", "_", "__own", "1.", "."]))
    });
    let names: Vec<String> = names.collect();
    let mut kafka = Vec::new();
    for name in &names {
        create(&first, name, rng);
        kafka.push(format!("[collections.'{name}'.kafka]"));
        kafka.extend(KAFKA.iter().filter(|_| rng.below(5) == 0).map(|line| (*line).to_owned()));
    }
    first.plan(&kafka.join("\n"), "--yes");
    for user in ["ann", "ci@shop.example", "7"] {
        let roles = ROLES.iter().filter(|_| rng.below(2) == 0).map(|role| format!("--role {role}"));
        first.must(&format!("user create {user} {}", roles.collect::<Vec<_>>().join(" ")));
    }
    // The second cluster is empty in the first round, and has older settings in the second.
    for (export, options) in [("export", ""), ("export --defaults", "--yes")] {
        for name in &names {
            alter(&first, name, rng);
        }
        set_quotas(&first, rng);
        let text = first.must(export);
        assert!(
            !text.contains(|c: char| (c.is_control() && c != '\n') || c == '\u{202e}'),
            "{text:?}"
        );
        second.plan(&text, options);
        assert_eq!(second.must(export), text);
        assert_eq!([&first, &second].map(|node| node.plan(&text, "--check")), ["", ""]);
        let quotas = "quota list --columns user,write-rate,read-rate,collections,space";
        assert_eq!(second.must(quotas), first.must(quotas));
        for name in &names {
            assert_eq!(described(&second, name), described(&first, name));
        }
    }
    let roles = [&first, &second].map(|node| node.must("user list --columns user,roles"));
    let sorted = roles.each_ref().map(|text| {
        let mut words: Vec<_> = text.split(['\t', ',', '\n']).collect();
        words.sort_unstable();
        words
    });
    assert_eq!(sorted[0], sorted[1]);
}
