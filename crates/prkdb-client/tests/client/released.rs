//! Programs that were written for an earlier release keep compiling when the protocol grows.

use std::{fs, path::Path};

use prkdb_client::wire;

use crate::server::Fake;

#[tokio::test]
async fn a_reply_that_has_grown_arrives_in_its_released_shape() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.ensure_collection("events", 3).await.unwrap();
    let latest = client.latest().describe_collection("events").await.unwrap().collection.unwrap();
    let released = wire::Collection {
        id: latest.id,
        name: "events".to_owned(),
        settings: latest.settings,
        created_ms: latest.created_ms,
        partitions: latest.partitions,
    };
    assert_eq!(client.describe_collection("events").await.unwrap().collection, Some(released));
}

/// Returns the public signatures below a path that name a type of `v1`.
fn unpinned(path: &Path) -> Vec<String> {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .flat_map(|entry| unpinned(&entry.unwrap().path()))
            .collect();
    }
    let source = fs::read_to_string(path).unwrap();
    let items = ["pub ", "impl From<"].into_iter().flat_map(|start| source.split(start).skip(1));
    let signatures = items.filter_map(|item| {
        let is_field = item.split(' ').next()?.ends_with(':');
        item.split(['{', if is_field { '\n' } else { ';' }]).next()
    });
    signatures.filter(|signature| signature.contains("v1::")).map(str::to_owned).collect()
}

#[test]
fn public_signatures_name_only_pinned_types() {
    let found = unpinned(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    assert!(found.is_empty(), "use `wire::` instead of `v1::` in {found:#?}");
}
