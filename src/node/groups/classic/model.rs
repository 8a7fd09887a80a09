//! Simulated clients that join, crash, leave and lose answers in any order, while the coordinator changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use proptest::{prelude::*, test_runner::RngSeed};

use super::{machine::Machine, *};

const CLIENTS: usize = 4;
const PARTITIONS: u8 = 7;

#[derive(Clone, Default)]
struct Client {
    caller: Caller,
    /// The request that it waits for, and whether that is a join.
    waits: Option<(u64, bool)>,
    /// The assignments that it is about to sync.
    joined: Option<Vec<(String, Bytes)>>,
    owned: Option<Bytes>,
}

struct World {
    machine: Machine<u64>,
    stored: ClassicGroup,
    clients: Vec<Client>,
    /// Former processes of clients, which may still try to commit.
    zombies: Vec<Client>,
    /// For each partition, the members and generations that have had it, in order.
    holders: BTreeMap<u8, Vec<Caller>>,
    unanswered: BTreeSet<u64>,
    tickets: u64,
    now: Duration,
}

/// Every second client is a static member.
fn new_client(number: usize) -> Client {
    let instance = if number % 2 == 1 { format!("static-{number}") } else { String::new() };
    Client { caller: Caller { instance, ..Caller::default() }, ..Client::default() }
}

impl World {
    fn new() -> Self {
        Self {
            machine: Machine::new(ClassicGroup::default(), Duration::ZERO),
            stored: ClassicGroup::default(),
            clients: (0..CLIENTS).map(new_client).collect(),
            zombies: Vec::new(),
            holders: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            tickets: 0,
            now: Duration::ZERO,
        }
    }

    fn send(&mut self, number: usize, request: Request) {
        self.tickets += 1;
        self.unanswered.insert(self.tickets);
        let client = &mut self.clients[number];
        client.waits = Some((self.tickets, matches!(request, Request::Join(_))));
        self.machine.handle(self.tickets, &client.caller, request, self.now);
    }

    /// Lets a client send the next request of the protocol.
    fn act(&mut self, number: usize) {
        let request = match self.clients[number].clone() {
            Client { waits: Some(_), .. } => return,
            Client { joined: Some(assignments), .. } => Request::Sync(assignments),
            Client { owned: Some(_), .. } => Request::Heartbeat,
            Client { caller, .. } => {
                let protocol = |name| Protocol { name, metadata: Bytes::new() };
                let member = ClassicMember {
                    instance: caller.instance,
                    session_ms: 10_000,
                    rebalance_ms: 6000,
                    protocols: [format!("own-{number}"), "shared".to_owned()].map(protocol).into(),
                    ..ClassicMember::default()
                };
                Request::Join(Box::new(Join {
                    member,
                    protocol_type: "consumer".to_owned(),
                    new_id: self.tickets.to_string(),
                    confirms_id: number < 2,
                    can_skip_assignment: number < 2,
                    needs_assignment: false,
                }))
            }
        };
        self.send(number, request);
    }

    fn restart(&mut self, number: usize) {
        self.zombies.push(std::mem::replace(&mut self.clients[number], new_client(number)));
    }

    fn fail_over(&mut self) {
        if self.stored.members.is_empty() {
            // The row of an empty group has no generation.
            self.stored = ClassicGroup::default();
        }
        self.machine = Machine::new(self.stored.clone(), self.now);
        self.unanswered.clear();
        self.clients.iter_mut().for_each(|client| client.waits = None);
    }

    /// Lets time pass, delivers the answers, and checks the invariants.
    fn pass(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        self.machine.tick(self.now);
        if std::mem::take(&mut self.machine.is_changed) {
            self.stored = self.machine.group.clone();
        }
        assert_eq!(self.stored, self.machine.group, "a change was not stored");
        let deadline = self.machine.next_deadline();
        assert!(deadline.map_or(self.stored.members.is_empty(), |at| at > self.now));
        for (ticket, answer) in std::mem::take(&mut self.machine.answers) {
            assert!(self.unanswered.remove(&ticket));
            let asked = |client: &&mut Client| client.waits.is_some_and(|(own, _)| own == ticket);
            if let Some(client) = self.clients.iter_mut().find(asked) {
                client.receive(answer);
            }
        }
        let owned = self.committable();
        assert!(owned.windows(2).all(|pair| pair[0] != pair[1]), "two owners: {owned:?}");
        self.check_former_holders();
    }

    /// A member's earlier generation never commits again, also if the member has its partitions back.
    fn check_former_holders(&mut self) {
        for client in
            self.clients.iter().filter(|client| self.stored.check_commit(&client.caller).is_ok())
        {
            for partition in client.owned.iter().flatten() {
                let holders = self.holders.entry(*partition).or_default();
                if holders.last() != Some(&client.caller) {
                    holders.push(client.caller.clone());
                }
            }
        }
        for former in self.holders.values().flat_map(|holders| holders.iter().rev().skip(1)) {
            // A transaction needs only the generation.
            assert!(self.stored.check_generation(former).is_err(), "{former:?} commits");
        }
    }

    /// Returns the partitions of all processes whose commits would be accepted.
    fn committable(&self) -> Vec<u8> {
        let all = self.clients.iter().chain(&self.zombies);
        let accepted = all.filter(|client| self.stored.check_commit(&client.caller).is_ok());
        let mut owned: Vec<u8> =
            accepted.filter_map(|client| client.owned.clone()).flatten().collect();
        owned.sort_unstable();
        owned
    }

    /// Runs all clients without faults, and checks that they share all partitions.
    fn settle(&mut self) {
        for step in 0..200 {
            self.act(step % CLIENTS);
            self.pass(200);
        }
        assert_eq!((self.stored.phase(), self.stored.members.len()), (Phase::Stable, CLIENTS));
        assert_eq!(self.stored.protocol, "shared");
        assert_eq!(self.committable(), (0..PARTITIONS).collect::<Vec<_>>());
        assert!(self.unanswered.is_empty());
    }
}

impl Client {
    fn receive(&mut self, answer: Result<Answer, Refusal>) {
        let (_, is_join) = self.waits.take().unwrap();
        match answer {
            Ok(answer) if is_join => {
                (self.caller.member, self.caller.generation) = (answer.member, answer.generation);
                let count = answer.members.len();
                let share = |index| (0..PARTITIONS).skip(index).step_by(count).collect();
                let members = answer.members.into_iter().enumerate();
                self.joined = Some(members.map(|(index, (id, ..))| (id, share(index))).collect());
            }
            Ok(answer) if self.joined.is_some() => {
                (self.joined, self.owned) = (None, Some(answer.assignment));
            }
            Ok(_) => {}
            Err(refusal) => {
                (self.joined, self.owned) = (None, None);
                match refusal {
                    Refusal::MemberIdRequired(id) => self.caller.member = id,
                    Refusal::UnknownMember => self.caller.member.clear(),
                    Refusal::Rebalancing | Refusal::IllegalGeneration => {}
                    other => panic!("a live client got {other:?}"),
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_partition_has_two_owners_and_the_group_settles(steps in prop::collection::vec((0..24, 0..CLIENTS), 0..200)) {
        let mut world = World::new();
        for (step, number) in steps {
            match step {
                0 => world.restart(number),
                1 => {
                    world.send(number, Request::Leave);
                    world.restart(number);
                }
                2 => world.clients[number].waits = None,
                3 => world.fail_over(),
                4 => world.pass(4000),
                _ => world.act(number),
            }
            world.pass(10);
        }
        world.settle();
    }
}

#[test]
fn neither_a_new_coordinator_nor_a_restart_of_a_static_member_causes_a_rebalance() {
    let mut world = World::new();
    world.settle();
    let (generation, before) = (world.stored.generation, world.clients[1].clone());
    world.fail_over();
    world.restart(1);
    world.restart(3);
    world.settle();
    assert_eq!((world.stored.generation, &world.clients[1].owned), (generation, &before.owned));
    assert_eq!(world.stored.check_commit(&before.caller), Err(Refusal::Fenced));
}

#[test]
fn members_that_start_together_share_the_first_generation() {
    let mut world = World::new();
    for number in 1..CLIENTS {
        world.act(number);
        world.pass(300);
    }
    assert_eq!(world.unanswered.len(), 3, "the first member is not answered at once");
    world.pass(100);
    assert!(world.unanswered.is_empty());
    assert_eq!((world.stored.generation, world.stored.members.len()), (1, 3));
}
