//! The effect of one heartbeat on a roster. Pure: the time is an argument.
//!
//! A partition moves in four steps, each stored before the next: its owner reports that it reads it, is told to stop,
//! reports that it has stopped, and only then loses it. Without the first step, a report from before the owner began
//! would look like one from after it stopped.
//!
//! Being told a partition, being told to stop, and stopping each begin a new epoch. So an epoch in which a member read a
//! partition is over before another member gets it, and is older than the epoch in which the partition may come back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{Heartbeat, HeartbeatAnswer, JOINS, PAUSES, Polled};
use crate::groups::{
    Balanced, CommitKey, Member, Roster,
    assign::Assignment,
    classic::{GROUP_BYTES_MAX, MEMBERS_MAX, Refusal},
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

/// Returns the answer to a heartbeat that [`step`] would change nothing for; `None` for any other. Its cost depends only
/// on the member's own partitions and subscription.
pub(super) fn without_news(
    group: &Balanced,
    heartbeat: &Heartbeat,
    world: &World<'_>,
) -> Option<HeartbeatAnswer> {
    let id = heartbeat.member.as_str();
    let member = group.roster.members.get(id)?;
    let before = member.polled.as_deref()?;
    let has_own_instance = heartbeat.instance.is_empty() || heartbeat.instance == member.instance;
    if heartbeat.epoch != before.epoch || before.is_paused || !has_own_instance {
        return None;
    }
    let (mut state, owned) = (before.clone(), group.owned(id));
    state.take_settings(heartbeat);
    state.take_report(heartbeat, owned);
    let is_settled = state.tell((id, owned), &member.collections, &group.next, world.now_ms);
    let is_same = state == *before
        && !owned.iter().any(|key| state.has_released(*key, &group.next))
        && !state.is_overdue(world.now_ms)
        && (world.subscribed)(&state) == member.collections;
    is_same.then(|| state.answer(is_settled))
}

/// Applies a heartbeat. The first epoch of a group follows `deleted_epoch`.
pub(super) fn step(
    roster: &mut Roster,
    heartbeat: &Heartbeat,
    world: &World<'_>,
    deleted_epoch: i32,
) -> Result<HeartbeatAnswer, Refusal> {
    let (id, joins) = (heartbeat.member.as_str(), heartbeat.epoch == JOINS);
    check_room(roster, heartbeat)?;
    let before = if joins { join(roster, heartbeat)? } else { find(roster, heartbeat)? };
    if heartbeat.epoch < 0 {
        leave(roster, heartbeat, before);
        return Ok(HeartbeatAnswer {
            epoch: heartbeat.epoch,
            assigned: Vec::new(),
            is_settled: true,
        });
    }
    // A member that has missed an answer gets it again. Its report is from before that answer.
    let is_current = heartbeat.epoch == before.epoch;
    if before.is_paused || !(is_current || heartbeat.epoch == before.previous_epoch) {
        return Err(Refusal::FencedEpoch);
    }
    let mut state = before.clone();
    state.take_settings(heartbeat);
    if is_current {
        state.take_report(heartbeat, &owned(roster, id));
    }
    let collections = (world.subscribed)(&state);
    if let Some(member) = roster.members.get_mut(id) {
        member.collections.clone_from(&collections);
    }
    store(roster, id, state.clone());
    let is_settled = is_current && reconcile(roster, id, &mut state, &collections, world);
    if state.is_overdue(world.now_ms) {
        roster.leave(id);
        return Err(Refusal::FencedEpoch);
    }
    if joins || state.assigned != before.assigned || !state.releasing().eq(before.releasing()) {
        roster.epoch = roster.epoch.max(deleted_epoch).checked_add(1).unwrap_or(1);
        state.begin_epoch(roster.epoch, &before);
    }
    let answer = state.answer(is_settled);
    assert!(
        answer.assigned.iter().all(|key| roster.owners.get(key).is_some_and(|owner| owner == id)),
        "a member owns what it is told to read"
    );
    store(roster, id, state);
    Ok(answer)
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
    let mut own = owned(roster, id);
    let released: BTreeSet<CommitKey> =
        own.iter().copied().filter(|key| state.has_released(*key, &next)).collect();
    if !released.is_empty() {
        roster.release(id, &released);
        next = roster.balance(&partitions);
        own = owned(roster, id);
        state.revoking_since_ms = None;
    }
    state.tell((id, &own), collections, &next, world.now_ms)
}

impl Polled {
    fn take_settings(&mut self, heartbeat: &Heartbeat) {
        self.rebalance_ms = heartbeat.rebalance_ms.unwrap_or(self.rebalance_ms);
        self.assignor = heartbeat.assignor.map(i32::from).or(self.assignor);
        heartbeat.topics.iter().for_each(|topics| self.topics.clone_from(topics));
        heartbeat.pattern.iter().for_each(|pattern| self.pattern.clone_from(pattern));
    }

    fn take_report(&mut self, heartbeat: &Heartbeat, owned: &[CommitKey]) {
        if let Some(reported) = &heartbeat.reported {
            let own = owned.iter().filter(|key| reported.contains(key));
            self.reported = own.map(|key| key.number()).collect();
        }
    }

    /// Returns whether a partition of the member can go to its next owner.
    fn has_released(&self, key: CommitKey, next: &Assignment) -> bool {
        next.revoked.contains(&key) && !self.may_read(key)
    }

    /// Decides which of its partitions the member is to read. Returns whether no change of them is under way.
    fn tell(
        &mut self,
        (id, owned): (&str, &[CommitKey]),
        collections: &BTreeSet<u32>,
        next: &Assignment,
        now_ms: i64,
    ) -> bool {
        let is_told = |key: &&CommitKey| match (self.is_assigned(**key), self.is_reported(**key)) {
            // A client never reports a partition of a topic that it has stopped subscribing to.
            (true, false) => collections.contains(&key.collection),
            // The member has begun to release it, and finishes that.
            (false, true) => false,
            _ => !next.revoked.contains(key),
        };
        self.assigned = owned.iter().filter(is_told).map(|key| key.number()).collect();
        let is_revoking = owned.iter().any(|key| next.revoked.contains(key));
        self.revoking_since_ms = is_revoking.then(|| self.revoking_since_ms.unwrap_or(now_ms));
        let is_waiting = next.coming.get(id).is_some_and(|count| *count > 0);
        !is_revoking && !is_waiting && self.is_settled(owned.len())
    }

    /// Returns the partitions that the member reads and is not told to.
    fn releasing(&self) -> impl Iterator<Item = &u64> {
        self.reported.iter().filter(|number| self.assigned.binary_search(number).is_err())
    }

    fn is_overdue(&self, now_ms: i64) -> bool {
        self.revoking_since_ms
            .is_some_and(|since| now_ms.saturating_sub(since) > self.rebalance_ms.into())
    }

    fn begin_epoch(&mut self, epoch: i32, before: &Self) {
        assert_ne!(epoch, before.epoch, "an epoch is used once");
        (self.previous_epoch, self.epoch) = (before.epoch, epoch);
        let first_epoch = |number: &u64| {
            let key = CommitKey::from_number(*number);
            // A member that is told a partition again starts from the committed offset, even if no other had it.
            let is_kept =
                if self.is_assigned(key) { before.is_assigned(key) } else { before.may_read(key) };
            let first = if is_kept { *before.assigned_in.get(number)? } else { epoch };
            Some((*number, first))
        };
        self.assigned_in =
            self.assigned.iter().chain(self.releasing()).filter_map(first_epoch).collect();
    }

    fn answer(&self, is_settled: bool) -> HeartbeatAnswer {
        let assigned = self.assigned.iter().copied().map(CommitKey::from_number).collect();
        HeartbeatAnswer { epoch: self.epoch, assigned, is_settled }
    }
}

fn owned(roster: &Roster, id: &str) -> Vec<CommitKey> {
    roster.owners.iter().filter(|(_, owner)| *owner == id).map(|(key, _)| *key).collect()
}

fn store(roster: &mut Roster, id: &str, state: Polled) {
    if let Some(member) = roster.members.get_mut(id) {
        member.polled = Some(Arc::new(state));
    }
}

/// Refuses a subscription that makes those of the group too large.
fn check_room(roster: &Roster, heartbeat: &Heartbeat) -> Result<(), Refusal> {
    let Some(topics) = heartbeat.topics.as_ref().filter(|_| heartbeat.epoch >= 0) else {
        return Ok(());
    };
    let others = roster.members.iter().filter(|(id, _)| **id != heartbeat.member);
    let states = others.filter_map(|(_, other)| other.polled.as_ref());
    let names = states.flat_map(|state| &state.topics).chain(topics);
    // Short names take more memory than their text.
    let bytes: usize = names.map(|name| size_of::<String>() + name.len()).sum();
    if bytes > GROUP_BYTES_MAX { Err(Refusal::Full) } else { Ok(()) }
}

fn leave(roster: &mut Roster, heartbeat: &Heartbeat, mut state: Polled) {
    if heartbeat.epoch != PAUSES || heartbeat.instance.is_empty() {
        return roster.leave(&heartbeat.member);
    }
    (state.assigned, state.reported, state.assigned_in) = Default::default();
    store(roster, &heartbeat.member, Polled { revoking_since_ms: None, is_paused: true, ..state });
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
    let (instance, client) = (heartbeat.instance.clone(), heartbeat.client.clone());
    roster.join(
        &heartbeat.member,
        Member { session: SESSION, instance, client, ..Member::default() },
    );
    Ok(Polled { epoch: JOINS, host: heartbeat.host.clone(), ..Polled::default() })
}
