//! Conditional puts and deletions that share a batch. A client sends them as one request, which is then handled like one write.

use std::sync::Arc;

use prkdb_proto::v1::{self, change_run_request};
use prkdb_storage::sequencer::{ChangeRun, Condition, RunChange, WriteRequest};

use crate::{
    Node,
    catalog::levels::all_have_current_level,
    context::Context,
    outcome::{Failure, invalid},
    quotas::Direction,
    router::Route,
    service::{
        convert::{Claim, Routed, may_arrive_again, place_of_deletion, place_of_put, stamp},
        expire, kv,
    },
};

impl Context {
    /// Returns whether the caller should send runs of changes. Under a write rate, one run could delay the next beyond its deadline,
    /// and the changes of a refused run would count twice.
    pub fn accepts_change_runs(&self) -> bool {
        all_have_current_level(&self.node)
            && !self.client().is_some_and(|client| client.has_rate(Direction::Write))
    }
}

/// Returns the routed write of a run.
pub(super) async fn route(
    context: &Context,
    request: v1::ChangeRunRequest,
) -> Result<Routed, Failure> {
    let v1::ChangeRunRequest { collection, partition, producer, changes } = request;
    let route = kv::route_to_write(context, &collection, producer.as_ref()).await?;
    let may_arrive_again = may_arrive_again(producer.as_ref());
    let claim = Claim::new(Some(partition), producer.as_ref());
    let Some(producer) = stamp(producer)? else {
        return Err(invalid("a run of changes needs a producer; without one, send single writes"));
    };
    if route.has_client_partitioner() {
        return Err(invalid(format!(
            "collection '{collection}' does not accept runs of changes, because its clients choose the partitions; send single writes"
        )));
    }
    let checked = changes.into_iter().map(|it| check_change(&context.node, &route, claim, it));
    let changes = checked.collect::<Result<_, _>>()?;
    let place = route.place(partition)?;
    let run = ChangeRun {
        partition: place.partition,
        collection: route.collection.id,
        producer,
        changes,
    };
    let request = WriteRequest::Changes(Arc::new(run));
    Ok(Routed { route, place, request, wants_previous: false, may_arrive_again })
}

fn check_change(
    node: &Node,
    route: &Route,
    claim: Claim,
    change: change_run_request::Change,
) -> Result<RunChange, Failure> {
    use change_run_request::change::Condition::{IfAbsent, IfVersion};
    let change_run_request::Change { key, value, timestamp_ms, ttl_ms, condition, deleted_at } =
        change;
    match &value {
        Some(value) => place_of_put(node, route, (&key, value), claim)?,
        None if ttl_ms.is_some() || condition == Some(IfAbsent(true)) => {
            return Err(invalid("a deletion cannot have if_absent or ttl_ms"));
        }
        None => place_of_deletion(node, route, &key, claim)?,
    };
    let condition = match condition {
        Some(IfAbsent(true)) => deleted_at.map_or(Condition::IfAbsent, Condition::IfDeletedAt),
        Some(IfVersion(version)) => Condition::IfVersion(version),
        Some(IfAbsent(false)) | None => Condition::None,
    };
    Ok(RunChange { key, value, timestamp_ms, ttl: ttl_ms.map(expire::ttl).transpose()?, condition })
}
