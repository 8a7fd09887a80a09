//! `apply` and `export` on a real node: plans, refusals, confirmations and rights.

mod files;
mod random;

use std::{io::pipe, process::Command};

use prkdb_client::{Client, ClientOptions, ErrorCode, wire};

use crate::{
    serve::Node,
    support::{Home, Said, said},
    terminal,
};

const SHOP: &str = r#"[collections."shop.orders"]
partitions = 6
no_index = true
retention = ["7d"]
kafka = { "max.message.bytes" = "2000000" }

[collections."shop.users"]
partitioner = "range"
split_keys = ["m"]
"#;

impl Node {
    /// Starts a node with users.
    pub(crate) fn secured() -> Self {
        let home = Home::new();
        assert_eq!(home.run("auth init").code, 0);
        Self::start_with(home, &["--cluster-key", "cluster.key", "--shards", "2"])
    }

    /// Runs a line with the cluster key, if the node has one.
    pub(crate) fn admin(&self, line: &str) -> Said {
        let mut command = self.prepare(line);
        if self.home.dir.path().join("cluster.key").exists() {
            command.env("PRKDB_CLUSTER_KEY", "cluster.key");
        }
        said(&mut command)
    }

    /// As [`Node::admin`], for a line that must succeed.
    pub(crate) fn must(&self, line: &str) -> String {
        let said = self.admin(line);
        assert_eq!(said.code, 0, "{line}\n{}", said.stderr);
        said.text()
    }

    /// Applies a text as the file `f`.
    fn apply(&self, text: &str, options: &str) -> Said {
        self.write("f", text);
        self.admin(&format!("apply f --no-headers {options}"))
    }

    /// Applies a text that must succeed, and returns the plan with spaces between its columns.
    fn plan(&self, text: &str, options: &str) -> String {
        let said = self.apply(text, options);
        assert_eq!(said.code, 0, "{text}\n{}", said.stderr);
        said.text().replace('\t', " ")
    }
}

#[test]
fn a_file_is_planned_applied_and_exported() {
    let node = Node::start();
    let empty = node.must("export");
    assert_eq!(empty, "[collections.default]\npartitions = 3\n");
    let plan = "\
create collection shop.orders partitions - 6
create collection shop.orders no_index - true
create collection shop.orders retention - 7d
create collection shop.orders kafka.max.message.bytes - 2000000
create collection shop.users partitioner - range
create collection shop.users split_keys - m
";
    assert_eq!(node.plan(SHOP, "--dry-run"), plan);
    let checked = node.apply(SHOP, "--check --dry-run");
    assert_eq!((checked.code, checked.text().replace('\t', " ").as_str()), (7, plan));
    assert_eq!(node.must("export"), empty);

    assert_eq!(node.plan(SHOP, ""), plan);
    assert_eq!(node.must("export"), format!("{empty}\n{SHOP}"));
    node.must("partition split shop.users:1 --at t --wait --yes");
    assert_eq!(node.plan(SHOP, "--check"), "");
    assert!(node.must("export").contains(r#"split_keys = ["m", "t"]"#));
}

#[test]
#[ignore = "slow"]
fn code_for_a_user_is_invalid_after_its_change_was_undone() {
    let node = Node::secured();
    let (before, after) = ("[users.ann]\nroles = ['monitor']", "[users.ann]\nroles = []");
    node.plan(before, "");
    let said = node.apply(after, "--dry-run").stderr;
    let code = said.split_once("--confirm ").unwrap().1.split_whitespace().next().unwrap();
    node.plan(after, &format!("--confirm {code}"));
    node.plan(before, "");
    assert_eq!(node.apply(after, &format!("--confirm {code}")).code, 9);
}

// Helm keeps its values, so `--yes` there confirmed every later plan.
#[test]
#[ignore = "slow"]
fn code_confirms_one_plan_of_one_cluster_once() {
    let file = |age: &str| format!("[collections.default]\nretention = '{age}'");
    let option = |said: Said, exit: i32| {
        assert_eq!(said.code, exit, "{}", said.stderr);
        let (_, rest) = said.stderr.split_once("--confirm ").unwrap();
        format!("--confirm {}", rest.split_whitespace().next().unwrap())
    };
    let node = Node::start();
    let confirm = option(node.apply(&file("7d"), "--dry-run"), 0);
    let plan = node.apply(&file("7d"), "--dry-run -o json").text();
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
    assert_eq!(format!("--confirm {}", plan["confirm"].as_str().unwrap()), confirm);
    assert_eq!(plan["risks"][0]["message"], "a shorter retention removes records");
    for options in ["", "--confirm other"] {
        assert_eq!(option(node.apply(&file("7d"), options), 9), confirm);
    }
    assert_ne!(option(node.apply(&file("1h"), &confirm), 9), confirm);
    assert_ne!(option(Node::start().apply(&file("7d"), &confirm), 9), confirm);
    node.plan(&file("7d"), &confirm);
    node.plan(&file("none"), &confirm);
    assert_ne!(option(node.apply(&file("7d"), &confirm), 9), confirm);
    node.plan(&file("7d"), &format!("{confirm} --yes"));
}

#[test]
#[ignore = "slow"]
fn settings_that_the_file_does_not_name_stay_and_none_clears_one() {
    let node = Node::start();
    let table = |settings: &str| format!("[collections.c]\n{settings}");
    let all = "cleanup = 'compact'\nretention = ['1d', '1GiB']\nttl = '1h'\ncompaction_lag = '0s'\n\
               kafka = { segment.ms = 5, preallocate = false }";
    node.plan(&table(all), "");
    node.must("collection rename c d");
    node.must("collection rename d c");
    for (settings, plan) in [
        ("", ""),
        ("ttl = '60m'\nretention = ['1024MiB', '24h']\ndurability = 'sync'", ""),
        ("ttl = '2h'", "ttl 1h 2h"),
        ("ttl = 'none'", "ttl 2h none"),
        ("retention = '2d'", "retention 1d,1GiB 2d"),
        ("retention = 'none'", "retention 2d none"),
        ("compaction_lag = 'none'", "compaction_lag 0s none"),
        ("kafka = { 'segment.ms' = 'none' }", "kafka.segment.ms 5 none"),
        ("kafka = { 'flush.ms' = 7 }", "kafka.flush.ms none 7"),
    ] {
        let planned = node.plan(&table(settings), "");
        assert_eq!(planned.trim_start_matches("alter collection c ").trim_end(), plan);
    }
    let left = "[collections.c]\npartitions = 3\ncleanup = \"compact\"\n\
                kafka = { \"flush.ms\" = \"7\", preallocate = \"false\" }\n\n[collections.default]\n";
    assert!(node.must("export").starts_with(left), "{}", node.must("export"));

    // Only a file with the defaults notices a setting that was added by hand.
    let (short, long) = (node.must("export"), node.must("export --defaults"));
    node.must("collection alter c --ttl 1h");
    assert_eq!([short, long].map(|text| node.apply(&text, "--check").code), [0, 7]);
}

#[test]
#[ignore = "slow"]
fn an_impossible_change_names_its_line_and_changes_nothing() {
    let node = Node::start_with(Home::new(), &["--shards", "2"]);
    node.plan(
        "[collections]\nkeys = {}\nevents = { no_index = true }\nranges = { partitioner = 'range' }\n\
         one = { colocate = true }\nmoves = { movable = true }\nfree = { partitioner = 'client' }",
        "",
    );
    let before = node.must("export");
    for (name, setting, code, why) in [
        ("keys", "partitions = 4", 7, "key index"),
        ("keys", "no_index = true", 7, "key index"),
        ("keys", "partitioner = 'kafka'", 7, "partitioner cannot be changed"),
        ("keys", "partitioner = 'range'", 7, "partitioner cannot be changed"),
        ("keys", "partitioner = 'client'", 7, "spread over several shards"),
        ("keys", "colocate = true", 7, "shard 2"),
        ("keys", "cleanup = 'expire'", 7, "retention"),
        ("keys", "split_keys = ['m']", 7, "split_keys needs partitioner range"),
        ("events", "partitions = 2", 7, "would lose records"),
        ("events", "ttl = '1h'", 7, "no key index"),
        ("ranges", "partitions = 2", 7, "cannot be used with partitions"),
        ("ranges", "partitioner = 'kafka'", 7, "partitioner cannot be changed"),
        ("one", "colocate = false", 7, "cannot be undone"),
        ("moves", "movable = false", 7, "cannot be undone"),
        ("free", "partitioner = 'kafka'", 7, "cannot be undone"),
        ("free", "movable = true", 7, "one shard"),
        ("new", "cleanup = 'expire'", 2, "retention"),
        ("new", "split_keys = ['m']", 2, "split_keys needs partitioner range"),
    ] {
        let said =
            node.apply(&format!("[collections.a]\n[collections.{name}]\n{setting}"), "--yes");
        let message = said.stderr.lines().next().unwrap_or_default();
        assert_eq!((said.code, said.text().as_str()), (code, ""), "{setting}: {message}");
        let parts = ["prkdb: f:3:1: ", &format!("collection '{name}'"), why];
        assert!(parts.iter().all(|part| message.contains(part)), "{setting}: {message}");
    }
    for (text, code, why) in [
        ("[collections.KEYS]", 7, "differs from 'keys' only in case"),
        ("[collections.new]\nno_index = true\npartitioner = 'client'", 2, "needs a key index"),
        ("[collections.new]\npartitioner = 'range'\nsplit_keys = ['m', 'm']", 2, "twice"),
        ("[users.ann]", 7, "without --cluster-key"),
    ] {
        let said = node.apply(&format!("[collections.a]\n{text}"), "--yes");
        assert_eq!(said.code, code, "{text}\n{}", said.stderr);
        assert!(
            said.stderr.starts_with("prkdb: f:2:") && said.stderr.contains(why),
            "{}",
            said.stderr
        );
    }
    assert_eq!(node.must("export"), before);
    let shards = node.must("collection describe free --columns shard --no-headers");
    assert_eq!(shards, "1\n1\n1\n", "the keys of the partitioner client need one index");
}

#[test]
#[ignore = "slow"]
fn a_change_that_removes_data_or_cannot_be_undone_needs_yes() {
    let node = Node::start();
    let compact = "cleanup = 'compact'";
    let cases = [
        ("", "retention = '7d'", true),
        ("retention = '7d'", "retention = '6d'", true),
        ("retention = '7d'", "retention = ['8d', '1TB']", true),
        ("retention = ['7d', '1GB']", "retention = '1GiB'", false),
        ("", "ttl = '1h'", true),
        ("ttl = '1h'", "ttl = '59m'", true),
        ("ttl = '1h'", "ttl = '61m'", false),
        ("", compact, true),
        (compact, "cleanup = 'keep'", false),
        ("cleanup = 'compact'\ncompaction_lag = '1h'", "compaction_lag = 'none'", true),
        (compact, "tombstone_retention = '23h'", true),
        (compact, "tombstone_retention = '25h'", false),
        ("no_index = true", "partitions = 4", true),
        ("", "movable = true", true),
        ("partitions = 1", "colocate = true", true),
        ("partitions = 1", "partitioner = 'client'\npartitions = 2", true),
    ];
    let table = |number: usize, settings: &str| format!("[collections.c{number}]\n{settings}\n");
    let tables = cases.iter().enumerate().map(|(number, case)| table(number, case.0));
    node.plan(&tables.collect::<String>(), "");
    for (number, (_, after, needs_yes)) in cases.into_iter().enumerate() {
        let text = table(number, after);
        let said = node.apply(&text, "");
        assert_eq!(said.code, if needs_yes { 9 } else { 0 }, "{after}\n{}", said.stderr);
        assert_eq!(said.stderr.contains("warning: collection"), needs_yes, "{after}");
        if needs_yes {
            assert_eq!(node.plan(&text, "--yes"), said.text().replace('\t', " "));
        }
        assert_eq!(node.plan(&text, "--check"), "");
    }
}

#[test]
#[ignore = "slow"]
fn users_get_their_roles_and_callers_keep_to_their_rights() {
    let node = Node::secured();
    for (name, role) in [("shop", "owner:shop.*"), ("ann", "admin"), ("ops", "monitor")] {
        node.write(name, node.must(&format!("user create {name} --role {role}")));
    }
    let as_user = |name: &str, line: &str| node.run(&format!("--token-file {name} {line}"));
    let apply_as = |name: &str, text: &str| {
        node.write("f", text);
        as_user(name, "apply f --yes").code
    };
    let before = node.must("export");
    for forbidden in ["[collections.theirs]", "[collections.default]", "[users.shop]"] {
        assert_eq!(apply_as("shop", &format!("{SHOP}{forbidden}")), 6, "{forbidden}");
    }
    assert_eq!(node.must("export"), before);
    assert_eq!(apply_as("shop", SHOP), 0);
    assert_eq!(as_user("shop", "export").text(), SHOP);
    // A monitor can check a file, and sees no key.
    assert_eq!(apply_as("ops", SHOP), 0);
    let seen = as_user("ops", "export");
    assert!(!seen.text().contains("split_keys") && seen.stderr.contains("split keys are left out"));

    let users = "[users.bob]\n[users.ops]\n[users.shop]\nroles = ['reader:x', 'owner:shop.*']";
    let said = node.apply(users, "");
    let plan =
        "create user bob roles - none\nalter user shop roles owner:shop.* owner:shop.*,reader:x\n";
    assert_eq!((said.code, said.text().replace('\t', " ").as_str()), (0, plan));
    assert!(said.stderr.contains("prkdb token create --user=bob"), "{}", said.stderr);
    assert_eq!(node.must("token list --user bob --no-headers"), "");
    assert_eq!(node.apply("[users.shop]\nroles = ['reader:x']", "").code, 9);
    // Ann gives up the role that the later steps need.
    assert_eq!(apply_as("ann", "[users.ann]\nroles = []\n[users.bob]\nroles = ['admin']"), 0);
    let exported = node.must("export");
    let users = "[users.ann]\nroles = []\n\n[users.bob]\nroles = [\"admin\"]\n\n[users.ops]\nroles = [\"monitor\"]\n\n\
                 [users.shop]\nroles = [\"owner:shop.*\", \"reader:x\"]\n";
    assert!(exported.ends_with(users) && !exported.contains("__"), "{exported}");
}

#[test]
#[ignore = "slow"]
fn quotas_are_planned_after_their_users_and_none_removes_one() {
    let text = "[users.\"*\"]\nread_rate = \"50MiB\"\n\n[users.shop]\nroles = []\nwrite_rate = \"10MiB\"\n\n\
                [space]\n\"shop.*\" = \"200GiB\"\n";
    assert_eq!(Node::start().apply("[space]\nshop = '1GiB'", "").code, 7);
    let node = Node::secured();
    let plan = "create user shop roles - none\ncreate quota shop.* space - 200GiB\n\
                create quota * read_rate - 50MiB\ncreate quota shop write_rate - 10MiB\n";
    assert_eq!(node.plan(text, "--dry-run"), plan);
    assert_eq!(node.plan(text, ""), plan);
    assert!(node.must("export").ends_with(text));
    let changed = "users.shop.read_rate = '1MB/s'\nspace = { 'SHOP.*' = 'none', other = 'none' }";
    let plan = "alter quota shop.* space 200GiB none\nalter quota shop read_rate none 1MB\n";
    assert_eq!(node.plan(changed, ""), plan);
    assert!(node.must("export").ends_with("write_rate = \"10MiB\"\nread_rate = \"1MB\"\n"));
}

#[test]
#[ignore = "slow"]
fn a_collection_that_changes_after_the_plan_is_refused_and_a_second_run_finishes() {
    let node = Node::start();
    node.plan("[collections]\na = {}\nb = {}\nc = {}", "");
    let text = "[collections]\na.ttl = '1h'\nb.ttl = '1h'\nc.ttl = '1h'";
    node.write("f", text);
    let mut session =
        terminal::start_with(node.home.dir.path(), &node.address, "xterm", &["apply", "f"]);
    session.exp_string("change 3 collections?").unwrap();
    node.must("collection alter b --retention 7d");
    session.send("y\r").unwrap();
    session.flush().unwrap();
    let (said, status) = terminal::end(session);
    assert!(
        status.contains(", 8)") && said.contains("'b' was changed concurrently"),
        "{status}\n{said}"
    );
    let rest = "alter collection b ttl none 1h\nalter collection c ttl none 1h\n";
    assert_eq!(node.plan(text, "--yes"), rest);
    assert!(node.must("export").contains("retention = [\"7d\"]\nttl = \"1h\""));
}

#[tokio::test]
async fn a_repeated_definition_succeeds_and_an_outdated_one_does_not() {
    let node = Node::start();
    let client = Client::connect(ClientOptions::at(&node.address).unwrap()).await.unwrap();
    let define = async |(id, version), name: &str, value: &str| {
        let request = wire::DefineCollectionRequest {
            collection: Some(wire::CreateCollectionRequest {
                name: "c".into(),
                ..Default::default()
            }),
            kafka_settings: [(name.to_owned(), value.to_owned())].into(),
            id,
            version,
            ..Default::default()
        };
        let defined = client.define_collection(request).await;
        defined.map(|it| (it.id, it.version)).map_err(|error| error.code())
    };
    let first = define((0, 0), "flush.ms", "1").await.unwrap();
    assert_eq!(define((0, 0), "flush.ms", "1").await, Ok(first));
    assert_eq!(define((0, 0), "flush.ms", "2").await, Err(ErrorCode::VersionMismatch));
    let second = define(first, "flush.ms", "2").await.unwrap();
    assert_eq!(define(first, "flush.ms", "2").await, Ok(second));
    assert_eq!(define(first, "flush.ms", "3").await, Err(ErrorCode::VersionMismatch));
    // The node's own properties are no topic settings.
    for (name, value) in [("flush.ms", "soon"), ("renames", "1"), ("retention.ms", "1")] {
        assert_eq!(define(second, name, value).await, Err(ErrorCode::InvalidArgument), "{name}");
    }
    node.must("collection drop c --confirm c");
    assert_eq!(define(second, "flush.ms", "3").await, Err(ErrorCode::VersionMismatch));
    node.must("collection create c");
    assert_eq!(define(first, "flush.ms", "3").await, Err(ErrorCode::VersionMismatch));
}

#[test]
fn a_reader_that_has_ended_changes_neither_the_effect_nor_the_exit_code() {
    let node = Node::start();
    node.write("f", SHOP);
    for (options, code) in [(&["--check"][..], 7), (&[], 0), (&["--check"], 0)] {
        let (reader, writer) = pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_prkdb"));
        command.env_clear().current_dir(node.home.dir.path()).stdout(writer);
        let output = command.args(["-s", &node.address, "apply", "f"]).args(options).output();
        assert_eq!(output.unwrap().status.code(), Some(code), "{options:?}");
    }
}
