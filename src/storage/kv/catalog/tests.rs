//! Names, numbers and shared rows of the catalogue.

use prkdb_types::command::{CollectionPut, SettingsRecord};

use super::*;

fn put(id: u32, version: u64, name: &str, dropped: bool) -> ShardCommand {
    let put = CollectionPut {
        collection: id,
        name: name.to_owned(),
        settings: Some(SettingsRecord::from(&CollectionSettings::default())),
        created_ms: 0,
        partitions: vec![PartitionPlace { partition: u32::MAX, number: 0, shard: 1 }],
        dropped,
    };
    ShardCommand { id: id.into(), version, change: Some(ShardChange::CollectionPut(put)) }
}

fn names(commands: &[ShardCommand]) -> Vec<(u32, String)> {
    let mut catalog = Catalog::default();
    for command in commands {
        catalog.apply(command).unwrap();
    }
    catalog.live().map(|row| (row.id, row.name.as_str().to_owned())).collect()
}

#[test]
fn a_name_leads_to_a_row_that_has_it() {
    assert_eq!(names(&[put(7, 1, "a", false), put(7, 2, "b", false)]), [(7, "b".to_owned())]);
    assert_eq!(names(&[put(7, 1, "a", false), put(7, 2, "b", true)]), []);
    let taken = [put(7, 1, "a", false), put(8, 1, "a", false), put(7, 2, "a", true)];
    assert_eq!(names(&taken), [(8, "a".to_owned())]);
}

#[test]
fn a_new_collection_copies_few_rows_of_a_published_catalogue() {
    let mut catalog = Catalog::default();
    for id in 1..=2000 {
        let published = catalog.clone();
        catalog.apply(&put(id, 1, &format!("c{id}"), false)).unwrap();
        let rows = published.collections.values().zip(catalog.collections.values());
        let copied = rows.filter(|(before, now)| !std::ptr::eq(*before, *now)).count();
        assert!(copied <= 64, "collection {id} copied {copied} rows");
    }
}

#[test]
fn the_last_numbers_there_are_do_not_overflow() {
    let mut catalog = Catalog::default();
    catalog.apply(&put(u32::MAX, 1, "a", false)).unwrap();
    assert_eq!((catalog.next_collection(), catalog.next_partition()), (u32::MAX, u32::MAX));
}
