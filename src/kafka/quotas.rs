//! `DescribeClientQuotas` and `AlterClientQuotas`: the rates of users. Kafka's default user is PrkDB's `*`.

use std::time::Duration;

use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_request, alter_client_quotas_response,
    describe_client_quotas_request::ComponentData,
    describe_client_quotas_response::{EntityData, EntryData, ValueData},
};
use prkdb_node::quotas::{self, Direction};
use prkdb_proto::v1;
use prkdb_types::{quota::EACH_USER, role::user_name};

use super::{
    call::{Call, int32, message, text},
    errors::{Code, Error, Result},
};

const USER: &str = "user";
const WRITE_RATE: &str = "producer_byte_rate";
const READ_RATE: &str = "consumer_byte_rate";
/// How a filter matches the name of an entity.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Returns `throttle_time_ms`: the caller's debt, for which Kafka's clients send nothing more.
pub(super) fn throttle_time_ms(call: &Call, direction: Direction) -> i32 {
    int32(call.context.client().map_or(Duration::ZERO, |it| it.debt(direction)).as_millis())
}

fn invalid(message: impl Into<String>) -> Error {
    Error::Kafka(Code::InvalidRequest, message.into())
}

fn only_users() -> Error {
    invalid("PrkDB has quotas only for the entity type user")
}

/// Returns PrkDB's name for a user of Kafka, where no name stands for the default.
fn user(name: Option<&str>) -> Result<String> {
    name.map_or(Ok(EACH_USER.to_owned()), |name| user_name(name).map_err(invalid))
}

pub(super) async fn describe(
    call: &Call,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let found = find(call, &request).await;
    DescribeClientQuotasResponse::default()
        .with_error_code(call.code(&found))
        .with_error_message(message(&found))
        .with_entries(found.ok().map(|rates| rates.iter().map(entry).collect()))
}

async fn find(call: &Call, request: &DescribeClientQuotasRequest) -> Result<Vec<v1::RateQuota>> {
    let only = match request.components.as_slice() {
        [] if request.strict => return Ok(Vec::new()),
        [] => None,
        [ComponentData { entity_type, match_type, _match: name, .. }] if **entity_type == *USER => {
            match (*match_type, name.as_deref()) {
                (EXACT, Some(EACH_USER)) => return Ok(Vec::new()),
                (EXACT, Some(name)) => Some(name),
                (DEFAULT, None) => Some(EACH_USER),
                (ANY, None) => None,
                _ => return Err(invalid("a filter has a name only with the match type 0")),
            }
        }
        _ => return Err(only_users()),
    };
    let request = v1::ListQuotasRequest { with_use: false };
    let mut rates = quotas::list_quotas(&call.context, request).await?.rates;
    rates.retain(|rate| only.is_none_or(|user| user == rate.user));
    Ok(rates)
}

#[expect(clippy::cast_precision_loss, reason = "Kafka's quotas are floats")]
fn entry(rate: &v1::RateQuota) -> EntryData {
    let name = (rate.user != EACH_USER).then(|| text(&rate.user));
    let entity = EntityData::default().with_entity_type(text(USER)).with_entity_name(name);
    let values = [(WRITE_RATE, rate.write_rate_bytes), (READ_RATE, rate.read_rate_bytes)];
    let values = values.into_iter().filter_map(|(key, bytes)| {
        Some(ValueData::default().with_key(text(key)).with_value(bytes? as f64))
    });
    EntryData::default().with_entity(vec![entity]).with_values(values.collect())
}

pub(super) async fn alter(
    call: &Call,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    use alter_client_quotas_response::{EntityData, EntryData};
    let mut response = AlterClientQuotasResponse::default();
    for entry in request.entries {
        let set = match change(&entry, request.validate_only) {
            Ok(change) => quotas::set_at_leader(&call.context, change).await.map_err(Error::from),
            Err(error) => Err(error),
        };
        let entity = entry.entity.into_iter().map(|one| {
            EntityData::default()
                .with_entity_type(one.entity_type)
                .with_entity_name(one.entity_name)
        });
        response.entries.push(
            EntryData::default()
                .with_error_code(call.audited_code(&set))
                .with_error_message(message(&set))
                .with_entity(entity.collect()),
        );
    }
    response
}

fn change(
    entry: &alter_client_quotas_request::EntryData,
    dry_run: bool,
) -> Result<v1::SetQuotaRequest> {
    let user = match entry.entity.as_slice() {
        [one] if *one.entity_type == *USER => user(one.entity_name.as_deref())?,
        _ => return Err(only_users()),
    };
    let mut change = v1::SetQuotaRequest { user, dry_run, ..Default::default() };
    for operation in &entry.ops {
        let key = operation.key.as_str();
        let rate = match key {
            WRITE_RATE => &mut change.write_rate_bytes,
            READ_RATE => &mut change.read_rate_bytes,
            _ => return Err(invalid(format!("PrkDB has {WRITE_RATE} and {READ_RATE}, not {key}"))),
        };
        let bytes = if operation.remove { Some(0) } else { whole_bytes(operation.value) };
        let bytes =
            bytes.ok_or_else(|| invalid(format!("{key} must be a number of at least 1")))?;
        if rate.replace(bytes).is_some() {
            return Err(invalid(format!("{key} is set twice")));
        }
    }
    Ok(change)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn whole_bytes(rate: f64) -> Option<u64> {
    (rate.is_finite() && rate >= 1.0).then_some(rate as u64)
}
