//! Another kind of run: an operator changes the members, and nodes are killed after any entry of a command.
//!
//! The operator does not repeat an interrupted command, except for a recovery. It must have taken full effect, or none.

mod expected;
pub(crate) mod switches;

use std::{
    cell::RefCell, collections::BTreeMap, env, os::unix::process::CommandExt as _, time::Duration,
};

use prkdb_client::{Client, ClientError, Get, Put, wire};
use tokio::time::{sleep, timeout};

use crate::{
    chance,
    deadlines::bounded,
    faults,
    hosts::{self, Hosts},
    log, membership, network,
    run::{Run, refuse_internal},
    second_failure,
};

/// What the seeds of CI must reach together.
pub(crate) const SITUATIONS: [&str; 14] = [
    "interrupted_standby_add",
    "interrupted_join",
    "interrupted_promotion",
    "interrupted_removal",
    "interrupted_replacement",
    "interrupted_recovery",
    "new_addresses",
    "empty_disks",
    "spread_leaders",
    "placements",
    "six_members",
    "two_standbys",
    "previous_level",
    "forced_from_standby",
];
const TIME_MAX: Duration = Duration::from_secs(300);

/// By host, whether a member is a standby.
type Roles = BTreeMap<u8, bool>;

#[derive(Clone, Copy, Debug)]
enum Command {
    AddStandby,
    Join,
    Promote,
    Remove,
    Replace,
    Recover,
    Move,
    Wipe,
    Spread,
    Place,
    Switch,
    SwitchBesideFault,
    SwitchToFailingStandby,
}

/// Keeps every fourth seed at the previous feature level, unless the run has an injected bug. Returns whether this seed stays there.
pub(crate) fn choose_level(seed: u64) -> bool {
    let (variable, previous_level) = ("PRKDB_PLANTED_BUG", "StaysAtPreviousLevel");
    let planted = env::var_os(variable);
    if seed.is_multiple_of(4) && planted.is_none() {
        // The nodes read the environment, which a process with threads cannot change safely.
        let mut again = std::process::Command::new(env::current_exe().unwrap());
        let error = again.args(env::args_os().skip(1)).env(variable, previous_level).exec();
        panic!("cannot restart the seed: {error}");
    }
    planted.is_some_and(|it| it == previous_level)
}

/// Returns commands that are always interrupted, so that six consecutive seeds reach all [`SITUATIONS`].
fn opening(seed: u64) -> &'static [Command] {
    use Command::{AddStandby, Join, Move, Place, Promote, Recover, Remove, Replace, Spread, Wipe};
    match seed % 6 {
        0 => &[Join, Spread, Remove],
        1 => &[AddStandby, Recover],
        2 => &[Spread, Promote, Move],
        3 => &[Place, Recover],
        4 => &[Wipe, Join],
        _ => &[Replace, Place, Promote],
    }
}

/// Returns the numbers of nodes with which a seed may begin.
pub(crate) fn sizes(seed: u64) -> &'static [u8] {
    match seed % 6 {
        0 => &[6],
        // Its opening replaces a node, which needs three voters.
        5 => &[3, 3, 4],
        _ => &[1, 1, 2, 3, 3, 4],
    }
}

struct Operator<'a> {
    run: &'a Run,
    roles: RefCell<Roles>,
    acknowledged: RefCell<Vec<String>>,
}

pub(crate) async fn live(run: &Run, seed: u64, is_previous_level: bool) {
    use Command::{AddStandby, Join, Move, Place, Promote, Recover, Remove, Replace, Spread, Wipe};
    run.count_up("previous_level", is_previous_level.into());
    let operator = Operator::start(run);
    let steps = async {
        operator.settle().await;
        for _ in 0..[0, 2, 1, 1, 1, 1][usize::try_from(seed % 6).unwrap()] {
            operator.step(AddStandby, false).await;
        }
        for command in opening(seed) {
            operator.step(*command, true).await;
        }
        for _ in 0..3 {
            let command = chance::one_of(&[
                AddStandby, Join, Promote, Remove, Remove, Replace, Recover, Move, Wipe, Spread,
                Place,
            ]);
            operator.step(command, !chance::one_in(3)).await;
        }
        operator.check_writes().await;
    };
    timeout(TIME_MAX, Box::pin(steps)).await.expect("waited in vain until the commands end");
    second_failure::check(run).await;
}

impl<'a> Operator<'a> {
    /// Starts the nodes.
    fn start(run: &'a Run) -> Self {
        run.hosts.configure(|host, config| {
            config.peers.clear();
            config.join = (host > 1).then(|| hosts::address(1));
            config.shards = 2;
        });
        run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
        let roles = RefCell::new(run.hosts.all().into_iter().map(|host| (host, false)).collect());
        Self { run, roles, acknowledged: RefCell::default() }
    }

    async fn check_writes(&self) {
        let client = self.run.hosts.client(None).await;
        for key in self.acknowledged.take() {
            assert!(
                client.get(Get::new("default", key.clone())).await.unwrap().value.is_some(),
                "the write {key} is lost"
            );
            self.run.count("writes");
        }
    }

    fn with_role(&self, is_standby: bool) -> Vec<u8> {
        self.roles
            .borrow()
            .iter()
            .filter(|(_, role)| **role == is_standby)
            .map(|(host, _)| *host)
            .collect()
    }

    /// Records the role of a node. A node that is not a member is switched off.
    fn set_role(&self, host: u8, role: Option<bool>) {
        let mut roles = self.roles.borrow_mut();
        if let Some(is_standby) = role {
            roles.insert(host, is_standby);
            membership::expect_standby(host, is_standby);
        } else {
            roles.remove(&host);
            self.run.hosts.kill(host, None);
        }
        let apart: Vec<u8> =
            (1..self.run.hosts.next_number()).filter(|it| !roles.contains_key(it)).collect();
        self.run.hosts.set_apart(&apart);
    }

    async fn settle(&self) {
        let roles = self.roles.borrow().clone();
        expected::await_roles(self.run, &roles).await;
        second_failure::await_no_markers(self.run).await;
        self.run.count_up("six_members", (self.with_role(false).len() > 5).into());
        self.run.count_up("two_standbys", (self.with_role(true).len() > 1).into());
    }

    async fn step(&self, command: Command, is_interrupted: bool) {
        log::note(&format!(
            "the operator chooses {command:?}; standbys by member: {:?}",
            self.roles.borrow()
        ));
        let client = self.run.hosts.client(Some(Duration::from_secs(20))).await;
        // A recovery may lose the last writes.
        let has_writer = !matches!(command, Command::Recover);
        tokio::select! {
            () = Box::pin(self.carry_out(&client, command, is_interrupted)) => {}
            () = Box::pin(self.write(&client)), if has_writer => {}
        }
        self.settle().await;
    }

    async fn write(&self, client: &Client) {
        loop {
            let key = format!("{:x}", chance::below(u64::MAX));
            let put = client.put(Put::new("default", key.clone(), "1"));
            if bounded("a put", put).await.inspect_err(refuse_internal).is_ok() {
                self.acknowledged.borrow_mut().push(key);
            }
            sleep(chance::millis(0..600)).await;
        }
    }

    async fn carry_out(&self, client: &Client, command: Command, is_interrupted: bool) {
        let hosts = &self.run.hosts;
        let standbys = self.with_role(true);
        let situation = |name| is_interrupted.then_some(name);
        match command {
            Command::AddStandby => {
                let host = hosts.add_standby();
                membership::expect_standby(host, true);
                sleep(Duration::from_millis(200)).await;
                let address = hosts::address(host);
                let is_done = self
                    .attempt(
                        situation("interrupted_standby_add"),
                        client.start_replication(&address, false),
                    )
                    .await;
                self.conclude(host, Some(true), is_done).await;
            }
            Command::Join if !is_interrupted => {
                let host = hosts.add_standby();
                sleep(Duration::from_millis(200)).await;
                let request =
                    wire::AddMemberRequest { address: hosts::address(host), ..Default::default() };
                let is_done = self.attempt(None, client.add_member(request)).await;
                self.conclude(host, Some(false), is_done).await;
            }
            Command::Join => {
                self.set_role(hosts.add_node(Some(hosts::address(hosts.any()))), Some(false));
                self.attempt(
                    situation("interrupted_join"),
                    std::future::pending::<Result<(), _>>(),
                )
                .await;
            }
            Command::Promote | Command::Recover if standbys.is_empty() => {}
            Command::Promote => {
                let host = chance::one_of(&standbys);
                membership::expect_standby(host, false);
                let is_done = self
                    .attempt(
                        situation("interrupted_promotion"),
                        client.promote_member(host.into(), false),
                    )
                    .await;
                self.conclude(host, Some(false), is_done).await;
            }
            Command::Remove => {
                let host = hosts.any();
                let is_done = self
                    .attempt(
                        situation("interrupted_removal"),
                        client.remove_member(host.into(), false),
                    )
                    .await;
                self.conclude(host, None, is_done).await;
            }
            Command::Replace => self.renew(client, Some(is_interrupted)).await,
            Command::Wipe => self.renew(client, None).await,
            Command::Recover => self.recover(client, is_interrupted).await,
            Command::Move => {
                hosts.change_address(hosts.any());
                self.run.count("new_addresses");
            }
            Command::Spread => self.spread(client).await,
            Command::Place => self.place(client).await,
            Command::Switch => Box::pin(self.switch(client, is_interrupted)).await,
            Command::SwitchBesideFault => Box::pin(self.switch_beside_fault(client)).await,
            Command::SwitchToFailingStandby => Box::pin(self.switch_to_failing(client)).await,
        }
    }

    async fn spread(&self, client: &Client) {
        let is_done = self.attempt(None, client.rebalance(false)).await;
        self.run.count_up("spread_leaders", is_done.into());
    }

    async fn place(&self, client: &Client) {
        let replicas =
            chance::one_of(&[1, 3, 3]).min(self.with_role(false).len()).try_into().unwrap();
        let request = wire::RebalanceRequest { dry_run: false, replicas, shards: 2 };
        let is_done = self.attempt(None, client.rebalance_with(request)).await;
        self.run.count_up("placements", is_done.into());
    }

    /// Runs a command, and returns whether it has succeeded. With a situation, the command is abandoned after one of its
    /// entries, and any nodes are restarted.
    async fn attempt<T>(
        &self,
        situation: Option<&'static str>,
        command: impl Future<Output = Result<T, ClientError>>,
    ) -> bool {
        let entries = async {
            membership::next_entry().await;
            // The reconciler may append its entries after the command has ended.
            for _ in 0..chance::below(chance::one_of(&[2, 8])) {
                let _no_more = timeout(Duration::from_millis(150), membership::next_entry()).await;
            }
            sleep(chance::millis(0..8)).await;
        };
        let mut is_done = false;
        let running = async {
            if let Err(error) = Box::pin(command).await {
                log::note(&format!("the operator is told: {error}"));
                refuse_internal(&error);
            } else {
                is_done = true;
            }
            // A command that has failed may have appended entries too.
            if situation.is_some() {
                sleep(Duration::from_secs(2)).await;
            }
        };
        let is_reached = tokio::select! {
            () = entries, if situation.is_some() => true,
            () = running => false,
        };
        if let Some(situation) = situation.filter(|_| is_reached) {
            self.run.count(situation);
            let hosts = &self.run.hosts;
            let struck: Vec<u8> = hosts.all().into_iter().filter(|_| !chance::one_in(3)).collect();
            log::note(&format!("the command is abandoned, and nodes {struck:?} restart"));
            struck
                .iter()
                .for_each(|host| hosts.kill(*host, chance::one_in(3).then(faults::draw_loss)));
            for host in struck {
                sleep(chance::millis(0..500)).await;
                hosts.start(host, false);
            }
        }
        is_done
    }

    /// Records the effect of a command on a node. Unless the command has succeeded, the node may have kept its role.
    async fn conclude(&self, host: u8, wanted: Option<bool>, is_done: bool) {
        if is_done && wanted.is_some() {
            return self.set_role(host, wanted);
        }
        let found = expected::lasting_role(self.run, host).await;
        let before = self.roles.borrow().get(&host).copied();
        assert!(
            found == wanted || (found == before && !is_done),
            "node {host} is a standby: {found:?}, instead of {wanted:?}"
        );
        self.run.count_up("without_effect", (found == before).into());
        self.set_role(host, found);
    }

    /// Gives a node an empty disk, perhaps after `member replace`, which may be interrupted. The node keeps its role.
    async fn renew(&self, client: &Client, replacement: Option<bool>) {
        let hosts = &self.run.hosts;
        let shards = client.list_shards().await.unwrap();
        let mut spare = hosts.all();
        spare.retain(|host| {
            shards
                .iter()
                .map(expected::voters)
                .all(|voters| voters.len() > 2 || !voters.contains(host))
        });
        if spare.is_empty() {
            return;
        }
        let host = chance::one_of(&spare);
        let role = self.roles.borrow()[&host];
        log::note(&format!("node {host} loses its disk"));
        self.set_role(host, None);
        if let Some(is_interrupted) = replacement {
            let situation = is_interrupted.then_some("interrupted_replacement");
            self.attempt(situation, client.replace_member(host.into(), false)).await;
        }
        if chance::one_in(2) {
            hosts.omit_id(host);
        }
        hosts.renew_beside(host, hosts.any());
        self.set_role(host, Some(role));
        self.run.count("empty_disks");
    }

    /// Loses some or all members except the standbys. The node that receives the command may not have the newest logs.
    async fn recover(&self, client: &Client, is_interrupted: bool) {
        let hosts = &self.run.hosts;
        let mut lost = self.with_role(false);
        if self.run.counted("placements") > 0 || self.with_role(true).len() < 2 {
            let first = chance::one_of(&lost);
            lost.retain(|host| *host == first || !chance::one_in(3));
        }
        let survivors: Vec<u8> =
            hosts.all().into_iter().filter(|host| !lost.contains(host)).collect();
        let asked = chance::one_of(&survivors);
        expected::await_copies(client).await;
        let behind = chance::one_of(&survivors);
        network::cut(lost.iter().map(|host| (*host, behind)));
        let _unchecked = timeout(Duration::from_millis(300), async {
            client.put(Put::new("default", "last", "1")).await?;
            client.ensure_collection(&format!("late-{}", chance::below(1000)), 2).await
        })
        .await;
        log::note(&format!(
            "nodes {lost:?} are lost, node {behind} is behind, and node {asked} gets the command"
        ));
        lost.iter().for_each(|host| self.set_role(*host, None));
        network::reset(behind);
        network::cut([]);
        let standbys = self.with_role(true);
        if self.with_role(false).is_empty() {
            self.set_role(asked, Some(false));
        }
        let mut situation = is_interrupted.then_some("interrupted_recovery");
        loop {
            sleep(Duration::from_millis(300)).await;
            let Some(client) = Hosts::hasty_client_of(asked, Duration::from_secs(10)).await else {
                continue;
            };
            let lost = lost.iter().map(|host| u64::from(*host)).collect();
            let request = wire::RecoverRequest { lost, dry_run: true, ..Default::default() };
            let plan = client.recover(request.clone()).await;
            let Ok(plan) =
                plan.inspect_err(|error| log::note(&format!("the operator is told: {error}")))
            else {
                continue;
            };
            let from_standbys =
                plan.shards.iter().filter(|it| standbys.contains(&it.from.try_into().unwrap()));
            self.run.count_up("forced_from_standby", from_standbys.count());
            self.run.count_up("partly_forced", (1..3).contains(&plan.shards.len()).into());
            let request =
                wire::RecoverRequest { dry_run: false, cluster_id: plan.cluster_id, ..request };
            if self.attempt(situation.take(), client.recover(request)).await {
                return;
            }
        }
    }
}
