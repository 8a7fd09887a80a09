//! `CreateTopics`, `CreatePartitions` and `DeleteTopics`.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
    create_partitions_response::CreatePartitionsTopicResult,
    create_topics_request::CreatableTopic,
    create_topics_response::{CreatableTopicConfigs, CreatableTopicResult},
    delete_topics_response::DeletableTopicResult,
};
use prkdb_node::{
    catalog::{self, Change, Definition, define},
    security::Action,
};
use prkdb_types::{CollectionChanges, CollectionName, ErrorCode, KeyIndex};
use uuid::Uuid;

use super::{
    call::{Call, distinct, int32, message, text, topic_name},
    errors::{Code, Error, Result},
    settings::{self, Configs},
};

/// Topics of one request to create (`kafka-creations`).
const CREATIONS_MAX: usize = 10_000;
/// Attempts to change a topic while others change it.
const TRIES: usize = 8;

fn invalid_partitions(error: impl std::fmt::Display) -> Error {
    Error::Kafka(Code::InvalidPartitions, format!("{error}"))
}

pub(super) async fn create(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let node = call.node();
    call.refresh_catalog().await;
    let mut response = CreateTopicsResponse::default();
    let mut names = BTreeSet::new();
    let named = request.topics.iter().map(|topic| topic.name.clone());
    let repeated: BTreeSet<_> = named.filter(|name| !names.insert(name.clone())).collect();
    for topic in distinct(request.topics, |topic| topic.name.clone()) {
        let created = async {
            if repeated.contains(&topic.name) {
                return Err(Error::Kafka(
                    Code::InvalidRequest,
                    "the request lists the topic twice".to_owned(),
                ));
            }
            if response.topics.len() >= CREATIONS_MAX {
                let message =
                    format!("a request creates at most {CREATIONS_MAX} topics (kafka-creations)");
                return Err(Error::Kafka(Code::PolicyViolation, message));
            }
            let definition = definition(call, &topic, request.validate_only)?;
            if !request.validate_only {
                define(node, definition.clone()).await?;
            }
            Ok(definition)
        };
        let created = created.await;
        let mut result = CreatableTopicResult::default()
            .with_error_code(call.audited_code(&created))
            .with_error_message(message(&created));
        if let Ok(definition) = created {
            let configs = settings::effective(node, &definition.properties).into_iter().map(
                |(name, value, source)| {
                    CreatableTopicConfigs::default()
                        .with_name(name.into())
                        .with_value(Some(value.into()))
                        .with_config_source(source)
                },
            );
            result = result
                .with_topic_id(
                    node.route(&topic.name).map_or_default(|route| call.topic_id(&route)),
                )
                .with_num_partitions(int32(definition.settings.partitions))
                .with_replication_factor(node.replication_factor().try_into().unwrap_or(i16::MAX))
                .with_configs(Some(configs.collect()));
        }
        response.topics.push(result.with_name(topic.name));
    }
    response
}

/// Creates a topic that a client has only named.
pub(super) async fn create_default(call: &Call, name: &str) -> Result<()> {
    let topic = CreatableTopic::default().with_name(text(name).into());
    let topic = topic.with_num_partitions(-1).with_replication_factor(-1);
    let created = async { Ok(define(call.node(), definition(call, &topic, false)?).await?) }.await;
    call.audit(&created);
    created
}

fn definition(call: &Call, topic: &CreatableTopic, validate_only: bool) -> Result<Definition> {
    call.authorise(Action::Manage, &topic.name)?;
    call.context.note_dry_run(validate_only);
    let name = free_name(call, &topic.name)?;
    // Every voter has every partition. Fewer copies than requested would be a broken promise.
    let (factor, voters) = (topic.replication_factor, int32(call.node().replication_factor()));
    if factor != -1 && !(1..=voters).contains(&factor.into()) {
        let message = format!("replication factor {factor}: this cluster supports 1 to {voters}");
        return Err(Error::Kafka(Code::InvalidReplicationFactor, message));
    }
    let partitions = match (topic.num_partitions, topic.assignments.len()) {
        (-1, 0) => call.node().config().kafka.partitions,
        (-1, assigned) => assigned.try_into().unwrap_or(u32::MAX),
        (count, _) => count.try_into().unwrap_or(0),
    };
    let mut properties = Configs::new();
    for config in &topic.configs {
        settings::set(&mut properties, &config.name, config.value.as_deref())?;
    }
    for (name, value) in &properties {
        call.context.changes(format_args!("{name} {value}"));
    }
    let plain = prkdb_types::topic::new_settings(&properties, partitions);
    let is_keyed = plain.key_index == KeyIndex::On;
    plain.check().map_err(invalid_partitions)?;
    let settings = settings::apply(&properties, plain)?;
    let definition = Definition { name, replaces: None, settings, properties };
    Ok(if is_keyed { definition.with_client_partitioner() } else { definition })
}

fn free_name(call: &Call, name: &str) -> Result<CollectionName> {
    let invalid = |message| Error::Kafka(Code::InvalidTopicException, message);
    let name = CollectionName::parse(name).map_err(|error| invalid(error.to_string()))?;
    match call.node().catalog().by_name(&name) {
        Some(row) if row.name == name => {
            Err(Error::Kafka(Code::TopicAlreadyExists, format!("topic '{name}' already exists")))
        }
        Some(row) => {
            Err(invalid(format!("topic '{name}' differs from '{}' only in case", row.name)))
        }
        None if name.is_system() => {
            Err(invalid(format!("topic '{name}': this name is reserved for PrkDB")))
        }
        None => Ok(name),
    }
}

/// Changes a topic, on the condition that nobody else has changed it meanwhile.
pub(super) async fn alter(
    call: &Call,
    name: &str,
    validate_only: bool,
    change: impl Fn(&mut Definition) -> Result<()>,
) -> Result<()> {
    call.refresh_catalog().await;
    for _ in 0..TRIES {
        let route = call.topic(Action::Manage, name).await?;
        let mut definition =
            Definition { properties: settings::explicit(&route), ..Definition::of(&route) };
        call.context.note_dry_run(validate_only);
        let before = definition.clone();
        change(&mut definition)?;
        note_differences(call, &before, &definition);
        if validate_only {
            return Ok(());
        }
        match define(call.node(), definition).await {
            Err(failure) if failure.code == ErrorCode::VersionMismatch => {}
            defined => return Ok(defined?),
        }
    }
    Err(Code::RequestTimedOut.into())
}

/// Notes the changed settings of a topic for the audit log.
fn note_differences(call: &Call, before: &Definition, after: &Definition) {
    if before.settings.partitions != after.settings.partitions {
        call.context.changes(format_args!("partitions {}", after.settings.partitions));
    }
    for name in before.properties.keys().chain(after.properties.keys()) {
        let value = after.properties.get(name);
        if value != before.properties.get(name) {
            call.context
                .changes(format_args!("{name} {}", value.map_or("default", String::as_str)));
        }
    }
    call.context
        .note_changed(before.settings != after.settings || before.properties != after.properties);
}

pub(super) async fn add_partitions(
    call: &Call,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut response = CreatePartitionsResponse::default();
    for topic in request.topics {
        let count = topic.count.try_into().unwrap_or(0);
        let altered = alter(call, &topic.name, request.validate_only, |definition| {
            if count == definition.settings.partitions {
                return Err(invalid_partitions(format!(
                    "the topic already has {count} partitions"
                )));
            }
            let changes =
                CollectionChanges { partitions: Some(count), ..CollectionChanges::default() };
            definition.settings =
                catalog::altered(&definition.settings, &definition.properties, changes)
                    .map_err(invalid_partitions)?;
            Ok(())
        });
        let altered = altered.await;
        let result = CreatePartitionsTopicResult::default().with_name(topic.name);
        response.results.push(
            result
                .with_error_code(call.audited_code(&altered))
                .with_error_message(message(&altered)),
        );
    }
    response
}

pub(super) async fn delete(call: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let mut topics: Vec<_> =
        request.topics.into_iter().map(|topic| (topic.name, topic.topic_id)).collect();
    topics.extend(request.topic_names.into_iter().map(|name| (Some(name), Uuid::nil())));
    let mut response = DeleteTopicsResponse::default();
    for (mut name, mut id) in topics {
        let deleted = async {
            let route =
                call.topic_of(Action::Manage, name.as_ref().map_or("", |name| name), id).await?;
            (name, id) = (Some(topic_name(&route)), call.topic_id(&route));
            // As in Kafka, the next topic with this name starts at offset 0.
            let drop = Change::Drop { reuses_offsets: true };
            catalog::change(call.node(), route.collection.name.clone(), drop).await?;
            Ok(())
        };
        let deleted = deleted.await;
        let result = DeletableTopicResult::default().with_name(name).with_topic_id(id);
        response.responses.push(
            result
                .with_error_code(call.audited_code(&deleted))
                .with_error_message(message(&deleted)),
        );
    }
    response
}
