//! The exact bytes that `scan` and `consume` print, on which scripts rely.

use crate::serve::Node;

/// The golden file has each command, followed by the output of version 0.1.6. It shows unprintable bytes as `<ff>`.
#[test]
fn scan_and_consume_print_binary_empty_and_quoted_values_as_released() {
    let node = Node::start();
    node.write("records.jsonl", include_str!("golden/records.jsonl"));
    node.done("collection create odd --partitions 1");
    node.done("produce odd records.jsonl");
    let shown = |byte| match byte {
        b' '..=b'~' | b'\t' | b'\n' => char::from(byte).to_string(),
        _ => format!("<{byte:02x}>"),
    };
    for case in include_str!("golden/records.txt").split("$ ").skip(1) {
        let (command, expected) = case.split_once('\n').unwrap();
        let said = node.run(command);
        assert_eq!(said.code, 0, "{command}: {}", said.stderr);
        assert_eq!(said.stdout.into_iter().map(shown).collect::<String>(), expected, "{command}");
    }
}
