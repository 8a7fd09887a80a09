//! Holds the child of a split back until its parent is read up to the split, so that each key's records stay in order.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    task::{Context, Poll, ready},
};

use prkdb_proto::v1::list_offsets_request::Item;
use prkdb_types::ErrorCode;

use super::{
    Consumer, StartAt,
    cursors::{Cursor, Cursors},
};
use crate::{client::Client, error::ClientError, work::Work};

/// What a partition waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct Hold {
    /// Each ancestor, with the offset that it must reach first.
    pub(super) ancestors: Vec<(u32, u64)>,
    /// The offset at which the partition began, if it is known.
    pub(super) first_offset: Option<u64>,
}

/// The partitions that wait.
pub(super) type Holds = BTreeMap<u32, Hold>;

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
pub(super) async fn holds(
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
    let at_least =
        |child: u32, parent: u32| Some(bounds.get(&child)?.0.min(bounds.get(&parent)?.1));
    let split = |(child, parent): (u32, u32)| {
        Some((parent, partitions.first_offset(child).or_else(|| at_least(child, parent))?))
    };
    let of_child = |child: u32| {
        let children = std::iter::once(child).chain(partitions.ancestors(child));
        let ancestors = children.zip(partitions.ancestors(child)).filter_map(split).collect();
        (child, Hold { ancestors, first_offset: partitions.first_offset(child) })
    };
    Ok(children.into_iter().map(of_child).collect())
}

/// Lets the children that are read from their beginning start at exactly that offset. A trim while they wait is then
/// reported: it may remove the tombstones of values that were read from the parent.
fn pin_starts(holds: &Holds, cursors: &mut Cursors) {
    for (partition, hold) in holds {
        let next = cursors.get(*partition).map(Cursor::next);
        if let Some(first) = hold.first_offset.filter(|first| next <= Some(*first)) {
            cursors.advance(*partition, first);
        }
    }
}

impl Lineage {
    /// Holds back all partitions that are read; `None` unless the collection has ranges.
    pub(super) async fn of(
        client: &Client,
        collection: &str,
        cursors: &mut Cursors,
    ) -> Result<Option<Self>, ClientError> {
        if !client.partitions(collection).await?.has_ranges() {
            return Ok(None);
        }
        let holds = holds(client, collection, cursors.numbers().collect()).await?;
        pin_starts(&holds, cursors);
        Ok(Some(Self { client: client.with_own_timeouts(), holds, added: None, asking: None }))
    }

    /// Returns the partitions that need not wait any more, once each.
    pub(super) fn release(&mut self, cursors: &Cursors) -> Vec<u32> {
        let is_unread = |(parent, split): &(u32, u64)| {
            cursors.is_live(*parent)
                && cursors.get(*parent).is_some_and(|cursor| cursor.next() < *split)
        };
        let free = self.holds.extract_if(.., |_, hold| !hold.ancestors.iter().any(is_unread));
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
                Work::spawn(async move { holds(&client, &collection, added.collect()).await })
            });
            let found = ready!(asking.poll(context));
            lineage.asking = None;
            let found = found?;
            pin_starts(&found, &mut self.cursors);
            lineage.holds.extend(found);
            lineage.added = None;
        }
        for partition in lineage.release(&self.cursors) {
            self.feeds.add_later(partition..partition + 1);
        }
        Poll::Ready(Ok(()))
    }
}
