//! The effect of one heartbeat on a roster. Pure: the time is an argument.
//!
//! A partition moves in four steps, each stored before the next: its owner reports that it reads it, is told to stop,
//! reports that it has stopped, and only then loses it. Without the first step, a report from before the owner began
//! would look like one from after it stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Heartbeat, HeartbeatAnswer, JOINS, PAUSES, Polled, number};
use crate::groups::{
    CommitKey, Member, Roster,
    classic::{MEMBERS_MAX, Refusal},
};

/// The session timeout, which in this protocol the server chooses. It is Kafka's default.
const SESSION: Duration = Duration::from_secs(45);

/// What a heartbeat depends on, beside the roster.
pub(super) struct World<'a> {
    pub(super) now_ms: i64,
    /// Returns the ids of the collections that a member's subscription covers.
    pub(super) subscribed: &'a dyn Fn(&Polled) -> BTreeSet<u32>,
    /// Returns the number of partitions of each collection that a member reads.
    pub(super) partitions: &'a dyn Fn(&Roster) -> BTreeMap<u32, u32>,
}

pub(super) fn step(
    roster: &mut Roster,
    heartbeat: &Heartbeat,
    world: &World<'_>,
) -> Result<HeartbeatAnswer, Refusal> {
    let id = heartbeat.member.as_str();
    let mut state =
        if heartbeat.epoch == JOINS { join(roster, heartbeat)? } else { find(roster, heartbeat)? };
    if heartbeat.epoch < 0 {
        if heartbeat.epoch == PAUSES && !heartbeat.instance.is_empty() {
            let (assigned, reported) = (Vec::new(), Vec::new());
            store(
                roster,
                id,
                Polled { assigned, reported, revoking_since_ms: None, is_paused: true, ..state },
            );
        } else {
            roster.leave(id);
        }
        return Ok(HeartbeatAnswer {
            epoch: heartbeat.epoch,
            assigned: Vec::new(),
            is_settled: true,
        });
    }
    // A member that has missed an answer gets it again. Its report is from before that answer.
    let is_current = heartbeat.epoch == JOINS || heartbeat.epoch == state.epoch;
    if state.is_paused || !(is_current || heartbeat.epoch == state.previous_epoch) {
        return Err(Refusal::FencedEpoch);
    }
    state.rebalance_ms = heartbeat.rebalance_ms.unwrap_or(state.rebalance_ms);
    heartbeat.topics.iter().for_each(|topics| state.topics.clone_from(topics));
    heartbeat.pattern.iter().for_each(|pattern| state.pattern.clone_from(pattern));
    if let Some(reported) = heartbeat.reported.as_ref().filter(|_| is_current) {
        state.reported =
            owned(roster, id).filter(|key| reported.contains(key)).map(number).collect();
    }
    let collections = (world.subscribed)(&state);
    if let Some(member) = roster.members.get_mut(id) {
        member.collections.clone_from(&collections);
    }
    store(roster, id, state.clone());
    let is_settled = is_current && reconcile(roster, id, &mut state, &collections, world);
    if state
        .revoking_since_ms
        .is_some_and(|since| world.now_ms.saturating_sub(since) > state.rebalance_ms.into())
    {
        roster.leave(id);
        return Err(Refusal::FencedEpoch);
    }
    let assigned: Vec<CommitKey> =
        owned(roster, id).filter(|key| state.is_assigned(*key)).collect();
    assert_eq!(assigned.len(), state.assigned.len(), "a member owns what it is told to read");
    let epoch = state.epoch;
    store(roster, id, state);
    Ok(HeartbeatAnswer { epoch, assigned, is_settled })
}

/// Frees the partitions that the member has stopped reading, and decides what it is told next. Returns whether no change
/// of its partitions is under way.
fn reconcile(
    roster: &mut Roster,
    id: &str,
    state: &mut Polled,
    collections: &BTreeSet<u32>,
    world: &World<'_>,
) -> bool {
    let partitions = (world.partitions)(roster);
    let mut next = roster.balance(&partitions);
    let released: BTreeSet<CommitKey> = owned(roster, id)
        .filter(|key| next.revoked.contains(key) && !state.may_read(*key))
        .collect();
    if !released.is_empty() {
        roster.release(id, &released);
        next = roster.balance(&partitions);
        state.revoking_since_ms = None;
    }
    let is_told = |key: &CommitKey| match (state.is_assigned(*key), state.is_reported(*key)) {
        // A client never reports a partition of a topic that it has stopped subscribing to.
        (true, false) => collections.contains(&key.collection),
        // The member has begun to release it, and finishes that.
        (false, true) => false,
        _ => !next.revoked.contains(key),
    };
    let assigned: Vec<u64> = owned(roster, id).filter(is_told).map(number).collect();
    if assigned != state.assigned {
        (state.previous_epoch, state.epoch) = (state.epoch, after(state.epoch));
        state.assigned = assigned;
    }
    let is_revoking = owned(roster, id).any(|key| next.revoked.contains(&key));
    state.revoking_since_ms = is_revoking.then(|| state.revoking_since_ms.unwrap_or(world.now_ms));
    let is_waiting = next.coming.get(id).is_some_and(|count| *count > 0);
    !is_revoking && !is_waiting && state.is_settled(owned(roster, id).count())
}

fn after(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn owned<'a>(roster: &'a Roster, id: &'a str) -> impl Iterator<Item = CommitKey> + 'a {
    roster.owners.iter().filter(move |(_, owner)| *owner == id).map(|(key, _)| *key)
}

fn store(roster: &mut Roster, id: &str, state: Polled) {
    if let Some(member) = roster.members.get_mut(id) {
        member.polled = Some(Box::new(state));
    }
}

/// Returns the other member that has the instance id of a heartbeat.
fn rival<'a>(roster: &'a Roster, heartbeat: &Heartbeat) -> Option<&'a Member> {
    let others = roster.members.iter().filter(|(id, _)| **id != heartbeat.member);
    others
        .map(|(_, other)| other)
        .find(|other| !other.instance.is_empty() && other.instance == heartbeat.instance)
}

fn find(roster: &Roster, heartbeat: &Heartbeat) -> Result<Polled, Refusal> {
    if rival(roster, heartbeat).is_some() {
        return Err(Refusal::Fenced);
    }
    let state = roster.members.get(&heartbeat.member).and_then(|member| member.polled.as_deref());
    state.cloned().ok_or(Refusal::UnknownMember)
}

/// Adds a member. One that joins again reads nothing, and keeps its partitions.
fn join(roster: &mut Roster, heartbeat: &Heartbeat) -> Result<Polled, Refusal> {
    let before = match rival(roster, heartbeat) {
        Some(rival) => Some(
            rival
                .polled
                .as_deref()
                .filter(|state| state.is_paused)
                .ok_or(Refusal::InstanceInUse)?,
        ),
        None => roster.members.get(&heartbeat.member).and_then(|member| member.polled.as_deref()),
    };
    if before.is_none() && roster.members.len() >= MEMBERS_MAX {
        return Err(Refusal::Full);
    }
    let epoch = after(before.map_or(0, |before| before.epoch));
    let (instance, client) = (heartbeat.instance.clone(), heartbeat.client.clone());
    roster.join(
        &heartbeat.member,
        Member { collections: BTreeSet::new(), session: SESSION, instance, client, polled: None },
    );
    Ok(Polled { epoch, host: heartbeat.host.clone(), ..Polled::default() })
}
