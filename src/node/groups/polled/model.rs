//! Clients that take their time, change their subscriptions, and lose answers. No partition ever has two readers.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_testkit::Rng;

use super::{
    Heartbeat, HeartbeatAnswer, JOINS, PAUSES, Polled,
    step::{World, step},
};
use crate::groups::{CommitKey, Roster, classic::Refusal};

const PARTITIONS: u32 = 5;

fn send(
    roster: &mut Roster,
    heartbeat: &Heartbeat,
    now_ms: i64,
) -> Result<HeartbeatAnswer, Refusal> {
    let subscribed =
        |state: &Polled| state.topics.iter().map(|name| name.parse().unwrap()).collect();
    let partitions = |_: &Roster| BTreeMap::from([(1, PARTITIONS), (2, PARTITIONS)]);
    let answer = step(
        roster,
        heartbeat,
        &World { now_ms, subscribed: &subscribed, partitions: &partitions },
    );
    // As the coordinator does after each event.
    roster.balance(&partitions(roster));
    answer
}

#[derive(Default)]
struct Client {
    epoch: i32,
    topics: Vec<String>,
    told: BTreeSet<CommitKey>,
    /// The assignment that it is changing to. It finishes that, whatever it is told meanwhile.
    taking: Option<BTreeSet<CommitKey>>,
    reading: BTreeSet<CommitKey>,
    /// A heartbeat that is still on a connection which the client has given up.
    delayed: Option<Heartbeat>,
}

impl Client {
    fn heartbeat(&self, id: usize) -> Heartbeat {
        Heartbeat {
            member: id.to_string(),
            epoch: self.epoch,
            rebalance_ms: Some(1000),
            topics: Some(self.topics.clone()),
            reported: Some(self.reading.clone()),
            ..Heartbeat::default()
        }
    }

    fn hear(&mut self, answer: HeartbeatAnswer) {
        (self.epoch, self.told) = (answer.epoch, answer.assigned.into_iter().collect());
    }

    fn work(&mut self) {
        match self.taking.take() {
            Some(taken) => self.reading = taken,
            None => self.taking = Some(self.told.clone()),
        }
        let topics = &self.topics;
        self.reading.retain(|key| topics.contains(&key.collection.to_string()));
    }
}

#[test]
fn no_partition_has_two_readers_and_each_gets_one() {
    let mut rng = Rng::from_env();
    for _ in 0..200 {
        let (mut roster, mut clients) = (Roster::default(), BTreeMap::<usize, Client>::new());
        for _ in 0..400 {
            let id = rng.below(4);
            let both = || Client { topics: vec!["1".into(), "2".into()], ..Client::default() };
            let client = clients.entry(id).or_insert_with(both);
            match rng.below(40) {
                0 => {
                    let _left =
                        send(&mut roster, &Heartbeat { epoch: -1, ..client.heartbeat(id) }, 0);
                    clients.remove(&id);
                }
                1 => client.topics.truncate(1),
                2..6 => drop(send(&mut roster, &client.heartbeat(id), 0).unwrap()),
                6..8 if client.epoch != JOINS => client.delayed = Some(client.heartbeat(id)),
                8..10 => {
                    let is_outdated = |late: &mut Heartbeat| late.epoch < client.epoch;
                    let _unheard =
                        client.delayed.take_if(is_outdated).map(|late| send(&mut roster, &late, 0));
                }
                10..24 => client.work(),
                _ => client.hear(send(&mut roster, &client.heartbeat(id), 0).unwrap()),
            }
            let read: Vec<_> = clients.values().flat_map(|client| &client.reading).collect();
            assert_eq!(read.len(), BTreeSet::from_iter(&read).len(), "a partition has two readers");
        }
        for _ in 0..12 {
            for (id, client) in &mut clients {
                client.hear(send(&mut roster, &client.heartbeat(*id), 0).unwrap());
                (0..3).for_each(|_| client.work());
            }
        }
        let topics: BTreeSet<_> = clients.values().flat_map(|client| &client.topics).collect();
        assert_eq!(
            clients.values().map(|client| client.reading.len()).sum::<usize>(),
            topics.len() * PARTITIONS as usize
        );
        for (id, client) in &clients {
            assert!(send(&mut roster, &client.heartbeat(*id), 0).unwrap().is_settled);
        }
    }
}

fn reader(member: &str, instance: &str) -> Heartbeat {
    let client = Client { topics: vec!["1".into()], ..Client::default() };
    Heartbeat { member: member.into(), instance: instance.into(), ..client.heartbeat(0) }
}

#[test]
fn a_member_that_does_not_release_in_time_is_removed_and_its_commits_are_judged_by_its_partitions()
{
    let mut roster = Roster::default();
    let all = send(&mut roster, &reader("a", ""), 0).unwrap();
    let reads_all = |epoch| Heartbeat {
        epoch,
        reported: Some(all.assigned.iter().copied().collect()),
        ..reader("a", "")
    };
    send(&mut roster, &reader("b", ""), 0).unwrap();
    let fewer = send(&mut roster, &reads_all(all.epoch), 0).unwrap();
    assert_eq!(fewer.assigned.len(), 3);
    let commit = |roster: &Roster, id: &str, epoch| {
        roster.members[id]
            .polled
            .as_ref()
            .unwrap()
            .check_commit(epoch, all.assigned.iter().copied())
    };
    assert_eq!(commit(&roster, "a", all.epoch), Ok(()));
    assert_eq!(commit(&roster, "a", fewer.epoch + 1), Err(Refusal::StaleEpoch));
    let mut released = roster.clone();
    let reads_fewer = Heartbeat {
        reported: Some(fewer.assigned.iter().copied().collect()),
        ..reads_all(fewer.epoch)
    };
    send(&mut released, &reads_fewer, 0).unwrap();
    assert_eq!(commit(&released, "a", all.epoch), Err(Refusal::StaleEpoch));
    assert!(send(&mut roster, &reads_all(fewer.epoch), 1000).is_ok());
    assert_eq!(send(&mut roster, &reads_all(fewer.epoch), 1001), Err(Refusal::FencedEpoch));
    assert!(roster.owners.values().all(|owner| owner == "b"));
}

#[test]
fn a_static_member_passes_its_partitions_to_its_successor_only_after_it_has_stopped() {
    let mut roster = Roster::default();
    let first = send(&mut roster, &reader("a", "pod"), 0).unwrap();
    assert_eq!(send(&mut roster, &reader("b", "pod"), 0), Err(Refusal::InstanceInUse));
    send(&mut roster, &Heartbeat { epoch: PAUSES, ..reader("a", "pod") }, 0).unwrap();
    assert_eq!(send(&mut roster, &reader("b", "pod"), 0).unwrap().assigned, first.assigned);
    assert_eq!(
        send(&mut roster, &Heartbeat { epoch: first.epoch, ..reader("a", "pod") }, 0),
        Err(Refusal::Fenced)
    );
}
