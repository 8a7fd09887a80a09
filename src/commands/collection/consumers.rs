//! Warns when a name is taken from running Kafka consumers. They know a collection only by its name, so they commit their old
//! positions to the next collection that has it.

use std::time::Duration;

use prkdb_client::Client;
use tokio::time::timeout;

/// A shard without a leader must not hold up the change.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
const ADVICE: &str = "Stop their Kafka consumers before you use the name again, or they may skip records of the new collection";

/// Returns the warning for a collection that active groups read, if the node serves Kafka clients.
pub(super) async fn warning(client: &Client, name: &str) -> Option<String> {
    let status = timeout(LOOKUP_TIME_MAX, Box::pin(client.status())).await.ok()?.ok()?;
    status.node.filter(|node| !node.kafka_address.is_empty())?;
    let Ok(Ok(mut groups)) = timeout(LOOKUP_TIME_MAX, Box::pin(client.list_groups())).await else {
        return Some(format!("cannot list the groups that were reading '{name}'. {ADVICE}"));
    };
    groups.retain(|it| {
        it.members > 0 && it.collections.iter().any(|of| of.eq_ignore_ascii_case(name))
    });
    let names: Vec<String> = groups.into_iter().map(|group| group.name).collect();
    (!names.is_empty())
        .then(|| format!("these groups were reading '{name}': {}. {ADVICE}", names.join(", ")))
}
