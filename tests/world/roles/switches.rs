//! Another kind of run: an operator switches between voters and standbys, and nodes are killed after any entry of a switch.

use std::time::Duration;

use prkdb::storage::disk::sim::Loss;
use prkdb_client::{Client, ErrorCode, Put, wire};
use tokio::time::{sleep, timeout};

use super::{Command, Operator, TIME_MAX, expected};
use crate::{
    chance, log, membership,
    run::{Run, assert_soon},
    second_failure,
};

/// What the seeds of CI must reach together.
pub(crate) const SITUATIONS: [&str; 7] = [
    "failing_standby",
    "standby_among_demoted",
    "interrupted_switch",
    "unfinished_switch",
    "switch_with_a_voter_down",
    "refused_switch",
    "several_demoted",
];

/// Returns the number of nodes with which a seed begins.
pub(crate) fn sizes(seed: u64) -> &'static [u8] {
    if seed.is_multiple_of(2) { &[3, 3, 4] } else { &[1, 1, 2] }
}

pub(crate) async fn live(run: &Run) {
    let operator = Operator::start(run);
    let steps = async {
        operator.settle().await;
        operator.step(Command::AddStandby, false).await;
        if operator.with_role(false).len() > 2 {
            operator.step(Command::SwitchBesideFault, false).await;
        }
        for _ in 0..4 {
            let others = [
                Command::AddStandby,
                Command::Promote,
                Command::Spread,
                Command::Move,
                Command::Wipe,
            ];
            if chance::one_in(2) {
                operator.step(chance::one_of(&others), false).await;
            }
            operator.step(Command::Switch, !chance::one_in(4)).await;
        }
        for _ in 0..5 {
            let command = match [false, true].map(|it| operator.with_role(it).len()) {
                [_, 0] => Command::AddStandby,
                [..3, _] => Command::Promote,
                _ => break,
            };
            operator.step(command, false).await;
        }
        operator.step(Command::SwitchToFailingStandby, false).await;
        operator.check_writes().await;
        let client = run.hosts.client(None).await;
        let written = client.put(Put::new("default", "last", "1")).await.unwrap();
        assert!(written.offset < 1_000_000, "a switch has left a gap in the offsets");
    };
    timeout(TIME_MAX * 2, Box::pin(steps)).await.expect("waited in vain until the switches end");
    second_failure::check(run).await;
}

fn request(new: u8, old: &[u8]) -> wire::SwitchRolesRequest {
    let demoted = old.iter().map(|host| u64::from(*host)).collect();
    wire::SwitchRolesRequest { node: new.into(), demoted, dry_run: false }
}

impl Operator<'_> {
    /// Draws a standby and the voters that it replaces, unless the cluster has no standby or no free vote.
    fn draw_switch(&self) -> Option<(u8, Vec<u8>)> {
        let (standbys, mut old) = (self.with_role(true), self.with_role(false));
        if standbys.is_empty() || old.len() >= 5 {
            return None;
        }
        let first = chance::one_of(&old);
        old.retain(|host| *host == first || chance::one_in(2));
        Some((chance::one_of(&standbys), old))
    }

    fn announce(new: u8, old: &[u8]) {
        log::note(&format!("the operator runs: member promote {new} --demote {old:?}"));
        membership::expect_standby(new, false);
        old.iter().for_each(|host| membership::expect_demotion(*host));
    }

    /// Runs a switch. After an interruption, the old voters are all standbys or none is, and a repeat finishes the switch.
    pub(super) async fn switch(&self, client: &Client, is_interrupted: bool) {
        let Some((new, old)) = self.draw_switch() else { return };
        let mut named = old.clone();
        if let Some(other) = self.with_role(true).into_iter().find(|host| *host != new) {
            // Beside a voter, a standby changes nothing.
            named.push(other);
            let refusal = client.switch_roles(request(new, &[other])).await.err();
            assert_eq!(
                refusal.map(|it| it.code()),
                Some(ErrorCode::MemberRefused),
                "a switch adds a voter"
            );
        }
        Self::announce(new, &old);
        self.run.count_up("standby_among_demoted", (named != old).into());
        let call = || client.switch_roles(request(new, &named));
        let is_done = self.attempt(is_interrupted.then_some("interrupted_switch"), call()).await;
        if is_interrupted {
            let is_promoted = expected::lasting_role(self.run, new).await == Some(false);
            let members = self.run.hosts.client(None).await.list_members().await.unwrap();
            let is_old =
                |it: &&wire::ClusterMember| old.iter().any(|host| u64::from(*host) == it.node);
            let marked = members.iter().filter(is_old).filter(|it| it.is_standby).count();
            assert!(
                (is_promoted && marked == old.len()) || (marked == 0 && !is_done),
                "a switch has taken effect in part: {members:?}"
            );
            self.run.count_up("unfinished_switch", (is_promoted && marked == 0).into());
            self.set_role(new, Some(!is_promoted));
            old.iter().for_each(|host| self.set_role(*host, Some(marked > 0)));
            self.settle().await;
            Self::announce(new, &old);
            call().await.expect("the repeat of a switch fails in a healthy cluster");
        } else {
            assert!(is_done, "a switch fails in a healthy cluster");
        }
        self.finish_switch(client, new, &old, None).await;
    }

    /// Runs a switch while a voter is down. It is refused exactly if the remaining voters would have no quorum.
    pub(super) async fn switch_beside_fault(&self, client: &Client) {
        let mut voters = self.with_role(false);
        let (new, down) = (self.with_role(true)[0], chance::one_of(&voters));
        log::note(&format!("node {down} is down"));
        self.run.hosts.kill(down, None);
        sleep(Duration::from_secs(5)).await;
        voters.retain(|host| *host != down);
        // Only the new voter and the one that is down would remain.
        Self::announce(new, &voters);
        let refusal = client.switch_roles(request(new, &voters)).await.err();
        assert_eq!(
            refusal.map(|it| it.code()),
            Some(ErrorCode::MemberRefused),
            "a switch leaves no quorum"
        );
        self.run.count("refused_switch");
        let mut old = voters.split_off(1 + usize::from(chance::one_in(2)));
        old.extend((old.is_empty() || chance::one_in(2)).then_some(down));
        Self::announce(new, &old);
        client.switch_roles(request(new, &old)).await.unwrap();
        self.run.count("switch_with_a_voter_down");
        self.finish_switch(client, new, &old, Some(down)).await;
    }

    /// The new voter fails when the old ones are marked. They must keep a quorum until it returns.
    pub(super) async fn switch_to_failing(&self, client: &Client) {
        let old = self.with_role(false);
        let Some((new, _)) = self.draw_switch().filter(|_| old.len() >= 3) else { return };
        Self::announce(new, &old);
        let mut tail = log::Tail::new();
        let failing = async {
            tail.next(&["nodes are demoted to standbys"]).await;
            self.run.hosts.kill(new, None);
        };
        let switching = async { client.switch_roles(request(new, &old)).await.unwrap() };
        tokio::join!(failing, switching);
        sleep(Duration::from_secs(5)).await;
        let probe = self.run.hosts.client(Some(Duration::from_secs(5))).await;
        assert_soon("the old voters have lost their quorum", async || {
            let name = format!("without-{new}");
            probe.ensure_collection(&name, 1).await.is_ok()
                && probe.put(Put::new(name, "key", "1")).await.is_ok()
        })
        .await;
        self.run.count("failing_standby");
        self.run.hosts.start(new, false);
        self.finish_switch(client, new, &old, None).await;
    }

    /// Waits as the command does. Then every node loses power, and the cluster must accept writes without the demoted nodes.
    async fn finish_switch(&self, client: &Client, new: u8, old: &[u8], down: Option<u8>) {
        let demoted = request(new, old).demoted;
        assert_soon("a switch does not end", async || {
            client.have_no_vote(&demoted).await.unwrap_or(false)
        })
        .await;
        self.set_role(new, Some(false));
        old.iter().for_each(|host| self.set_role(*host, Some(true)));
        self.run.count_up("several_demoted", (old.len() > 1).into());
        let hosts = &self.run.hosts;
        log::note(&format!("the switch is done, and all nodes restart except {old:?}"));
        hosts.all().into_iter().for_each(|host| hosts.kill(host, Some(Loss::All)));
        let rest =
            hosts.all().into_iter().filter(|host| !old.contains(host) && Some(*host) != down);
        rest.for_each(|host| hosts.start(host, false));
        let client = hosts.client(Some(Duration::from_secs(5))).await;
        assert_soon("the cluster needs a demoted node", async || {
            let mut is_writable =
                client.ensure_collection(&format!("after-{new}"), 2).await.is_ok();
            for key in 0..8 {
                let put = Put::new(format!("after-{new}"), key.to_string(), "1");
                is_writable = is_writable && client.put(put).await.is_ok();
            }
            is_writable
        })
        .await;
        hosts.all().into_iter().for_each(|host| hosts.start(host, false));
    }
}
