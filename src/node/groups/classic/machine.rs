//! The classic group protocol. Pure: requests and the time go in, answers come out.
//!
//! Each request gets exactly one answer. A member whose request waits cannot send heartbeats, so its session does not
//! run meanwhile.

use std::{collections::BTreeMap, mem, time::Duration};

use bytes::Bytes;

use super::{Answer, Caller, ClassicGroup, ClassicMember, Join, Phase, Refusal, Request};

/// Members of one group (`kafka-group-members`).
pub(in crate::groups) const MEMBERS_MAX: usize = 1000;
/// The subscriptions of all members of one group (`kafka-group-bytes`).
pub(in crate::groups) const GROUP_BYTES_MAX: usize = 256 << 20;
/// Wait before the first generation of an empty group, like Kafka's `group.initial.rebalance.delay.ms`. Clients rely on
/// it: a kafka-python consumer that leads before it has the metadata of its topics can stay without partitions.
const INITIAL_DELAY: Duration = Duration::from_secs(1);

/// A group. `Ticket` identifies the receiver of a request's answer.
#[derive(Debug)]
pub(super) struct Machine<Ticket> {
    pub(super) group: ClassicGroup,
    /// Whether `group` must be stored before `answers` are sent.
    pub(super) is_changed: bool,
    pub(super) answers: Vec<(Ticket, Result<Answer, Refusal>)>,
    /// The joins while the group is joining, and the syncs while it is syncing.
    waiting: BTreeMap<String, Ticket>,
    /// When sessions end: those of members that do not wait, and of ids that were assigned and not used yet.
    sessions: BTreeMap<String, Duration>,
    /// When joining or syncing continues without the missing members.
    phase_end: Option<Duration>,
    /// When the first generation of a group that was empty may start.
    delay_end: Option<Duration>,
    now: Duration,
}

/// The result of a request.
enum Step {
    Done(Answer),
    /// The request of this member waits for the end of the phase.
    Waits(String),
}

impl<Ticket> Machine<Ticket> {
    /// Continues a stored group. Every member gets a new session.
    pub(super) fn new(group: ClassicGroup, now: Duration) -> Self {
        let sessions =
            group.members.iter().map(|(id, member)| (id.clone(), now + member.session()));
        let mut machine = Self {
            sessions: sessions.collect(),
            group,
            is_changed: false,
            answers: Vec::new(),
            waiting: BTreeMap::new(),
            phase_end: None,
            delay_end: None,
            now,
        };
        if machine.group.phase() != Phase::Stable {
            machine.enter(Phase::Joining);
        }
        machine
    }

    /// Returns when [`Machine::tick`] has work; `None` if the group has no members and expects none.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.sessions.values().copied().chain(self.phase_end).chain(self.delay_end).min()
    }

    pub(super) fn handle(
        &mut self,
        ticket: Ticket,
        caller: &Caller,
        request: Request,
        now: Duration,
    ) {
        self.now = now;
        let step = match request {
            Request::Join(join) => self.join(caller, *join),
            Request::Sync(assignments) => self.sync(caller, assignments),
            Request::Heartbeat => self.heartbeat(caller).map(|()| Step::Done(Answer::default())),
            Request::Leave => self.leave(caller).map(|()| Step::Done(Answer::default())),
        };
        match step {
            Ok(Step::Done(answer)) => self.answers.push((ticket, Ok(answer))),
            Ok(Step::Waits(id)) => {
                self.sessions.remove(&id);
                let replaced = self.waiting.insert(id, ticket);
                self.answers.extend(replaced.map(|ticket| (ticket, Err(Refusal::Rebalancing))));
            }
            Err(refusal) => self.answers.push((ticket, Err(refusal))),
        }
        self.finish_joining(false);
    }

    /// Removes members whose session has ended, or that have not joined or synced in time. Returns their IDs.
    pub(super) fn tick(&mut self, now: Duration) -> Vec<String> {
        self.now = now;
        self.delay_end.take_if(|end| *end <= now);
        let is_late = self.phase_end.is_some_and(|end| end <= now);
        let is_joining = self.group.phase() == Phase::Joining;
        // A static member keeps its place until its session ends.
        let holds_up = |member: &ClassicMember| !is_joining || member.instance.is_empty();
        let lapsed = self.sessions.iter().filter(|(id, end)| {
            **end <= now || (is_late && self.group.members.get(*id).is_some_and(holds_up))
        });
        let mut removed = Vec::new();
        for id in lapsed.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            if self.remove(&id, Refusal::UnknownMember).is_some() {
                self.rebalance();
                removed.push(id);
            }
        }
        self.finish_joining(is_late && is_joining);
        removed
    }

    fn join(&mut self, caller: &Caller, join: Join) -> Result<Step, Refusal> {
        let is_new = caller.member.is_empty();
        let is_promised = caller.instance.is_empty() && self.sessions.contains_key(&caller.member);
        if !is_new && !is_promised {
            self.group.check_member(caller)?;
        }
        let replaced = self.group.member_of(&caller.instance).filter(|_| is_new).cloned();
        self.check_protocols(replaced.as_ref().unwrap_or(&caller.member), &join)?;
        let Join {
            mut member,
            protocol_type,
            new_id,
            confirms_id,
            can_skip_assignment,
            needs_assignment,
        } = join;
        if is_new && replaced.is_none() && self.sessions.len() + self.waiting.len() >= MEMBERS_MAX {
            return Err(Refusal::Full);
        }
        let bytes = |member: &ClassicMember| {
            member.protocols.iter().map(|one| one.metadata.len()).sum::<usize>()
        };
        let own = replaced.as_ref().unwrap_or(&caller.member);
        let others = self.group.members.iter().filter(|(id, _)| *id != own);
        if others.map(|(_, other)| bytes(other)).sum::<usize>() + bytes(&member) > GROUP_BYTES_MAX {
            return Err(Refusal::Full);
        }
        if is_new && confirms_id && caller.instance.is_empty() {
            self.sessions.insert(new_id.clone(), self.now + member.session());
            return Err(Refusal::MemberIdRequired(new_id));
        }
        let id = if is_new { new_id } else { caller.member.clone() };
        let was_empty = self.group.members.is_empty();
        let before = match &replaced {
            Some(replaced) => self.remove(replaced, Refusal::Fenced),
            None => self.group.members.remove(&id),
        };
        let is_same = before.as_ref().is_some_and(|before| before.protocols == member.protocols);
        let keeps_generation = protocol_type == self.group.protocol_type
            && match (self.group.phase(), &replaced) {
                (Phase::Stable, Some(_)) => {
                    !needs_assignment && member.metadata(&self.group.protocol).is_some()
                }
                // The leader joins again to ask for a rebalance.
                (Phase::Stable, None) => is_same && id != self.group.leader,
                // The member has missed the answer to its join.
                (Phase::Syncing, None) => is_same,
                _ => false,
            };
        member.assignment = before.map_or_default(|before| before.assignment);
        self.group.members.insert(id.clone(), member);
        self.group.protocol_type = protocol_type;
        self.is_changed = true;
        if !keeps_generation {
            self.rebalance();
            if was_empty {
                self.delay_end = Some(self.now + INITIAL_DELAY);
            }
            return Ok(Step::Waits(id));
        }
        self.extend_session(&id);
        let mut answer = self.answer(&id);
        if replaced.is_some_and(|replaced| replaced == self.group.leader) {
            // An older client gets the former id as the leader's, so that it assigns nothing.
            self.group.leader.clone_from(&id);
            if can_skip_assignment {
                answer = Answer { skips_assignment: true, ..self.answer(&id) };
            }
        }
        Ok(Step::Done(answer))
    }

    /// Refuses a member that shares no protocol with all the others.
    fn check_protocols(&self, id: &str, join: &Join) -> Result<(), Refusal> {
        let others = || self.group.members.iter().filter(|(other, _)| *other != id);
        let is_shared = |name| others().all(|(_, other)| other.metadata(name).is_some());
        let fits = !join.protocol_type.is_empty()
            && (others().next().is_none() || join.protocol_type == self.group.protocol_type)
            && join.member.protocols.iter().any(|protocol| is_shared(&protocol.name));
        if fits { Ok(()) } else { Err(Refusal::InconsistentProtocol) }
    }

    fn sync(
        &mut self,
        caller: &Caller,
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Step, Refusal> {
        self.heartbeat(caller)?;
        if self.group.phase() == Phase::Syncing {
            if caller.member != self.group.leader {
                return Ok(Step::Waits(caller.member.clone()));
            }
            let mut assignments = BTreeMap::from_iter(assignments);
            for (id, member) in &mut self.group.members {
                member.assignment = assignments.remove(id).unwrap_or_default();
            }
            self.enter(Phase::Stable);
        }
        Ok(Step::Done(self.answer(&caller.member)))
    }

    fn heartbeat(&mut self, caller: &Caller) -> Result<(), Refusal> {
        self.group.check_generation(caller)?;
        self.extend_session(&caller.member);
        if self.group.phase() == Phase::Joining { Err(Refusal::Rebalancing) } else { Ok(()) }
    }

    fn leave(&mut self, caller: &Caller) -> Result<(), Refusal> {
        // An operator names a static member by its instance id alone.
        let id = match self.group.member_of(&caller.instance) {
            Some(id) if caller.member.is_empty() => id.clone(),
            _ => self.group.check_member(caller).map(|()| caller.member.clone())?,
        };
        self.remove(&id, Refusal::UnknownMember);
        self.rebalance();
        Ok(())
    }

    fn remove(&mut self, id: &str, refusal: Refusal) -> Option<ClassicMember> {
        self.sessions.remove(id);
        self.answers.extend(self.waiting.remove(id).map(|ticket| (ticket, Err(refusal))));
        self.group.members.remove(id).inspect(|_| self.is_changed = true)
    }

    fn extend_session(&mut self, id: &str) {
        if let Some(member) = self.group.members.get(id).filter(|_| !self.waiting.contains_key(id))
        {
            self.sessions.insert(id.to_owned(), self.now + member.session());
        }
    }

    pub(super) fn rebalance(&mut self) {
        if self.group.phase() != Phase::Joining {
            self.enter(Phase::Joining);
        }
    }

    /// Starts a phase, and answers the requests that waited for the end of the one before.
    fn enter(&mut self, phase: Phase) {
        self.group.set_phase(phase);
        self.is_changed = true;
        let longest = self.group.members.values().map(|member| member.rebalance_ms).max();
        let end = longest.map(|ms| self.now + Duration::from_millis(ms.into()));
        self.phase_end = end.filter(|_| phase != Phase::Stable);
        self.delay_end = None;
        for (id, ticket) in mem::take(&mut self.waiting) {
            self.extend_session(&id);
            let answer = if phase == Phase::Joining {
                Err(Refusal::Rebalancing)
            } else {
                Ok(self.answer(&id))
            };
            self.answers.push((ticket, answer));
        }
    }

    /// Starts the next generation if all members have joined, or the time for that is over.
    fn finish_joining(&mut self, is_late: bool) {
        let is_complete = self.waiting.len() == self.group.members.len();
        if self.group.phase() != Phase::Joining || !(is_complete || is_late) {
            return;
        }
        let Some(first) = self.waiting.keys().next() else {
            // Either no member is left, or only static ones that are disconnected.
            return self.enter(if is_complete { Phase::Stable } else { Phase::Joining });
        };
        if self.delay_end.is_some() && !is_late {
            return;
        }
        if !self.waiting.contains_key(&self.group.leader) {
            self.group.leader.clone_from(first);
        }
        self.group.protocol = self.elect_protocol();
        self.group.generation = self.group.generation.checked_add(1).unwrap_or(1);
        self.enter(Phase::Syncing);
    }

    /// Each member votes for its first protocol that all members have.
    fn elect_protocol(&self) -> String {
        let members = || self.group.members.values();
        let names = members().take(1).flat_map(|member| &member.protocols).map(|one| &one.name);
        let shared = names.filter(|name| members().all(|member| member.metadata(name).is_some()));
        let mut votes: BTreeMap<&String, usize> = shared.map(|name| (name, 0)).collect();
        for member in members() {
            if let Some(choice) = member.protocols.iter().find(|one| votes.contains_key(&one.name))
            {
                *votes.entry(&choice.name).or_default() += 1;
            }
        }
        let winner = votes.into_iter().max_by_key(|(_, count)| *count);
        winner.map_or_default(|(name, _)| name.clone())
    }

    fn answer(&self, id: &str) -> Answer {
        let group = &self.group;
        let shown = group.members.iter().take_while(|_| id == group.leader).map(|(id, member)| {
            let metadata = member.metadata(&group.protocol).cloned().unwrap_or_default();
            (id.clone(), member.instance.clone(), metadata)
        });
        Answer {
            generation: group.generation,
            protocol_type: group.protocol_type.clone(),
            protocol: group.protocol.clone(),
            leader: group.leader.clone(),
            member: id.to_owned(),
            members: shown.collect(),
            skips_assignment: false,
            assignment: group.members.get(id).map_or_default(|own| own.assignment.clone()),
        }
    }
}
