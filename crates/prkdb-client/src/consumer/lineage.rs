//! Holds the child of a split back until its parent is read up to the split, so that each key's records stay in order.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    task::{Context, Poll, ready},
};

use prkdb_proto::v1::list_offsets_request::Item;
use prkdb_types::ErrorCode;

use super::{Consumer, StartAt, cursors::Cursors, group::Work};
use crate::{client::Client, error::ClientError};

/// For each partition that waits, the offsets that its ancestors must reach first.
type Holds = BTreeMap<u32, Vec<(u32, u64)>>;

/// The partitions of a range collection that are not read yet.
pub(super) struct Lineage {
    client: Client,
    holds: Holds,
    /// Partitions that were added, and whose parents are not known yet.
    pub(super) added: Option<Range<u32>>,
    asking: Option<Work<Result<Holds, ClientError>>>,
}

impl std::fmt::Debug for Lineage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lineage").field("holds", &self.holds).finish_non_exhaustive()
    }
}

/// Asks where the ancestors of some partitions were split.
async fn holds(
    client: &Client,
    collection: &str,
    children: Vec<u32>,
) -> Result<Holds, ClientError> {
    if let Some(known) = client.shared().routes.known(collection) {
        client.shared().routes.forget(&known);
    }
    let partitions = client.partitions(collection).await?;
    if let Some(unknown) = children.iter().find(|child| **child >= partitions.count()) {
        let message =
            format!("the node does not know partition {unknown} of collection '{collection}' yet");
        return Err(ClientError::Request { code: ErrorCode::NoLeader, message });
    }
    let family = children
        .iter()
        .flat_map(|child| partitions.ancestors(*child).flat_map(|parent| [parent, *child]));
    // Children first: once one has its offsets, its parent's end is at the split or later.
    let position = Some(StartAt::Latest.position());
    let items: Vec<_> = family
        .collect::<BTreeSet<u32>>()
        .into_iter()
        .rev()
        .map(|partition| Item { partition, position })
        .collect();
    let found =
        if items.is_empty() { Vec::new() } else { client.list_offsets(collection, items).await? };
    let bounds: BTreeMap<u32, (u64, u64)> =
        found.iter().map(|it| (it.partition, (it.log_start, it.log_end))).collect();
    // A child begins at the split, or later after a trim. Its parent ends there or later.
    let hold =
        |child: u32, parent: u32| Some((parent, bounds.get(&child)?.0.min(bounds.get(&parent)?.1)));
    let of_child = |child: u32| {
        (child, partitions.ancestors(child).filter_map(|parent| hold(child, parent)).collect())
    };
    Ok(children.into_iter().map(of_child).collect())
}

impl Lineage {
    /// Holds back all partitions that are read; `None` unless the collection has ranges.
    pub(super) async fn of(
        client: &Client,
        collection: &str,
        cursors: &Cursors,
    ) -> Result<Option<Self>, ClientError> {
        if !client.partitions(collection).await?.has_ranges() {
            return Ok(None);
        }
        let holds = holds(client, collection, cursors.numbers().collect()).await?;
        Ok(Some(Self { client: client.with_own_timeouts(), holds, added: None, asking: None }))
    }

    /// Returns the partitions that need not wait any more, once each.
    pub(super) fn release(&mut self, cursors: &Cursors) -> Vec<u32> {
        let is_unread = |(parent, split): &(u32, u64)| {
            cursors.is_live(*parent)
                && cursors.get(*parent).is_some_and(|cursor| cursor.next() < *split)
        };
        let free = self.holds.extract_if(.., |_, parents| !parents.iter().any(is_unread));
        free.map(|(partition, _)| partition).collect()
    }
}

impl Consumer {
    /// Looks up the parents of added partitions, and begins to read those whose turn it is.
    pub(super) fn poll_lineage(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), ClientError>> {
        let Some(lineage) = &mut self.lineage else { return Poll::Ready(Ok(())) };
        if let Some(added) = lineage.added.clone() {
            let (client, collection) = (lineage.client.clone(), self.collection.clone());
            let asking = lineage.asking.get_or_insert_with(|| {
                Box::pin(async move { holds(&client, &collection, added.collect()).await })
            });
            let found = ready!(asking.as_mut().poll(context));
            lineage.asking = None;
            lineage.holds.extend(found?);
            lineage.added = None;
        }
        for partition in lineage.release(&self.cursors) {
            self.feeds.add_later(partition..partition + 1);
        }
        Poll::Ready(Ok(()))
    }
}
