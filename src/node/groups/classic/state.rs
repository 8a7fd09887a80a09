//! The stored state of a classic group, and the roster derived from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use prost::Message;

use super::{Caller, Refusal};
use crate::{
    Node,
    groups::{
        CommitKey, Member, Roster,
        topics::{self, Topics},
    },
};

/// A larger group is stored without metadata and assignments, and rebalances after a change of leader.
const STORED_BYTES_MAX: usize = 512 << 10;

/// The phase of a group with members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Phase {
    /// Every member has its assignment.
    Stable = 0,
    /// The group waits for its members to join.
    Joining = 1,
    /// The group waits for the leader's assignment.
    Syncing = 2,
}

/// A classic group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClassicGroup {
    /// Number of the generation.
    #[prost(int32, tag = "1")]
    pub generation: i32,
    /// Number of the [`Phase`].
    #[prost(enumeration = "Phase", tag = "2")]
    pub phase: i32,
    /// Such as `consumer` or `connect`.
    #[prost(string, tag = "3")]
    pub protocol_type: String,
    /// The protocol of the generation, such as `range`.
    #[prost(string, tag = "4")]
    pub protocol: String,
    /// Id of the member that assigns.
    #[prost(string, tag = "5")]
    pub leader: String,
    /// Members by id.
    #[prost(btree_map = "string, message", tag = "6")]
    pub members: BTreeMap<String, ClassicMember>,
}

/// A member of a classic group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClassicMember {
    /// Instance id of a static member; otherwise empty.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// Client id.
    #[prost(string, tag = "2")]
    pub client: String,
    /// Address that it connected from.
    #[prost(string, tag = "3")]
    pub host: String,
    /// Session timeout in milliseconds.
    #[prost(uint32, tag = "4")]
    pub session_ms: u32,
    /// Time that it may take to join again, in milliseconds.
    #[prost(uint32, tag = "5")]
    pub rebalance_ms: u32,
    /// Its protocols, the preferred one first.
    #[prost(message, repeated, tag = "6")]
    pub protocols: Vec<Protocol>,
    /// Its last assignment.
    #[prost(bytes = "bytes", tag = "7")]
    pub assignment: Bytes,
}

/// A way to assign partitions.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Protocol {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The member's subscription, which only the leader interprets.
    #[prost(bytes = "bytes", tag = "2")]
    pub metadata: Bytes,
}

impl ClassicMember {
    /// Returns its metadata for a protocol; `None` if it lacks the protocol.
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|own| own.name == protocol).map(|own| &own.metadata)
    }

    pub(super) fn session(&self) -> Duration {
        Duration::from_millis(self.session_ms.into())
    }
}

impl ClassicGroup {
    /// Returns the id of the member with an instance id.
    pub(super) fn member_of(&self, instance: &str) -> Option<&String> {
        if instance.is_empty() {
            return None;
        }
        self.members.iter().find(|(_, member)| member.instance == instance).map(|(id, _)| id)
    }

    pub(super) fn check_member(&self, caller: &Caller) -> Result<(), Refusal> {
        match self.members.get(&caller.member) {
            Some(member) if caller.instance.is_empty() || member.instance == caller.instance => {
                Ok(())
            }
            _ if self.member_of(&caller.instance).is_some() => Err(Refusal::Fenced),
            _ => Err(Refusal::UnknownMember),
        }
    }

    pub(super) fn check_generation(&self, caller: &Caller) -> Result<(), Refusal> {
        self.check_member(caller)?;
        if caller.generation == self.generation { Ok(()) } else { Err(Refusal::IllegalGeneration) }
    }

    /// Members may commit while the others join: they still own their partitions.
    pub(super) fn check_commit(&self, caller: &Caller) -> Result<(), Refusal> {
        self.check_generation(caller)?;
        if self.phase() == Phase::Syncing { Err(Refusal::Rebalancing) } else { Ok(()) }
    }

    /// Returns the group's row, with the members and owners that PrkDB's own commands show.
    pub(super) fn roster(&self, node: &Node, known: &Topics) -> Roster {
        let mut roster = Roster { topics: self.topics(node, known), ..Roster::default() };
        for (id, member) in &self.members {
            let mut owned = Vec::new();
            for (topic, partitions) in self.assignment_of(member) {
                let Ok(route) = node.route(topic) else { continue };
                let collection = roster.topics.get(topic).copied().unwrap_or(route.collection.id);
                let existing = partitions.into_iter().filter(|it| route.place(*it).is_ok());
                owned.extend(existing.map(|partition| CommitKey { collection, partition }));
            }
            let shown = Member {
                collections: owned.iter().map(|key| key.collection).collect(),
                session: member.session(),
                instance: member.instance.clone(),
                client: member.client.clone(),
                ..Member::default()
            };
            roster.members.insert(id.clone(), shown);
            roster.owners.extend(owned.into_iter().map(|key| (key, id.clone())));
        }
        roster.classic = (!self.members.is_empty()).then(|| Box::new(self.stored()));
        roster
    }

    /// Returns the collection of each assigned topic. The topics in `known` keep their collections.
    pub(super) fn topics(&self, node: &Node, known: &Topics) -> Topics {
        let assignments = self.members.values().flat_map(|member| self.assignment_of(member));
        let assigned: BTreeSet<&str> = assignments.map(|(topic, _)| topic).collect();
        let mut topics = known.clone();
        // Until its rebalance ends, a large group that was loaded from its row does not know its assignments.
        if self.phase() == Phase::Stable || self.members.is_empty() {
            topics.retain(|topic, _| assigned.contains(topic.as_str()));
        }
        for topic in assigned {
            if let Ok(route) = node.route(topic) {
                topics::remember(&mut topics, topic, route.collection.id);
            }
        }
        topics
    }

    /// Returns the topics of which a member has partitions, with those partitions.
    fn assignment_of<'a>(&self, member: &'a ClassicMember) -> Vec<(&'a str, Vec<u32>)> {
        if self.protocol_type != "consumer" {
            return Vec::new();
        }
        // An assignment in another format is passed on, and only not shown.
        read_assignment(&member.assignment).unwrap_or_default()
    }

    /// Returns whether a static consumer that returns needs a new assignment, because it subscribes to other topics or
    /// to partitions without an owner. It would not ask for one, since it does not know what has changed while it was down.
    pub(super) fn is_outdated_for(
        &self,
        node: &Node,
        roster: &Roster,
        member: &ClassicMember,
    ) -> bool {
        let former = self.member_of(&member.instance).and_then(|id| self.members.get(id));
        former.is_some_and(|former| {
            self.topics_of(former) != self.topics_of(member)
                || self.misses_partitions(node, roster, member)
        })
    }

    /// Returns whether a member subscribes to partitions that the current assignment has left out.
    pub(super) fn misses_partitions(
        &self,
        node: &Node,
        roster: &Roster,
        member: &ClassicMember,
    ) -> bool {
        let topics = self.topics_of(member).unwrap_or_default();
        topics.into_iter().filter_map(|topic| node.route(topic).ok()).any(|route| {
            let key = |partition| CommitKey { collection: route.collection.id, partition };
            (0..route.table.partitions()).any(|it| !roster.owners.contains_key(&key(it)))
        })
    }

    /// Returns the subscription of a member, if this is a stable group of consumers.
    fn topics_of<'a>(&self, member: &'a ClassicMember) -> Option<BTreeSet<&'a str>> {
        let is_assigned = self.protocol_type == "consumer" && self.phase() == Phase::Stable;
        read_subscription(member.metadata(&self.protocol).filter(|_| is_assigned)?)
    }

    fn stored(&self) -> Self {
        let mut stored = self.clone();
        if stored.encoded_len() > STORED_BYTES_MAX {
            stored.set_phase(Phase::Joining);
            for member in stored.members.values_mut() {
                member.assignment.clear();
                member.protocols.iter_mut().for_each(|protocol| protocol.metadata.clear());
            }
        }
        stored
    }
}

/// Returns the collections that a member of any group reads. A classic consumer subscribes to them before they are assigned.
pub(in crate::groups) fn read_by(node: &Node, roster: &Roster, id: &str) -> BTreeSet<u32> {
    let consumers = roster.classic.as_ref().filter(|group| group.protocol_type == "consumer");
    let protocol = consumers.and_then(|group| group.members.get(id)?.protocols.first());
    let topics = protocol.and_then(|it| read_subscription(&it.metadata)).unwrap_or_default();
    let subscribed = topics.into_iter().filter_map(|it| Some(node.route(it).ok()?.collection.id));
    let known = roster.members.get(id).into_iter().flat_map(|member| &member.collections);
    subscribed.chain(known.copied()).collect()
}

/// Reads the topics of a `ConsumerProtocolSubscription`, whose versions all begin alike.
fn read_subscription(mut bytes: &[u8]) -> Option<BTreeSet<&str>> {
    let _version = bytes.try_get_i16().ok()?;
    (0..bytes.try_get_i32().ok()?).map(|_| read_name(&mut bytes)).collect()
}

fn read_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(bytes.try_get_u16().ok()?);
    str::from_utf8(bytes.split_off(..length)?).ok()
}

/// Reads the partitions of a `ConsumerProtocolAssignment`, whose versions all begin alike.
fn read_assignment(mut bytes: &[u8]) -> Option<Vec<(&str, Vec<u32>)>> {
    let _version = bytes.try_get_i16().ok()?;
    let mut assigned = Vec::new();
    for _ in 0..bytes.try_get_i32().ok()? {
        let topic = read_name(&mut bytes)?;
        let count = bytes.try_get_i32().ok()?;
        if count > 0 {
            let partitions = (0..count).map(|_| bytes.try_get_u32().ok());
            assigned.push((topic, partitions.collect::<Option<_>>()?));
        }
    }
    Some(assigned)
}
