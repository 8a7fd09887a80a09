//! The service `Txn`: snapshots that a client reads, and commits that depend on them.
//!
//! - `snapshots`: those that are kept, for how long and how many.
//! - `commit`: from a message to a request of the sequencer.
//! - `events`: commits with events and offsets.
//! - `page`: a page of a range.
//!
//! A transaction covers one shard: any access to another shard is refused, and nothing is applied.

mod commit;
mod events;
mod page;
mod snapshots;

use std::sync::Arc;

use prkdb_proto::v1::{self, txn_server::Txn};
use prkdb_types::{ErrorCode, batch::check_key, limits::MAX_KEY_CEILING};
use prost::Message as _;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status};

use self::snapshots::{Kept, Snapshots};
use super::{convert, kv};
use crate::{
    context::{Admission, Context},
    forward::transactions::{self, RemoteSnapshots},
    metrics::Method,
    outcome::{Failure, WrittenKind, to_status},
    placement::Leader,
    quotas::Direction,
    security::{Action, Resource},
};

/// Maximum number of keys of one read.
const KEYS_MAX: usize = 4096;

/// The service.
#[derive(Debug)]
pub struct TxnService {
    admission: Admission,
    snapshots: Arc<Snapshots>,
    remote: RemoteSnapshots,
    /// Releases unused snapshots; ends with the service.
    _sweeper: AbortOnDropHandle<()>,
}

impl TxnService {
    /// Returns the service of a node. Needs a tokio runtime.
    pub fn new(admission: Admission) -> Self {
        let snapshots = Arc::new(Snapshots::default());
        let sweeper =
            AbortOnDropHandle::new(tokio::spawn(snapshots::sweep(Arc::clone(&snapshots))));
        Self {
            admission,
            snapshots,
            remote: RemoteSnapshots::new(snapshots::SNAPSHOTS_MAX, snapshots::AGE_MAX),
            _sweeper: sweeper,
        }
    }

    /// Returns where a transaction is to begin, if another node leads its shard.
    async fn leader_elsewhere(
        &self,
        context: &Context,
        request: &Request<v1::BeginTxnRequest>,
    ) -> Option<Leader> {
        let begin = request.get_ref();
        let route = context.known_route(Action::Read, &begin.collection).await.ok()?;
        transactions::leader_of(&context.node, route.of(&begin.key).ok()?.shard, request)
    }

    async fn begin_now(
        &self,
        context: &Context,
        request: v1::BeginTxnRequest,
    ) -> Result<v1::BeginTxnReply, Failure> {
        context.authorise(Action::Read, Resource::Collection(&request.collection))?;
        check_key(&request.key, MAX_KEY_CEILING)?;
        let (key, consistency) =
            (std::slice::from_ref(&request.key), v1::Consistency::Linearizable);
        let place = kv::wait_to_read(context, &request.collection, key, consistency)
            .await?
            .of(&request.key)?;
        let handle = context.node.shard(place.shard)?;
        // Read these before taking the snapshot: a collection created in between is refused, even if the snapshot has it.
        let (catalog, term) = (context.node.catalog(), handle.current_term());
        let snapshot = Arc::new(handle.shard.snapshot());
        let revision = snapshot.revision();
        let owner = context.principal().name().into();
        let kept = Kept { shard: place.shard, snapshot, catalog, term, owner };
        let kept = self.snapshots.keep(kept, Instant::now()).inspect_err(|failure| {
            if failure.code == ErrorCode::Overloaded {
                context.node.metrics().limit(crate::limits::names::TXN_SNAPSHOTS);
            }
        })?;
        let idle_ms = u32::try_from(snapshots::IDLE.as_millis()).unwrap_or(u32::MAX);
        Ok(v1::BeginTxnReply { snapshot: kept, revision, shard: place.shard, idle_ms })
    }

    /// Returns the node that keeps a snapshot, if it is another one and the caller has this right.
    fn keeper(
        &self,
        context: &Context,
        (action, resource): (Action, Resource<'_>),
        snapshot: u64,
    ) -> Result<Option<Leader>, Status> {
        context.authorise(action, resource).map_err(|failure| to_status(&failure))?;
        Ok(self.remote.keeper(&context.node, snapshot))
    }

    fn read_now(
        &self,
        context: &Context,
        request: &v1::ReadTxnRequest,
    ) -> Result<v1::ReadTxnReply, Failure> {
        let route = kv::keyed(context.route(Action::Read, &request.collection)?)?;
        if request.keys.len() > KEYS_MAX {
            let message = format!("{} keys, limit {KEYS_MAX} (txn-read-keys)", request.keys.len());
            return Err(Failure::new(ErrorCode::MessageTooLarge, message));
        }
        let kept =
            self.snapshots.find(request.snapshot, context.principal().name(), Instant::now())?;
        context.node.check_route(&route, kept.shard)?;
        kept.check_collection(&route.collection)?;
        let max_message = context.node.config().max_message;
        let mut values = kept.snapshot.values();
        let (mut items, mut bytes) = (Vec::with_capacity(request.keys.len()), 0);
        for key in &request.keys {
            check_key(key, MAX_KEY_CEILING)?;
            let place = route.of(key)?;
            check_shard(&kept, place.shard)?;
            context.node.check_served(&route, kept.shard, std::iter::once(place))?;
            let found = match kept.snapshot.leaf(route.collection.id, key) {
                Some(leaf) => Some(values.read(leaf)?),
                None => None,
            };
            bytes += found.as_ref().map_or(0, |found| found.value.len()) + page::ROW_OVERHEAD_BYTES;
            // A single value is treated like a get: it may have been written under a higher limit.
            if bytes > max_message && request.keys.len() > 1 {
                let message = format!("the values are more than {max_message} bytes (max-message)");
                return Err(Failure::new(ErrorCode::MessageTooLarge, message));
            }
            let found =
                found.map(|found| convert::value(found, &route, || kept.snapshot.log_time_ms()));
            items.push(v1::read_txn_reply::Item { found });
        }
        Ok(v1::ReadTxnReply { items })
    }

    fn scan_now(
        &self,
        context: &Context,
        request: &v1::ScanTxnRequest,
    ) -> Result<v1::ScanTxnReply, Failure> {
        let route = kv::keyed(context.route(Action::Read, &request.collection)?)?;
        let kept =
            self.snapshots.find(request.snapshot, context.principal().name(), Instant::now())?;
        context.node.check_route(&route, kept.shard)?;
        kept.check_collection(&route.collection)?;
        let places = commit::places_in(&route, &commit::bounds(request.range.as_ref()));
        places.iter().try_for_each(|place| check_shard(&kept, place.shard))?;
        context.node.check_served(&route, kept.shard, places.into_iter())?;
        page::read(context, &kept, &route, request)
    }

    async fn commit_now(
        &self,
        context: &Context,
        mut request: v1::CommitEventsRequest,
    ) -> Result<v1::CommitTxnReply, Failure> {
        context.authorise(Action::Observe, Resource::Cluster)?;
        events::permit(context, &request)?;
        let (bytes, keys) = (request.encoded_len(), request.transaction.get_or_insert_default());
        let id = keys.snapshot;
        for part in &keys.parts {
            let action = if part.changes.is_empty() { Action::Read } else { Action::Write };
            context.known_route(action, &part.collection).await?;
        }

        let kept = match id {
            0 => None,
            id => Some(
                self.snapshots
                    .find(id, context.principal().name(), Instant::now())
                    .and_then(|kept| kept.in_its_term(&context.node)),
            ),
        };
        let written = if request.events.is_empty() && request.consumed.is_empty() {
            let write = commit::request(context, request.transaction.unwrap_or_default(), kept)?;
            context.check_deadline()?;
            kv::submit(context, context.hold(bytes)?, write).await
        } else {
            Box::pin(events::commit(context, (request, bytes), kept)).await
        };
        // A commit is retried after a temporary refusal, and still needs the snapshot.
        if written.as_ref().err().is_none_or(|failure| is_over(failure.code)) {
            self.snapshots.let_go(id, context.principal().name());
        }
        let written = written.map_err(|failure| named(context, failure))?;
        Ok(v1::CommitTxnReply {
            revision: written.revision,
            append_time_ms: written.append_time_ms,
            duplicate: written.kind == WrittenKind::Duplicate,
        })
    }
}

/// Checks the rights to the keys of a commit before it is forwarded: the keeper may have no cluster key yet, and would
/// then allow everything.
fn permit_keys(context: &Context, request: &v1::CommitTxnRequest) -> Result<(), Failure> {
    request.parts.iter().try_for_each(|part| {
        let action = if part.changes.is_empty() { Action::Read } else { Action::Write };
        context.permits(action, Resource::Collection(&part.collection))
    })
}

/// Replaces the id of a conflict's collection with its name.
fn named(context: &Context, mut failure: Failure) -> Failure {
    if let Some(conflict) = &mut failure.conflict
        && let Ok(id) = conflict.collection.parse()
        && let Some(known) = context.node.catalog().collections.get(&id)
    {
        known.name.as_str().clone_into(&mut conflict.collection);
    }
    failure
}

/// Returns whether an answer ends a transaction.
fn is_over(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::ConflictDetected
            | ErrorCode::SnapshotGone
            | ErrorCode::CrossShard
            | ErrorCode::NotOwner
    )
}

/// Refuses access outside the transaction's shard.
fn check_shard(kept: &Kept, shard: u32) -> Result<(), Failure> {
    if kept.shard == shard { Ok(()) } else { Err(commit::cross_shard(kept.shard, shard)) }
}

#[prkdb_macros::service]
impl Txn for TxnService {
    async fn begin(
        &self,
        request: Request<v1::BeginTxnRequest>,
    ) -> Result<Response<v1::BeginTxnReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::BeginTxn, Direction::Read, request.get_ref()).await?;
        if let Some(leader) = self.leader_elsewhere(&context, &request).await {
            return self.remote.begin(&context, leader, context.forwarded(request)).await;
        }
        let begun = async {
            context.check_deadline()?;
            self.begin_now(&context, request.into_inner()).await
        };
        context.answer_read(Method::BeginTxn, begun).await
    }

    async fn read(
        &self,
        request: Request<v1::ReadTxnRequest>,
    ) -> Result<Response<v1::ReadTxnReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::ReadTxn, Direction::Read, request.get_ref()).await?;
        let asked = request.get_ref();
        let right = (Action::Read, Resource::Collection(&asked.collection));
        if let Some(keeper) = self.keeper(&context, right, asked.snapshot)? {
            let request = context.forwarded(request);
            return transactions::read(&context.node, &keeper, async |mut client| {
                client.read(request).await
            })
            .await
            .inspect(|answer| context.charge_answer(answer));
        }
        let read = async {
            let request = request.into_inner();
            context.authorise(Action::Read, Resource::Collection(&request.collection))?;
            context.check_deadline()?;
            let _held = context.hold(request.encoded_len())?;
            self.read_now(&context, &request)
        };
        context
            .answer_read(Method::ReadTxn, read)
            .await
            .inspect(|answer| context.charge_answer(answer))
    }

    async fn scan(
        &self,
        request: Request<v1::ScanTxnRequest>,
    ) -> Result<Response<v1::ScanTxnReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::ScanTxn, Direction::Read, request.get_ref()).await?;
        let asked = request.get_ref();
        let right = (Action::Read, Resource::Collection(&asked.collection));
        if let Some(keeper) = self.keeper(&context, right, asked.snapshot)? {
            let request = context.forwarded(request);
            return transactions::read(&context.node, &keeper, async |mut client| {
                client.scan(request).await
            })
            .await
            .inspect(|answer| context.charge_answer(answer));
        }
        let read = async {
            let request = request.into_inner();
            context.authorise(Action::Read, Resource::Collection(&request.collection))?;
            context.check_deadline()?;
            self.scan_now(&context, &request)
        };
        context
            .answer_read(Method::ScanTxn, read)
            .await
            .inspect(|answer| context.charge_answer(answer))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitTxnRequest>,
    ) -> Result<Response<v1::CommitTxnReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::CommitTxn, Direction::Write, request.get_ref()).await?;
        let right = (Action::Observe, Resource::Cluster);
        if let Some(keeper) = self.keeper(&context, right, request.get_ref().snapshot)? {
            permit_keys(&context, request.get_ref()).map_err(|failure| to_status(&failure))?;
            let request = context.forwarded(request);
            return transactions::commit(&context.node, &keeper, async |mut client| {
                client.commit(request).await
            })
            .await;
        }
        let request = v1::CommitEventsRequest {
            transaction: Some(request.into_inner()),
            ..Default::default()
        };
        context.answer(Method::CommitTxn, self.commit_now(&context, request)).await
    }

    async fn commit_events(
        &self,
        mut request: Request<v1::CommitEventsRequest>,
    ) -> Result<Response<v1::CommitTxnReply>, Status> {
        let context = self.admission.of(&request);
        if events::has_records(request.get_ref()) {
            context.begin(Method::CommitEvents, Direction::Write, request.get_ref()).await?;
        }
        let keys = request.get_mut().transaction.get_or_insert_default();
        if let Some(keeper) =
            self.keeper(&context, (Action::Observe, Resource::Cluster), keys.snapshot)?
        {
            let allowed = permit_keys(&context, keys)
                .and_then(|()| events::permit(&context, request.get_ref()));
            allowed.map_err(|failure| to_status(&failure))?;
            let request = context.forwarded(request);
            return transactions::commit(&context.node, &keeper, async |mut client| {
                client.commit_events(request).await
            })
            .await;
        }
        context.answer(Method::CommitEvents, self.commit_now(&context, request.into_inner())).await
    }

    async fn list(
        &self,
        request: Request<v1::ListTransactionsRequest>,
    ) -> Result<Response<v1::ListTransactionsReply>, Status> {
        let context = self.admission.of(&request);
        context
            .answer_read(Method::ListTransactions, crate::transactions::unfinished(&context))
            .await
    }

    async fn abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Result<Response<v1::AbortTransactionReply>, Status> {
        let context = self.admission.of(&request);
        context
            .answer(
                Method::AbortTransaction,
                crate::transactions::abort(&context, request.get_ref()),
            )
            .await
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseTransactionalIdRequest>,
    ) -> Result<Response<v1::ReleaseTransactionalIdReply>, Status> {
        let context = self.admission.of(&request);
        let releasing = crate::transactions::release(&context, request.get_ref());
        context.answer(Method::ReleaseTransactionalId, releasing).await
    }

    async fn rollback(
        &self,
        request: Request<v1::RollbackTxnRequest>,
    ) -> Result<Response<v1::RollbackTxnReply>, Status> {
        let context = self.admission.of(&request);
        let snapshot = request.get_ref().snapshot;
        let right = (Action::Observe, Resource::Cluster);
        if let Some(keeper) = self.keeper(&context, right, snapshot)? {
            self.remote.forget(snapshot, context.principal().name());
            let request = context.forwarded(request);
            return transactions::read(&context.node, &keeper, async |mut client| {
                client.rollback(request).await
            })
            .await;
        }
        let ended = async {
            context.authorise(Action::Observe, Resource::Cluster)?;
            self.snapshots.let_go(snapshot, context.principal().name());
            Ok(v1::RollbackTxnReply {})
        };
        context.answer_read(Method::RollbackTxn, ended).await
    }
}
