//! Expired records: their removal from adapters, and their report to watchers.

use std::sync::Arc;

use bytes::Bytes;

use super::{Collection, Key as _, Store, draft::Notification, registry::Registry, schema::Schema};
use crate::db::Reply;

impl Store {
    /// Removes some expired records of each type in use. Returns whether there may be more.
    pub(super) fn remove_expired(&self) -> bool {
        let schemas = self.0.registry().schemas();
        let removals: Vec<_> = schemas.into_iter().map(|it| it.remove_expired(self)).collect();
        // Waiting for the replies here would prevent the retries of these commits.
        let _finished = self.after_writes().wait();
        let mut has_more = false;
        for removed in removals {
            match removed.wait() {
                Ok(were_any) => has_more |= were_any,
                Err(error) => tracing::debug!(%error, "cannot remove expired records; will retry"),
            }
        }
        has_more
    }
}

pub(super) fn remove<T: Collection>(schema: Arc<Schema<T>>, store: &Store) -> Reply<bool> {
    if !schema.is_writable() {
        return Reply::ready(Ok(false));
    }
    store.submit(None, move |draft| draft.remove_due(&schema))
}

/// Returns the report of a record's expiry; `None` if watchers already count it as deleted, or cannot know its key.
pub(super) fn notification<T: Collection>(
    schema: &Schema<T>,
    key: &Bytes,
    stored: &[u8],
) -> Option<Notification> {
    let found = schema.read(key.clone(), stored).ok().filter(|it| !it.header.is_soft_deleted)?;
    let id = found.record.id().text().into();
    Some(Notification { is_inserted: false, collection: T::DESCRIPTOR.name, id })
}

/// The records that a store is about to remove because they have expired.
#[derive(Default)]
pub(crate) struct Expiring(Vec<(Bytes, Notification)>);

impl Registry {
    /// Prepares the report of expired records, if anybody watches. `records` is read only then.
    pub(crate) fn expiring(
        &self,
        collection: &str,
        records: impl Iterator<Item = (Bytes, Bytes)>,
    ) -> Expiring {
        let Some(schema) = self.schema_named(collection).filter(|_| self.hub.has_receivers())
        else {
            return Expiring::default();
        };
        let report = |(key, stored): (Bytes, Bytes)| {
            let notification = schema.expiry_notification(&key, &stored)?;
            Some((key, notification))
        };
        Expiring(records.filter_map(report).collect())
    }

    /// Reports the records that are gone. The others were written again before their removal.
    pub(crate) fn report_expired(&self, expiring: Expiring, is_gone: impl Fn(&[u8]) -> bool) {
        let gone = expiring.0.into_iter().filter(|(key, _)| is_gone(key));
        self.hub.notify(&gone.map(|(_, notification)| notification).collect::<Vec<_>>());
    }
}
