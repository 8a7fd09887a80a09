//! Converts between a roster and its rows.
//!
//! A change writes only the rows of the members that it affects. A member's partitions have a row of their own, because
//! one member's leaving changes those of many, whose subscriptions may be large. Classic groups, and all groups before
//! level 4, have their members in the group's own row.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use prkdb_storage::ShardSnapshot;
use prost::Message as _;

use super::{decode, unreadable};
use crate::{
    groups::{
        CommitKey, Member, Roster, by_member,
        rows::{self, GroupRow, MemberRow, OwnedRow, OwnerRow},
    },
    outcome::Failure,
};

/// Returns the roster of a group whose own row is `row`. `id` is that of the collection.
pub(super) fn read(
    (snapshot, id): (&ShardSnapshot, u32),
    name: &str,
    row: GroupRow,
) -> Result<Roster, Failure> {
    let owner =
        |OwnerRow { collection, partition, member }| (CommitKey { collection, partition }, member);
    let mut roster = Roster {
        members: row.members.into_iter().map(member_of).collect(),
        owners: row.owners.into_iter().map(owner).collect(),
        classic: row.classic,
        epoch: row.epoch,
        topics: row.topics,
    };
    let Some(count) = row.member_rows else {
        let states = roster.members.values().filter_map(|member| member.polled.as_ref());
        roster.epoch = states.map(|state| state.epoch).max().unwrap_or(0);
        return Ok(roster);
    };
    let (prefix, mut values, mut found) = (rows::member_key(name, ""), snapshot.values(), 0);
    let keys = snapshot.range(id, Bound::Included(&prefix), Bound::Unbounded);
    for (key, leaf) in keys.take_while(|(key, _)| key.starts_with(&prefix)) {
        let (member_id, member) = member_of(decode(&mut values, &key, leaf)?);
        let key = rows::owned_key(name, &member_id);
        if let Some(leaf) = snapshot.leaf(id, &key) {
            let OwnedRow { partitions } = decode(&mut values, &key, leaf)?;
            let owned = partitions.into_iter().map(CommitKey::from_number);
            roster.owners.extend(owned.map(|key| (key, member_id.clone())));
        }
        roster.members.insert(member_id, member);
        found += 1;
    }
    if found == count { Ok(roster) } else { Err(unreadable(&rows::group_key(name))) }
}

/// Returns a group's own row with all its members, which is the form of a classic group.
pub(super) fn inline(roster: &Roster) -> GroupRow {
    let owner = |(key, member): (&CommitKey, &String)| OwnerRow {
        collection: key.collection,
        partition: key.partition,
        member: member.clone(),
    };
    let member = |(id, member): (&String, &Member)| MemberRow {
        released: BTreeMap::new(),
        ..row_of(id, member)
    };
    GroupRow {
        classic: roster.classic.clone(),
        owners: roster.owners.iter().map(owner).collect(),
        members: roster.members.iter().map(member).collect(),
        ..GroupRow::default()
    }
}

/// Returns the rows of members that differ between two rosters; `None` removes a row.
pub(super) fn changed(name: &str, before: &Roster, after: &Roster) -> Vec<(Bytes, Option<Bytes>)> {
    let mut values = Vec::new();
    for (id, member) in differences(&before.members, &after.members) {
        let row = member.map(|member| row_of(id, member).encode_to_vec().into());
        values.push((rows::member_key(name, id), row));
    }
    if before.owners == after.owners {
        return values;
    }
    let (had, has) = (by_member(&before.owners), by_member(&after.owners));
    assert!(has.keys().all(|id| after.members.contains_key(*id)), "only members own partitions");
    for (id, keys) in differences(&had, &has) {
        let row =
            keys.map(|keys| OwnedRow { partitions: keys.iter().map(|key| key.number()).collect() });
        values.push((rows::owned_key(name, id), row.map(|row| row.encode_to_vec().into())));
    }
    values
}

/// Returns the keys whose values differ, each with its value in `after`.
fn differences<'a, K: Ord, V: PartialEq>(
    before: &'a BTreeMap<K, V>,
    after: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    let removed = before.keys().filter(|key| !after.contains_key(key)).map(|key| (key, None));
    let written = after.iter().filter(|(key, value)| before.get(key) != Some(value));
    removed.chain(written.map(|(key, value)| (key, Some(value))))
}

fn member_of(row: MemberRow) -> (String, Member) {
    let MemberRow { id, collections, session_ms, instance, client, polled, released } = row;
    let released =
        released.into_iter().map(|(number, last)| (CommitKey::from_number(number), last));
    let member = Member {
        collections: collections.into_iter().collect(),
        session: Duration::from_millis(session_ms.into()),
        instance,
        client,
        polled: polled.map(Arc::from),
        released: released.collect(),
    };
    (id, member)
}

fn row_of(id: &str, member: &Member) -> MemberRow {
    MemberRow {
        id: id.to_owned(),
        collections: member.collections.iter().copied().collect(),
        session_ms: u32::try_from(member.session.as_millis()).unwrap_or(u32::MAX),
        instance: member.instance.clone(),
        client: member.client.clone(),
        polled: member.polled.as_deref().cloned().map(Box::new),
        released: member.released.iter().map(|(key, last)| (key.number(), *last)).collect(),
    }
}
