//! Lists, describes, creates and drops collections.

use std::num::NonZeroU32;

use hyper::{
    StatusCode,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use prkdb_client::{ErrorCode, Listing, Ttl, wire};
use prkdb_documents::{
    cell::TimeStyle,
    collections::{self, COLUMNS_SHOWN, LISTING, RetentionArg},
    failure::Failure,
    mirrors::{self, MIRRORS},
};
use serde::Deserialize;

use super::{Call, Error, Result, reply::invalid};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    partitions: Option<NonZeroU32>,
    ttl: Option<String>,
    retention: Option<String>,
    key_index: Option<bool>,
    split_keys: Option<Vec<String>>,
}

pub(super) async fn list(call: Call) -> Result {
    let states = call.client().list_collections(Listing::Named).await?;
    call.list(LISTING, states, collections::name, |state| {
        LISTING
            .item(collections::row(state).get(..COLUMNS_SHOWN).unwrap_or_default(), TimeStyle::Utc)
    })
    .await
}

pub(super) async fn list_mirrors(call: Call) -> Result {
    let listed = call.client().list_mirrors(wire::ListMirrorsRequest {}).await?;
    call.found(&MIRRORS.document(listed.mirrors.iter().map(mirrors::row)))
}

pub(super) async fn describe(call: Call) -> Result {
    let state = call.client().describe_collection(&call.name).await?;
    call.found(&collections::described(&state, TimeStyle::Utc))
}

pub(super) async fn create(call: Call) -> Result {
    let must_be_new = call.header(IF_NONE_MATCH).is_some();
    if call.header(IF_MATCH).is_some()
        || call.header(IF_NONE_MATCH).is_some_and(|it| it.trim() != "*")
    {
        let failure = invalid("a collection has no ETag; nothing was changed");
        return Err(failure
            .hint("remove the header, or send If-None-Match: * to create only a new collection")
            .into());
    }
    let Settings { partitions, ttl, retention, key_index, split_keys } = call.json_body()?;
    if partitions.is_some() && split_keys.is_some() {
        return Err(invalid(
            "partitions cannot be combined with split_keys, which determines their number",
        )
        .into());
    }
    let partitions = partitions.map_or(0, NonZeroU32::get);
    let mut settings = wire::CollectionSettings { partitions, ..Default::default() };
    let ttl = ttl.as_deref().map(collections::ttl).transpose();
    let ttl = ttl.map_err(|why| invalid(format!("ttl: {why}")))?;
    if let Some(Ttl::Ms(ms)) = ttl {
        settings.ttl_ms = ms;
    }
    let retention = retention.as_deref().map(collections::retention).transpose();
    let retention = retention.map_err(|why| invalid(format!("retention: {why}")))?;
    match retention {
        Some(RetentionArg::Age(ms)) => settings.retention_ms = ms,
        Some(RetentionArg::Size(bytes)) => settings.retention_bytes = bytes,
        Some(RetentionArg::None) | None => {}
    }
    if key_index == Some(false) {
        settings.set_key_index(wire::KeyIndex::Off);
    }
    let ranges =
        split_keys.map(|keys| wire::SplitKeys { keys: keys.into_iter().map(Into::into).collect() });
    let request = wire::CreateCollectionRequest {
        name: call.name.clone(),
        settings: Some(settings),
        ranges,
        ..Default::default()
    };
    let reply = call.client().create_collection_with(request).await;
    let exists =
        reply.as_ref().map_or_else(|it| it.code() == ErrorCode::CollectionExists, |it| !it.changed);
    if must_be_new && exists {
        let failure = Failure::of(
            ErrorCode::CollectionExists,
            format!("collection '{}' already exists", call.name),
        );
        let failure = failure
            .hint("omit If-None-Match to accept an existing collection with the same settings");
        return Err(Error::from(failure).with_status(StatusCode::PRECONDITION_FAILED));
    }
    let reply = reply?;
    let document = collections::created(&reply.collection.unwrap_or_default(), reply.changed);
    let mut response = call.done(&document);
    if reply.changed {
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(response)
}

pub(super) async fn remove(call: Call) -> Result {
    let name = &call.name;
    if call.query.get::<String>("confirm")?.as_ref() != Some(name) {
        let failure = invalid(format!("refusing to drop collection '{name}' without confirmation"));
        return Err(failure.hint(format!("add ?confirm={name}")).into());
    }
    call.client().drop_collection(name).await?;
    Ok(call.done(&collections::dropped(name, true)))
}
