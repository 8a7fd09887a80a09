//! Mirrors between two nodes. `src/mirror/tests` has the rare situations, and `tests/kafka` has Apache Kafka as the source.

mod leftovers;
mod service;
mod source;
mod target;

use std::fs;

use prkdb_client::ClientOptions;
use prkdb_testkit::{Process, TIME_LIMIT, free_addresses, wait_until};
use serde_json::Value;

use crate::{
    clean::{SECRET, clean, has_secret, overtake_readers},
    serve::Node,
    support::{Home, NOBODY, Said, lines},
    terminal,
};

const RECORDS: &str = "consume orders --exit-at-end -f %p:%o:%k=%v@%T\\n";

fn client_options(node: &Node) -> ClientOptions {
    ClientOptions { timeout: Some(TIME_LIMIT), ..ClientOptions::at(&node.address).unwrap() }
}

/// A source with the stream `orders` and the table `prices`, and an empty target.
struct Sites {
    source: Node,
    target: Node,
    /// The option that selects the source.
    from: String,
    kafka: String,
}

impl Sites {
    fn new() -> Self {
        let kafka = free_addresses(1)[0].to_string();
        let source = Node::start_with(Home::new(), &["--kafka", &kafka]);
        source.write("lines", lines(9, |it| format!("order-{it}")));
        for line in [
            "collection create orders --partitions 2 --no-index --retention 3d",
            "produce orders lines --partition 1",
            "collection truncate orders --partition 1 --before 2 --drop-unread --yes",
            "consume orders --group billing --commit-on-write -n 3",
            "collection create prices --partitions 2 --cleanup compact",
            "put -c prices tea 1",
            "put -c prices tea 2",
        ] {
            source.done(line);
        }
        let from = format!("--source-server {}", source.address);
        Self { source, target: Node::start(), from, kafka }
    }

    fn over_kafka() -> Self {
        let sites = Self::new();
        Self { from: format!("--source-kafka {}", sites.kafka), ..sites }
    }

    /// Runs a subcommand of `mirror` with the source, and checks its exit code.
    #[track_caller]
    fn mirror(&self, line: &str, code: i32) -> Said {
        let said = self.target.run(&format!("mirror {line} {} --timeout 100s", self.from));
        assert_eq!(said.code, code, "{line}\n{}{}", said.text(), said.stderr);
        said
    }

    #[track_caller]
    fn assert_equal(&self, line: &str) {
        assert_eq!(self.target.done(line), self.source.done(line), "{line}");
    }

    fn listed(&self, columns: &str) -> String {
        self.target.done(&format!("mirror list --columns {columns} --no-headers -o csv"))
    }
}

fn cutover_keeps_records_versions_and_groups(sites: &Sites) {
    let copied = sites.mirror("run orders prices --exit-at-end", 0).text();
    assert_eq!(copied, "copied 9 records to 2 collections, with the offsets of 1 group\n");
    assert_eq!(sites.listed("collection,state,lag"), "orders,running,0\nprices,running,0\n");
    for line in [
        RECORDS,
        "scan -c prices --columns key,value,version",
        "consumer describe billing --columns partition,current,lag",
        "collection list --columns name,partitions,retention",
    ] {
        sites.assert_equal(line);
    }

    sites.source.done("produce orders lines --partition 0");
    sites.source.done("consume orders --group billing --commit-on-write -n 2");
    sites.mirror("promote orders prices", 9);
    let promoted = sites.mirror("promote orders prices --yes", 0);
    assert!(promoted.stderr.contains("promoted 2 mirrors"), "{}", promoted.stderr);
    assert_eq!(sites.listed("collection,state"), "orders,promoted\nprices,promoted\n");
    sites.assert_equal("consumer describe billing --columns partition,current,lag");
    sites.target.done("put -c prices tea 3 --if-version 1");
    assert_eq!(sites.mirror("run orders prices", 0).text(), "all selected mirrors are promoted\n");

    sites.mirror("promote orders prices", 0);
    sites.source.done("produce orders lines --partition 1");
    let grown = sites.mirror("promote orders prices", 7);
    assert!(grown.stderr.contains("offsets 9 to 17 in partition 1"), "{}", grown.stderr);
}

#[test]
#[ignore = "slow"]
fn group_that_has_missed_a_deletion_is_not_copied() {
    let sites = Sites::new();
    overtake_readers(&sites.source);
    sites.mirror("run orders --exit-at-end", 0);
    sites.mirror("promote orders --yes", 0);
    let run = sites.target.run(&format!("mirror run people --exit-at-end {}", sites.from));
    assert!(run.stderr.contains("group 'g' is not copied"), "{}", run.stderr);
    assert!(sites.mirror("promote people --yes", 7).stderr.contains("removed a deletion"));
    sites.source.done("reset-offset g --topic people --to-earliest --yes");
    sites.mirror("promote people --yes", 0);
    let read = sites.target.done("consume people --group g --commit-on-write --exit-at-end -f %k,");
    assert_eq!(read, "ada,bob,");
}

#[test]
#[ignore = "slow"]
fn group_before_a_tombstone_that_only_the_mirror_has_removed_is_not_copied() {
    let sites = Sites::new();
    let (source, target) = (&sites.source, &sites.target);
    source.done(
        "collection create people --partitions 1 --cleanup compact --tombstone-retention 1ms",
    );
    source.done("put -c people zoe gone");
    source.done("put -c people ada kept");
    let consume = "consume people --group g --commit-on-write -f %k,";
    assert_eq!(source.done(&format!("{consume} -n 2")), "zoe,ada,");
    source.done("delete -c people zoe");
    source.done("put -c people bob new");
    sites.mirror("run people --exit-at-end --skip-groups g", 0);
    wait_until("the tombstone is removed", || {
        target.run("clean people");
        target.done("consume people --exit-at-end -f %k,") == "ada,bob,"
    });
    let refused = sites.mirror("promote people --dry-run", 7).stderr;
    assert!(refused.contains("at the target has removed a deletion from people/0"), "{refused}");
    assert!(refused.contains("commit offset 3 or a later one"), "{refused}");
    assert_eq!(source.done(&format!("{consume} -n 1")), "zoe,");
    sites.mirror("promote people --yes", 0);
    assert_eq!(target.done(&format!("{consume} --exit-at-end")), "bob,");
}

#[test]
#[ignore = "slow"]
fn cutover_from_another_cluster_keeps_records_versions_and_groups() {
    cutover_keeps_records_versions_and_groups(&Sites::new());
}

#[test]
#[ignore = "slow"]
fn cutover_from_a_kafka_listener_keeps_records_versions_and_groups() {
    cutover_keeps_records_versions_and_groups(&Sites::over_kafka());
}

#[test]
#[ignore = "slow"]
fn mirror_refuses_changes_until_it_is_promoted_without_its_source() {
    let sites = Sites::new();
    let target = &sites.target;
    sites.mirror("run orders prices --exit-at-end", 0);
    target.write("pairs", "tea,9\n");
    target.write("settings.toml", "[collections.orders]\npartitions = 3\n");
    for line in [
        "put -c prices tea 9",
        "delete -c prices tea",
        "expire -c prices tea --in 1h",
        "batch-put -c prices pairs --atomic",
        "produce orders pairs",
        "collection alter orders --partitions 3",
        "collection rename orders other",
        "collection truncate orders --before latest --yes",
        "apply settings.toml --yes",
    ] {
        let said = target.run(line);
        assert!(said.code == 7 && said.stderr.contains("mirror"), "{line}\n{}", said.stderr);
        let name = if line.contains("prices") { "prices" } else { "orders" };
        assert!(said.stderr.contains(name), "{line}\n{}", said.stderr);
    }
    sites.assert_equal(RECORDS);
    assert!(!target.done("export").contains("orders"));
    assert!(target.done("collection describe orders -o json").contains("\"mirror\""));

    assert!(target.done("mirror promote prices --source-lost --dry-run").contains("promote"));
    assert_eq!(sites.listed("state"), "running\nrunning\n");
    target.done("mirror promote prices --source-lost --yes");
    // Without the source, the command must not claim that the source is unchanged.
    let again = target.run("mirror promote prices --source-lost --yes");
    assert!(again.code == 0 && !again.stderr.contains("grown"), "{}", again.stderr);
    assert!(!target.done("collection describe prices -o json").contains("mirror"));
    let written: Value =
        serde_json::from_str(&target.done("put -c prices tea 3 --if-version 1 -o json")).unwrap();
    assert!(written["version"].as_u64().unwrap() > 1 << 40, "{written}");
}

#[test]
fn dry_run_prints_the_plan_and_creates_no_mirror() {
    let sites = Sites::new();
    let plan = sites.mirror("run orders --dry-run -o csv", 0).text();
    let settings = "2 partitions, cleanup expire, retention 3d 0h, no key index";
    assert!(plan.contains(&format!("topic,orders,create,7,\"{settings}\"")), "{plan}");
    assert_eq!(sites.listed("collection"), "");
}

#[test]
#[ignore = "slow"]
fn mistakes_are_refused_with_their_exit_codes() {
    let sites = Sites::over_kafka();
    assert_eq!(sites.target.run("mirror run").code, 2);
    assert_eq!(sites.target.run("mirror promote none --source-lost").code, 3);
    let away = format!("mirror run --source-kafka {NOBODY} --exit-at-end --timeout 200ms");
    assert_eq!(sites.target.run(&away).code, 4);
    sites.mirror("run order --exit-at-end", 3);

    sites.target.done("collection create orders");
    let existing = sites.mirror("run orders --exit-at-end", 7);
    assert!(existing.stderr.contains("collection drop"), "{}", existing.stderr);
    sites.target.done("put -c orders key value");
    let used = sites.mirror("run orders --exit-at-end", 7);
    assert!(!used.stderr.contains("collection drop"), "{}", used.stderr);
    sites.mirror("run orders prices --dry-run", 8);
    sites.mirror("run orders prices --exit-at-end", 8);
    sites.mirror("promote orders prices --yes", 7);

    for from in [sites.from.clone(), format!("--source-server {}", sites.source.address)] {
        let own = sites.source.run(&format!("mirror run prices --exit-at-end {from}"));
        assert!(own.code == 7 && own.stderr.contains("the same cluster"), "{}", own.stderr);
        assert!(!own.stderr.contains("collection drop"), "{}", own.stderr);
    }

    let other = Sites::over_kafka();
    let wrong = sites.target.run(&format!("mirror run prices --exit-at-end {}", other.from));
    assert!(wrong.code == 7 && wrong.stderr.contains("cluster with the ID"), "{}", wrong.stderr);
    assert_eq!(sites.listed("collection,state,error"), "prices,running,\n");
}

#[test]
#[ignore = "slow"]
fn keys_expire_with_their_originals_and_ranges_are_refused() {
    let sites = Sites::new();
    sites.source.done("put -c prices lock held --ttl 1h");
    sites.source.done("collection create ranges --partitioner range");
    sites.mirror("run prices --exit-at-end", 0);
    let remaining_ms = |key: &str| {
        let text = sites.target.done(&format!("ttl -c prices {key} -o json"));
        serde_json::from_str::<Value>(&text).unwrap()["ttl_ms"].as_u64()
    };
    assert!((3_000_000..=3_600_000).contains(&remaining_ms("lock").unwrap()));
    assert_eq!(remaining_ms("tea"), None);
    assert!(sites.mirror("run ranges --exit-at-end", 7).stderr.contains("has ranges"));
}

#[test]
#[ignore = "slow"]
fn key_expires_in_an_idle_mirror_without_the_tombstone_of_its_source() {
    let sites = Sites::new();
    sites.source.done("put -c prices session open --ttl 5s");
    sites.mirror("run prices --exit-at-end", 0);
    let records = sites.target.done("consume prices --exit-at-end");
    wait_until("the key has expired", || sites.target.run("get -c prices session").code == 3);
    assert_eq!(sites.target.done("consume prices --exit-at-end"), records);
    sites.source.done("put -c prices session renewed");
    sites.mirror("run prices --exit-at-end", 0);
    sites.assert_equal("scan -c prices --columns key,value,version");
}

#[test]
#[ignore = "slow"]
fn mirror_stops_at_a_full_space_quota_until_that_is_raised() {
    let (source, target) = (Node::start(), Node::secured());
    source.write("lines", lines(2000, |it| format!("order-{it:030}")));
    source.done("collection create orders --partitions 1 --no-index");
    let copy = || {
        source.done("produce orders lines --compression none");
        let from = &source.address;
        target.admin(&format!("mirror run orders --source-server {from} --exit-at-end"))
    };
    assert_eq!(copy().code, 0);
    target.must("collection create orders.own");
    target.must("quota set --collections orders* --space 20KiB");
    wait_until("the space is full", || target.admin("put -c orders.own k v").code != 0);
    let copied = target.must(RECORDS);
    let refused = copy();
    assert!(refused.code == 1 && refused.stderr.contains("space quota"), "{}", refused.stderr);
    assert_eq!(target.must(RECORDS), copied);
    target.must("quota set --collections orders* --space 20MiB");
    wait_until("the space has room", || target.admin("put -c orders.own k v").code == 0);
    assert_eq!(copy().code, 0);
    assert_eq!(target.must(RECORDS), source.done(RECORDS));
}

#[test]
#[ignore = "slow"]
fn keys_that_expire_at_the_source_prevent_neither_a_promotion_nor_its_check() {
    let sites = Sites::new();
    let session = |it| format!(r#"{{"key":"s{it}","value":"v","ttl_ms":{}}}"#, 1000 * (it + 1));
    sites.source.write("sessions", lines(600, session));
    sites.source.done("batch-put -c prices sessions --format jsonl");
    sites.mirror("run prices --exit-at-end", 0);
    sites.mirror("promote prices --yes", 0);
    let records = || sites.source.done("consume prices --exit-at-end -f x");
    let at_promotion = records();
    wait_until("another key has expired", || records() != at_promotion);
    sites.mirror("promote prices", 0);
    sites.source.done("delete -c prices tea");
    assert!(sites.mirror("promote prices", 7).stderr.contains("has grown"));
}

#[test]
#[ignore = "slow"]
fn truncation_of_the_source_frees_the_full_space_quota_of_a_mirror_with_keys() {
    let (source, target) = (Node::start(), Node::secured());
    source.write("pairs", lines(30, |it| format!("key{it},{it:09000}")));
    source.done("collection create prices --partitions 1");
    source.done("batch-put -c prices pairs");
    let copy = format!("mirror run prices --source-server {} --exit-at-end", source.address);
    target.must(&copy);
    target.must("collection create prices.own");
    target.must("quota set --collections prices* --space 100KiB");
    wait_until("the space is full", || target.admin("put -c prices.own k v").code != 0);
    source.done("collection truncate prices --before latest --yes");
    target.must(&copy);
    assert_eq!(target.admin("get -c prices key7").code, 3);
    wait_until("the space has room", || target.admin("put -c prices.own k v").code == 0);
}

#[test]
#[ignore = "slow"]
fn only_tombstones_pass_the_full_space_quota_of_a_mirror_with_keys() {
    let (source, target) = (Node::start(), Node::secured());
    source.write("pairs", lines(30, |it| format!("key{it},{it:09000}")));
    source.done("collection create prices --partitions 1");
    source.done("batch-put -c prices pairs");
    let copy = format!("mirror run prices --source-server {} --exit-at-end", source.address);
    target.must(&copy);
    target.must("collection create prices.own");
    target.must("quota set --collections prices* --space 100KiB");
    wait_until("the space is full", || target.admin("put -c prices.own k v").code != 0);
    source.done("delete -c prices key7");
    target.must(&copy);
    source.done("put -c prices new value");
    let refused = target.admin(&copy);
    assert!(refused.code == 1 && refused.stderr.contains("space quota"), "{}", refused.stderr);
    let codes = ["key7", "new"].map(|key| target.admin(&format!("get -c prices {key}")).code);
    assert_eq!(codes, [3, 3]);
}

#[test]
#[ignore = "slow"]
fn backlog_is_copied_although_a_read_quota_lets_the_largest_fetch_time_out() {
    let (source, target) = (Node::secured(), Node::start());
    source.write("lines", lines(800, |it| format!("{it:010000}")));
    source.must("collection create orders --partitions 1 --no-index");
    source.must("produce orders lines --compression none");
    target.write("token", source.must("user create ann --role reader:*"));
    source.must("quota set --user ann --read-rate 1MiB");
    let from = format!("--source-server {} --source-token-file token", source.address);
    let line = format!("mirror run orders {from} --timeout 4s --server {}", target.address);
    let mut service = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), target.home.dir.path());
    let _service = Process::spawn(service.args(line.split(' ')));
    let count = || target.run("consume orders --exit-at-end -f x").text().len();
    wait_until("the mirror has all records", || count() == 800);
}

#[test]
#[ignore = "slow"]
fn many_mirrors_with_backlogs_are_compared_within_a_read_quota() {
    let (source, target) = (Node::secured(), Node::start());
    source.write("first", "first\n");
    source.write("lines", lines(120, |it| format!("{it:010000}")));
    target.write("token", source.must("user create ann --role reader:*"));
    let from = format!("--source-server {} --source-token-file token", source.address);
    let copy = format!("mirror run orders* {from} --exit-at-end");
    for number in 0..8 {
        source.must(&format!("collection create orders{number} --partitions 1 --no-index"));
        source.must(&format!("produce orders{number} first"));
    }
    target.done(&copy);
    for number in 0..8 {
        source
            .must(&format!("produce orders{number} lines --compression none --batch-bytes 50KiB"));
    }
    source.must("quota set --user ann --read-rate 500KiB");
    target.done(&format!("{copy} --timeout 10s"));
    assert_eq!(target.run("consume orders7 --exit-at-end -f x").text().len(), 121);
}

#[test]
#[ignore = "slow"]
fn restored_collection_of_a_mirror_is_an_ordinary_one() {
    let sites = Sites::new();
    sites.mirror("run prices --exit-at-end", 0);
    sites.target.done("backup create saved");
    sites.target.done("backup restore saved --collection prices --as copy");
    sites.target.done("put -c copy tea 3");
    assert_eq!(sites.listed("collection"), "prices\n");
}

#[test]
#[ignore = "slow"]
fn source_with_users_needs_a_login_and_no_message_has_the_password() {
    let (home, kafka) = (Home::new(), free_addresses(1)[0].to_string());
    assert_eq!(home.run("auth init").code, 0);
    let source = Node::start_with(home, &["--cluster-key", "cluster.key", "--kafka", &kafka]);
    source.must("put k v");
    let token = source.must("user create ann --role reader:*");
    let target = Node::start();
    target.done("collection drop default --confirm default");
    target.write("ca.pem", source.must("auth ca"));
    let run = |password: &str| {
        let login = format!("sasl.mechanism=PLAIN\nsasl.username=ann\nsasl.password={password}");
        target
            .write("login", format!("security.protocol=SASL_SSL\nssl.ca.location=ca.pem\n{login}"));
        target
            .run(&format!("mirror run --source-kafka {kafka} --source-config login --exit-at-end"))
    };
    let refused = run("wrong-password");
    assert!(refused.code == 6 && !refused.stderr.contains("wrong-password"), "{}", refused.stderr);
    let accepted = run(&token);
    assert_eq!(accepted.code, 0, "{}", accepted.stderr);
    assert_eq!(target.done("consume default --exit-at-end -f %v"), "v");
    assert!(!fs::read_to_string(target.home.dir.path().join("node.log")).unwrap().contains(&token));
}

#[test]
#[ignore = "slow"]
fn promotion_on_a_terminal_shows_its_plan_and_can_be_declined() {
    let sites = Sites::new();
    sites.mirror("run orders --exit-at-end", 0);
    let words = ["mirror", "promote", "orders", "--source-server", &sites.source.address];
    let (home, server) = (sites.target.home.dir.path(), &sites.target.address);
    let mut session = terminal::start_with(home, server, "xterm", &words);
    session.exp_string("it has no mirror").unwrap();
    session.exp_string("cannot be undone").unwrap();
    session.send_line("n").unwrap();
    terminal::end(session);
    assert_eq!(sites.listed("state"), "running\n");
}

#[test]
#[ignore = "slow"]
fn mirror_continues_after_both_sides_are_cleaned() {
    let sites = Sites::new();
    sites.source.done(&format!("put -c prices coffee {SECRET}"));
    sites.mirror("run orders prices --exit-at-end", 0);
    sites.source.done("delete -c prices coffee");
    clean(&sites.source, "orders prices", 0);
    assert!(!has_secret(&sites.source) && has_secret(&sites.target));

    sites.source.done("produce orders lines --partition 1");
    sites.mirror("run orders prices --exit-at-end", 0);
    clean(&sites.target, "orders prices", 0);
    assert!(!has_secret(&sites.target));
    sites.source.done("put -c prices tea 3");
    sites.mirror("run orders prices --exit-at-end", 0);
    sites.assert_equal(RECORDS);
    sites.assert_equal("scan -c prices --columns key,value,version");
}

#[test]
#[ignore = "slow"]
fn group_behind_a_truncation_is_not_reported_to_have_missed_a_deletion() {
    let sites = Sites::new();
    sites.source.done("collection truncate orders --partition 1 --before 7 --drop-unread --yes");
    let said = sites.mirror("run orders --exit-at-end", 0);
    assert!(!said.stderr.contains("deletion"), "{}", said.stderr);
    assert_eq!(said.text(), "copied 2 records to 1 collection, with the offsets of 1 group\n");
}

#[test]
#[ignore = "slow"]
fn dry_run_does_not_count_a_skipped_collection_as_a_success() {
    let sites = Sites::new();
    sites.source.done("collection create _taken");
    sites.source.done("collection create __skipped");
    sites.target.done("collection create _taken");
    let failed = sites.mirror("run _* --dry-run -o csv", 7).text();
    assert!(failed.contains("__skipped,skip"), "{failed}");
    let partial = sites.mirror("run _* prices --dry-run", 8).stderr;
    assert!(partial.contains("1 of 2 collections would fail"), "{partial}");
}
