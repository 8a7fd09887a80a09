//! Lists and describes consumer groups, commits their offsets, and resets them.

use prkdb_client::wire::{
    self,
    plan_offset_reset_request::{Destination, Scope},
    position::Place,
};
use prkdb_documents::{
    cell::TimeStyle,
    groups::{self, GROUPS, MEMBERS, PARTITIONS},
    lenient::Integer,
    object::Object,
    reset::Document,
};
use prkdb_types::ErrorCode;
use serde::{Deserialize, Serialize};

use super::{
    Call, Error, Result,
    continues::Continues,
    identity::CollectionId,
    records::{Position, place},
    reply::invalid,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Commit {
    collection: String,
    after: String,
    continues: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reset {
    collection: Option<String>,
    to: Option<String>,
    plan: Option<Plan>,
}

/// A reset as the caller gets it and sends it back. It is carried out only if the group is still at `current`.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Plan {
    group: String,
    created_ms: Integer<i64>,
    offsets: Vec<Step>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Step {
    collection: String,
    collection_id: Integer<u32>,
    partition: Integer<u32>,
    current: Option<Integer<u64>>,
    new: Option<Integer<u64>>,
    log_start: Integer<u64>,
    log_end: Integer<u64>,
}

#[derive(Serialize)]
struct Planned {
    #[serde(flatten)]
    document: Document,
    plan: Plan,
}

/// `?name=` takes the place of the path for the names `.` and `..`, which clients remove from a path.
fn name(call: &Call) -> Result<String> {
    Ok(call.query.get("name")?.unwrap_or_else(|| call.name.clone()))
}

pub(super) async fn list(call: Call) -> Result {
    let client = call.client();
    let all = match call.query.get::<String>("collection")? {
        None => client.list_groups().await?,
        Some(name) => {
            // A missing or forbidden collection is an error, and not a collection without groups.
            client.metadata(&[&name]).await?;
            let described = client.describe_groups(Vec::new()).await?;
            described.into_iter().filter_map(|it| in_collection(it, &name)).collect()
        }
    };
    call.list(
        GROUPS,
        all,
        |group| &group.name,
        |group| GROUPS.item(&groups::row(group.clone()), TimeStyle::Utc),
    )
    .await
}

/// Sums up only the partitions of one collection; `None` if the group does not read that collection.
fn in_collection(described: wire::GroupDescription, collection: &str) -> Option<wire::Group> {
    let own =
        || described.partitions.iter().filter(|it| it.collection.eq_ignore_ascii_case(collection));
    own().next()?;
    Some(wire::Group {
        lag: own().filter_map(|it| it.lag).sum(),
        out_of_range: own().map(|it| u32::from(it.out_of_range)).sum(),
        missing_offsets: own().map(|it| u32::from(it.missing_offset)).sum(),
        last_commit_ms: own().filter_map(|it| it.committed_ms).max(),
        has_hidden_offsets: false,
        ..described.group?
    })
}

pub(super) async fn describe(call: Call) -> Result {
    let described =
        call.client().describe_groups(vec![name(&call)?]).await?.pop().unwrap_or_default();
    let members = groups::member_rows(&described);
    let members: Vec<Object> =
        members.iter().map(|row| MEMBERS.item(row, TimeStyle::Utc)).collect();
    call.found(PARTITIONS.document(groups::partition_rows(&described)).add("members", members))
}

pub(super) async fn commit(call: Call) -> Result {
    let (group, Commit { collection, after, continues }) = (name(&call)?, call.json_body()?);
    let (position, of_event) = Position::parse(&after)?;
    let mut collection_id = 0;
    for id in of_event.into_iter().chain(CollectionId::sent(&call.headers)?) {
        id.expect(CollectionId::current(call.client(), &collection).await?, &collection)?;
        collection_id = id.number;
    }
    let continues = continues.as_deref().map(Continues::parse).transpose()?.map(|it| it.0);
    if let Some(continues) = &continues
        && let Some(missing) = position.0.keys().find(|it| !continues.contains_key(it))
    {
        let failure = invalid(format!("'after' has partition {missing}, but 'continues' does not"));
        return Err(failure.hint("send 'next' and 'continues' of the same page").into());
    }
    let offsets = position.0.into_iter().map(|(partition, offset)| {
        let continues = continues.as_ref().and_then(|it| *it.get(&partition)?);
        wire::CommittedOffset { partition, offset, continues }
    });
    let offsets = offsets.collect();
    let mut document = Object::document("prkdb.consumer-commit/1");
    document.add("group", &*group).add("collection", &*collection).add("next", after);
    let request = wire::CommitOffsetsRequest {
        group,
        collection,
        collection_id,
        offsets,
        ..Default::default()
    };
    call.client().commit_offsets(request).await?;
    Ok(call.done(&document))
}

pub(super) async fn reset(call: Call) -> Result {
    let group = name(&call)?;
    match call.json_body()? {
        Reset { plan: Some(plan), collection, to } if plan.group == group => {
            if collection.is_some() || to.is_some() {
                let failure = invalid(
                    "'plan' cannot be combined with 'collection' or 'to'; nothing was changed",
                );
                return Err(failure
                    .hint("send only 'plan' to execute it, or omit it to plan another reset")
                    .into());
            }
            carry_out(&call, plan).await
        }
        Reset { plan: Some(plan), .. } => {
            Err(invalid(format!("the plan is for group '{}'", plan.group)).into())
        }
        Reset { collection: Some(collection), to: Some(to), .. } => {
            plan(&call, group, collection, &to).await
        }
        _ => Err(invalid(
            "the body needs 'collection' and 'to', or the 'plan' of an earlier response",
        )
        .into()),
    }
}

async fn plan(call: &Call, group: String, collection: String, to: &str) -> Result {
    let destination = Some(match place(call, to).map_err(|why| invalid(format!("to: {why}")))? {
        Place::Earliest(_) => Destination::Earliest(true),
        Place::Latest(_) => Destination::Latest(true),
        Place::Offset(offset) => Destination::Offset(offset),
        Place::TimestampMs(ms) => Destination::TimestampMs(ms),
    });
    super::records::refuse_position(call, &collection, to).await?;
    let is_ahead = matches!(destination, Some(Destination::TimestampMs(ms)) if ms > call.api.node.clock().wall_ms());
    let scopes = vec![Scope { collection, partitions: Vec::new() }];
    let request = wire::PlanOffsetResetRequest {
        group: group.clone(),
        scopes,
        destination,
        ..Default::default()
    };
    let planned = call.client().plan_offset_reset(request).await.map_err(|error| {
        // Unless the time is in the future, both codes mean that the group has no offsets. The node's hint is for the command line.
        let is_new = matches!(error.code(), ErrorCode::GroupNotFound | ErrorCode::ResetRefused) && !is_ahead;
        let error = Error::from(error);
        let hint = "to start the group, commit the 'next' of records?from=latest, or run: prkdb reset-offset --allow-new";
        if is_new { error.failure.hint(hint).into() } else { error }
    })?;
    let document = Document::new(&group, &planned, true);
    let steps = planned.offsets.into_iter().map(|step| Step {
        collection: step.collection,
        collection_id: Integer(step.collection_id),
        partition: Integer(step.partition),
        current: step.current.map(Integer),
        new: step.new.map(Integer),
        log_start: Integer(step.log_start),
        log_end: Integer(step.log_end),
    });
    let plan = Plan { group, created_ms: Integer(planned.created_ms), offsets: steps.collect() };
    call.found(&Planned { document, plan })
}

async fn carry_out(call: &Call, plan: Plan) -> Result {
    let steps = plan.offsets.into_iter().map(|step| wire::PlannedOffset {
        collection: step.collection,
        collection_id: step.collection_id.0,
        partition: step.partition.0,
        current: step.current.map(|offset| offset.0),
        new: step.new.map(|offset| offset.0),
        log_start: step.log_start.0,
        log_end: step.log_end.0,
        ..Default::default()
    });
    let request = wire::ResetConsumerOffsetRequest {
        group: plan.group.clone(),
        created_ms: Some(plan.created_ms.0),
        offsets: steps.collect(),
        ..Default::default()
    };
    let reply = call.client().reset_consumer_offset(request).await?;
    // The reset is refused unless the group is empty.
    let applied = wire::PlanOffsetResetReply {
        state: "empty".to_owned(),
        offsets: reply.offsets,
        ..Default::default()
    };
    let document =
        Document { changed: reply.changed > 0, ..Document::new(&plan.group, &applied, false) };
    Ok(call.done(&document))
}
