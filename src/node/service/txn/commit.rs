//! From the message of a commit to a request of the sequencer.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_proto::v1::{self, commit_txn_request::Part};
use prkdb_storage::sequencer::{Basis, KeyChange, KeyRead, Transaction, WriteRequest};
use prkdb_types::{
    ErrorCode, Isolation, ProducerStamp, batch::check_key, command::PartitionPlace, limits,
    transaction::RangeRead,
};

use super::snapshots::Kept;
use crate::{
    context::Context,
    outcome::{Failure, invalid},
    router::Route,
    security::Action,
    service::{convert, kv::Write},
};

/// The failure of a transaction whose keys are in two shards.
pub(super) fn cross_shard(one: u32, other: u32) -> Failure {
    let message = format!("keys of shards {one} and {other}: a transaction covers one shard");
    Failure::new(ErrorCode::CrossShard, message)
        .with_hint("collections that share transactions are created with: prkdb collection create NAME --colocate")
}

/// Returns the bounds of a range.
pub(super) fn bounds(range: Option<&v1::KeyRange>) -> (Bound<Bytes>, Bound<Bytes>) {
    let Some(range) = range else { return (Bound::Unbounded, Bound::Unbounded) };
    // Keys are copied out of the message they came in: a slice would pin the whole buffer.
    let from = Bytes::copy_from_slice(&range.from);
    let from = match (from.is_empty(), range.from_excluded) {
        (true, _) => Bound::Unbounded,
        (false, false) => Bound::Included(from),
        (false, true) => Bound::Excluded(from),
    };
    let to = match &range.to {
        None => Bound::Unbounded,
        Some(to) if range.to_included => Bound::Included(Bytes::copy_from_slice(to)),
        Some(to) => Bound::Excluded(Bytes::copy_from_slice(to)),
    };
    (from, to)
}

/// Returns the partitions that may have keys of a range.
pub(super) fn places_in(
    route: &Route,
    (from, to): &(Bound<Bytes>, Bound<Bytes>),
) -> Vec<PartitionPlace> {
    route.places_between(from.as_ref().map(Bytes::as_ref), to.as_ref().map(Bytes::as_ref))
}

/// State collected from the parts of a commit.
pub(super) struct Gathered<'a> {
    context: &'a Context,
    /// The shard of everything seen so far.
    pub(super) shard: Option<u32>,
    pub(super) producer: Option<ProducerStamp>,
    /// The snapshot that it depends on.
    pub(super) kept: Option<Kept>,
    pub(super) routes: Vec<Arc<Route>>,
    pub(super) transaction: Transaction,
}

/// Returns the write of a commit.
pub(super) fn request(
    context: &Context,
    request: v1::CommitTxnRequest,
    kept: Option<Result<Kept, Failure>>,
) -> Result<Write, Failure> {
    let gathered = gather(context, request, kept)?;
    let Some(shard) = gathered.shard.filter(|_| !gathered.transaction.changes.is_empty()) else {
        return Err(invalid("the transaction writes nothing"));
    };
    let Gathered { kept, routes, transaction, .. } = gathered;
    let request = WriteRequest::Transaction(Arc::new(transaction));
    Ok(Write { shard, request, routes, term: kept.map(|kept| kept.term), may_arrive_again: false })
}

/// Checks the keys of a commit, and finds their partitions.
pub(super) fn gather(
    context: &Context,
    request: v1::CommitTxnRequest,
    kept: Option<Result<Kept, Failure>>,
) -> Result<Gathered<'_>, Failure> {
    let isolation = match request.isolation() {
        v1::Isolation::Snapshot => Isolation::Snapshot,
        v1::Isolation::Serializable => Isolation::Serializable,
    };
    if v1::Isolation::try_from(request.isolation).is_err() {
        return Err(invalid(format!("isolation {} is not known", request.isolation)));
    }
    let (kept, basis) = match kept {
        None => (None, Basis::Nothing),
        Some(Ok(kept)) => {
            // The clone counts a reference.
            let basis = Basis::Snapshot(Arc::clone(&kept.snapshot));
            (Some(kept), basis)
        }
        // It may be the repeat of a commit that released the snapshot.
        Some(Err(_)) => (None, Basis::Lost),
    };
    let timestamp_ms =
        convert::time(&context.node, request.timestamp_ms, request.producer.as_ref());
    let mut gathered = Gathered {
        context,
        shard: kept.as_ref().map(|kept| kept.shard),
        kept,
        routes: Vec::new(),
        producer: convert::stamp(request.producer)?,
        transaction: Transaction {
            attached: None,
            basis,
            isolation,
            changes: Vec::new(),
            reads: Vec::new(),
            ranges: Vec::new(),
            timestamp_ms,
            producers: BTreeMap::new(),
        },
    };
    for part in request.parts {
        gathered.take(&part)?;
    }
    Ok(gathered)
}

impl Gathered<'_> {
    fn take(&mut self, part: &Part) -> Result<(), Failure> {
        if !part.changes.is_empty() {
            let route = self.route(Action::Write, &part.collection)?;
            self.take_changes(&route, part)?;
        }
        if !part.reads.is_empty() || !part.ranges.is_empty() {
            let route = self.route(Action::Read, &part.collection)?;
            self.take_reads(&route, part)?;
        }
        Ok(())
    }

    pub(super) fn route(
        &mut self,
        action: Action,
        collection: &str,
    ) -> Result<Arc<Route>, Failure> {
        let route = self.context.route(action, collection)?;
        let is_later = |kept: &Kept| kept.check_collection(&route.collection).is_err();
        if self.kept.as_ref().is_some_and(is_later) {
            // Refused as such, unless it is the repeat of a commit that was applied.
            self.transaction.basis = Basis::Lost;
            if self.routes.is_empty() && route.collection.can_reshape() {
                // Its keys may have left the snapshot's shard.
                (self.shard, self.kept) = (None, None);
            }
        }
        self.routes.push(Arc::clone(&route));
        Ok(route)
    }

    fn take_changes(&mut self, route: &Route, part: &Part) -> Result<(), Failure> {
        let node = &self.context.node;
        for change in &part.changes {
            if let Some(value) = &change.value {
                check_key(&change.key, node.config().max_key)?;
                convert::check_value(node, value)?;
            }
            // A client that has missed a split may be repeating a commit, so the sequencer decides.
            let is_known = |number| part.sequences.iter().any(|known| known.partition == number);
            let partition = self.place(route, &change.key, is_known)?;
            self.transaction.changes.push(KeyChange {
                partition,
                collection: route.collection.id,
                key: Bytes::copy_from_slice(&change.key),
                // The clone counts a reference.
                value: change.value.clone(),
                ttl: None,
            });
        }
        let Some(stamp) = self.producer else { return Ok(()) };
        for sequence in &part.sequences {
            let place = route.place(sequence.partition)?;
            let base_sequence = i32::try_from(sequence.sequence)
                .map_err(|_| invalid(format!("sequence {} is too large", sequence.sequence)))?;
            let stamp = ProducerStamp { base_sequence, ..stamp };
            self.transaction.producers.insert(place.partition, stamp);
        }
        Ok(())
    }

    fn take_reads(&mut self, route: &Route, part: &Part) -> Result<(), Failure> {
        let too_many = |what: &str, limit: usize| {
            let message = format!("a transaction has at most {limit} {what}");
            Failure::new(ErrorCode::MessageTooLarge, message)
        };
        for key in &part.reads {
            let partition = self.place(route, key, |_| true)?;
            self.transaction.reads.push(KeyRead {
                partition,
                collection: route.collection.id,
                key: Bytes::copy_from_slice(key),
            });
        }
        if self.transaction.reads.len() > limits::MAX_TRANSACTION_READS {
            return Err(too_many("keys read", limits::MAX_TRANSACTION_READS));
        }
        for (count, range) in part.ranges.iter().enumerate() {
            let bounds = bounds(Some(range));
            // Every range of hashed keys is in the same partitions.
            if count == 0 || route.collection.has_ranges() {
                places_in(route, &bounds).iter().try_for_each(|place| self.meet(place.shard))?;
            }
            let (from, to) = bounds;
            self.transaction.ranges.push(RangeRead { collection: route.collection.id, from, to });
        }
        if self.transaction.ranges.len() > limits::MAX_TRANSACTION_RANGES {
            return Err(too_many("ranges read", limits::MAX_TRANSACTION_RANGES));
        }
        Ok(())
    }

    /// Returns the partition of a key, which must be in the transaction's shard.
    fn place(
        &mut self,
        route: &Route,
        key: &Bytes,
        is_known: impl Fn(u32) -> bool,
    ) -> Result<u32, Failure> {
        check_key(key, limits::MAX_KEY_CEILING)?;
        route.check_keyed()?;
        let place = if route.collection.has_ranges() {
            route.place(route.known_partition_of(key, is_known))?
        } else {
            route.of(key)?
        };
        self.meet(place.shard)?;
        Ok(place.partition)
    }

    pub(super) fn meet(&mut self, shard: u32) -> Result<(), Failure> {
        match *self.shard.get_or_insert(shard) {
            known if known == shard => Ok(()),
            known => Err(cross_shard(known, shard)),
        }
    }
}
