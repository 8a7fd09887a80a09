//! Clients that take their time, change their subscriptions, lose answers and come back under their ids. No partition ever
//! has two readers, and work on a partition does not commit once the partition was taken anew.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_testkit::{Rng, sweep};

use super::{
    Heartbeat, HeartbeatAnswer, JOINS, PAUSES, Polled,
    step::{World, step, without_news},
};
use crate::groups::{Assignor, Balanced, CommitKey, Roster, classic::Refusal};

const PARTITIONS: u32 = 5;

/// Handles a heartbeat, and checks that the short way answers exactly those that change nothing.
fn send(
    roster: &mut Roster,
    heartbeat: &Heartbeat,
    now_ms: i64,
) -> Result<HeartbeatAnswer, Refusal> {
    let subscribed =
        |state: &Polled| state.topics.iter().map(|name| name.parse().unwrap()).collect();
    let partitions = |_: &Roster| BTreeMap::from([(1, PARTITIONS), (2, PARTITIONS)]);
    let world = World { now_ms, subscribed: &subscribed, partitions: &partitions };
    let before = Balanced::new(roster.clone(), &partitions(roster));
    let answer = step(roster, heartbeat, &world, 0);
    // As the coordinator does after each event.
    roster.balance(&partitions(roster));
    let is_same = |answer: &HeartbeatAnswer| {
        answer.epoch > 0 && answer.epoch == heartbeat.epoch && *roster == *before.roster
    };
    assert_eq!(without_news(&before, heartbeat, &world), answer.clone().ok().filter(is_same));
    answer
}

fn commits(
    roster: &Roster,
    id: usize,
    epoch: i32,
    keys: impl IntoIterator<Item = CommitKey>,
) -> bool {
    let state = roster.members.get(&id.to_string()).and_then(|member| member.polled.as_ref());
    state.is_some_and(|state| state.check_commit(epoch, keys.into_iter()).is_ok())
}

/// What the clients have read, each time with the epoch that they would commit it in.
#[derive(Default)]
struct History {
    readers: BTreeMap<CommitKey, usize>,
    /// The clients and epochs of each partition since it was taken last.
    present: BTreeMap<CommitKey, BTreeSet<(usize, i32)>>,
    past: BTreeSet<(CommitKey, usize, i32)>,
    /// The member that got each epoch, and its partitions.
    epochs: BTreeMap<i32, (usize, BTreeSet<CommitKey>)>,
}

impl History {
    fn check(&mut self, roster: &Roster, clients: &BTreeMap<usize, Client>, acted: usize) {
        let before = std::mem::take(&mut self.readers);
        for (&id, client) in clients.iter().filter(|(_, client)| client.epoch != JOINS) {
            let told = (id, client.told.clone());
            let first = self.epochs.entry(client.epoch).or_insert_with(|| told.clone());
            assert_eq!(*first, told, "an epoch is used twice");
            for &key in &client.reading {
                assert_eq!(self.readers.insert(key, id), None, "a partition has two readers");
                let present = self.present.entry(key).or_default();
                if before.get(&key) != Some(&id) {
                    let ended = std::mem::take(present);
                    self.past.extend(ended.into_iter().map(|(id, epoch)| (key, id, epoch)));
                }
                present.insert((id, client.epoch));
                let all_commit = id != acted
                    || present.iter().all(|(id, epoch)| commits(roster, *id, *epoch, [key]));
                assert!(all_commit, "the reader of a partition cannot commit");
            }
        }
        // Only this member's state has changed.
        for &(key, id, epoch) in self.past.iter().filter(|(_, id, _)| *id == acted) {
            assert!(
                !commits(roster, id, epoch, [key]),
                "{id} commits {key:?} in its old epoch {epoch}"
            );
            let own = clients.get(&id).and_then(|client| client.reading.first()).copied();
            assert!(
                !commits(roster, id, epoch, own.into_iter().chain([key]).chain(own)),
                "{id} commits {key:?} in its old epoch {epoch}, together with {own:?}"
            );
        }
    }
}

#[derive(Default)]
struct Client {
    epoch: i32,
    topics: Vec<String>,
    assignor: Option<Assignor>,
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
            assignor: self.assignor,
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
#[ignore = "slow"]
fn each_partition_gets_one_reader_and_no_former_one_commits() {
    let mut rng = Rng::from_env();
    for _ in 0..sweep(200) {
        let (mut roster, mut clients) = (Roster::default(), BTreeMap::<usize, Client>::new());
        let mut history = History::default();
        for _ in 0..400 {
            if rng.below(200) == 0 {
                // A forced reset.
                (roster, clients) = (roster.emptied(), BTreeMap::new());
            }
            let id = rng.below(4);
            let assignor = Assignor::ALL.get(rng.below(3)).copied();
            let both =
                || Client { topics: vec!["1".into(), "2".into()], assignor, ..Client::default() };
            let client = clients.entry(id).or_insert_with(both);
            match rng.below(41) {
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
                // The client gives up its partitions, and joins again.
                24 => drop(clients.remove(&id)),
                _ => client.hear(send(&mut roster, &client.heartbeat(id), 0).unwrap()),
            }
            history.check(&roster, &clients, id);
        }
        // The sessions of the others end.
        (0..4).filter(|id| !clients.contains_key(id)).for_each(|id| roster.leave(&id.to_string()));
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
        if roster.assignor() == Assignor::Range && clients.values().all(|one| one.topics.len() == 2)
        {
            let owner =
                |collection, partition| &roster.owners[&CommitKey { collection, partition }];
            assert!((0..PARTITIONS).all(|partition| owner(1, partition) == owner(2, partition)));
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

#[test]
fn most_members_choose_the_assignor() {
    let (mut roster, range, uniform) = (Roster::default(), Assignor::Range, Assignor::Uniform);
    for (id, assignor, chosen) in [
        ("a", None, uniform),
        ("b", Some(range), range),
        ("c", Some(uniform), range),
        ("d", Some(uniform), uniform),
    ] {
        let epoch = send(&mut roster, &Heartbeat { assignor, ..reader(id, "") }, 0).unwrap().epoch;
        // Later heartbeats leave the assignor out.
        send(&mut roster, &Heartbeat { epoch, ..reader(id, "") }, 0).unwrap();
        assert_eq!(roster.assignor(), chosen, "after {id}");
    }
}
