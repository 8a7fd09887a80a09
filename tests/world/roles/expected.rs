//! Compares the members and every shard with the roles that the operator expects.

use std::{collections::BTreeSet, time::Duration};

use prkdb_client::{Client, wire};
use tokio::time::sleep;

use super::Roles;
use crate::{deadlines, hosts, operator, run::Run, scheduler};

const PAUSE: Duration = Duration::from_millis(300);
const TIME_MAX: Duration = Duration::from_secs(60);
/// Longer than the interval at which members and joining nodes contact the leader.
const QUIET_TIME: Duration = Duration::from_secs(3);

pub(super) fn voters(shard: &wire::ClusterShard) -> BTreeSet<u8> {
    shard.replicas.iter().filter(|it| it.is_voter).map(|it| it.node.try_into().unwrap()).collect()
}

/// Waits until every shard matches the roles, and every member is ready.
pub(super) async fn await_roles(run: &Run, roles: &Roles) {
    let (mut since, deadline) = (scheduler::now(), scheduler::now() + TIME_MAX);
    let client = run.hosts.client(Some(Duration::from_secs(2))).await;
    loop {
        let began = scheduler::now();
        let Err(difference) = Box::pin(compare(run, &client, roles)).await else {
            return deadlines::note_healthy(&run.hosts.all(), began);
        };
        for host in roles.keys() {
            assert_eq!(run.hosts.end_of(*host), None, "node {host} has exited");
        }
        assert!(scheduler::now() < deadline, "the cluster does not reach {roles:?}: {difference}");
        // A torn write beside a lost disk leaves one intact voter of three.
        if scheduler::now() > since + operator::PATIENCE {
            operator::trust_cut_tail(run, &Box::pin(operator::problems(run)).await);
            since = scheduler::now();
        }
        sleep(PAUSE).await;
    }
}

async fn compare(run: &Run, client: &Client, roles: &Roles) -> Result<(), String> {
    let members = client.describe_members().await.map_err(|it| it.to_string())?.members;
    let recorded = members.iter().map(|it| (it.node, it.is_standby, it.address.clone()));
    if !recorded
        .eq(roles.iter().map(|(host, role)| (u64::from(*host), *role, hosts::address(*host))))
    {
        return Err(format!("the members are {members:?}"));
    }
    let list = client.describe_shards().await.map_err(|it| it.to_string())?;
    let eligible: BTreeSet<u8> = roles.keys().copied().filter(|host| !roles[host]).collect();
    for shard in &list.shards {
        let voting = voters(shard);
        let present =
            shard.replicas.iter().filter(|it| it.replica != 0 && it.lag.is_some()).count();
        let has_its_nodes = if shard.shard == 0 || list.replicas == 0 {
            voting == voters(&list.shards[0])
                && voting.len() == eligible.len().min(5)
                && present == roles.len()
        } else {
            voting.len() >= eligible.len().min(list.replicas as usize)
                && present == voting.len() + roles.len() - eligible.len()
        };
        if !has_its_nodes
            || present != shard.replicas.len()
            || !voting.is_subset(&eligible)
            || shard.state != "ok"
            || list.is_spreading
        {
            return Err(format!("a shard differs: {shard:?}"));
        }
    }
    for host in roles.keys() {
        let client = hosts::Hosts::try_client_of(*host).await.ok_or("a member does not respond")?;
        let status = client.status().await.map_err(|it| format!("node {host}: {it}"))?;
        if !status.nodes.iter().map(|it| &it.address).eq(members.iter().map(|it| &it.address)) {
            return Err(format!("node {host} knows the addresses {:?}", status.nodes));
        }
    }
    if operator::are_ready(run).await { Ok(()) } else { Err("a member is not ready".to_owned()) }
}

/// Returns whether a node is a standby, once that has stopped changing; `None` if it is not a member.
pub(super) async fn lasting_role(run: &Run, host: u8) -> Option<bool> {
    let client = run.hosts.client(None).await;
    let mut last = None;
    loop {
        let members = client.list_members().await.unwrap();
        let own = members.iter().find(|it| it.node == u64::from(host));
        let role = own.map(|it| it.is_standby);
        if last.replace(role) == Some(role) && own.is_none_or(|it| !it.is_leaving) {
            return role;
        }
        sleep(QUIET_TIME).await;
    }
}

/// Waits until every replica has all entries.
pub(super) async fn await_copies(client: &Client) {
    while client
        .list_shards()
        .await
        .unwrap()
        .iter()
        .flat_map(|it| &it.replicas)
        .any(|it| it.lag != Some(0))
    {
        sleep(PAUSE).await;
    }
}
