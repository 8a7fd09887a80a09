//! `DescribeConfigs`, `AlterConfigs` and `IncrementalAlterConfigs`.

use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
    describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    },
    incremental_alter_configs_request::AlterableConfig,
    incremental_alter_configs_response,
};
use prkdb_node::security::{Action, Resource};
use prkdb_types::topic::Values;

use super::{
    call::{Call, distinct, message, text},
    errors::{Code, Error, Result},
    settings::{self, Configs, source},
    topics,
};

/// Types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Operations of an incremental change.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(super) async fn describe(
    call: &Call,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    call.refresh_catalog().await;
    let mut response = DescribeConfigsResponse::default();
    for asked in distinct(request.resources, |one| (one.resource_type, one.resource_name.clone())) {
        let found = match asked.resource_type {
            TOPIC => {
                let route = call.topic(Action::Observe, &asked.resource_name).await;
                route.map(|route| settings::effective(call.node(), &settings::explicit(&route)))
            }
            BROKER => of_broker(call, &asked.resource_name),
            _ => Err(Error::Kafka(
                Code::InvalidRequest,
                "only topics and brokers have settings".to_owned(),
            )),
        };
        let result = DescribeConfigsResult::default()
            .with_error_code(call.code(&found))
            .with_error_message(message(&found))
            .with_resource_type(asked.resource_type)
            .with_resource_name(asked.resource_name);
        let keys = asked.configuration_keys.unwrap_or_default();
        let wanted = found
            .into_iter()
            .flatten()
            .filter(|(name, ..)| keys.is_empty() || keys.iter().any(|key| key == *name));
        let configs = wanted.map(|(name, value, source)| {
            let synonym = DescribeConfigsSynonym::default()
                .with_name(name.into())
                .with_value(Some(text(&value)))
                .with_source(source);
            DescribeConfigsResourceResult::default()
                .with_name(name.into())
                .with_value(Some(value.into()))
                .with_config_source(source)
                .with_read_only(source == source::BROKER)
                .with_synonyms(Vec::from_iter(request.include_synonyms.then_some(synonym)))
        });
        response.results.push(result.with_configs(configs.collect()));
    }
    response
}

fn of_broker(call: &Call, name: &str) -> Result<Vec<(&'static str, String, i8)>> {
    call.context.authorise(Action::Observe, Resource::Cluster)?;
    let (node, config) = (call.node(), call.node().config());
    // The empty name stands for defaults that were set at run time.
    if name.is_empty() {
        return Ok(Vec::new());
    }
    if name != node.node_id().to_string() {
        return Err(Error::Kafka(
            Code::InvalidRequest,
            format!("this is broker {}, not {name}", node.node_id()),
        ));
    }
    let all = [
        ("auto.create.topics.enable", config.kafka.auto_create.to_string()),
        ("default.replication.factor", node.replication_factor().to_string()),
        ("delete.topic.enable", "true".to_owned()),
        ("log.cleanup.policy", "delete".to_owned()),
        ("log.retention.ms", "-1".to_owned()),
        ("message.max.bytes", config.max_message.to_string()),
        ("node.id", name.to_owned()),
        ("num.partitions", config.kafka.partitions.to_string()),
    ];
    Ok(all.map(|(name, value)| (name, value, source::BROKER)).into())
}

async fn alter(
    call: &Call,
    (kind, name): (i8, &str),
    validate_only: bool,
    edit: impl Fn(&mut Configs) -> Result<()>,
) -> Result<()> {
    if kind != TOPIC {
        let message = "only topics can be changed: a node takes its settings from prkdb serve";
        return Err(Error::Kafka(Code::InvalidRequest, message.to_owned()));
    }
    topics::alter(call, name, validate_only, |definition| {
        edit(&mut definition.properties)?;
        definition.settings = settings::apply(&definition.properties, definition.settings)?;
        Ok(())
    })
    .await
}

/// Replaces all settings: those that are not named return to their defaults.
pub(super) async fn replace(call: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut response = AlterConfigsResponse::default();
    for asked in request.resources {
        let edit = |configs: &mut Configs| {
            configs.retain(|name, _| settings::known(name).is_err());
            asked
                .configs
                .iter()
                .try_for_each(|one| settings::set(configs, &one.name, one.value.as_deref()))
        };
        let altered =
            alter(call, (asked.resource_type, &asked.resource_name), request.validate_only, edit)
                .await;
        response.responses.push(
            alter_configs_response::AlterConfigsResourceResponse::default()
                .with_error_code(call.audited_code(&altered))
                .with_error_message(message(&altered))
                .with_resource_type(asked.resource_type)
                .with_resource_name(asked.resource_name),
        );
    }
    response
}

pub(super) async fn change(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut response = IncrementalAlterConfigsResponse::default();
    for asked in request.resources {
        let edit = |configs: &mut Configs| {
            asked.configs.iter().try_for_each(|one| change_one(configs, one))
        };
        let altered =
            alter(call, (asked.resource_type, &asked.resource_name), request.validate_only, edit)
                .await;
        response.responses.push(
            incremental_alter_configs_response::AlterConfigsResourceResponse::default()
                .with_error_code(call.audited_code(&altered))
                .with_error_message(message(&altered))
                .with_resource_type(asked.resource_type)
                .with_resource_name(asked.resource_name),
        );
    }
    response
}

fn change_one(configs: &mut Configs, change: &AlterableConfig) -> Result<()> {
    let (name, value) = (change.name.as_str(), change.value.as_deref().unwrap_or_default());
    if change.config_operation == DELETE {
        return settings::set(configs, name, None);
    }
    let (values, default) = settings::known(name)?;
    match change.config_operation {
        SET => settings::set(configs, name, Some(value)),

        operation @ (APPEND | SUBTRACT) if matches!(values, Values::List | Values::SomeOf(_)) => {
            let before =
                configs.get(name).map_or(default, String::as_str).split(',').map(str::trim);
            let kept = before
                .filter(|item| !item.is_empty() && value.split(',').all(|named| named != *item));
            let list =
                kept.chain((operation == APPEND).then_some(value)).collect::<Vec<_>>().join(",");
            settings::set(configs, name, Some(&list))
        }
        operation => {
            Err(settings::invalid(format!("{name}: operation {operation} does not apply to it")))
        }
    }
}
