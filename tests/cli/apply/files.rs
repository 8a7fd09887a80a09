//! Files of settings as people write and save them.

use super::SHOP;
use crate::{
    serve::Node,
    support::{Home, NOBODY, said},
};

#[test]
fn a_mistake_is_named_with_its_line_before_any_node_is_asked() {
    let home = Home::new();
    for (text, message) in [
        ("partitons = 6", "2:1: unknown key 'partitons'\nhint: did you mean 'partitions'?"),
        ("no-index = true", "2:1: unknown key 'no-index'\nhint: did you mean 'no_index'?"),
        (
            "[collections.shop.orders]",
            "2:19: unknown key 'orders'\nhint: quote a name with dots: [collections.\"shop.orders\"]",
        ),
        ("[collection.d]", "2:2: unknown key 'collection'\nhint: did you mean 'collections'?"),
        ("[collections.c]", "2:14: duplicate key"),
        ("[collections.C]", "1:14: collection 'c' differs from 'C' only in case"),
        ("[collections.__access]", "2:14: name '__access' is reserved"),
        ("[collections.\"a\\u001b[2J\"]", "2:14: "),
        ("ttl = 1h", "2:7: "),
        ("ttl = '60'", "2:1: ttl: add a unit"),
        ("partitions = 0", "2:1: 0 partitions"),
        ("partitions = -1", "2:1: partitions: the partition count must be from 1 to"),
        ("partitions = '6'", "2:1: partitions: expected a whole number, found string"),
        (
            "partitioner = 'hash'",
            "2:1: partitioner: unknown value 'hash'\nhint: one of: ring, kafka, range, client",
        ),
        ("retention = [\n'7d',\n'604800000']", "4:1: retention: add a unit"),
        ("retention = '500M'", "2:1: retention: 500M may be a size or an age"),
        ("retention = ['7d', '8d']", "2:1: retention: expected at most one age and one size"),
        ("split_keys = ['']", "2:15: split_keys: a key must have at least one byte"),
        (
            "kafka.segment.mss = 1",
            "2:15: unknown topic setting 'segment.mss'\nhint: did you mean 'segment.ms'?",
        ),
        ("kafka.segment.ms = 0", "2:15: segment.ms: PrkDB takes a whole number of at least 1"),
        ("kafka.retention.ms = 1", "2:17: topic setting 'retention.ms': set retention instead"),
        ("kafka.flush.ms = 1\nkafka.'flush.ms' = 2", "3:7: topic setting 'flush.ms' is set twice"),
        ("[users.ann]\nroles = ['boss']", "3:10: roles: unknown role 'boss'"),
        ("[users.ann]\npassword = 'secret'", "3:1: unknown key 'password'\nhint: one of: roles"),
        ("[users.ann]\nwrite_rate = '0'", "3:1: write_rate: a quota must be at least 1 byte"),
        ("[users.'*']\nroles = ['admin']", "3:1: roles: the user * can have only rate limits"),
        ("[space]\n'*.eu' = '1GiB'", "3:1: the pattern '*.eu' must be a collection name"),
        ("[space]\nshop.orders = '1GiB'", "3:1: shop: expected a size, found table\nhint: quote"),
        ("[space]\nA = '1GiB'\na = '2GiB'", "4:1: 'a' differs from 'A' only in case"),
        ("[users.'a b']", "2:8: a user name"),
    ] {
        let mut command = home.command(["apply", "-", "-s", NOBODY]);
        let said =
            said(command.write_stdin(format!("[collections.c]\n{text}\n").replace('\n', "\r\n")));
        assert_eq!(said.code, 2, "{text}\n{}", said.stderr);
        assert!(
            said.stderr.starts_with(&format!("prkdb: standard input:{message}")),
            "{text}\n{}",
            said.stderr
        );
        assert!(!said.stderr.contains("secret") && !said.stderr.contains('\x1b'), "{text}");
    }
    for (path, code, message) in [
        ("-", 2, "does not define any collection"),
        ("/dev/zero", 2, "settings-file"),
        (".", 13, "directory"),
    ] {
        let said = home.run(&format!("apply {path} --check -s {NOBODY}"));
        assert!(said.code == code && said.stderr.contains(message), "{path}\n{}", said.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn a_file_that_was_saved_on_windows_gives_the_same_plan() {
    let node = Node::start();
    let plan = |bytes: &[u8]| {
        node.write("f", bytes);
        node.run("apply f --dry-run")
    };
    let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    };
    let latin_1 = |text: &str| -> Vec<u8> { text.chars().map(|c| c.try_into().unwrap()).collect() };
    let text = format!("# Bestellungen für den Laden\n{SHOP}");
    let (expected, windows) = (plan(text.as_bytes()).text(), text.replace('\n', "\r\n"));
    assert_eq!(expected.lines().count(), 7);
    for bytes in [
        format!("\u{feff}{windows}").into_bytes(),
        format!("\u{feff}# Joined\r\n\u{feff}{windows}").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        utf_16(&windows, u16::to_le_bytes),
        utf_16(&windows, u16::to_be_bytes),
        latin_1(&windows),
    ] {
        let said = plan(&bytes);
        assert_eq!(said.text(), expected, "{}", said.stderr);
    }
    // The code page of a file is unknown, and so are the bytes of such a key.
    let said = plan(&latin_1(&windows.replace("\"m\"", "\"ü\"")));
    assert!(
        said.code == 2 && said.stderr.contains("f:10:15: split_keys: not UTF-8"),
        "{}",
        said.stderr
    );
}
