//! A client that creates, truncates, renames and drops a collection again and again. No call reaches a former collection,
//! and a late attempt changes nothing.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ErrorCode, Get, Put, wire};
use tokio::time::sleep;

use crate::{
    chance,
    hosts::Hosts,
    log, network,
    run::{Run, refuse_internal},
    scheduler,
};

const KEY: &str = "round";

/// What a reader finds under a name.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    NoCollection,
    NoKey,
    Round(u64),
}

/// Waits a little, and checks what a client reads. It has known the name's former collections, or is new and asks any node.
async fn expect((run, reader): (&Run, &Client), name: &str, wanted: Found) {
    let new = if chance::one_in(2) { Hosts::try_client_of(run.hosts.any()).await } else { None };
    let reader = new.as_ref().unwrap_or(reader);
    sleep(chance::millis(0..chance::one_of(&[1, 600]))).await;
    let found = match reader.get(Get::new(name, KEY)).await {
        Ok(read) => read.value.map_or(Found::NoKey, |it| {
            Found::Round(str::from_utf8(&it.value).unwrap().parse().unwrap())
        }),
        Err(error) if error.code() == ErrorCode::CollectionNotFound => Found::NoCollection,
        Err(error) => {
            refuse_internal(&error);
            return;
        }
    };
    assert_eq!(found, wanted, "the collection {name} is not as its last change left it");
}

async fn put(writer: &Client, name: &str, round: u64) -> Result<(), ClientError> {
    let put = writer.put(Put::new(name.to_owned(), KEY, round.to_string())).await;
    let is_gone = put.as_ref().is_err_and(|error| error.code() == ErrorCode::CollectionNotFound);
    assert!(!is_gone, "the collection {name} is not as its last change left it: {put:?}");
    put.map(drop)
}

async fn live(
    writer: &Client,
    reader: (&Run, &Client),
    era: u64,
    round: u64,
) -> Result<(), ClientError> {
    let (mut name, other) = (format!("named-{era}"), format!("renamed-{era}"));
    let settings = wire::CollectionSettings { partitions: 1, ..Default::default() };
    writer.create_collection(&name, settings).await?;
    expect(reader, &name, Found::NoKey).await;
    put(writer, &name, round).await?;
    expect(reader, &name, Found::Round(round)).await;
    if chance::one_in(2) {
        writer.rename_collection(&name, &other).await?;
        expect(reader, &name, Found::NoCollection).await;
        name = other;
        expect(reader, &name, Found::Round(round)).await;
    }
    for _ in 0..chance::one_of(&[0, 1, 20]) {
        let before = Some(wire::truncate_collection_request::Before::Offset(u64::MAX));
        let request = wire::TruncateCollectionRequest {
            name: name.clone(),
            before,
            drop_unread: true,
            ..Default::default()
        };
        let begun = scheduler::now();
        network::aim_at_request();
        writer.truncate_collection(request).await?;
        let took = scheduler::now().saturating_sub(begun);
        expect(reader, &name, Found::NoKey).await;
        put(writer, &name, round).await?;
        // If the change was repeated, its first attempt may still arrive.
        sleep(took).await;
        expect(reader, &name, Found::Round(round)).await;
    }
    writer.drop_collection(&name).await?;
    expect(reader, &name, Found::NoCollection).await;
    Ok(())
}

/// Changes collections until the run ends.
pub(crate) async fn work(run: &Run) {
    let (writer, reader) = (run.hosts.client(None).await, run.hosts.client(None).await);
    let mut era = 0;
    for round in (0..).take_while(|_| !run.is_ending()) {
        match Box::pin(live(&writer, (run, &reader), era, round)).await {
            Ok(()) => run.count("drops"),
            Err(error) => {
                log::note(&format!("a change of a collection is told: {error}"));
                refuse_internal(&error);
                // The change may still be applied, so later rounds use other names.
                era += 1;
                sleep(Duration::from_millis(500)).await;
            }
        }
    }
}
