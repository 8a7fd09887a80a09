//! The requests of Kafka clients and of operators to the coordinator.

use prkdb_proto::v1;
use prkdb_types::{ErrorCode, shell};

use super::{
    ClientConnection, Partition, Phase, Refusal, Row,
    coordinator::{change, cluster, confirm, metadata_history, new_producer, now_ms},
    owners::{self, may_see},
    row::Epoch,
    store,
};
use crate::{
    Node, catalog,
    context::Context,
    groups,
    outcome::Failure,
    security::{Action, Resource},
};

/// The longest transactional id, in bytes (`transactional-id-bytes`).
const ID_BYTES_MAX: usize = 1024;

/// How a request names its producer.
#[derive(Clone, Copy, Debug)]
pub struct Producer<'a> {
    /// The transactional id.
    pub id: &'a str,
    /// The producer id; negative for none.
    pub producer: i64,
    pub epoch: i16,
    /// The connection that the request came on.
    pub connection: ClientConnection,
}

impl Producer<'_> {
    pub(super) fn epoch(&self) -> Epoch {
        Epoch { producer: self.producer, epoch: self.epoch.into() }
    }
}

/// Gives a producer the next epoch of its id, and aborts the open transaction of the one before.
///
/// # Errors
/// A [`Refusal`].
pub async fn init(
    context: &Context,
    producer: Producer<'_>,
    timeout_ms: i32,
) -> Result<Row, Refusal> {
    let (node, Producer { id, connection, .. }) = (&context.node, producer);
    if id.len() > ID_BYTES_MAX {
        return Err(Refusal::Limit("transactional-id-bytes"));
    }
    node.check_leads(0)?;
    store::prepare(node).await?;
    let (known, spare) =
        (Some(producer.epoch()).filter(|known| known.producer >= 0), new_producer()?);
    change(node, id, |row, term| {
        if row.is_none() {
            node.transactions.room.check(node)?;
        }
        let row = owners::take(context, id, row.unwrap_or_else(|| Row::new(spare)))?;
        let mut next = row.clone().init(known, timeout_ms, spare)?;
        next.metadata_history = metadata_history(node);
        if next.current != row.current {
            node.transactions.requests.note((0, term), id, connection);
        }
        Ok(next)
    })
    .await
}

/// Changes the transaction of the id's current producer.
async fn change_own(
    context: &Context,
    producer: Producer<'_>,
    step: impl Fn(Row) -> Result<Row, Refusal>,
) -> Result<(), Refusal> {
    let node = &context.node;
    let checked = |row: Option<Row>, term| {
        let row = row.ok_or(Refusal::UnknownProducer)?;
        owners::check(context, producer.id, &row)?;
        row.check_producer(producer.epoch())?;
        node.transactions.requests.admit((0, term), producer.id, producer.connection)?;
        step(row)
    };
    change(node, producer.id, checked).await.map(drop)
}

/// Adds partitions to a producer's transaction, which begins with the first. The caller has checked the rights to them.
///
/// # Errors
/// A [`Refusal`].
pub async fn add_partitions(
    context: &Context,
    producer: Producer<'_>,
    partitions: &[Partition],
) -> Result<(), Refusal> {
    let node = &context.node;
    change_own(context, producer, |row| row.add(partitions, now_ms(node)?, cluster(node))).await
}

/// Adds the partition with a group's offsets to a producer's transaction, and returns the shard of that partition.
///
/// # Errors
/// A [`Refusal`].
pub async fn add_group(
    context: &Context,
    producer: Producer<'_>,
    group: &str,
) -> Result<u32, Refusal> {
    let of_group = |failure| Refusal::Group(groups::classic::Refusal::Failed(failure));
    context
        .authorise(Action::Commit, Resource::Group(group))
        .and_then(|()| groups::check_name(group))
        .map_err(of_group)?;
    catalog::ensure_internal(&context.node, groups::COLLECTION, groups::settings()).await?;
    let route = context.node.route(groups::COLLECTION)?;
    let place = route.of(group.as_bytes())?;
    let partition = Partition { collection: route.collection.id, number: place.number };
    add_partitions(context, producer, &[partition]).await.map(|()| place.shard)
}

/// Commits or aborts a producer's transaction, and returns when readers see the outcome.
///
/// # Errors
/// A [`Refusal`]. After a failure the outcome may be decided, and the client repeats the request.
pub async fn end(
    context: &Context,
    producer: Producer<'_>,
    is_commit: bool,
) -> Result<(), Refusal> {
    let ended = change_own(context, producer, |row| row.end(is_commit)).await;
    // After a timeout, clients abort before they ask for the next epoch, and take "fenced" for a successor.
    if ended == Err(Refusal::Fenced) && !is_commit {
        let stored = store::read(&context.node, producer.id)?;
        if stored.is_some_and(|(row, _)| row.is_aborted_for(producer.epoch())) {
            return Ok(());
        }
    }
    ended
}

/// Returns the row of an id, if there is one.
///
/// # Errors
/// A [`Refusal`].
pub async fn describe(context: &Context, id: &str) -> Result<Option<Row>, Refusal> {
    let node = &context.node;
    confirm(node, node.check_leads(0)?).await?;
    match store::read(node, id)? {
        Some((row, _)) if !may_see(context, id, &row) => Err(Refusal::NotAllowed),
        found => Ok(found.map(|(row, _)| node.transactions.shown(id, row))),
    }
}

/// Returns the ids that the caller may see, each with its row and the age of its last transaction in milliseconds. Only
/// the coordinator returns any, because Kafka's clients ask every node.
///
/// # Errors
/// [`ErrorCode::NoLeader`].
pub async fn list(
    context: &Context,
    only_unfinished: bool,
) -> Result<Vec<(String, Row, i64)>, Failure> {
    let node = &context.node;
    node.catch_up_catalog().await?;
    if node.leader_elsewhere(0).is_some() {
        return Ok(Vec::new());
    }
    let (rows, now_ms) = (store::all(node, only_unfinished)?.into_iter(), now_ms(node)?);
    let aged = |(id, row): (String, Row)| {
        let (age_ms, row) = (now_ms - row.began_ms, node.transactions.shown(&id, row));
        (id, row, age_ms)
    };
    Ok(rows.filter(|(id, row)| may_see(context, id, row)).map(aged).collect())
}

fn shown(node: &Node, id: String, row: Row, now_ms: i64) -> Option<v1::OpenTransaction> {
    let (catalog, row) = (node.catalog(), node.transactions.shown(&id, row));
    let state = match row.phase() {
        Phase::Open => "open",
        Phase::Committing => "committing",
        Phase::Aborting => "aborting",
        Phase::Empty | Phase::Committed | Phase::Aborted => return None,
    };
    let named = |partition: &Partition| {
        let collection =
            catalog.collections.get(&partition.collection).filter(|row| !row.is_dropped)?;
        Some(v1::open_transaction::Partition {
            collection: collection.name.to_string(),
            number: partition.number,
        })
    };
    Some(v1::OpenTransaction {
        id,
        number: row.number,
        state: state.to_owned(),
        age_ms: u64::try_from(now_ms - row.began_ms).unwrap_or(0),
        timeout_ms: row.timeout_ms.cast_unsigned(),
        partitions: row.partitions.iter().filter_map(named).collect(),
        owner: row.owner,
    })
}

/// Returns the transactions that readers may wait for.
pub(crate) async fn unfinished(context: &Context) -> Result<v1::ListTransactionsReply, Failure> {
    context.authorise(Action::Monitor, Resource::Cluster)?;
    let node = &context.node;
    confirm(node, node.check_leads(0)?).await?;
    let (rows, now_ms) = (store::all(node, true)?.into_iter(), now_ms(node)?);
    Ok(v1::ListTransactionsReply {
        transactions: rows.filter_map(|(id, row)| shown(node, id, row, now_ms)).collect(),
    })
}

/// Aborts one transaction, and fences its producer.
pub(crate) async fn abort(
    context: &Context,
    request: &v1::AbortTransactionRequest,
) -> Result<v1::AbortTransactionReply, Failure> {
    context.authorise(Action::Administer, Resource::Cluster)?;
    let (id, spare) = (request.id.as_str(), new_producer()?);
    context.changes(format_args!("transaction {}", shell::name_with(id, "")));
    let step = |row: Option<Row>, _| match row.filter(|row| row.number == request.number) {
        Some(row) if row.phase() == Phase::Open => Ok(row.fenced(spare)),
        Some(row) if row.phase() == Phase::Aborted => Ok(row),
        _ => Err(Refusal::InvalidState),
    };
    match change(&context.node, id, step).await {
        Ok(_) => Ok(v1::AbortTransactionReply {}),
        Err(Refusal::Failed(failure)) => Err(failure),
        Err(_) => {
            let message =
                format!("the transaction of '{id}' has already ended; nothing was aborted");
            Err(Failure::new(ErrorCode::VersionMismatch, message)
                .with_hint("prkdb transaction list"))
        }
    }
}
