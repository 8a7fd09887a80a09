//! The stored bytes, one by one. A test that fails here means that data of users cannot be read any more.

use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn values_have_these_bytes() {
    let cases: [(&dyn Fn() -> Vec<u8>, &str); 24] = [
        (&|| false.encoded(), "00"),
        (&|| true.encoded(), "01"),
        (&|| 0.encoded(), "80"),
        (&|| 7.encoded(), "81 07"),
        (&|| 300_u64.encoded(), "82 01 2c"),
        (&|| u128::MAX.encoded(), "90 ff ff ff ff ff ff ff ff ff ff ff ff ff ff ff ff"),
        (&|| (-1).encoded(), "7f"),
        (&|| (-2).encoded(), "7e fe"),
        (&|| (-257).encoded(), "7d fe ff"),
        (&|| i128::MIN.encoded(), "6f 80 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00"),
        (&|| 0.0.encoded(), "80 00 00 00 00 00 00 00"),
        (&|| 1.5.encoded(), "bf f8 00 00 00 00 00 00"),
        (&|| (-1.5).encoded(), "40 07 ff ff ff ff ff ff"),
        (&|| f64::NAN.encoded(), "ff f8 00 00 00 00 00 00"),
        (&|| "ab".encoded(), "61 62 00"),
        (&|| "".encoded(), "00"),
        (&|| "a\0\u{1}b".encoded(), "61 01 01 01 02 62 00"),
        (&|| 'ß'.encoded(), "c3 9f 00"),
        (&|| [0xff_u8, 0].encoded(), "ff 01 01 00"),
        (&|| None::<u8>.encoded(), "00"),
        (&|| Some(7).encoded(), "01 81 07"),
        (&|| ("ab", 7).encoded(), "61 62 00 81 07"),
        (&|| text_prefix("a\0"), "61 01 01"),
        (&|| Some("ab").encoded(), "01 61 62 00"),
    ];
    for (value, expected) in cases {
        assert_eq!(hex(&value()), expected);
    }
}

#[test]
fn lists_have_these_bytes() {
    let mut list = list_prefix(&["ab".to_owned(), String::new()]);
    assert_eq!(hex(&list), "01 61 62 00 01 00");
    list.extend([0, 0x81, 7]);
    assert_eq!(ValueKind::List(&ValueKind::Text).skip(&list), Some(&[0x81, 7][..]));
}

#[test]
fn record_keys_have_these_bytes() {
    assert_eq!(hex(&7_u64.record_key()), "81 07");
    assert_eq!(hex(&"ab".record_key()), "61 62", "text that ends a key stands as it is");
    assert_eq!(hex(&"".record_key()), "00");
    assert_eq!(hex(&"\0a".record_key()), "00 00 61");
    assert_eq!(hex(&("ab", 7).record_key()), "61 62 00 81 07");
    assert_eq!(hex(&(7, "ab").record_key()), "81 07 61 62");
}

#[test]
fn entries_have_these_bytes() {
    let plain = entry_key(3, &"ab".encoded(), Some(&7.record_key()));
    assert_eq!(hex(&plain), "00 03 61 62 00 81 07");
    let unique = entry_key(258, &"ab".encoded(), None);
    assert_eq!(hex(&unique), "01 02 61 62 00");
    assert_eq!(hex(&entry_prefix(3)), "00 03");
    let parts = EntryParts { value: b"ab\0", record_key: &[0x81, 7] };
    assert_eq!(EntryParts::of(&plain, ValueKind::Text), Some(parts));
    assert_eq!(EntryParts::of(&plain[..4], ValueKind::Text), None, "the value has no end");
}

#[test]
fn headers_have_these_bytes() {
    let cases = [
        (RecordHeader { version: 1, ..RecordHeader::default() }, "01 00 01"),
        (RecordHeader { version: 300, is_soft_deleted: true, expires_ms: None }, "01 01 ac 02"),
        (
            RecordHeader { version: 1, is_soft_deleted: false, expires_ms: Some(1000) },
            "01 02 01 e8 03 00 00 00 00 00 00",
        ),
    ];
    for (header, expected) in cases {
        let mut stored = Vec::new();
        header.encode(&mut stored);
        assert_eq!(hex(&stored), expected);
        stored.push(0x80);
        assert_eq!(RecordHeader::decode(&stored), Ok((header, &[0x80][..])));
    }
    let newer = |format, flags| Err(HeaderError::Newer { format, flags });
    assert_eq!(RecordHeader::decode(&[2, 0, 1]), newer(2, 0));
    assert_eq!(RecordHeader::decode(&[1, 4, 1]), newer(1, 4));
    for truncated in [&[][..], &[1], &[1, 0], &[1, 0, 0x80], &[1, 2, 1, 0]] {
        assert_eq!(RecordHeader::decode(truncated), Err(HeaderError::Truncated));
    }
}

#[test]
fn schemas_have_these_bytes() {
    assert_eq!(SCHEMA_KEY, [0, 0]);
    let index = StoredIndex {
        number: 1,
        name: "at".to_owned(),
        fields: vec!["a".to_owned(), "t".to_owned()],
        kind: "(int, text)".to_owned(),
        is_unique: true,
        is_sparse: true,
        is_ready: true,
        closure: 5,
    };
    let schema = StoredSchema {
        format: SCHEMA_FORMAT,
        key_kind: "int".to_owned(),
        indexes: vec![index],
        next_number: 2,
        version: 1,
        key_fields: vec!["k".to_owned()],
        is_reviewed: true,
        aliases: vec![StoredAlias { alias: "a".to_owned(), name: "n".to_owned() }],
        deleted_number: 3,
    };
    let stored = schema.to_bytes();
    let expected = "08 01 12 03 69 6e 74 1a 21 08 01 12 02 61 74 1a 01 61 1a 01 74 22 0b \
                    28 69 6e 74 2c 20 74 65 78 74 29 28 01 30 01 38 01 40 05 20 02 28 01 32 01 6b 38 01 \
                    42 06 0a 01 61 12 01 6e 48 03";
    assert_eq!(hex(&stored), expected);
    assert_eq!(StoredSchema::from_bytes(&stored), Ok(schema.clone()));
    let newer = StoredSchema { format: SCHEMA_FORMAT + 1, ..schema };
    let error = StoredSchema::from_bytes(&newer.to_bytes());
    assert_eq!(error, Err(SchemaError::Newer(SCHEMA_FORMAT + 1)));
}
