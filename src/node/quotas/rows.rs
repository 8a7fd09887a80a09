//! Quotas as rows of `__access`: one for the rates of each user, and one for each space.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_proto::v1::{self, access_client::AccessClient};
use prkdb_storage::{ShardSnapshot, kv::paged::PagedMap};
use prkdb_types::quota::{EACH_USER, rate_user, space_pattern};
use prost::Message;
use tokio::time::Instant;

use super::{Direction, space};
use crate::{
    Node,
    context::Context,
    forward::parts::Part,
    outcome::{Failure, invalid},
    rows::{Attempts, RowChanges},
    security::{Action, COLLECTION, Principal, Resource, Users, no_credentials},
};

const RATE_PREFIX: &str = "rate/";
const SPACE_PREFIX: &str = "space/";
/// Number of space quotas (`space-quotas`).
const SPACES_MAX: usize = 1000;

/// The stored form of a user's rates, in bytes per second.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct RateRow {
    #[prost(uint64, optional, tag = "1")]
    write: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    read: Option<u64>,
}

/// The stored form of a space quota.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct SpaceRow {
    #[prost(uint64, tag = "1")]
    pub(super) bytes: u64,
    /// Set by the leader of the metadata shard while the collections have at least `bytes`.
    #[prost(bool, tag = "2")]
    pub(super) is_exceeded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored<T> {
    pub(super) row: T,
    version: u64,
}

/// All quotas, as this node's replica has them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rows {
    /// By user, or [`EACH_USER`].
    pub(super) rates: PagedMap<String, Stored<RateRow>>,
    /// By pattern, in lower case.
    pub(super) spaces: PagedMap<String, Stored<SpaceRow>>,
}

/// Returns the key of a user's rates.
pub(crate) fn rate_key(user: &str) -> Bytes {
    format!("{RATE_PREFIX}{user}").into()
}

fn space_key(pattern: &str) -> Bytes {
    format!("{SPACE_PREFIX}{pattern}").into()
}

impl RateRow {
    pub(super) fn of(self, direction: Direction) -> Option<u64> {
        *direction.of(&[self.write, self.read])
    }

    pub(super) fn describe(self, user: &str) -> v1::RateQuota {
        let (user, write_rate_bytes, read_rate_bytes) = (user.to_owned(), self.write, self.read);
        v1::RateQuota { user, write_rate_bytes, read_rate_bytes, ..Default::default() }
    }
}

impl SpaceRow {
    pub(super) fn describe(self, pattern: &str) -> v1::SpaceQuota {
        let (collections, is_exceeded) = (pattern.to_owned(), self.is_exceeded);
        v1::SpaceQuota { collections, space_bytes: self.bytes, used_bytes: None, is_exceeded }
    }
}

impl Rows {
    /// Returns the rate that a row names itself.
    pub(super) fn own_rate(&self, user: &str, direction: Direction) -> Option<u64> {
        self.rates.get(user)?.row.of(direction)
    }

    /// Returns the rate that applies to a user.
    pub(super) fn rate(&self, user: &str, direction: Direction) -> Option<u64> {
        self.own_rate(user, direction).or_else(|| self.own_rate(EACH_USER, direction))
    }

    /// Returns the version of a user's rates; `None` if there is no such row.
    pub(crate) fn rate_version(&self, user: &str) -> Option<u64> {
        self.rates.get(user).map(|stored| stored.version)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        let rates = self.rates.keys().map(|user| rate_key(user));
        rates.chain(self.spaces.keys().map(|pattern| space_key(pattern))).map(Vec::from)
    }

    /// Reads the row of a key again, if it is that of a quota. Returns whether it has changed.
    pub(crate) fn update(&mut self, snapshot: &ShardSnapshot, collection: u32, key: &[u8]) -> bool {
        let place = (snapshot, collection, key);
        read(&mut self.rates, RATE_PREFIX, place) || read(&mut self.spaces, SPACE_PREFIX, place)
    }
}

fn read<T: Message + Default + Copy + PartialEq>(
    rows: &mut PagedMap<String, Stored<T>>,
    prefix: &str,
    (snapshot, collection, key): (&ShardSnapshot, u32, &[u8]),
) -> bool {
    let Some(name) = key.strip_prefix(prefix.as_bytes()) else { return false };
    let name = String::from_utf8_lossy(name).into_owned();
    let Some(leaf) = snapshot.leaf(collection, key) else { return rows.remove(&name).is_some() };
    let row = snapshot.values().read(leaf).ok().and_then(|found| T::decode(found.value).ok());
    let row = row.unwrap_or_else(|| {
        tracing::error!(quota = name, "the stored quota is damaged: set the quota again");
        T::default()
    });
    let stored = Stored { row, version: leaf.version };
    rows.insert(name, stored) != Some(stored)
}

/// As [`set`], at any node: for clients that do not follow `not_leader`.
pub async fn set_at_leader(context: &Context, request: v1::SetQuotaRequest) -> Result<(), Failure> {
    let Some(leader) = context.node.leader_elsewhere(0) else {
        return set(context, request).await.map(drop);
    };
    admit(context)?;
    note_change(context, &request);
    let call = async |channel, request| AccessClient::new(channel).set_quota(request).await;
    context.ask_part((&leader, Part::whole(0)), request, call).await.map(drop)
}

fn admit(context: &Context) -> Result<(), Failure> {
    context.authorise(Action::Administer, Resource::Cluster)?;
    if context.node.security().keys().is_none() {
        return Err(invalid("this node has no quotas: it runs without --cluster-key")
            .with_hint("prkdb auth init, then: prkdb serve --cluster-key cluster.key"));
    }
    // While a cluster is being secured, callers without credentials have all other rights.
    if *context.principal() == Principal::Anonymous {
        return Err(
            no_credentials().with_hint("set PRKDB_CLUSTER_KEY to the file of the cluster key")
        );
    }
    Ok(())
}

/// Describes a request for the audit log.
fn note_change(context: &Context, request: &v1::SetQuotaRequest) {
    let v1::SetQuotaRequest { user, collections, .. } = request;
    context.changes(format_args!("quota '{user}{collections}'"));
    let limits = [
        ("write rate", request.write_rate_bytes),
        ("read rate", request.read_rate_bytes),
        ("space", request.space_bytes),
    ];
    for (kind, bytes) in limits.into_iter().filter_map(|(kind, bytes)| Some((kind, bytes?))) {
        context.changes(format_args!("{kind} {bytes}"));
    }
    context.note_dry_run(request.dry_run);
}

/// Sets or removes a quota.
///
/// # Errors
/// The caller is no admin, or the user does not exist; [`prkdb_types::ErrorCode::NotLeader`].
pub async fn set(
    context: &Context,
    request: v1::SetQuotaRequest,
) -> Result<v1::SetQuotaReply, Failure> {
    admit(context)?;
    let v1::SetQuotaRequest { user, collections, space_bytes, dry_run, .. } = &request;
    let rates = RateRow { write: request.write_rate_bytes, read: request.read_rate_bytes };
    let has_rates = rates != RateRow::default();
    let (node, deadline) = (&context.node, context.deadline);
    let name = match (user.is_empty(), collections.is_empty(), has_rates, space_bytes) {
        (false, true, true, None) => rate_user(user),
        (true, false, false, Some(_)) => space_pattern(collections),
        _ => Err("a quota needs either a user and a rate, or collections and a space".to_owned()),
    };
    let name = name.map_err(invalid)?;
    note_change(context, &request);
    if *dry_run {
        let mut reply = v1::SetQuotaReply::default();
        if let Some(bytes @ 1..) = *space_bytes {
            let used = space::measure(node, &[&name]).await.pop().unwrap_or_default();
            let space = SpaceRow { bytes, is_exceeded: used.bytes >= bytes }.describe(&name);
            let used_bytes = (!used.is_partial).then_some(used.bytes);
            reply.space = Some(v1::SpaceQuota { used_bytes, ..space });
        }
        return Ok(reply);
    }
    node.check_leads(0)?;
    Users::create_collection(node).await?;
    match space_bytes {
        Some(bytes) => set_space(node, &name, *bytes, deadline).await,
        None => set_rates(node, &name, rates, deadline).await,
    }
}

async fn set_rates(
    node: &Arc<Node>,
    user: &str,
    asked: RateRow,
    deadline: Instant,
) -> Result<v1::SetQuotaReply, Failure> {
    let mut attempts = Attempts::default();
    loop {
        let users = Users::latest(node).await?;
        let mut changes = RowChanges::default();
        if user != EACH_USER {
            // The rates are removed with their user, so they must not be written after that.
            changes.expected.push(users.condition_on(user)?);
        }
        let stored = users.quotas.rates.get(user);
        let before = stored.map_or_default(|it| it.row);
        let new = |it| asked.of(it).or(before.of(it)).filter(|rate| *rate > 0);
        let row = RateRow { write: new(Direction::Write), read: new(Direction::Read) };
        let reply = v1::SetQuotaReply {
            changed: row != before,
            rates: Some(row.describe(user)),
            space: None,
        };
        let value = (row != RateRow::default()).then(|| row.encode_to_vec().into());
        changes.expected.push((rate_key(user), stored.map(|it| it.version)));
        changes.values.push((rate_key(user), value));
        if !reply.changed || attempts.is_applied(write(node, changes, deadline).await)? {
            return Ok(reply);
        }
    }
}

async fn set_space(
    node: &Arc<Node>,
    pattern: &str,
    bytes: u64,
    deadline: Instant,
) -> Result<v1::SetQuotaReply, Failure> {
    let mut attempts = Attempts::default();
    // Measured now, so that writes stop or go on as soon as the command returns.
    let used = space::measure(node, &[pattern]).await.pop().unwrap_or_default();
    loop {
        let users = Users::latest(node).await?;
        let stored = users.quotas.spaces.get(pattern).copied();
        if stored.is_none() && bytes > 0 && users.quotas.spaces.len() >= SPACES_MAX {
            let message = format!("the cluster has {SPACES_MAX} space quotas (space-quotas)");
            return Err(invalid(message).with_hint("use one pattern for several collections"));
        }
        let row = (bytes > 0).then_some(SpaceRow { bytes, is_exceeded: used.bytes >= bytes });
        let changed = stored.map(|it| it.row.bytes) != row.map(|row| row.bytes);
        let now = if changed { row } else { stored.map(|it| it.row) };
        let space = Some(now.unwrap_or_default().describe(pattern));
        if !changed
            || attempts.is_applied(write_space(node, pattern, (stored, row), deadline).await)?
        {
            return Ok(v1::SetQuotaReply { changed, rates: None, space });
        }
    }
}

/// Replaces the row of a space, unless it has changed since it was read.
pub(super) async fn write_space(
    node: &Node,
    pattern: &str,
    (before, row): (Option<Stored<SpaceRow>>, Option<SpaceRow>),
    deadline: Instant,
) -> Result<(), Failure> {
    let mut changes = RowChanges {
        expected: vec![(space_key(pattern), before.map(|it| it.version))],
        values: vec![(space_key(pattern), row.map(|row| row.encode_to_vec().into()))],
        is_revocation: false,
    };
    if before.map(|it| it.row.bytes) != row.map(|row| row.bytes) {
        changes.values.push(Users::next_version());
    }
    write(node, changes, deadline).await
}

async fn write(node: &Node, changes: RowChanges, deadline: Instant) -> Result<(), Failure> {
    // The collection has one partition, so any owner selects it.
    changes.write(node, COLLECTION, EACH_USER, deadline).await?;
    Users::refresh(node).map(drop)
}
